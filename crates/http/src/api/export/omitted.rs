//! Counts what an export loses because it is not in any exported event, such as claims and pending timers.

use std::collections::HashMap;
use std::fmt;
use std::ops::Add;

use phalanx_actors::Aggregate as _;
use phalanx_actors::effects::claims::{Claim, ClaimEvent};
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::effects::{self, Change, EffectId, Update};
use phalanx_actors::format::record::{FLAG_LASTING_KEY, Record, RecordView};
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::fold;

/// Counts what an export, or one page of it, omits. `claims` is negative for a page that releases more claims than it
/// takes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Omitted {
    pub claims: i64,
    /// Pending timers, including scheduled commands.
    pub timers: i64,
    /// Commands that effects have yet to deliver, or that are listed as rejected.
    pub commands: i64,
    /// Erased aggregates, whose ids become usable again after an import.
    pub erasures: i64,
    /// The idempotency keys of inbox commands. Without its key, a redelivered event would be applied twice.
    pub inbox_keys: i64,
}

impl Omitted {
    /// The response header whose value is this type's `Display`.
    pub const HEADER: &'static str = "phalanx-omitted";

    pub fn parse(header: &str) -> Option<Self> {
        let count = |name: &str| {
            let mut members = header.split(',').filter_map(|it| it.trim().split_once('='));
            members.find(|(key, _)| *key == name)?.1.parse().ok()
        };
        Some(Self {
            claims: count("claims")?,
            timers: count("timers")?,
            commands: count("commands")?,
            erasures: count("erasures")?,
            inbox_keys: count("inbox_keys")?,
        })
    }

    /// Takes a record of an erased stream, and counts the erasure if this is the stream's first record. Counting
    /// tombstones instead would miss those that lie beyond the export's end.
    pub(super) fn count_erased(&mut self, record: &Record) {
        self.erasures += i64::from(record.first_sequence == 1 && !record.stream.is_hidden());
    }

    /// Updates `inbox_keys` and `claims` from a record.
    pub(super) fn count(&mut self, record: &Record) {
        self.inbox_keys += i64::from(has_inbox_key(record));
        if record.stream.aggregate_type() == Claim::TYPE {
            self.claims += match fold::last_event::<Claim>(record) {
                // An inbox records a used webhook signature, or which aggregate stores a transaction's idempotency
                // key. Such claims are never released.
                Ok(ClaimEvent::Claimed { owner }) => i64::from(!owner.starts_with("_inbox/")),
                Ok(ClaimEvent::Released {}) => -1,
                Err(_) => 0,
            };
        }
    }
}

fn has_inbox_key(record: &Record) -> bool {
    record.flags & FLAG_LASTING_KEY != 0
        && RecordView::open(&record.bytes).is_ok_and(|it| it.head.key.starts_with("inbox "))
}

impl Add for Omitted {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            claims: self.claims + other.claims,
            timers: self.timers + other.timers,
            commands: self.commands + other.commands,
            erasures: self.erasures + other.erasures,
            inbox_keys: self.inbox_keys + other.inbox_keys,
        }
    }
}

impl fmt::Display for Omitted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (claims, timers, commands) = (self.claims, self.timers, self.commands);
        write!(f, "claims={claims}, timers={timers}, commands={commands}")?;
        write!(f, ", erasures={}", self.erasures)?;
        write!(f, ", inbox_keys={}", self.inbox_keys)
    }
}

/// Computes [`Omitted`] from the records alone, without a running node. It keeps the currently pending effects
/// in memory.
#[derive(Debug, Default)]
pub struct OmittedCounter {
    counted: Omitted,
    /// Maps each pending effect to its timer name, if any.
    pending: HashMap<EffectId, Option<String>>,
    timers: HashMap<(StreamName, String), EffectId>,
}

impl OmittedCounter {
    /// Counts a record. Must be called for every record, in log order within each shard.
    pub fn observe(&mut self, record: &Record) -> Result<(), CodecError> {
        self.counted.count(record);
        for change in effects::changes(record)? {
            let ended = match change {
                Change::Add(effect) => {
                    let (id, timer) = (effect.id, effect.delivery.timer.map(|it| it.name));
                    self.pending.insert(id.clone(), timer.clone());
                    timer.and_then(|name| self.timers.insert((id.source.clone(), name), id))
                }
                Change::Cancel(source, name) => self.timers.remove(&(source, name)),
                Change::Update(Update::Settle(id)) => {
                    let timer = self.pending.remove(&id).flatten();
                    timer.and_then(|name| self.timers.remove(&(id.source, name)))
                }
                Change::Update(Update::Rejected(id, None)) => Some(id),
                Change::Update(Update::Rejected(id, Some(_))) => {
                    self.pending.insert(id, None);
                    None
                }
                Change::Update(_) => None,
            };
            if let Some(id) = ended {
                self.pending.remove(&id);
            }
        }
        Ok(())
    }

    /// Counts erasures. Must be called for each record of an erased stream, in addition to `observe`.
    pub fn observe_erased(&mut self, record: &Record) {
        self.counted.count_erased(record);
    }

    pub fn total(&self) -> Omitted {
        Omitted {
            timers: signed(self.timers.len()),
            commands: signed(self.pending.len() - self.timers.len()),
            ..self.counted
        }
    }
}

pub(super) fn signed(count: impl TryInto<i64>) -> i64 {
    count.try_into().unwrap_or(i64::MAX)
}
