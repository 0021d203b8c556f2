//! A temporary pull consumer without acknowledgements, which the server removes when it is no longer used.
//!
//! NATS may lose deliveries, for example during a reconnect. The server numbers its deliveries, so the consumer is
//! abandoned as soon as one arrives out of sequence.

use std::time::Duration;

use async_nats::StatusCode;
use async_nats::jetstream::response::Response;
use bytes::Bytes;
use futures_util::StreamExt as _;
use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::super::{FETCH_BYTES, LONG_POLL, Message, ReadError};
use super::api::{Api, unavailable};

const INACTIVE_THRESHOLD: Duration = Duration::from_secs(30);
const MAX_PULL_MESSAGES: usize = 1000;
/// How long a pull waits for the next delivery. Some servers do not answer at all if the consumer is gone.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Consumer {
    name: String,
    max_batch: usize,
    /// The lowest stream sequence that the next delivery may have.
    next: u64,
    deliveries: u64,
    /// When the last pull ended, unless it was interrupted.
    last_pull: Option<Instant>,
}

#[derive(Deserialize)]
struct ConsumerInfo {
    name: String,
    config: ConsumerConfig,
}

#[derive(Deserialize)]
struct ConsumerConfig {
    /// The server sets this if it limits the size of pulls.
    max_batch: Option<usize>,
}

impl Consumer {
    pub(super) fn new(name: String, max_batch: Option<usize>, offset: u64) -> Self {
        Self {
            name,
            max_batch: max_batch.unwrap_or(usize::MAX).min(MAX_PULL_MESSAGES),
            next: offset,
            deliveries: 0,
            last_pull: None,
        }
    }

    pub(super) async fn create(api: &Api, source: &str, offset: u64) -> Result<Self, ReadError> {
        let config = json!({
            "description": format!("phalanx source {source}"),
            "deliver_policy": "by_start_sequence",
            "opt_start_seq": offset,
            "ack_policy": "none",
            "inactive_threshold": INACTIVE_THRESHOLD.as_nanos() as u64,
            "mem_storage": true,
            "num_replicas": 1,
        });
        let body = json!({"stream_name": api.stream, "config": config});
        match api.request::<ConsumerInfo>("CONSUMER.CREATE", body).await? {
            Response::Ok(info) => Ok(Self::new(info.name, info.config.max_batch, offset)),
            Response::Err { error } => Err(unavailable(error)),
        }
    }

    /// Asks the server to remove the consumer now. Failures are ignored, because it expires anyway.
    pub(super) async fn delete(self, api: &Api) {
        if let Ok(connected) = api.connected().await {
            let client = connected.jetstream.client();
            let subject = format!("$JS.API.CONSUMER.DELETE.{}.{}", api.stream, self.name);
            let sent = client.publish_with_reply(subject, client.new_inbox(), Bytes::new());
            drop(timeout(DELIVERY_TIMEOUT, Box::pin(sent)).await);
        }
    }

    pub(super) fn can_continue(&self, offset: u64) -> bool {
        let is_recent = |pull: Instant| pull.elapsed() < INACTIVE_THRESHOLD / 2;
        self.next == offset && self.last_pull.is_some_and(is_recent)
    }

    /// Returns the next messages. If the pull is interrupted, it returns those that arrived before that.
    pub(super) async fn pull(&mut self, api: &Api) -> Result<Vec<Message>, ReadError> {
        let connected = api.connected().await?;
        let client = connected.jetstream.client();
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{}.{}", api.stream, self.name);
        // With both `no_wait` and `expires`, the server waits for the first message but not for a full batch.
        let body = json!({
            "batch": self.max_batch,
            "max_bytes": FETCH_BYTES + client.max_payload(),
            "expires": LONG_POLL.as_nanos() as u64,
            "no_wait": true,
        });
        let request = Box::pin(async {
            let inbox = client.new_inbox();
            let replies = client.subscribe(inbox.clone()).await.map_err(unavailable)?;
            let sent = client.publish_with_reply(subject, inbox, body.to_string().into());
            sent.await.map_err(unavailable)?;
            Ok::<_, ReadError>(replies)
        });
        let mut replies = connected.while_up(request).await??;
        let mut messages = Vec::new();
        let interruption = loop {
            if messages.len() >= self.max_batch {
                break None;
            }
            let next = timeout(DELIVERY_TIMEOUT, replies.next());
            let reply = match connected.while_up(next).await {
                Ok(Ok(Some(reply))) => reply,
                Ok(_) => break Some(unavailable("the JetStream consumer did not answer")),
                Err(error) => break Some(ReadError::from(error)),
            };
            // Every delivery has a reply subject, so this is the status message that ends the pull.
            if reply.reply.is_none() {
                let status = reply.status.unwrap_or(StatusCode::OK).as_u16();
                // 404 and 408 end a pull normally. So does 409 once messages have arrived: it then means that
                // the next one would exceed `max_bytes`.
                if matches!(status, 404 | 408) || (status == 409 && !messages.is_empty()) {
                    break None;
                }
                let text = reply.description.unwrap_or_default();
                break Some(unavailable(format!(
                    "its consumer answered {status} {text}"
                )));
            }
            match self.accept(reply) {
                Some(message) => messages.push(message),
                None => break Some(unavailable("a delivery arrived out of sequence")),
            }
        };
        self.last_pull = interruption.is_none().then(Instant::now);
        match interruption {
            Some(error) if messages.is_empty() => Err(error),
            _ => Ok(messages),
        }
    }

    /// Returns `None` unless this delivery directly follows the previous one.
    pub(super) fn accept(&mut self, delivery: async_nats::Message) -> Option<Message> {
        let tokens: Vec<&str> = delivery.reply.as_ref()?.as_str().split('.').collect();
        // The reply subject is `$JS.ACK.stream.consumer.attempt.sequence.delivery.time.pending`. Its longer form
        // has a domain and an account before the stream.
        let start: usize = if tokens.len() == 9 { 5 } else { 7 };
        let number = |index: usize| tokens.get(start + index)?.parse::<u64>().ok();
        let (offset, deliveries, time_ns) = (number(0)?, number(1)?, number(2)?);
        if deliveries != self.deliveries + 1 || offset < self.next {
            return None;
        }
        (self.deliveries, self.next) = (deliveries, offset + 1);
        let mut headers = Vec::new();
        for (name, values) in delivery.headers.iter().flat_map(|map| map.iter()) {
            for value in values {
                headers.push((name.to_string(), Some(value.to_string().into())));
            }
        }
        Some(Message {
            offset,
            time_ms: (time_ns / 1_000_000) as i64,
            key: Some(Bytes::from(delivery.subject.as_str().to_owned())),
            headers,
            body: Some(delivery.payload),
        })
    }
}
