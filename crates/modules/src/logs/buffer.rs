//! Buffers the console output and the failed calls of modules on this node.
//!
//! Invariant: these lines may quote personal data, so they are kept only in memory, and a purge drops them.

use std::collections::{HashMap, VecDeque};

use jiff::Timestamp;
use parking_lot::Mutex;
use phalanx_actors::names::ShardId;
use phalanx_base::telemetry::activity;
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_engine::Printed;
use serde::{Deserialize, Serialize};

/// The size of each ring buffer. Output and failures have separate buffers, so output never evicts
/// failures.
const RING_BYTES: usize = 128 << 10;
/// The maximum number of source locations per module for which failures are counted. Above it, the counts are reset.
const MAX_COUNTED: usize = 256;
const FAILURE: &str = "failure";
/// Precedes the trace id at the end of a failure's text.
const TRACE_LABEL: &str = "; trace_id ";
/// How many of a module's newest failures are searched for the one that a request has caused.
const RECENT_FAILURES: usize = 64;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Line {
    /// Unix time in microseconds, strictly increasing per module and node. Readers use it as a cursor, because unlike a
    /// counter it stays valid across a restart.
    pub(super) time_us: i64,
    pub(super) version: u64,
    pub(super) level: String,
    pub(super) location: String,
    pub(super) text: String,
}

impl Line {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.location.len() + self.text.len()
    }
}

/// A node's newest lines after a cursor, oldest first.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Tail {
    pub(super) lines: Vec<Line>,
    pub(super) is_truncated: bool,
    /// The newest line's time, even if it was dropped.
    pub(super) newest_us: i64,
}

#[derive(Debug, Default)]
struct Ring {
    lines: VecDeque<Line>,
    bytes: usize,
    /// The time of the newest line that was dropped.
    dropped_us: i64,
}

impl Ring {
    fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes
            && let Some(oldest) = self.lines.pop_front()
        {
            self.bytes -= oldest.bytes();
            self.dropped_us = oldest.time_us;
        }
    }
}

#[derive(Debug, Default)]
struct ModuleLines {
    output: Ring,
    failures: Ring,
    newest_us: i64,
    /// Failures by location.
    counts: HashMap<String, u64>,
}

impl ModuleLines {
    fn push(&mut self, version: u64, printed: Printed) {
        self.newest_us = Timestamp::now().as_microsecond().max(self.newest_us + 1);
        let line = Line {
            time_us: self.newest_us,
            version,
            level: printed.level,
            location: printed.location,
            text: printed.text,
        };
        let ring = match line.level == FAILURE {
            true => &mut self.failures,
            false => &mut self.output,
        };
        ring.bytes += line.bytes();
        ring.lines.push_back(line);
        ring.shrink_to(RING_BYTES);
    }
}

#[derive(Debug, Default)]
pub(crate) struct LogBuffer {
    modules: Mutex<HashMap<String, ModuleLines>>,
    /// The position of each shard's last applied purge.
    purged: Mutex<HashMap<ShardId, u64>>,
    throttle: LogThrottle,
}

impl LogBuffer {
    pub(crate) fn print(&self, module: &str, version: u64, printed: Vec<Printed>) {
        if !printed.is_empty() {
            let mut modules = self.modules.lock();
            let lines = modules.entry(module.to_owned()).or_default();
            printed.into_iter().for_each(|it| lines.push(version, it));
        }
    }

    pub(crate) fn fail(&self, module: &str, version: u64, location: &str, text: &str) {
        let failure = Printed {
            level: FAILURE.to_owned(),
            location: location.to_owned(),
            text: text.to_owned(),
        };
        let mut modules = self.modules.lock();
        let lines = modules.entry(module.to_owned()).or_default();
        lines.push(version, failure);
        if lines.counts.len() > MAX_COUNTED {
            lines.counts.clear();
        }
        let count = lines.counts.entry(location.to_owned());
        let count = *count.and_modify(|it| *it += 1).or_insert(1);
        drop(modules);
        if !activity::is_observed() && self.throttle.should_log(&format!("{module} {location}")) {
            phalanx_base::warn!(
                module,
                line = location,
                count,
                "a call into a module failed; see `phalanx modules logs`"
            );
        }
    }

    /// Adds a trace id to the recent failure that `text` quotes, and returns its module. If another node ran the call, or
    /// ran it for an earlier request, stores `text` for the module `owner`.
    pub(super) fn trace(&self, owner: &str, version: u64, text: &str, trace_id: &str) -> String {
        let mut modules = self.modules.lock();
        let label = format!("{TRACE_LABEL}{trace_id}");
        for (module, ModuleLines { failures, .. }) in modules.iter_mut() {
            let mut recent = failures.lines.iter_mut().rev().take(RECENT_FAILURES);
            if let Some(line) =
                recent.find(|it| text.contains(&format!("{}: {}", it.location, it.text)))
            {
                line.text.push_str(&label);
                failures.bytes += label.len();
                return module.clone();
            }
        }
        let failure = Printed {
            level: FAILURE.to_owned(),
            location: format!("{owner}.js"),
            text: format!("{text}{label}"),
        };
        (modules.entry(owner.to_owned()).or_default()).push(version, failure);
        owner.to_owned()
    }

    pub(super) fn tail(&self, module: &str, after_us: i64, limit: usize) -> Tail {
        let modules = self.modules.lock();
        let Some(kept) = modules.get(module) else {
            return Tail::default();
        };
        let rings = [&kept.output, &kept.failures];
        let lines = rings.iter().flat_map(|ring| &ring.lines);
        let mut lines: Vec<_> = lines.filter(|it| it.time_us > after_us).collect();
        lines.sort_by_key(|line| line.time_us);
        let excess = lines.len().saturating_sub(limit);
        Tail {
            lines: lines.into_iter().skip(excess).cloned().collect(),
            newest_us: kept.newest_us,
            is_truncated: excess > 0 || rings.iter().any(|it| it.dropped_us > after_us),
        }
    }

    /// Drops the lines of all modules, because any line may quote an erased aggregate. Does nothing if this was already
    /// done for the purge at `position` of `shard`, or for a later one.
    pub(super) fn purge(&self, shard: ShardId, position: u64) {
        let mut purged = self.purged.lock();
        if purged.get(&shard) < Some(&position) {
            purged.insert(shard, position);
            for lines in self.modules.lock().values_mut() {
                lines.output.shrink_to(0);
                lines.failures.shrink_to(0);
            }
        }
    }
}
