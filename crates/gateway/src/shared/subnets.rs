//! Tells the clients of this machine's own subnets from those that come through a router.
//!
//! A container sees other containers of its network with their own addresses. A connection through a published port has
//! the address of the network's router, which is the host, or an address from further away.

use std::net::{IpAddr, Ipv4Addr};

/// The IPv4 subnets that this machine reaches without a router, and their routers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subnets {
    /// The first address and the mask of each.
    direct: Vec<(Ipv4Addr, Ipv4Addr)>,
    routers: Vec<Ipv4Addr>,
}

impl Subnets {
    /// Reads the text of Linux's `/proc/net/route`. Lines that aren't routes are skipped.
    #[must_use]
    pub fn of_routes(table: &str) -> Self {
        let mut subnets = Self::default();
        for (destination, router, mask) in table.lines().filter_map(route) {
            if !router.is_unspecified() {
                subnets.routers.push(router);
            } else if !mask.is_unspecified() {
                subnets.direct.push((destination, mask));
            }
        }
        subnets
    }

    /// Whether `client` is in one of the subnets, and is no router.
    pub(crate) fn has_neighbour(&self, client: IpAddr) -> bool {
        let IpAddr::V4(client) = client.to_canonical() else { return false };
        !self.routers.contains(&client) && self.direct.iter().any(|(first, mask)| client & *mask == *first)
    }
}

/// The destination, router and mask of a line.
fn route(line: &str) -> Option<(Ipv4Addr, Ipv4Addr, Ipv4Addr)> {
    // The kernel prints the four bytes of an address as one number in native byte order.
    let address = |column: usize| {
        let number = u32::from_str_radix(line.split_whitespace().nth(column)?, 16).ok()?;
        Some(Ipv4Addr::from(number.to_ne_bytes()))
    };
    Some((address(1)?, address(2)?, address(7)?))
}

#[cfg(all(test, target_endian = "little"))]
mod tests {
    use super::*;

    #[test]
    fn other_containers_are_neighbours_and_the_host_is_not() {
        let subnets = Subnets::of_routes(
            "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT\n\
             eth0 00000000 010012AC 0003 0 0 0 00000000 0 0 0\n\
             eth0 000012AC 00000000 0001 0 0 0 0000FFFF 0 0 0\n\
             tun0 00000000 00000000 0001 0 0 9 00000000 0 0 0\n",
        );
        let table = [
            ("172.18.3.7", true),
            ("::ffff:172.18.0.2", true),
            ("172.18.0.1", false),
            ("172.19.0.2", false),
            ("127.0.0.1", false),
            ("fd00::2", false),
        ];
        for (client, expected) in table {
            assert_eq!(subnets.has_neighbour(client.parse().expect("an address")), expected, "{client}");
        }
    }
}
