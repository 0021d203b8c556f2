//! Requests to the JetStream API about one stream.

use std::sync::Arc;
use std::time::Duration;

use async_nats::jetstream::ErrorCode;
use async_nats::jetstream::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use jiff::Timestamp;
use phalanx_base::settings::SourceSettings;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::super::{Bounds, Identity, Message, ReadError};
use crate::sink::nats::client::{Client, Connected};
use crate::sink::{DeliveryError, SetupError, within};

/// The tolerance when comparing a stream's creation time with the times of its messages. In a NATS cluster,
/// they may come from different servers' clocks.
const MAX_CLOCK_SKEW_MS: i64 = 1000;

#[derive(Debug)]
pub(super) struct Api {
    client: Client,
    timeout: Duration,
    pub(super) stream: String,
}

impl Api {
    pub(super) fn new(settings: &SourceSettings) -> Result<Self, SetupError> {
        let connection = settings.as_sink();
        Ok(Self {
            client: Client::new(&connection)?,
            timeout: connection.timeout(),
            stream: settings.stream.clone(),
        })
    }

    pub(super) async fn connected(&self) -> Result<Arc<Connected>, DeliveryError> {
        Box::pin(self.client.connected()).await
    }

    pub(super) async fn request<T: DeserializeOwned>(
        &self,
        operation: &str,
        body: Value,
    ) -> Result<Response<T>, ReadError> {
        let connected = self.connected().await?;
        let subject = format!("{operation}.{}", self.stream);
        let request = Box::pin(connected.jetstream.request(subject, &body));
        let response = within(self.timeout, Box::pin(connected.while_up(request))).await?;
        response.map_err(unavailable)
    }

    pub(super) async fn stream_info(&self) -> Result<StreamInfo, ReadError> {
        match self.request::<StreamInfo>("STREAM.INFO", json!({})).await? {
            Response::Ok(info) => Ok(info),
            Response::Err { error } => Err(unavailable(error)),
        }
    }

    /// Returns the first message at or after `offset`.
    pub(super) async fn message_from(&self, offset: u64) -> Result<Option<Message>, ReadError> {
        self.get_message(json!({"seq": offset, "next_by_subj": ">"}))
            .await
    }

    pub(super) async fn message_at(&self, offset: u64) -> Result<Option<Message>, ReadError> {
        self.get_message(json!({"seq": offset})).await
    }

    async fn get_message(&self, body: Value) -> Result<Option<Message>, ReadError> {
        #[derive(Deserialize)]
        struct Found {
            message: StoredMessage,
        }
        match self.request::<Found>("STREAM.MSG.GET", body).await? {
            Response::Ok(found) => found.message.decode().map(Some).map_err(unavailable),
            Response::Err { error } if error.error_code() == ErrorCode::NO_MESSAGE_FOUND => {
                Ok(None)
            }
            Response::Err { error } => Err(unavailable(error)),
        }
    }
}

pub(super) fn unavailable(reason: impl std::fmt::Display) -> ReadError {
    let reason = format!("the stream cannot be read: {reason}");
    ReadError::Unavailable(reason.replace(char::is_control, " "))
}

#[derive(Deserialize)]
pub(super) struct StreamInfo {
    created: Timestamp,
    config: StreamConfig,
    state: StreamState,
    cluster: Option<Cluster>,
}

/// A limit of 0 or -1 means none.
#[derive(Default, Deserialize)]
#[serde(default)]
struct StreamConfig {
    retention: String,
    max_msgs: i64,
    max_bytes: i64,
    max_age: i64,
    max_msgs_per_subject: i64,
    discard_new_per_subject: bool,
    allow_msg_ttl: bool,
}

impl StreamConfig {
    /// Whether the server drops a message only for a newer one on the same subject. With any other limit, there is no
    /// telling which of them has dropped a message.
    fn only_compacts(&self) -> bool {
        let has_other_limit =
            self.max_msgs > 0 || self.max_bytes > 0 || self.max_age > 0 || self.allow_msg_ttl;
        self.max_msgs_per_subject > 0 && !self.discard_new_per_subject && !has_other_limit
    }
}

#[derive(Deserialize)]
struct StreamState {
    messages: u64,
    first_seq: u64,
    first_ts: Timestamp,
    last_seq: u64,
}

#[derive(Deserialize)]
struct Cluster {
    name: Option<String>,
    leader: Option<String>,
}

impl StreamInfo {
    /// Identifies the stream by its creation time. Returns `None` if the stream holds a message older than that time:
    /// some servers move the creation time forward when a stream is updated between two restarts, and that must not
    /// look like a new stream.
    pub(super) fn identity(&self) -> Identity {
        let is_clustered = self.cluster.as_ref().is_some_and(|it| it.name.is_some());
        let skew_ms = if is_clustered { MAX_CLOCK_SKEW_MS } else { 0 };
        let earliest_ms = self.created.as_millisecond() - skew_ms;
        let is_plausible =
            self.state.messages == 0 || self.state.first_ts.as_millisecond() >= earliest_ms;
        is_plausible.then(|| self.created.to_string())
    }

    /// Fails if the stream cannot be read by offset.
    pub(super) fn bounds(&self) -> Result<Bounds, ReadError> {
        let retention = self.config.retention.as_str();
        if retention != "limits" {
            return Err(unavailable(format!(
                "the stream's retention policy is `{retention}`, which deletes messages once they are consumed; use a \
                 stream with the policy `limits`"
            )));
        }
        // Without a leader, a replica answers, and its state may be out of date.
        if self.cluster.as_ref().is_some_and(|it| it.leader.is_none()) {
            return Err(unavailable(
                "the NATS cluster has no leader for this stream",
            ));
        }
        let end = self.state.last_seq.saturating_add(1);
        let first = match self.state.messages {
            0 => end,
            // As in Kafka, compaction leaves a gap, and does not move the start.
            _ if self.config.only_compacts() => 1,
            _ => self.state.first_seq,
        };
        Ok(Bounds {
            partition: 0,
            first,
            end,
            high_watermark: end,
        })
    }
}

#[derive(Deserialize)]
pub(super) struct StoredMessage {
    subject: String,
    seq: u64,
    time: Timestamp,
    #[serde(default)]
    hdrs: String,
    #[serde(default)]
    data: String,
}

impl StoredMessage {
    /// Decodes the message, tolerating malformed headers. `async_nats` drops its connection when a consumer
    /// delivers such headers, so such a message can be read only through `STREAM.MSG.GET` and this function.
    pub(super) fn decode(self) -> Result<Message, base64::DecodeError> {
        let block = STANDARD.decode(&self.hdrs)?;
        let mut headers = Vec::new();
        for line in block.split(|byte| *byte == b'\n').skip(1) {
            if let Some(colon) = line.iter().position(|byte| *byte == b':') {
                let name = String::from_utf8_lossy(&line[..colon]).into_owned();
                let value = Bytes::copy_from_slice(line[colon + 1..].trim_ascii());
                headers.push((name, Some(value)));
            }
        }
        Ok(Message {
            offset: self.seq,
            time_ms: self.time.as_millisecond(),
            key: Some(self.subject.into()),
            headers,
            body: Some(STANDARD.decode(&self.data)?.into()),
        })
    }
}
