//! Delivers one subscription's events of one shard, on that shard's leader.
//!
//! The worker sends buffered messages to the sink or to pull consumers, and applies the failure policy. It stores its
//! checkpoint and its dead letters in one write.
//!
//! Invariant: the checkpoint moves past an event only if the event is acknowledged, erased, or parked in that write.

mod control;
mod erasure;

use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::names::StreamName;
use phalanx_actors::request;
use phalanx_base::telemetry::activity::{self, Activity};
use phalanx_base::util::Backoff;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::acknowledged::Acknowledged;
use super::dead_letters::{DeadLetters, MAX_PARKED};
use super::leases::{Lease, Leases};
use super::policy::{Counts, Failure, MAX_RETRY_DELAY, Permit, Verdict};
use super::reader::Reader;
use super::task::{Progress, WorkerDeps, WorkerError};
use super::window::{Queue, Window};
use crate::calls::Change;
use crate::error::OutboxError;
use crate::message::{Mapper, Message, Run};
use crate::metrics::DeliveryMetrics;
use crate::model::{CHECKPOINT, DELIVERED, DESTINATION, Delivered, PARKED, key};
use crate::sink::{Delivery, DeliveryError, Sink};
use crate::store::encode;

/// Checkpoints are events themselves, so a sink's progress is stored at most this often.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
/// The wait before the first checkpoint after a quiet time, so that it covers a whole burst.
const CHECKPOINT_DELAY: Duration = Duration::from_millis(200);
/// A checkpoint is forced after reading this many records. Each checkpoint is itself a record in the
/// log, but the limit is high enough that checkpoints cannot keep triggering one another.
const CHECKPOINT_RECORDS: usize = 10_000;
const PAUSE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// A background task's result.
enum Finished {
    /// A batch was sent to the sink. `Counts` holds the failure policy's totals at the time of sending.
    Sent(Queue, Vec<Run>, Vec<Delivery>, Counts),
    PauseRequested,
}

pub(super) struct Worker<'a> {
    deps: &'a mut WorkerDeps,
    sink: Option<Arc<dyn Sink>>,
    reader: Reader,
    window: Window,
    letters: DeadLetters,
    acknowledged: Acknowledged,
    leases: Leases,
    tasks: JoinSet<Finished>,
    retries_in_flight: usize,
    /// The aggregate whose delivery failed most recently, and its error. Cleared when its retries end.
    failing: Option<(StreamName, String)>,
    is_paused: bool,
    /// A pause was requested; nothing is sent meanwhile.
    is_pausing: bool,
    is_stopped: bool,
    /// When sending resumes after stopping for a leader transfer.
    resume_at: Option<Instant>,
    save_at: Option<Instant>,
    saved_at: Option<Instant>,
    records_since_save: usize,
    newest_erasure: watch::Receiver<u64>,
    /// The position of the newest erasure that `drop_erased` has handled.
    seen_erasure: Option<u64>,
    metrics: DeliveryMetrics,
}

