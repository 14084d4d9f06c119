//! The simulated network.

use std::time::Duration;

use jumpgate_types::base::{Instant, Priority, Rng, Slot};

use super::firewall::{FirewallRule, Passage, Plane};

/// The largest extra delay of a late datagram.
const LATENESS_MAX: Duration = Duration::from_millis(2500);
/// The largest extra delay of a frame with bulk priority. On a quiet network nothing else would reorder the priorities.
const BULK_JITTER: Duration = Duration::from_millis(5);
/// The number of captured datagrams that may be sent again.
const CAPTURED_MAX: usize = 64;
/// Frames that a connection sends before it waits for an acknowledgement: the initial window of TCP and QUIC.
const UNACKED_FRAMES_MAX: u32 = 10;

/// What the network does to messages. Chances are per million.
#[derive(Clone, Debug)]
pub struct Network {
    /// The chance that a datagram is lost.
    pub loss: u32,
    /// The chance that a datagram arrives twice.
    pub duplication: u32,
    /// The chance that a datagram is seconds late.
    pub lateness: u32,
    /// The chance that a few bits of a datagram or frame are flipped.
    pub corruption: u32,
    /// The chance that an old datagram is sent again, to its receiver or to another node.
    pub replays: u32,
    /// The chance that the connection of a frame breaks, with everything under way on it.
    pub breaks: u32,
    /// The shortest delay.
    pub delay_min: Duration,
    /// The largest random extra delay.
    pub delay_jitter: Duration,
    /// Directions in which nothing passes.
    pub cuts: Vec<Cut>,
    /// The rules of all nodes' firewalls.
    pub firewall: Vec<FirewallRule>,
    /// The bytes that a node can send in a second on the stream plane; `None` for no limit. [`Network::calm`] doesn't
    /// change it.
    pub bytes_per_second: Option<u64>,
    /// The extra delay of each frame with bulk priority. It makes a small partition take as long to fill as a large one.
    pub(super) bulk_delay: Duration,
    /// Until when each node is busy sending.
    sends_until: Vec<Instant>,
    connections: Vec<Vec<Connection>>,
    captured: Vec<(Slot, Vec<u8>)>,
}

/// A direction between two slots in which nothing passes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The sender.
    pub from: Slot,
    /// The receiver.
    pub to: Slot,
    /// Whether the pulse plane is cut.
    pub pulse: bool,
    /// Whether the stream plane is cut.
    pub stream: bool,
}

/// A datagram under way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Packet {
    pub(super) arrives_at: Instant,
    pub(super) to: Slot,
    pub(super) bytes: Vec<u8>,
    /// Some bits were flipped. The receiver must not act on it.
    pub(super) is_damaged: bool,
}

/// The stream from one slot to another.
#[derive(Clone, Copy, Debug, Default)]
struct Connection {
    /// How often it broke. Messages from before a break don't arrive after it.
    life: u64,
    /// Frames that were sent since a firewall began to drop the acknowledgements.
    unacked: u32,
    /// The earliest arrival of the next frame, by priority, because frames of a priority arrive in order.
    busy_until: [Instant; Priority::ALL.len()],
}

impl Network {
    /// A network without faults. A message takes about a tenth of a millisecond.
    #[must_use]
    pub fn quiet(slots: usize) -> Self {
        Self {
            loss: 0,
            duplication: 0,
            lateness: 0,
            corruption: 0,
            replays: 0,
            breaks: 0,
            delay_min: Duration::from_micros(50),
            delay_jitter: Duration::from_micros(100),
            cuts: Vec::new(),
            firewall: Vec::new(),
            bytes_per_second: None,
            bulk_delay: Duration::ZERO,
            sends_until: vec![Instant::ZERO; slots],
            connections: vec![vec![Connection::default(); slots]; slots],
            captured: Vec::new(),
        }
    }

