//! Reads a JetStream stream by sequence number.
//!
//! A fetch that continues or repeats the previous one uses a temporary consumer. Any other fetch asks the stream's
//! leader for a single message. That is also the fallback if the consumer delivers nothing although the stream has
//! more messages.
//!
//! A consumer's word that messages are missing is never trusted: after a purge of one subject, some servers move it past
//! the messages of others.
//!
//! Subjects are filtered here, not on the server. With a server-side filter, the offset would not advance past messages
//! on other subjects, and when those expired, the source would seem to have lost messages.

mod api;
mod consumer;

use std::collections::BTreeMap;
use std::ops::Range;

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_base::settings::SourceSettings;

use self::api::Api;
use self::consumer::Consumer;
use super::{Backend, Bounds, Fetched, Identity, Message, ReadError, Topic};
use crate::sink::SetupError;
use crate::source_state::Fingerprint;

/// How many gaps between a consumer's deliveries are checked at once.
const CONCURRENT_GAP_CHECKS: usize = 64;
const MARKER_HEADER: &str = "Nats-Marker-Reason";

#[derive(Debug)]
pub(super) struct Nats {
    api: Api,
    name: String,
    subjects: Vec<String>,
    /// The idle consumer. A fetch removes it while pulling, and puts it back only on success, so a cancelled
    /// or failed pull abandons it.
    consumer: Mutex<Option<Consumer>>,
    /// The offsets at which the next fetch may create a consumer. The range is empty after a failed pull, so
    /// that the next fetch requests the message directly, in case no consumer can deliver it.
    consumer_starts: Mutex<Range<u64>>,
    /// How many pulls in a row have failed, and the last one's error. Direct requests would otherwise hide it.
    failed_pulls: Mutex<Option<(u32, ReadError)>>,
}

impl Nats {
    pub(super) fn new(name: &str, settings: &SourceSettings) -> Result<Self, SetupError> {
        Ok(Self {
            api: Api::new(settings)?,
            name: name.to_owned(),
            subjects: settings.subjects.clone(),
            consumer: Mutex::new(None),
            consumer_starts: Mutex::new(0..0),
            failed_pulls: Mutex::new(None),
        })
    }

    /// Reads through a consumer if this fetch continues or repeats the previous one, or has to wait for new
    /// messages. Otherwise returns no messages.
    async fn pull(&self, offset: u64, end: u64) -> Result<Vec<Message>, ReadError> {
        let starts = std::mem::take(&mut *self.consumer_starts.lock());
        let current = self.consumer.lock().take_if(|it| it.can_continue(offset));
        if current.is_none() && !starts.contains(&offset) && offset != end {
            return Ok(Vec::new());
        }
        let pulled = Box::pin(self.pull_from(current, offset)).await;
        let mut failed = self.failed_pulls.lock();
        let count = failed.as_ref().map_or(0, |it| it.0).saturating_add(1);
        *failed = pulled.as_ref().err().map(|error| (count, error.clone()));
        pulled
    }

    async fn pull_from(
        &self,
        current: Option<Consumer>,
        offset: u64,
    ) -> Result<Vec<Message>, ReadError> {
        let mut consumer = if let Some(consumer) = current {
            consumer
        } else {
            // Make room first, in case the stream limits its consumers.
            self.replace_consumer(None).await;
            Consumer::create(&self.api, &self.name, offset).await?
        };
        let messages = Box::pin(consumer.pull(&self.api)).await?;
        self.replace_consumer(Some(consumer)).await;
        Ok(messages)
    }

    async fn replace_consumer(&self, consumer: Option<Consumer>) {
        let replaced = std::mem::replace(&mut *self.consumer.lock(), consumer);
        if let Some(replaced) = replaced {
            Box::pin(replaced.delete(&self.api)).await;
        }
    }

