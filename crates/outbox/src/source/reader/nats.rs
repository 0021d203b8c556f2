//! Reads a JetStream stream by sequence number.
//!
//! A fetch that continues or repeats the previous one uses a temporary consumer. Any other fetch asks the stream's
//! leader for a single message. That is also the fallback if the consumer delivers nothing although the stream has
//! more messages.
//!
//! Subjects are filtered here, not on the server. With a server-side filter, the offset would not advance past messages
//! on other subjects, and when those expired, the source would seem to have lost messages.

mod api;
mod consumer;

use std::ops::Range;

use parking_lot::Mutex;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_base::settings::SourceSettings;

use self::api::Api;
use self::consumer::Consumer;
use super::{Backend, Fetched, Identity, Message, ReadError, Topic};
use crate::sink::SetupError;
use crate::source_state::Fingerprint;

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
}

impl Nats {
    pub(super) fn new(name: &str, settings: &SourceSettings) -> Result<Self, SetupError> {
        Ok(Self {
            api: Api::new(settings)?,
            name: name.to_owned(),
            subjects: settings.subjects.clone(),
            consumer: Mutex::new(None),
            consumer_starts: Mutex::new(0..0),
        })
    }

    /// Reads through a consumer if this fetch continues or repeats the previous one, or has to wait for new
    /// messages. Otherwise returns no messages.
    async fn pull(&self, offset: u64, end: u64) -> Result<Vec<Message>, ReadError> {
        let starts = std::mem::take(&mut *self.consumer_starts.lock());
        let current = self.consumer.lock().take_if(|it| it.can_continue(offset));
        let mut consumer = match current {
            Some(consumer) => consumer,
            None if starts.contains(&offset) || offset == end => {
                Consumer::create(&self.api, &self.name, offset).await?
            }
            None => return Ok(Vec::new()),
        };
        let messages = Box::pin(consumer.pull(&self.api)).await?;
        let replaced = self.consumer.lock().replace(consumer);
        if let Some(replaced) = replaced {
            replaced.delete(&self.api).await;
        }
        Ok(messages)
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
            Ok(Topic {
                identity: info.identity(),
                partitions: vec![info.bounds()?],
            })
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
            messages.retain(|message| self.is_wanted(message));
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
