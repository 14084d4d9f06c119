//! The zones and the chosen primaries that are in force: the member `layout` of `/v1/cluster`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The layout in force, as one node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LayoutStatus {
    /// The zones, in the order of their names.
    pub zones: Vec<ZoneStatus>,
    /// The databases that have a chosen primary.
    pub primaries: Vec<ChosenPrimary>,
    /// Why the layout in the nodes' files isn't in force.
    pub refusals: Vec<String>,
    /// Whether another layout is about to come into force, or some node has yet to tell its own.
    pub is_changing: bool,
}

/// The node that should lead a database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ChosenPrimary {
    /// The database's number.
    pub db: u8,
    /// The node's name.
    pub node: String,
}

/// One zone, and what its loss would cost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ZoneStatus {
    /// Its name.
    pub name: String,
    /// The names of its nodes.
    pub nodes: Vec<String>,
    /// The number of partitions that no running node in another zone has in sync.
    pub sole_copies: u32,
    /// Whether the running voters of the other zones are a majority.
    pub leaves_majority: bool,
    /// Whether the other zones have too few nodes, or too little memory, for the copies that writes need.
    pub stops_writes: bool,
}

impl ZoneStatus {
    /// The status with these members, of a zone without which writes go on.
    #[must_use]
    pub const fn new(name: String, nodes: Vec<String>, sole_copies: u32, leaves_majority: bool) -> Self {
        Self { name, nodes, sole_copies, leaves_majority, stops_writes: false }
    }

    /// Whether the cluster would go on with all its data, and take writes.
    #[must_use]
    pub const fn can_be_lost(&self) -> bool {
        self.sole_copies == 0 && self.leaves_majority && !self.stops_writes
    }
}

/// One sentence. Names aren't escaped.
impl fmt::Display for ZoneStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "zone {} ({}) ", self.name, self.nodes.join(", "))?;
        if self.can_be_lost() {
            return f.write_str("can be lost: the other zones have copies of its data, and a majority of the votes");
        }
        let copies =
            (self.sole_copies > 0).then(|| format!("it has the only copies of {} partition(s)", self.sole_copies));
        let votes = (!self.leaves_majority).then(|| "the other zones have no majority of the votes".to_owned());
        let room = (self.stops_writes && self.leaves_majority)
            .then(|| "writes would stop, as the other zones have too little memory or too few nodes".to_owned());
        write!(f, "can't be lost: {}", Vec::from_iter(copies.into_iter().chain(votes).chain(room)).join(", and "))
    }
}
