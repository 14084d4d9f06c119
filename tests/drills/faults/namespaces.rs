//! A host of the harness for each node, with cuts in one direction or of one plane. A cut is a rule of the kernel's
//! packet filter in the receiving namespace. Clients use ports of loopback, which are forwarded.

use std::fmt::Write as _;
use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use jumpgate::harness::{Network, run};
use jumpgate_testing::weather::Cut;

/// The namespaces of one cluster.
pub(crate) struct Namespaces {
    network: Network,
    addresses: Vec<Ipv4Addr>,
    stop: Arc<AtomicBool>,
    ports: Vec<u16>,
}

impl Namespaces {
    /// Makes them, and forwards each of `ports` on loopback to the same port of the node with that index.
    ///
    /// # Errors
    /// If this machine or user may not do that. Then nothing is left behind.
    pub(crate) fn make(ports: &[u16]) -> Result<Self, String> {
        let net = (std::process::id() % 250) as u8;
        let addresses: Vec<Ipv4Addr> = (11..).take(ports.len()).map(|host| [10, 77, net, host].into()).collect();
        let network = Network::new(&addresses).map_err(|error| error.to_string())?;
        let made = Self { network, addresses, stop: Arc::default(), ports: ports.to_vec() };
        made.cut(&[])?;
        for (node, port) in ports.iter().enumerate() {
            let listener = TcpListener::bind(("127.0.0.1", *port)).map_err(|error| format!("port {port}: {error}"))?;
            forward(listener, SocketAddr::new(made.host(node).into(), *port), Arc::clone(&made.stop));
        }
        Ok(made)
    }

    /// The address of a node.
    pub(crate) fn host(&self, node: usize) -> Ipv4Addr {
        self.addresses[node]
    }

    /// The command that starts a program in a node's namespace.
    pub(crate) fn prefix(&self, node: usize) -> Vec<String> {
        self.network.prefix(node).to_vec()
    }

    /// Cuts these connections, and restores all others.
    pub(crate) fn cut(&self, cuts: &[(usize, usize, Cut)]) -> Result<(), String> {
        for to in 0..self.addresses.len() {
            let mut rules =
                "flush ruleset\ntable inet cut {\nchain in {\ntype filter hook input priority 0;\n".to_owned();
            for (from, _, cut) in cuts.iter().filter(|(_, cut_to, _)| *cut_to == to) {
                for (protocol, is_cut) in [("udp", cut.pulse), ("tcp", cut.stream)] {
                    if is_cut {
                        let _ = writeln!(rules, "ip saddr {} meta l4proto {protocol} drop;", self.host(*from));
                    }
                }
            }
            rules += "}\n}\n";
            let [nsenter, namespace] = self.network.prefix(to);
            run(Command::new(nsenter).args([&namespace, "nft", &rules])).map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        // A forwarding thread notices the end when the next connection comes.
        self.ports.iter().for_each(|port| drop(TcpStream::connect(("127.0.0.1", *port))));
    }
}

/// Forwards connections from `listener`.
fn forward(listener: TcpListener, to: SocketAddr, stop: Arc<AtomicBool>) {
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            if stop.load(Ordering::Relaxed) {
                return;
            }
            thread::spawn(move || {
                let Ok(node) = TcpStream::connect_timeout(&to, std::time::Duration::from_secs(1)) else { return };
                let _ = (client.set_nodelay(true), node.set_nodelay(true));
                let (Ok(back_from), Ok(back_to)) = (node.try_clone(), client.try_clone()) else { return };
                let back = thread::spawn(move || copy(back_from, back_to));
                copy(client, node);
                let _ = back.join();
            });
        }
    });
}

fn copy(mut from: TcpStream, mut to: TcpStream) {
    let _ = io::copy(&mut from, &mut to);
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}
