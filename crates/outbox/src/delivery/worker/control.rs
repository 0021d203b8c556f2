//! Handles a worker's requests from pull consumers, operators and the shard leader.

use std::sync::Arc;
use std::time::Duration;

use serde_json::value::RawValue;
use tokio::time::Instant;

use super::Worker;
use crate::calls::{Ack, Batch};
use crate::delivery::task::{Control, Responder, WorkerError};
use crate::error::{OutboxError, Refusal};
use crate::message::Message;
use crate::model::Parked;

/// How long a stop or leader transfer waits for in-flight deliveries.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);

impl Worker<'_> {
    pub(super) async fn control(&mut self, control: Control) -> Result<(), WorkerError> {
        self.drop_erased().await?;
        self.advance_time();
        match control {
            Control::Lease(_, _, responder) if responder.is_closed() => {}
            Control::Lease(limit, duration, responder) => {
                self.follow_deployments();
                self.reader.read_backlogs(&mut self.window).await?;
                let batch = self.lease(limit, duration);
                self.respond(responder, Ok(batch));
            }
            Control::Acknowledge(ack, responder) => {
                let result = self.end_lease(&ack).await;
                // Refill the window before replying, so that an immediate non-blocking pull finds messages.
                self.reader.read_backlogs(&mut self.window).await?;
                self.respond(responder, result);
            }
            Control::Extend(lease, responder) => {
                let duration = self.leases.extend(lease).ok_or(Refusal::StaleToken);
                let ms = duration.map(|it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX));
                self.respond(responder, ms.map_err(Into::into));
            }
            Control::Release(lease, responder) => {
                for first in self
                    .leases
                    .release(lease)
                    .iter()
                    .filter_map(|it| it.first())
                {
                    if !self.letters.drop_if_skipped(first, &mut self.window) {
                        self.window.release(first.stream.clone());
                    }
                }
                self.respond(responder, Ok(()));
            }
            Control::ListLetters(responder) => self.respond(responder, Ok(self.letters.list())),
            Control::Retry(id, skips, responder) => {
                let result = self.retry(&id, skips).await;
                self.respond(responder, result);
            }
            Control::Save(responder) => self.save_if_moved(responder).await,
            Control::PreparePurge(responder) => {
                self.reader.mapper.clear_states();
                self.save_if_moved(responder).await;
            }
            Control::Stop(time, responder) => {
                self.stop(time).await?;
                self.save_if_moved(responder).await;
            }
        }
        Ok(())
    }

    /// Stops sending for `time`, or permanently if it is `None`. Waits up to `STOP_TIMEOUT` for in-flight
    /// deliveries.
    async fn stop(&mut self, time: Option<Duration>) -> Result<(), WorkerError> {
        if self.is_stopped {
            return Ok(());
        }
        self.is_stopped = time.is_none();
        self.resume_at = time.map(|time| Instant::now() + time);
        let until = Instant::now() + STOP_TIMEOUT;
        while let Ok(Some(finished)) = tokio::time::timeout_at(until, self.tasks.join_next()).await
        {
            self.finish(finished?);
        }
        Ok(())
    }

    async fn retry(&mut self, id: &str, skips: bool) -> Result<Parked, OutboxError> {
        let (stream, parked) = self.letters.retry(id, skips, &mut self.window)?;
        self.deps.breaker.forget_failing();
        self.failing.take_if(|(failing, _)| *failing == stream);
        if skips {
            // Mark the skipped message as acknowledged. The dead letter alone cannot record the skip, because it may
            // be removed before the checkpoint moves past the message.
            (self.acknowledged).insert(&stream, parked.position, parked.skip_to);
        }
        self.save().await?;
        Ok(parked)
    }

    /// Updates `Progress` before replying, so that the caller never reads progress older than the reply.
    fn respond<T>(&self, responder: Responder<T>, result: Result<T, OutboxError>) {
        self.report();
        drop(responder.send(result));
    }

    fn lease(&mut self, limit: usize, duration: Duration) -> Option<Batch> {
        if self.sink.is_some() || !self.is_active() {
            return None;
        }
        let queue = self.window.ready_queues().next()?;
        let runs = self.window.take(queue, limit);
        let mut messages: Vec<&Arc<Message>> = runs.iter().flatten().collect();
        messages.sort_by_key(|message| (message.position, message.place));
        let bodies = messages.iter().map(|it| String::from_utf8_lossy(&it.body));
        let events = format!("[{}]", bodies.collect::<Vec<_>>().join(","));
        let counts = self.deps.breaker.counts();
        let lease = self.leases.grant(runs, counts, duration);
        let events = RawValue::from_string(events).ok()?;
        Some(Batch { lease, events })
    }

    async fn end_lease(&mut self, ack: &Ack) -> Result<(), OutboxError> {
        if self.leases.lacks_any(ack.lease, &ack.refused) {
            return Err(Refusal::UnknownRefusedId.into());
        }
        let ended = self.leases.acknowledge(ack.lease, ack.request_id);
        let (runs, sent) = ended.ok_or(Refusal::StaleToken)?;
        for run in &runs {
            let refused = run.iter().position(|it| ack.refused.contains(&it.id));
            if let Some(message) = self.acknowledge(run, refused.unwrap_or(run.len()), sent) {
                self.metrics.failed.increment(1);
                if let Some(attempts) = self.window.attempts(&message.stream) {
                    attempts.count = attempts.count.saturating_add(1);
                }
                if !self.window.release_if_erased(&message.stream)
                    && !self.letters.drop_if_skipped(message, &mut self.window)
                {
                    self.park(message, "the consumer refused it", None);
                }
            }
        }
        Ok(self.save().await?)
    }

    async fn save_if_moved(&mut self, responder: Responder<()>) {
        let result = match self.save_at {
            Some(_) => self.save().await.map_err(Into::into),
            None => Ok(()),
        };
        self.respond(responder, result);
    }
}