impl<'a> Worker<'a> {
    pub(super) async fn start(deps: &'a mut WorkerDeps) -> Result<Self, WorkerError> {
        let store = deps.store.lock().await;
        let checkpoint = store.content.get(&key(CHECKPOINT, &deps.name))?;
        let parked = store.content.get(&key(PARKED, &deps.name))?;
        let delivered = store.content.get(&key(DELIVERED, &deps.name))?;
        let destination = store.content.get(&key(DESTINATION, &deps.name))?;
        let acknowledged = Acknowledged::load(&store.content, &deps.name, &deps.assignment)?;
        drop(store);
        let read = checkpoint.unwrap_or(deps.assignment.start.after);
        let probe_at = Instant::now() + deps.breaker.provisional_delay();
        let letters = DeadLetters::new(deps.shard, parked.unwrap_or_default(), probe_at);
        // Leave `error` and `oldest_us` unchanged until the worker runs.
        deps.progress.send_modify(|progress| {
            (progress.read, progress.pending) = (read, 0);
            progress.parked = letters.count() as u64;
        });
        let (context, assignment) = (&deps.context, &deps.assignment);
        let node = context.model.node_id();
        let publications = context.publications();
        let Some(publication) = publications.get(&assignment.publication) else {
            return Err(WorkerError::NoPublication(
                node,
                assignment.publication.clone(),
            ));
        };
        let sink = assignment.sink.as_ref().map(|name| {
            let sink = context.sinks.get(name).cloned();
            sink.ok_or_else(|| WorkerError::NoSink(node, name.clone()))
        });
        let sink = sink.transpose()?;
        if let Some((sink, stored)) = sink.as_ref().zip(destination) {
            sink.restore_destination(stored);
        }
        let (model, base_url) = (context.model.clone(), context.base_url.clone());
        let seek = assignment.start.seek();
        let mapper = Mapper::new(Arc::clone(publication), model, deps.shard, base_url, seek);
        let delivered = Delivered::of(assignment, delivered);
        Ok(Self {
            sink,
            reader: Reader::new(Arc::clone(context), deps.shard, mapper, read, delivered),
            window: Window::default(),
            letters,
            acknowledged,
            leases: Leases::default(),
            tasks: JoinSet::new(),
            retries_in_flight: 0,
            failing: None,
            is_paused: false,
            is_pausing: false,
            is_stopped: false,
            resume_at: None,
            save_at: None,
            saved_at: None,
            records_since_save: 0,
            newest_erasure: context.erasures.watch(deps.shard),
            seen_erasure: None,
            metrics: DeliveryMetrics::new(&deps.name),
            deps,
        })
    }

