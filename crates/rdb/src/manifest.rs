//! The manifest of an append-only file of Redis 7 and later, which lists the file's parts.
//!
//! ```text
//! file appendonly.aof.2.base.rdb seq 2 type b
//! file appendonly.aof.2.incr.aof seq 2 type i
//! ```

use jumpgate_types::redis::unquoted_words;

/// The names of the parts, in the order in which they are read. They lie in the manifest's folder.
///
/// # Errors
/// What is wrong with the manifest.
pub fn parts(manifest: &str) -> Result<Vec<String>, String> {
    let (mut bases, mut increments) = (Vec::new(), Vec::new());
    for (line, number) in manifest.lines().map(str::trim).zip(1..) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let words = unquoted_words(line.as_bytes()).unwrap_or_default();
        let value = |name: &str| {
            let pair = words.chunks_exact(2).find(|pair| pair[0] == name.as_bytes())?;
            str::from_utf8(&pair[1]).ok()
        };
        match (value("file").filter(|name| !name.is_empty() && !name.contains('/')), value("type")) {
            (Some(name), Some("b")) if bases.is_empty() => bases.push(name.to_owned()),
            (Some(name), Some("i")) => increments.push(name.to_owned()),
            // A part from before the last rewrite, which Redis is about to delete.
            (Some(_), Some("h")) => {}
            _ => return Err(format!("line {number} of its manifest is not as Redis writes it")),
        }
    }
    bases.append(&mut increments);
    if bases.is_empty() { Err("its manifest names no file".to_owned()) } else { Ok(bases) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_base_comes_first_and_old_parts_are_left_out() {
        let manifest = "file old seq 1 type h\r\nfile \"a b\" seq 2 type i startoffset 0\r\n\r\nfile base seq 2 type b";
        assert_eq!(parts(manifest), Ok(vec!["base".to_owned(), "a b".to_owned()]));
        for wrong in ["", "file ../a seq 1 type i", "file a seq 1", "file a type b\nfile b type b", "file \"a type i"] {
            assert!(parts(wrong).is_err(), "{wrong}");
        }
    }
}
