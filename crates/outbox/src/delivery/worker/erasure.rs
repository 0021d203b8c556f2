//! Drops erased aggregates' data from a worker: fetched records, messages, dead letters and errors. Only the
//! erasure's own message is still delivered.

use std::collections::BTreeSet;

use super::Worker;
use crate::delivery::task::WorkerError;
use crate::erasures::Erased;

impl Worker<'_> {
    /// Drops the data that this worker holds for erased aggregates. It checks only after a new erasure in
    /// the shard, and once when the worker starts.
    pub(super) async fn drop_erased(&mut self) -> Result<(), WorkerError> {
        let (erasures, shard) = (&self.deps.context.erasures, self.deps.shard);
        let newest = Some(*self.newest_erasure.borrow());
        if self.seen_erasure == newest {
            return Ok(());
        }
        let held = self.window.streams().chain(self.letters.streams());
        let held: BTreeSet<_> = held.chain(self.reader.streams()).cloned().collect();
        let erased = Box::pin(erasures.among(shard, held)).await?;
        for Erased { stream, position } in erased {
            self.reader.erase(&stream)?;
            self.window.erase(&stream, position);
            self.deps.breaker.forget_error_of(&stream);
            if self.failing.take_if(|(it, _)| *it == stream).is_some() {
                self.deps.breaker.forget_failing();
            }
            if self.letters.erase(&stream, position) {
                let subscription = &self.deps.name;
                phalanx_base::info!(subscription, %stream, "dropped the dead letter of an erased aggregate");
                self.metrics.erased.increment(1);
                self.save_soon();
            }
        }
        self.seen_erasure = newest;
        Ok(())
    }

    /// Adds the erased events dropped since the last call to the metric, and schedules a checkpoint so that
    /// it can move past them.
    pub(super) fn count_erased(&mut self) {
        let dropped = self.window.take_erased() + self.reader.mapper.take_erased();
        if dropped > 0 {
            self.metrics.erased.increment(dropped);
            self.save_soon();
        }
    }
}