    /// Cuts `messages`, which were pulled from `offset` on, at the first gap in which the stream still has a message.
    async fn cut_at_false_gap(
        &self,
        mut offset: u64,
        messages: &mut Vec<Message>,
    ) -> Result<(), ReadError> {
        let mut gaps: Vec<(usize, u64)> = Vec::new();
        for (index, message) in messages.iter().enumerate() {
            if message.offset != offset {
                gaps.push((index, offset));
            }
            offset = message.offset + 1;
        }
        for gaps in gaps.chunks(CONCURRENT_GAP_CHECKS) {
            let mut checks = Vec::new();
            for &(_, start) in gaps {
                checks.push(self.api.message_from(start));
            }
            let found = try_join_all(checks).await?;
            for (&(index, _), found) in gaps.iter().zip(found) {
                if found.is_some_and(|it| it.offset < messages[index].offset) {
                    messages.truncate(index);
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn is_wanted(&self, message: &Message) -> bool {
        let subject = String::from_utf8_lossy(message.key.as_deref().unwrap_or_default());
        self.subjects.is_empty() || self.subjects.iter().any(|it| subject_matches(it, &subject))
    }
}

impl Backend for Nats {
    fn describe(&self) -> BoxFuture<'_, Result<Topic, ReadError>> {
        Box::pin(async move {
            let info = self.api.stream_info().await?;
            // One failure is routine, as after a reconnect.
            let failed = self.failed_pulls.lock().clone().filter(|it| it.0 > 1);
            Ok(Topic {
                identity: info.identity(),
                partitions: vec![info.bounds()?],
                unavailable: BTreeMap::new(),
                degraded: failed.map(|it| it.1.to_string()),
            })
        })
    }

    /// A binary search, since the server stamps messages in the order in which it stores them.
    fn offset_at(&self, bounds: Bounds, time_ms: i64) -> BoxFuture<'_, Result<u64, ReadError>> {
        Box::pin(async move {
            let (mut low, mut high) = (bounds.first, bounds.end);
            while low < high {
                let middle = low.midpoint(high);
                match self.api.message_from(middle).await? {
                    Some(message) if message.time_ms < time_ms => low = message.offset + 1,
                    _ => high = middle,
                }
            }
            Ok(low)
        })
    }

    fn fetch(
        &self,
        _partition: u32,
        offset: u64,
    ) -> BoxFuture<'_, Result<(Fetched, Identity), ReadError>> {
        Box::pin(async move {
            let info = self.api.stream_info().await?;
            let bounds = info.bounds()?;
            bounds.check(offset)?;
            let mut messages = Box::pin(self.pull(offset, bounds.end)).await?;
            Box::pin(self.cut_at_false_gap(offset, &mut messages)).await?;
            if let Some(last) = messages.last() {
                // The caller may fetch again from any of these messages to retry it. Let that fetch create a consumer,
                // because it needs the later messages too.
                *self.consumer_starts.lock() = offset..last.offset + 1;
            } else if offset < bounds.end
                && let Some(message) = self.api.message_from(offset).await?
            {
                // This message was read without a consumer. Include the following offset in the range, so that the next
                // fetch may create one there.
                *self.consumer_starts.lock() = offset..message.offset + 2;
                messages.push(message);
            }
            let next = messages.last().map_or(bounds.end, |last| last.offset + 1);
            // The server skips missing messages silently. If any were skipped, check that retention did not
            // delete the messages at `offset` during this fetch.
            if offset + messages.len() as u64 != next {
                self.api.stream_info().await?.bounds()?.check(offset)?;
            }
            let last = messages.last().map(Message::fingerprint);
            messages.retain(|message| self.is_wanted(message) && !is_marker(message));
            let end = bounds.end.max(next);
            Ok((
                Fetched {
                    messages,
                    last,
                    next,
                    end,
                },
                info.identity(),
            ))
        })
    }

    fn verify(&self, _partition: u32, read: Fingerprint) -> BoxFuture<'_, Result<(), ReadError>> {
        Box::pin(async move {
            let offset = read.offset;
            // Get the stream's end before the message. In the other order, a truncated stream could grow past
            // `offset` in between, and the lost message would be mistaken for one that was deleted normally.
            let end = self.api.stream_info().await?.bounds()?.end;
            let found = self.api.message_at(offset).await?;
            if found.map_or(end <= offset, |it| it.replaces(read)) {
                return Err(ReadError::Diverged { offset });
            }
            Ok(())
        })
    }
}

/// Whether the server itself has stored the message, to say that a subject's last message is gone.
fn is_marker(message: &Message) -> bool {
    let mut names = message.headers.iter().map(|(name, _)| name);
    message.body.as_deref().is_none_or(<[u8]>::is_empty) && names.any(|it| it == MARKER_HEADER)
}

fn subject_matches(filter: &str, subject: &str) -> bool {
    let mut tokens = subject.split('.');
    for wanted in filter.split('.') {
        match tokens.next() {
            Some(_) if wanted == ">" => return true,
            Some(token) if wanted == "*" || wanted == token => {}
            _ => return false,
        }
    }
    tokens.next().is_none()
}

#[cfg(test)]
mod tests;
