//! Firewall rules, and what they do to the messages between two nodes.
//!
//! All nodes use the same ports, as on separate machines. Datagrams go from pulse port to pulse port. Each direction of
//! the stream plane has its own connection, which the sender dials from a port of the system's choice. Only the
//! transport's acknowledgements come back on it. So a rule on a node's own stream port stops what the node receives, and
//! nothing that it sends.

use jumpgate_types::base::Slot;

use crate::World;

/// A plane between nodes. Each has one port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plane {
    /// Datagrams.
    Pulse,
    /// Connections.
    Stream,
}

/// The packets of a node that a rule sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Chain {
    /// Those that it receives.
    Input,
    /// Those that it sends.
    Output,
}

/// The port of a packet that a rule compares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortMatch {
    /// The sender's.
    Source,
    /// The receiver's.
    Destination,
}

/// A rule in one node's firewall that drops packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FirewallRule {
    /// The node that has the rule.
    pub node: Slot,
    /// The only other node that it applies to; `None` for all.
    pub peer: Option<Slot>,
    /// The packets that it sees.
    pub chain: Chain,
    /// The plane whose port it names.
    pub plane: Plane,
    /// Where a packet must have that port.
    pub port: PortMatch,
}

impl FirewallRule {
    /// The eight rules that `node` can have for `peer`.
    #[must_use]
    pub fn all(node: Slot, peer: Option<Slot>) -> Vec<Self> {
        let mut rules = Vec::new();
        for chain in [Chain::Input, Chain::Output] {
            for plane in [Plane::Pulse, Plane::Stream] {
                let rule = |port| Self { node, peer, chain, plane, port };
                rules.extend([PortMatch::Destination, PortMatch::Source].map(rule));
            }
        }
        rules
    }

    fn sees(&self, from: Slot, to: Slot) -> bool {
        let (here, there) = if self.chain == Chain::Input { (to, from) } else { (from, to) };
        here == self.node && self.peer.is_none_or(|peer| peer == there)
    }
}

/// What firewalls do to the messages from one node to another on one plane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Passage {
    /// They arrive.
    Open,
    /// The transport's acknowledgements are dropped. Frames arrive until the sender's window is full.
    Unacknowledged,
    /// None arrives.
    Dropped,
}

impl Passage {
    /// The effect of `rules` on messages from `from` to `to`.
    #[must_use]
    pub fn through(rules: &[FirewallRule], plane: Plane, from: Slot, to: Slot) -> Self {
        let effect = |rule: &FirewallRule| match (plane, rule.port) {
            (Plane::Pulse, _) | (Plane::Stream, PortMatch::Destination) if rule.sees(from, to) => Self::Dropped,
            (Plane::Stream, PortMatch::Source) if rule.sees(to, from) => Self::Unacknowledged,
            _ => Self::Open,
        };
        rules.iter().filter(|rule| rule.plane == plane).map(effect).max().unwrap_or(Self::Open)
    }
}

impl World {
    /// A firewall answers a packet on the stream `from` one node `to` another with a reset. What is under way is lost, and only
    /// the sender learns of it.
    pub fn reject_stream(&mut self, from: Slot, to: Slot) {
        self.network.break_connection(from, to);
        let local = self.clock(from);
        if let Some(node) = &mut self.nodes[from.index()].node {
            node.handle_broken_stream(local, to);
            self.settle(from);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_on_a_stream_port_stops_one_direction() {
        let (node, other) = (Slot(0), Slot(1));
        let in_and_out = |chain, port| {
            let rules = [FirewallRule { node, peer: None, chain, plane: Plane::Stream, port }];
            assert_eq!(Passage::through(&rules, Plane::Pulse, other, node), Passage::Open);
            assert_eq!(Passage::through(&rules, Plane::Stream, other, Slot(2)), Passage::Open);
            [(other, node), (node, other)].map(|(from, to)| Passage::through(&rules, Plane::Stream, from, to))
        };
        assert_eq!(in_and_out(Chain::Input, PortMatch::Destination), [Passage::Dropped, Passage::Open]);
        assert_eq!(in_and_out(Chain::Output, PortMatch::Source), [Passage::Unacknowledged, Passage::Open]);
        assert_eq!(in_and_out(Chain::Output, PortMatch::Destination), [Passage::Open, Passage::Dropped]);
        assert_eq!(in_and_out(Chain::Input, PortMatch::Source), [Passage::Open, Passage::Unacknowledged]);
    }
}