    /// Ends all faults. Connections and messages under way stay.
    pub fn calm(&mut self) {
        let quiet = Self::quiet(0);
        let connections = std::mem::take(&mut self.connections);
        let captured = std::mem::take(&mut self.captured);
        let sends_until = std::mem::take(&mut self.sends_until);
        *self = Self { connections, captured, sends_until, bytes_per_second: self.bytes_per_second, ..quiet };
    }

    /// The copies of a datagram that arrive, and repeated old ones.
    pub(super) fn datagram(
        &mut self,
        now: Instant,
        from: Slot,
        to: Slot,
        bytes: Vec<u8>,
        rng: &mut Rng,
    ) -> Vec<Packet> {
        let mut packets = Vec::new();
        if self.replays > 0 {
            self.replay(now, to, &bytes, rng, &mut packets);
        }
        let is_dropped = Passage::through(&self.firewall, Plane::Pulse, from, to) == Passage::Dropped;
        if is_dropped || self.is_cut(from, to, |cut| cut.pulse) || (self.loss > 0 && rng.chance(self.loss)) {
            return packets;
        }
        let is_doubled = self.duplication > 0 && rng.chance(self.duplication);
        if is_doubled {
            packets.push(self.packet(now, to, bytes.clone(), rng));
        }
        packets.push(self.packet(now, to, bytes, rng));
        packets
    }

    fn packet(&mut self, now: Instant, to: Slot, mut bytes: Vec<u8>, rng: &mut Rng) -> Packet {
        let late =
            if self.lateness > 0 && rng.chance(self.lateness) { rng.duration(LATENESS_MAX) } else { Duration::ZERO };
        let is_damaged = self.corruption > 0 && rng.chance(self.corruption);
        if is_damaged {
            flip_bits(&mut bytes, rng);
        }
        Packet { arrives_at: now + self.delay(rng) + late, to, bytes, is_damaged }
    }

    /// Sometimes sends a captured datagram again, and captures this one.
    fn replay(&mut self, now: Instant, to: Slot, bytes: &[u8], rng: &mut Rng, packets: &mut Vec<Packet>) {
        if self.captured.len() < CAPTURED_MAX {
            self.captured.push((to, bytes.to_vec()));
        } else if rng.below(16) == 0 {
            self.captured[rng.below(CAPTURED_MAX as u64) as usize] = (to, bytes.to_vec());
        }
        if rng.chance(self.replays) {
            let (meant_for, bytes) = self.captured[rng.below(self.captured.len() as u64) as usize].clone();
            let any_slot = Slot(rng.below(self.connections.len() as u64) as u8);
            let to = if rng.below(4) == 0 { any_slot } else { meant_for };
            packets.push(Packet { arrives_at: now + self.delay(rng), to, bytes, is_damaged: false });
        }
    }

    /// When a frame arrives, the life of its connection, and whether some of its bits were flipped.
    pub(super) fn frame(
        &mut self,
        now: Instant,
        from: Slot,
        to: Slot,
        priority: Priority,
        bytes: &mut [u8],
        rng: &mut Rng,
    ) -> Option<(Instant, u64, bool)> {
        if !self.passes_firewall(from, to) || self.is_cut(from, to, |cut| cut.stream) {
            // A cut connection is broken, and what was under way is lost.
            self.break_connection(from, to);
            return None;
        }
        if self.breaks > 0 && rng.chance(self.breaks) {
            self.break_connection(from, to);
        }
        let is_damaged = self.corruption > 0 && rng.chance(self.corruption);
        if is_damaged {
            flip_bits(bytes, rng);
        }
        let mut delay = self.delay(rng);
        if priority == Priority::Bulk {
            delay += self.bulk_delay + rng.duration(BULK_JITTER);
        }
        let sent_at = self.transmit(now, from, priority, bytes.len() as u64);
        let connection = &mut self.connections[from.index()][to.index()];
        let busy_until = &mut connection.busy_until[priority as usize];
        let arrives_at = (sent_at + delay).max(*busy_until);
        *busy_until = arrives_at;
        Some((arrives_at, connection.life, is_damaged))
    }

