//! NATS JetStream: one structured CloudEvent per message, with its id in `Nats-Msg-Id`.
//!
//! A server may refuse one message and accept the next. To keep their order, each aggregate has only one message in
//! flight at a time.

pub(crate) mod client;

use std::error::Error as _;

use async_nats::HeaderMap;
use async_nats::jetstream::context::{PublishError, PublishErrorKind};
use async_nats::jetstream::{self, ErrorCode};
use futures_util::future::join_all;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_base::settings::SinkSettings;

use self::client::Client;
use super::{Delivery, DeliveryError, SetupError, Sink, SinkLimits, within};
use crate::message::{MEDIA_TYPE, Message, Run};

const MESSAGES_IN_FLIGHT: usize = 256;

#[derive(Debug)]
pub(super) struct Nats {
    settings: SinkSettings,
    /// Appended to the event's id in `Nats-Msg-Id`.
    id_suffix: String,
    client: Client,
}

impl Nats {
    /// Set `may_share_stream` if another NATS sink uses a different subject. The subject is then added to message ids,
    /// because a JetStream stream deduplicates across all of its subjects.
    pub(super) fn new(settings: &SinkSettings, may_share_stream: bool) -> Result<Self, SetupError> {
        Ok(Self {
            settings: settings.clone(),
            id_suffix: match may_share_stream {
                true => format!(":{}", settings.subject),
                false => String::new(),
            },
            client: Client::new(settings)?,
        })
    }

    async fn publish(&self, message: &Message) -> Result<(), DeliveryError> {
        let connected = self.client.connected().await?;
        let stored = Box::pin(self.store(&connected.jetstream, message));
        let stored = within(self.settings.timeout(), connected.while_up(stored));
        stored.await?.map_err(classify)
    }

    async fn store(
        &self,
        jetstream: &jetstream::Context,
        message: &Message,
    ) -> Result<(), PublishError> {
        let mut headers = HeaderMap::new();
        let id = match message.seek {
            Some(seek) => format!("{}{}#{seek:08x}", message.id, self.id_suffix),
            None => format!("{}{}", message.id, self.id_suffix),
        };
        headers.insert("Nats-Msg-Id", id.as_str());
        headers.insert("Content-Type", MEDIA_TYPE);
        if let Some(trace) = message.outgoing_trace {
            headers.insert("traceparent", trace.to_string().as_str());
        }
        let (subject, body) = (self.settings.subject.clone(), message.body.clone());
        let sent = jetstream.publish_with_headers(subject, headers, body).await;
        sent?.await.map(drop)
    }
}

impl Sink for Nats {
    fn limits(&self) -> SinkLimits {
        SinkLimits {
            batch_messages: 1,
            batches_in_flight: MESSAGES_IN_FLIGHT,
        }
    }

    fn deliver<'a>(&'a self, runs: &'a [Run]) -> BoxFuture<'a, Vec<Delivery>> {
        let mut sends = Vec::new();
        for message in runs.iter().filter_map(|run| run.first()) {
            let sent = self.publish(message);
            sends.push(async move { Delivery::of(1, sent.await) });
        }
        Box::pin(join_all(sends))
    }
}

fn classify(error: PublishError) -> DeliveryError {
    let cause = error.source().and_then(|cause| cause.downcast_ref());
    let code = cause.map(jetstream::Error::error_code);
    if error.kind() == PublishErrorKind::MaxPayloadExceeded
        || code == Some(ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM)
    {
        DeliveryError::Refused(error.to_string())
    } else if error
        .source()
        .is_some_and(|it| it.is::<serde_json::Error>())
    {
        DeliveryError::unavailable(
            "the subscriber that answered on this subject is not a JetStream stream",
        )
    } else {
        DeliveryError::unavailable(error.to_string())
    }
}