    /// Returns `Ok` when the control channel closes.
    pub(super) async fn run(&mut self) -> Result<(), WorkerError> {
        let (context, shard) = (Arc::clone(&self.deps.context), self.deps.shard);
        let mut breaker_closed = self.deps.breaker.watch();
        let revisions = context.model.revisions();
        let is_module_publication = self.is_module_publication();
        loop {
            while let Some(finished) = self.tasks.try_join_next() {
                self.finish(finished?);
            }
            self.advance_time();
            let revision = self.follow_deployments();
            let has_replayed = Box::pin(self.fill_window()).await?;
            self.park_defective();
            let has_probes = is_module_publication && self.letters.probe_unmapped(revision);
            let blocked_until = self.dispatch();
            if self.save_at.is_some_and(|at| at <= Instant::now())
                && let Err(error) = self.save().await
            {
                let subscription = &self.deps.name;
                phalanx_base::warn!(subscription, shard, %error, "failed to store a checkpoint");
            }
            self.acknowledged.prune(self.checkpoint());
            self.count_erased();
            self.report();
            let has_room = self.window.has_room();
            let has_work = has_replayed || has_probes || self.reader.has_work(&self.window);
            let timers = [
                blocked_until,
                self.save_at,
                self.resume_at,
                self.window.next_due(),
                self.leases.next_expiry(),
                self.letters.next_probe().filter(|_| self.is_active()),
            ];
            let wake_at = timers.into_iter().flatten().min();
            let fetched_to = self.reader.fetched_to();
            tokio::select! {
                control = self.deps.controls.recv() => match control {
                    Some(control) => Box::pin(self.control(control)).await?,
                    None => return Ok(()),
                },
                Some(finished) = self.tasks.join_next() => self.finish(finished?),
                Ok(()) = self.deps.is_paused.changed() => {}
                Ok(()) = self.newest_erasure.changed() => {}
                _ = breaker_closed.changed(), if blocked_until.is_some() => {}
                () = context.feed.wait_committed(shard, fetched_to), if has_room => {}
                () = revisions.passed(revision), if is_module_publication => {}
                () = tokio::task::yield_now(), if has_work => {}
                () = sleep_until(wake_at) => {}
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    fn is_module_publication(&self) -> bool {
        let own = &self.deps.context.own_publications;
        own.get(&self.deps.assignment.publication).is_none()
    }

    /// Has waiting messages mapped again if a module was deployed since. Returns the current revision.
    fn follow_deployments(&mut self) -> u64 {
        let revision = self.deps.context.model.revisions().number();
        if self.is_module_publication() {
            self.window.require_revision(revision);
            self.letters.restart_outdated(&mut self.window);
        }
        revision
    }

    /// Reads backlogs, new events and retried dead letters into the window. Returns whether the retry of
    /// any dead letter has advanced.
    async fn fill_window(&mut self) -> Result<bool, WorkerError> {
        self.reader.read_backlogs(&mut self.window).await?;
        self.reader.fetch(&self.window).await?;
        // This must run between `fetch` and `read_feed`. Otherwise, an erased aggregate could still be parked when its
        // erasure record is read, and that record would be skipped.
        self.drop_erased().await?;
        let (reader, window) = (&mut self.reader, &mut self.window);
        let read = reader.read_feed(window, &self.letters, &self.acknowledged);
        self.records_since_save += read.await?;
        let journal = &*self.deps.context.journal;
        // After resharding, the reader skips events that were already delivered. Retry dead letters only once
        // it is past those events. Otherwise it could skip some that a parked aggregate has yet to deliver.
        let has_replayed = reader.read >= reader.delivered.end()
            && (self.letters)
                .replay(journal, &mut reader.mapper, window, reader.read)
                .await?;
        if has_replayed || self.records_since_save >= CHECKPOINT_RECORDS {
            self.save_soon();
        }
        Ok(has_replayed)
    }

    /// Notices whether the subscription was paused or resumed, and handles the leases, delays and automatic
    /// retries that are due.
    fn advance_time(&mut self) {
        let is_paused = *self.deps.is_paused.borrow_and_update();
        if std::mem::replace(&mut self.is_paused, is_paused) && !is_paused {
            self.deps.breaker.reset();
        }
        let now = Instant::now();
        self.resume_at.take_if(|at| *at <= now);
        for lease in self.leases.expire(now) {
            self.expire(&lease);
        }
        self.window.release_due(now);
        if self.is_active() {
            self.letters.start_due_probes(now);
        }
    }

    fn park_defective(&mut self) {
        while self.is_active()
            && let Some(message) = self.window.take_defective()
        {
            if !self.letters.drop_if_skipped(&message, &mut self.window) {
                let reason = message.defect.as_deref().unwrap_or_default();
                self.park(&message, reason, None);
            }
        }
    }

    fn is_active(&self) -> bool {
        !(self.is_paused || self.is_pausing || self.is_stopped) && self.resume_at.is_none()
    }

    /// Sends ready messages. If the breaker blocks, returns when to retry.
    fn dispatch(&mut self) -> Option<Instant> {
        let sink = self.sink.clone().filter(|_| self.is_active())?;
        let limits = sink.limits();
        while self.tasks.len() < limits.batches_in_flight {
            // A retried message may make the receiver hang again, so keep half of the capacity for first attempts.
            let may_retry = self.retries_in_flight < (limits.batches_in_flight / 2).max(1);
            let (queue, permit) = match self.admit(may_retry) {
                Ok(admitted) => admitted,
                Err(until) => return until,
            };
            if permit.is_probe {
                self.window.choose_probe(queue);
            }
            self.retries_in_flight += usize::from(queue == Queue::Retries);
            let runs = self.window.take(queue, limits.batch_messages);
            let sink = Arc::clone(&sink);
            self.tasks.spawn(async move {
                let deliveries = sink.deliver(&runs).await;
                Finished::Sent(queue, runs, deliveries, permit.counts)
            });
        }
        None
    }

    /// Picks a ready queue that the breaker allows to send. Otherwise returns when to ask the breaker
    /// again, or `Err(None)` if no queue is eligible.
    fn admit(&self, may_retry: bool) -> Result<(Queue, Permit), Option<Instant>> {
        let mut earliest: Option<Instant> = None;
        let queues = self.window.ready_queues();
        for queue in queues.filter(|queue| may_retry || *queue == Queue::First) {
            match self.deps.breaker.admit(queue == Queue::Retries) {
                Ok(permit) => return Ok((queue, permit)),
                Err(until) => earliest = Some(earliest.map_or(until, |it| it.min(until))),
            }
        }
        Err(earliest)
    }

    fn finish(&mut self, finished: Finished) {
        let Finished::Sent(queue, runs, deliveries, sent) = finished else {
            self.is_pausing = false;
            return;
        };
        self.retries_in_flight -= usize::from(queue == Queue::Retries);
        // Record successes first: the policy uses them to judge this batch's failures.
        let mut failures = Vec::new();
        for (run, delivery) in runs.iter().zip(deliveries) {
            let failed = self.acknowledge(run, delivery.acknowledged, sent);
            failures.extend(failed.zip(delivery.error));
        }
        for (message, error) in failures {
            let reason = error.to_string();
            let failure = match error {
                DeliveryError::Unavailable(_) => Failure::Unreached,
                DeliveryError::Failed { retry_after, .. } => Failure::Failed(retry_after),
                DeliveryError::Refused(_) => Failure::Refused,
                DeliveryError::Gone => {
                    self.request_pause(reason.clone());
                    Failure::Unreached
                }
            };
            self.fail(message, 1, sent, (failure, &reason));
        }
    }

    fn expire(&mut self, lease: &Lease) {
        let failure = match lease.runs.iter().map(Vec::len).sum::<usize>() {
            1 => Failure::Expired,
            _ => Failure::BatchExpired {
                is_shared: lease.runs.len() > 1,
            },
        };
        let lease_ms = lease.duration.as_millis();
        let reason = format!("a lease of {lease_ms} ms expired without an acknowledgement");
        for run in &lease.runs {
            if let Some(first) = run.first() {
                self.fail(first, run.len(), lease.counts, (failure, &reason));
            }
        }
    }

    /// Acknowledges the first `count` messages, and returns the first unacknowledged one. If there is one, its stream
    /// stays marked as in flight.
    fn acknowledge<'r>(
        &mut self,
        run: &'r Run,
        count: usize,
        sent: Counts,
    ) -> Option<&'r Arc<Message>> {
        let stream = &run.first()?.stream;
        if let Some(last) = run.iter().take(count).next_back() {
            let attempts = self.window.acknowledge(stream, count);
            self.deps.breaker.passed(&attempts, sent);
            (self.acknowledged).insert(stream, last.position, last.next_place);
            self.letters.acknowledge(last);
            self.failing.take_if(|(failing, _)| failing == stream);
            self.metrics.delivered.increment(count as u64);
            self.save_soon();
        }
        if count >= run.len() {
            self.window.release(stream.clone());
        }
        run.get(count)
    }

    /// Requeues or parks an aggregate whose first `count` messages failed together.
    fn fail(&mut self, message: &Message, count: usize, sent: Counts, failure: (Failure, &str)) {
        self.metrics.failed.increment(1);
        let (stream, reason, now) = (&message.stream, failure.1, Instant::now());
        if self.window.release_if_erased(stream)
            || self.letters.drop_if_skipped(message, &mut self.window)
        {
            self.failing.take_if(|(failing, _)| failing == stream);
            return;
        }
        let Some(attempts) = self.window.attempts(stream) else {
            return;
        };
        // Name the aggregate in the error, because a single failing message can be what opens the circuit breaker.
        let named = format!("{stream}: {reason}");
        let shown = match failure.0 {
            Failure::Unreached => reason,
            _ => &named,
        };
        let verdict = self.deps.breaker.failed(attempts, sent, (failure.0, shown));
        self.failing = Some((stream.clone(), named));
        match verdict {
            Verdict::RetryAfter(delay) => self.window.delay(stream.clone(), now + delay),
            Verdict::LeaseAgain { alone } => {
                self.window.isolate(stream, if alone { count } else { 0 });
                self.window.release(stream.clone());
            }
            Verdict::ParkProvisionally(delay) => self.park(message, reason, Some(now + delay)),
            Verdict::Park => self.park(message, reason, None),
        }
    }

    /// Parks the message's aggregate, provisionally if `probe_at` is set. If `MAX_PARKED` aggregates are already
    /// parked, the message is retried later instead. In that case, an attempt to park it permanently also pauses the
    /// subscription.
    fn park(&mut self, message: &Message, reason: &str, probe_at: Option<Instant>) {
        let (subscription, shard, stream) = (&self.deps.name, self.deps.shard, &message.stream);
        let attempts = self.window.attempts(stream).copied().unwrap_or_default();
        if self.letters.park(message, attempts, reason, probe_at) {
            let provisional = probe_at.is_some();
            activity::report(|| Activity {
                kind: "subscriber",
                subject: stream.to_string(),
                action: message.event_type.unwrap_or_default().to_owned(),
                outcome: format!("parked in {subscription}: {reason}"),
                is_failure: true,
            });
            if !activity::is_observed() {
                // Omit the reason: it may quote the message, and log output is never purged.
                phalanx_base::warn!(subscription, %stream, provisional, "parked an aggregate; `phalanx subscriptions parked` says why");
            }
            self.window.discard(stream);
            self.failing.take_if(|(failing, _)| failing == stream);
            let soon = Instant::now() + CHECKPOINT_DELAY;
            self.save_at = Some(self.save_at.map_or(soon, |at| at.min(soon)));
            return;
        }
        if probe_at.is_none() {
            self.request_pause(format!(
                "{MAX_PARKED} aggregates of shard {shard} are parked"
            ));
        }
        (self.window).delay(stream.clone(), Instant::now() + MAX_RETRY_DELAY);
    }

    fn request_pause(&mut self, reason: String) {
        if !self.is_active() {
            return;
        }
        self.is_pausing = true;
        let (context, name) = (Arc::clone(&self.deps.context), self.deps.name.clone());
        phalanx_base::warn!(subscription = name, reason, "pausing the subscription");
        self.tasks.spawn(async move {
            let mut backoff = PAUSE_BACKOFF;
            loop {
                let pause = context.change(&name, Change::Pause(reason.clone()));
                match Box::pin(pause).await {
                    Err(OutboxError::Failed(_)) => tokio::time::sleep(backoff.next()).await,
                    _ => return Finished::PauseRequested,
                }
            }
        });
    }

    fn save_soon(&mut self) {
        if self.save_at.is_none() {
            let allowed = self.saved_at.map(|at| at + CHECKPOINT_INTERVAL);
            self.save_at = allowed.max(Some(Instant::now() + CHECKPOINT_DELAY));
        }
    }

    fn checkpoint(&self) -> u64 {
        let oldest = self.window.oldest();
        oldest.map_or(self.reader.read, |(position, _)| position - 1)
    }

    async fn save(&mut self) -> Result<(), request::Failure> {
        let (name, checkpoint) = (&self.deps.name, self.checkpoint());
        let parked = Some(self.letters.list()).filter(|parked| !parked.is_empty());
        self.acknowledged.prune(checkpoint);
        let mut store = self.deps.store.lock().await;
        let mut changes = self.acknowledged.changes(&store.content);
        changes.insert(key(CHECKPOINT, name), encode(&checkpoint));
        changes.insert(key(PARKED, name), parked.as_ref().and_then(encode));
        if let Some(destination) = self.sink.as_ref().and_then(|it| it.destination()) {
            changes.insert(key(DESTINATION, name), encode(&destination));
        }
        if checkpoint >= self.reader.delivered.end() {
            self.reader.delivered = Delivered::default();
            changes.insert(key(DELIVERED, name), None);
        }
        let written = store.write(changes).await;
        if written.is_ok() {
            self.acknowledged.stored(&store.content);
        }
        drop(store);
        (self.save_at, self.saved_at) = (None, Some(Instant::now()));
        self.records_since_save = 0;
        if written.is_err() {
            self.save_soon();
        }
        written
    }

    fn report(&self) {
        self.deps.progress.send_replace(Progress {
            read: self.reader.read,
            pending: self.window.pending(),
            oldest_us: self.window.oldest().map(|(_, time_us)| time_us),
            ready_us: self.window.ready_since_us().filter(|_| self.is_active()),
            parked: self.letters.count() as u64,
            error: None,
            message_error: self.failing.as_ref().map(|(_, reason)| reason.clone()),
        });
    }
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