    /// Whether the next frame gets through the firewalls.
    fn passes_firewall(&mut self, from: Slot, to: Slot) -> bool {
        let passage = Passage::through(&self.firewall, Plane::Stream, from, to);
        let unacked = &mut self.connections[from.index()][to.index()].unacked;
        *unacked = if passage == Passage::Unacknowledged { unacked.saturating_add(1) } else { 0 };
        passage != Passage::Dropped && *unacked <= UNACKED_FRAMES_MAX
    }

    /// When `from` has sent this many bytes. Control messages are small and don't wait for parts of tables.
    fn transmit(&mut self, now: Instant, from: Slot, priority: Priority, bytes: u64) -> Instant {
        let Some(per_second) = self.bytes_per_second else { return now };
        let time = Duration::from_nanos(bytes * 1_000_000_000 / per_second);
        if priority == Priority::Control {
            return now + time;
        }
        let sends_until = &mut self.sends_until[from.index()];
        *sends_until = now.max(*sends_until) + time;
        *sends_until
    }

    /// Whether frames from a slower time are still under way. Later frames wait for them.
    #[must_use]
    pub fn is_behind(&self, now: Instant) -> bool {
        let late = |at: &Instant| *at > now + Duration::from_millis(2);
        self.connections.iter().flatten().any(|connection| connection.busy_until.iter().any(late))
    }

    /// Whether a frame sent in this life of the connection still arrives.
    #[must_use]
    pub fn arrives(&self, from: Slot, to: Slot, life: u64) -> bool {
        self.connections[from.index()][to.index()].life == life
    }

    /// New frames from one slot to another wait until then, as they do behind a packet that must be sent again.
    pub(super) fn stall(&mut self, from: Slot, to: Slot, until: Instant) {
        let busy_until = &mut self.connections[from.index()][to.index()].busy_until;
        *busy_until = busy_until.map(|at| at.max(until));
    }

    /// Breaks the stream from one slot to another.
    pub fn break_connection(&mut self, from: Slot, to: Slot) {
        self.connections[from.index()][to.index()].life += 1;
    }

    /// Breaks all streams of a slot whose process has died.
    pub fn break_all(&mut self, slot: Slot) {
        for other in 0..self.connections.len() {
            self.break_connection(slot, Slot(other as u8));
            self.break_connection(Slot(other as u8), slot);
        }
    }

    /// Cuts both directions between two slots on the given planes.
    pub fn cut_both_ways(&mut self, one: Slot, other: Slot, pulse: bool, stream: bool) {
        self.cuts.push(Cut { from: one, to: other, pulse, stream });
        self.cuts.push(Cut { from: other, to: one, pulse, stream });
    }

    /// Cuts `slot` off from all others on the given planes.
    pub fn isolate(&mut self, slot: Slot, pulse: bool, stream: bool) {
        for other in (0..self.connections.len()).map(|other| Slot(other as u8)).filter(|other| *other != slot) {
            self.cut_both_ways(slot, other, pulse, stream);
        }
    }

    pub(super) fn is_cut(&self, from: Slot, to: Slot, plane: impl Fn(&Cut) -> bool) -> bool {
        self.cuts.iter().any(|cut| cut.from == from && cut.to == to && plane(cut))
    }

    fn delay(&self, rng: &mut Rng) -> Duration {
        self.delay_min + rng.duration(self.delay_jitter)
    }
}

/// Flips one to three bits. A CRC-32 always detects so few in messages of this size.
fn flip_bits(bytes: &mut [u8], rng: &mut Rng) {
    let mut before = None;
    for _ in 0..=rng.below(3) {
        let bit = rng.below(bytes.len() as u64 * 8) as usize;
        // Flipping the same bit twice would do no damage.
        if before != Some(bit) {
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        before = before.or(Some(bit));
    }
}
