//! Frees memory that a queue no longer needs.

use std::collections::VecDeque;

/// This capacity is always kept: freeing it would cost more than it saves.
const KEPT_MAX: usize = 8;

/// Halves the capacity of a queue if less than a quarter is used, and frees all of it if the queue is empty.
///
/// A `VecDeque` doubles its capacity when it is full, and never shrinks. There are thousands of queues, and each would
/// keep its peak size. With this rule, each entry is moved at most once more.
#[inline]
pub fn shrink_if_sparse<T>(queue: &mut VecDeque<T>) {
    let capacity = queue.capacity();
    if capacity <= KEPT_MAX || queue.len() >= capacity / 4 {
        return;
    }
    queue.shrink_to(if queue.is_empty() { 0 } else { capacity / 2 });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_that_was_long_once_has_room_for_what_it_holds() {
        let mut queue: VecDeque<u32> = (0..1000).collect();
        let mut moves = 0;
        while queue.len() > 1 {
            queue.pop_front();
            let before = queue.capacity();
            shrink_if_sparse(&mut queue);
            moves += usize::from(queue.capacity() < before);
            assert!(queue.capacity() <= KEPT_MAX.max(4 * queue.len() + 4), "{} for {}", queue.capacity(), queue.len());
        }
        assert!((5..=10).contains(&moves), "it moved {moves} times");
    }
}
