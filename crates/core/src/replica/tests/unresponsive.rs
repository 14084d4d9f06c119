//! Copies that are known to be unresponsive from other partitions.

use jumpgate_types::base::Level;
use jumpgate_types::base::rule::{Rule, with_broken};

use super::*;

impl Net {
    fn learner_counts(&mut self, slot: u8) {
        self.change(|record| (record.learners, record.counting) = (set(&[slot]), set(&[slot])));
        self.tell(0);
    }

    /// Tells the primary that both others are unresponsive. Returns the copies that it proposes to expel.
    fn unresponsive(&mut self) -> Vec<SlotSet> {
        self.run(0, |replica, now, out| replica.handle_unresponsive(now, set(&[1, 2]), out));
        self.proposals.drain(..).map(|change| change.remove).collect()
    }
}

/// The only in-sync copy has a write that needs a learner. Returns whether the next learner is expelled as soon as it
/// replaces the previous one.
fn is_expelled_at_once() -> bool {
    let mut net = Net::new(3, &[0], 2);
    net.learner_counts(1);
    net.write(0, 1, put("a", "v"));
    assert_eq!(net.unresponsive(), [set(&[1])]);
    net.learner_counts(2);
    let is_expelled = net.unresponsive() == [set(&[2])];
    net.now = net.now + Duration::from_millis(150);
    assert!(is_expelled || net.unresponsive() == [set(&[2])], "it is never expelled");
    is_expelled
}

#[test]
fn a_replacement_of_an_unresponsive_copy_has_time_to_answer() {
    assert!(!is_expelled_at_once());
    assert!(with_broken(Rule::ReplacementsGetTime, is_expelled_at_once));
}

/// The only other copy is a learner that doesn't count. Returns whether the primary proposes a change once it answers, long
/// before it is filled.
fn proposes_to_count_again() -> bool {
    let mut net = Net::new(2, &[0], 2);
    net.replicas.iter_mut().for_each(|replica| replica.set_level(Level::THIRD));
    net.replicas[0].set_scan_permit(ScanPermit { may_send: false, is_hurried: true, shut_out: SlotSet::EMPTY });
    net.change(|record| record.learners = set(&[1]));
    net.tell_all();
    assert!(net.proposals.is_empty(), "it hasn't answered yet");
    net.deliver();
    net.proposals.iter().any(|change| change.add.union(change.remove).is_empty())
}

#[test]
fn a_learner_that_writes_need_counts_again_once_it_answers() {
    assert!(proposes_to_count_again());
    assert!(!with_broken(Rule::LateReplacementsReturn, proposes_to_count_again));
}
