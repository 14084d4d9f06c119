//! Hashes that share the names of their fields, since Redis 8.10.
//!
//! A file has each list of names once, as a numbered *template*, and a hash has that number and its values. A payload has
//! no templates, so there the names come before the values.

use jumpgate_types::api::CollectionKind::Hash;
use jumpgate_types::api::members::Member;
use jumpgate_types::base::Blob;

use crate::file::{Names, RdbFile};
use crate::packed;
use crate::scanner::Flaw;
use crate::values::next;

/// How the names in a payload are written.
const IN_LISTPACK: u64 = 0;
const ONE_BY_ONE: u64 = 1;

impl RdbFile<'_> {
    /// Reads a template's number, and its names.
    pub(crate) fn read_template(&mut self) -> Result<(), Flaw> {
        let (number, names) = (self.scanner.length()?, self.read_counted_names()?);
        self.templates.insert(number, names);
        Ok(())
    }

    /// Reads the names that come before the values of one hash.
    pub(crate) fn read_names(&mut self) -> Result<Names, Flaw> {
        match self.scanner.length()? {
            IN_LISTPACK => packed::listpack(self.scanner.string()?)?.map(|name| self.keep_name(name)).collect(),
            ONE_BY_ONE => self.read_counted_names(),
            _ => Err(Flaw::Damaged("names of fields in no known form")),
        }
    }

    fn read_counted_names(&mut self) -> Result<Names, Flaw> {
        (0..self.scanner.length()?).map(|_| self.scanner.string().and_then(|name| self.keep_name(name))).collect()
    }

    /// A short name takes much more memory than it has bytes in the input.
    fn keep_name(&mut self, name: Vec<u8>) -> Result<Blob, Flaw> {
        self.scanner.receiver.make_room(2 * size_of::<Blob>() + name.len())?;
        Ok(name.into())
    }

    /// Reads a listpack with the number of a template, and the values. With `names`, that number means nothing.
    pub(crate) fn read_packed_values(&mut self, names: Option<Names>) -> Result<(), Flaw> {
        let mut items = packed::listpack(self.scanner.string()?)?;
        let number = packed::number(&next(&mut items)?)?;
        for name in names.map_or_else(|| self.template(number), Ok)?.iter() {
            self.tell_member(Hash, Member::Field(name.clone(), next(&mut items)?.into()))?;
        }
        items.next().map_or(Ok(()), |_| Err(Flaw::Damaged("more values than fields")))
    }

    /// Reads the values one by one. Without `names`, the number of a template comes first.
    pub(crate) fn read_values(&mut self, names: Option<Names>) -> Result<(), Flaw> {
        let names = names.map_or_else(|| self.scanner.length().and_then(|number| self.template(number)), Ok)?;
        names.iter().try_for_each(|name| {
            let field = Member::Field(name.clone(), self.scanner.string()?.into());
            self.tell_member(Hash, field)
        })
    }

    fn template(&self, number: u64) -> Result<Names, Flaw> {
        self.templates.get(&number).cloned().ok_or(Flaw::Damaged("a hash whose template is missing"))
    }
}
