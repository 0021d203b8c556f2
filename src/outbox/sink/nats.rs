//! NATS JetStream: one structured CloudEvent per message, with its id as `Nats-Msg-Id`.
//!
//! A server may refuse one message and accept the next, so an aggregate has one in flight at a time.

use std::error::Error as _;

use async_nats::connection::State;
use async_nats::jetstream::context::{PublishError, PublishErrorKind};
use async_nats::jetstream::{self, ErrorCode};
use async_nats::{ConnectOptions, HeaderMap};
use futures_util::future::join_all;
use phalanx_actors::replay::ports::BoxFuture;

use super::connection::Connection;
use super::{Delivery, DeliveryError, SetupError, Sink, SinkLimits, read_secret, within};
use crate::net::http_client::{describe, tls_config};
use crate::outbox::message::{MEDIA_TYPE, Message, Run};
use crate::settings::SinkSettings;

const MESSAGES_IN_FLIGHT: usize = 256;

#[derive(Debug)]
pub(super) struct Nats {
    settings: SinkSettings,
    connection: Connection<Connected>,
}

#[derive(Debug)]
struct Connected {
    client: async_nats::Client,
    jetstream: jetstream::Context,
}

impl Nats {
    pub(super) fn new(settings: &SinkSettings) -> Result<Self, SetupError> {
        options(settings)?;
        Ok(Self {
            settings: settings.clone(),
            connection: Connection::new(),
        })
    }

    async fn connect(&self) -> Result<Connected, DeliveryError> {
        let options = options(&self.settings);
        let options = options.map_err(|error| DeliveryError::unavailable(error.to_string()))?;
        let client = Box::pin(options.connect(self.settings.servers.clone())).await;
        let client = client.map_err(|error| DeliveryError::unavailable(describe(&error)))?;
        let mut jetstream = jetstream::new(client.clone());
        jetstream.set_timeout(self.settings.timeout());
        Ok(Connected { client, jetstream })
    }

    async fn publish(&self, message: &Message) -> Result<(), DeliveryError> {
        // The client reconnects by itself.
        let connected = self.connection.get(|_| true, self.connect()).await?;
        if connected.client.connection_state() == State::Disconnected {
            return Err(DeliveryError::unavailable("the connection to NATS is lost"));
        }
        let mut headers = HeaderMap::new();
        headers.insert("Nats-Msg-Id", message.id.as_str());
        headers.insert("Content-Type", MEDIA_TYPE);
        if let Some(trace) = message.outgoing_trace {
            headers.insert("traceparent", trace.to_string().as_str());
        }
        let (subject, body) = (self.settings.subject.clone(), message.body.clone());
        let jetstream = &connected.jetstream;
        let sent = jetstream.publish_with_headers(subject, headers, body).await;
        let stored = sent.map_err(classify)?.await;
        stored.map(drop).map_err(classify)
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
            let sent = within(self.settings.timeout(), self.publish(message));
            sends.push(async move { Delivery::of(1, sent.await) });
        }
        Box::pin(join_all(sends))
    }
}

fn options(settings: &SinkSettings) -> Result<ConnectOptions, SetupError> {
    let mut options = ConnectOptions::new()
        .name("phalanx")
        .require_tls(settings.uses_tls())
        .tls_client_config(tls_config(settings.ca_file.as_deref())?);
    if let Some(file) = &settings.password_file {
        options = options.user_and_password(settings.username.clone(), read_secret(file)?);
    }
    if let Some(file) = &settings.token_file {
        options = options.token(read_secret(file)?);
    }
    Ok(options)
}

fn classify(error: PublishError) -> DeliveryError {
    let cause = error.source().and_then(|cause| cause.downcast_ref());
    let code = cause.map(jetstream::Error::error_code);
    if error.kind() == PublishErrorKind::MaxPayloadExceeded
        || code == Some(ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM)
    {
        DeliveryError::Refused(error.to_string())
    } else {
        DeliveryError::unavailable(error.to_string())
    }
}
