//! Decides how many rows a batch and its transaction may hold.
//!
//! A commit rewrites a page of a scattered index for nearly every row, until it has as many rows as the index has
//! pages. So large transactions write far less. But they hold up the store's other views, and therefore grow only
//! while nobody reads those.

use std::time::Duration;

use phalanx_actors::projection::Value;
use phalanx_actors::views::Workspace;
use phalanx_base::util::cgroup;

use super::working_set::WorkingSet;

/// The usual limit. It keeps transactions short, so that queries do not wait long for a commit.
const ROWS: usize = 4096;
/// Replaces `ROWS` while no view is read.
const UNREAD_ROWS: usize = 16_384;

/// Transactions grow up to these limits. The time also bounds the write-ahead log.
const MAX_ROWS: usize = 65_536;
const MAX_BYTES: usize = 16 << 20;
const MAX_COMMIT_TIME: Duration = Duration::from_secs(2);

/// A batch with fewer rows shows that the view keeps up, or that its time goes into the handlers.
const MIN_GROWING_ROWS: usize = 1024;

/// No query waits for a rebuild's batch. Under load, a usual one would spend half its time waiting for its commit.
const REBUILD_FACTOR: u32 = 4;

#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    pub(super) batch_rows: usize,
    pub(super) transaction_rows: usize,
    /// Multiplies the usual limits on the batch's time and on the bytes that it reads.
    pub(super) factor: u32,
}

/// The rows to which a projector's transactions have grown.
#[derive(Debug, Default)]
pub(super) struct BatchSize(usize);

impl BatchSize {
    /// The limits of the batch that one of the build's `projectors` begins now.
    pub(super) fn limits(&mut self, set: &WorkingSet, projectors: usize) -> Limits {
        let readers = &set.context.reader_activity;
        if self.0 > 0
            && (!readers.is_idle_besides(set.build.id) || set.context.disk_quota.is_short())
        {
            self.0 = 0;
        }
        let usual = if readers.is_idle() { UNREAD_ROWS } else { ROWS };
        let share = self.0 / projectors;
        let least = if set.build.is_rebuild() {
            REBUILD_FACTOR
        } else {
            1
        };
        Limits {
            batch_rows: usual.max(share),
            transaction_rows: usual.max(self.0),
            factor: u32::try_from(share / ROWS).unwrap_or(1).max(least),
        }
    }

    /// Grows after a large batch, as far as rows like those in `workspace` fit into memory.
    pub(super) fn grow(&mut self, workspace: Option<&Workspace>) {
        let Some(workspace) = workspace.filter(|it| it.changed() >= MIN_GROWING_ROWS) else {
            self.0 = 0;
            return;
        };
        let values = workspace.changes().filter_map(|it| it.values).flatten();
        let size = |value: &Value| match value {
            Value::Text(text) => size_of::<Value>() + text.len(),
            _ => size_of::<Value>(),
        };
        let row_bytes = values.map(size).sum::<usize>() / workspace.changed();
        let fitting = cgroup::scaled(MAX_BYTES) / row_bytes.max(1);
        self.0 = (2 * self.0.max(ROWS)).min(MAX_ROWS).min(fitting);
    }

    /// After a slow commit, undoes the last growth and halves the size.
    pub(super) fn committed(&mut self, took: Duration) {
        if took > MAX_COMMIT_TIME {
            self.0 /= 4;
        }
    }
}
