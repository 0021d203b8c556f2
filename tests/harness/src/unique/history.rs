//! Checks that no two aggregates ever had the same value, and that only values in use were refused.
//!
//! Shards have no common order, and an event is dated before its value is claimed. So the check uses the clients'
//! order: an aggregate certainly has a value from the reply to the write that set it until the removing request is
//! sent.

use std::collections::BTreeMap;

const NEVER: u64 = u64::MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Stored,
    /// Rejected with `value-taken`.
    Taken,
    NotStored,
    Unknown,
}

/// An aggregate's id, and all of its values afterwards. An erasure leaves none.
pub type Write = (String, Vec<String>);

/// A command, transaction or erasure, from its first attempt to its last answer.
#[derive(Debug, Clone)]
pub struct Operation {
    pub key: String,
    /// No id and no value appears twice.
    pub writes: Vec<Write>,
    /// A logical time that orders all starts and ends of operations.
    pub began: u64,
    pub ended: u64,
    pub outcome: Outcome,
}

impl Operation {
    fn values_of(&self, id: &str) -> Option<&[String]> {
        let write = self.writes.iter().find(|(own, _)| own == id);
        write.map(|(_, values)| values.as_slice())
    }

    /// When it was known to be stored: at its reply, or else at the end of the run.
    fn confirmed(&self) -> u64 {
        match self.outcome {
            Outcome::Stored => self.ended,
            _ => NEVER - 1,
        }
    }
}

/// The keys of each aggregate's stored records in their order, by id.
pub type Streams = BTreeMap<String, Vec<String>>;

#[derive(Debug, Default)]
pub struct Verdict {
    pub violations: Vec<String>,
    /// How often a value went to another aggregate by a separate request.
    pub takeovers: usize,
    /// How often a value changed owner within a transaction.
    pub moves: usize,
    pub rejections: usize,
}

/// An unbroken period in which an aggregate had a value.
#[derive(Debug)]
struct Ownership<'a> {
    id: &'a str,
    value: &'a String,
    gained: &'a Operation,
    /// The earliest confirmation of any write in the period.
    confirmed: u64,
    lost: Option<&'a Operation>,
}

impl Ownership<'_> {
    fn surely_overlaps(&self, other: &Self) -> bool {
        let until = |it: &Self| it.lost.map_or(NEVER, |lost| lost.began);
        self.confirmed.max(other.confirmed) < until(self).min(until(other))
    }

    fn explains(&self, rejected: &Operation) -> bool {
        rejected.values_of(self.id).is_none()
            && rejected
                .writes
                .iter()
                .any(|(_, values)| values.contains(self.value))
            && self.gained.began < rejected.ended
            && self
                .lost
                .is_none_or(|lost| rejected.began < lost.confirmed())
    }
}

pub fn check(operations: &[Operation], streams: &Streams) -> Verdict {
    let mut verdict = Verdict::default();
    let mut tenures = Vec::new();
    for (id, keys) in streams {
        tenures.extend(tenures_of(id, keys, operations, &mut verdict.violations));
    }
    tenures.sort_by_key(|it| (it.value, it.confirmed));
    for of_value in tenures.chunk_by(|a, b| a.value == b.value) {
        verdict.check_value(of_value);
    }
    for operation in operations {
        verdict.check_answer(operation, streams, &tenures);
    }
    verdict
}

fn tenures_of<'a>(
    id: &'a str,
    keys: &[String],
    operations: &'a [Operation],
    violations: &mut Vec<String>,
) -> Vec<Ownership<'a>> {
    let mut tenures: Vec<Ownership<'a>> = Vec::new();
    for key in keys {
        let mut sent = operations.iter().filter(|it| it.key == *key);
        let Some((operation, values)) = sent.find_map(|it| Some((it, it.values_of(id)?))) else {
            violations.push(format!("nobody sent {key} to {id}"));
            continue;
        };
        for tenure in tenures.iter_mut().filter(|it| it.lost.is_none()) {
            if values.contains(tenure.value) {
                tenure.confirmed = tenure.confirmed.min(operation.confirmed());
            } else {
                tenure.lost = Some(operation);
            }
        }
        for value in values {
            if !tenures
                .iter()
                .any(|it| it.lost.is_none() && it.value == value)
            {
                tenures.push(Ownership {
                    id,
                    value,
                    gained: operation,
                    confirmed: operation.confirmed(),
                    lost: None,
                });
            }
        }
    }
    tenures
}

impl Verdict {
    fn check_value(&mut self, tenures: &[Ownership<'_>]) {
        for (index, tenure) in tenures.iter().enumerate() {
            let earlier = &tenures[..index];
            if let Some(other) = earlier.iter().find(|it| it.surely_overlaps(tenure)) {
                self.violations.push(format!(
                    "two states share a value: {other:?} and {tenure:?}"
                ));
            }
            let former = earlier.last().filter(|it| it.id != tenure.id);
            match former.and_then(|it| it.lost) {
                Some(lost) if lost.key == tenure.gained.key => self.moves += 1,
                Some(_) => self.takeovers += 1,
                None => {}
            }
        }
    }

    fn check_answer(
        &mut self,
        operation: &Operation,
        streams: &Streams,
        tenures: &[Ownership<'_>],
    ) {
        let is_stored = |times: usize| {
            operation.writes.iter().all(|(id, _)| {
                let keys = streams.get(id).into_iter().flatten();
                keys.filter(|key| **key == operation.key).count() == times
            })
        };
        let fits = match operation.outcome {
            Outcome::Stored => is_stored(1),
            Outcome::Taken | Outcome::NotStored => is_stored(0),
            Outcome::Unknown => is_stored(0) || is_stored(1),
        };
        if !fits {
            self.violations
                .push(format!("the streams contradict an answer: {operation:?}"));
        }
        if operation.outcome == Outcome::Taken {
            self.rejections += 1;
            if !tenures.iter().any(|it| it.explains(operation)) {
                self.violations
                    .push(format!("a free value was refused: {operation:?}"));
            }
        }
    }
}
