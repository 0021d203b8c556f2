//! Recognises a loop of effects that multiplies, such as a rule that sends two commands for each one it gets.
//!
//! An effect's *depth* is its place in the chain of effects that led to it. `effects.max_depth` limits that, but
//! would stop such a loop only after exponential growth. Many waiting effects do not prove a loop either: they may
//! come from a fan-out or an outage. So a command counts as a loop if, under one correlation id, many instances of
//! it are waiting *and* it recurs at increasing depths.

use std::collections::{HashMap, VecDeque};

/// A command counts as a loop once it recurs at this many depths. Two would be too few, since a saga may send the
/// same command as a step and as a compensation.
const LOOP_DEPTHS: u32 = 3;
/// How many detected loops are remembered. Other shards may keep sending a loop's commands after this shard has
/// parked its own.
const REMEMBERED: usize = 64;

/// Counts one shard's waiting effects by correlation id and command.
#[derive(Debug)]
pub(super) struct Loops {
    max_width: usize,
    waiting: HashMap<u64, Waiting>,
    found: VecDeque<u64>,
}

#[derive(Debug, Default)]
struct Waiting {
    count: usize,
    deepest: u32,
    /// How many times `deepest` has increased.
    depths: u32,
}

impl Loops {
    pub(super) fn new(max_width: usize) -> Self {
        Self {
            max_width,
            waiting: HashMap::new(),
            found: VecDeque::new(),
        }
    }

    pub(super) fn enter(&mut self, kind: u64, depth: u32) {
        self.waiting.entry(kind).or_default().count += 1;
        self.record_depth(kind, depth);
    }

    /// Records how deep an effect is in its chain of causes, and checks for a loop. This is also called for effects
    /// that do not fit in the in-memory backlog.
    pub(super) fn record_depth(&mut self, kind: u64, depth: u32) {
        let Some(waiting) = self.waiting.get_mut(&kind) else {
            return;
        };
        waiting.depths += u32::from(depth > waiting.deepest);
        waiting.deepest = waiting.deepest.max(depth);
        let is_loop = waiting.count > self.max_width && waiting.depths >= LOOP_DEPTHS;
        if is_loop && !self.found.contains(&kind) {
            self.found.push_front(kind);
            self.found.truncate(REMEMBERED);
        }
    }

    /// Records that an effect stops waiting because its delivery starts. Returns whether it is part of a detected
    /// loop and must be parked, which is never so for the first effect of a chain.
    pub(super) fn leave(&mut self, kind: u64, depth: u32) -> bool {
        match self.waiting.get_mut(&kind) {
            Some(waiting) if waiting.count > 1 => waiting.count -= 1,
            _ => drop(self.waiting.remove(&kind)),
        }
        depth > 1 && self.found.contains(&kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Delivers effects that each cause `fan_out(depth)` more. Returns how many are delivered and parked.
    fn run(first: usize, fan_out: impl Fn(u32) -> usize) -> (usize, usize) {
        let (mut loops, mut queue) = (Loops::new(100), VecDeque::from(vec![1; first]));
        queue.iter().for_each(|depth| loops.enter(7, *depth));
        let (mut delivered, mut parked) = (0, 0);
        while let Some(depth) = queue.pop_front() {
            if loops.leave(7, depth) {
                parked += 1;
                continue;
            }
            delivered += 1;
            assert!(delivered < 100_000, "the loop does not end");
            for _ in 0..fan_out(depth) {
                loops.enter(7, depth + 1);
                queue.push_back(depth + 1);
            }
        }
        (delivered, parked)
    }

    #[test]
    fn a_multiplying_loop_is_parked_whatever_its_factor() {
        assert_eq!(run(2, |_| 2), (99, 101));
        assert_eq!(run(10, |_| 10), (11, 109));
        assert_eq!(run(100, |_| 100), (101, 10_099));
    }

    #[test]
    fn a_wide_fan_out_and_long_chains_are_no_loops() {
        assert_eq!(
            run(100, |depth| if depth < 2 { 100 } else { 0 }),
            (10_100, 0)
        );
        assert_eq!(run(100, |depth| usize::from(depth < 50)), (5000, 0));
    }
}
