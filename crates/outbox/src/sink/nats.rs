//! NATS JetStream: one structured CloudEvent per message, with its id in `Nats-Msg-Id`.
//!
//! A server may refuse one message and accept the next, so an aggregate has one in flight at a time.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use async_nats::jetstream::context::{PublishError, PublishErrorKind};
use async_nats::jetstream::{self, ErrorCode};
use async_nats::{ClientError, ConnectOptions, Event, HeaderMap};
use futures_util::future::join_all;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_base::settings::SinkSettings;
use phalanx_base::util::secret::{Expected, SecretFile};
use phalanx_net::http_client::{describe, tls_config};
use tokio::sync::watch;

use super::connection::Connection;
use super::{Delivery, DeliveryError, SetupError, Sink, SinkLimits, within};
use crate::message::{MEDIA_TYPE, Message, Run};

const MESSAGES_IN_FLIGHT: usize = 256;
/// The client reconnects after this many ping intervals of silence.
const SILENT_PINGS: u32 = 3;
const MIN_PING_INTERVAL: Duration = Duration::from_millis(500);
const MAX_PING_INTERVAL: Duration = Duration::from_secs(5);
/// A client reconnects automatically, even to discovered servers, but keeps its original credentials and hides failure
/// reasons. After this many attempts it is replaced.
const MAX_RECONNECTS: usize = 10;
const LOST: &str = "the connection to NATS is lost";

#[derive(Debug)]
pub(super) struct Nats {
    settings: SinkSettings,
    /// The password, the token or the `.creds`.
    secret: Option<SecretFile>,
    /// Appended to the event's id in `Nats-Msg-Id`.
    id_suffix: String,
    connection: Connection<Connected>,
}

struct Connected {
    jetstream: jetstream::Context,
    health: watch::Receiver<Health>,
    secret: Option<Arc<String>>,
}

impl std::fmt::Debug for Connected {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connected").finish_non_exhaustive()
    }
}

#[derive(Debug, PartialEq)]
enum Health {
    Up,
    Reconnecting,
    /// The client is unusable, for this reason.
    Ended(String),
}

impl Health {
    /// Returns whether the state changed.
    fn update(&mut self, event: Event) -> bool {
        let next = match event {
            Event::Connected => Self::Up,
            Event::Disconnected => Self::Reconnecting,
            // Replace the connection on any server error. If permission to publish is denied, this error arrives
            // instead of a reply. If the subscription to the reply inbox is denied, it arrives only once, and only a
            // new connection subscribes again.
            Event::ServerError(error) => Self::Ended(error.to_string()),
            Event::ClientError(ClientError::MaxReconnects) => Self::Ended(LOST.to_owned()),
            _ => return false,
        };
        let changes = !matches!(self, Self::Ended(_)) && *self != next;
        if changes {
            *self = next;
        }
        changes
    }

    fn error(&self) -> DeliveryError {
        match self {
            Self::Ended(reason) => {
                DeliveryError::unavailable(reason.replace(char::is_control, " "))
            }
            Self::Up | Self::Reconnecting => DeliveryError::unavailable(LOST),
        }
    }
}

impl Nats {
    /// Set `may_share_stream` if another NATS sink uses a different subject. The subject is then added to message ids,
    /// because a JetStream stream deduplicates across all of its subjects.
    pub(super) fn new(settings: &SinkSettings, may_share_stream: bool) -> Result<Self, SetupError> {
        let password = settings.password_file.as_deref().map(SecretFile::text);
        let token = (settings.token_file.as_deref()).map(|it| SecretFile::parsed(it, token));
        let creds = (settings.credentials_file.as_deref()).map(|it| SecretFile::parsed(it, creds));
        tls_config(settings.ca_file.as_deref())?;
        Ok(Self {
            settings: settings.clone(),
            secret: password.or(token).or(creds).transpose()?,
            id_suffix: match may_share_stream {
                true => format!(":{}", settings.subject),
                false => String::new(),
            },
            connection: Connection::new(),
        })
    }

    fn options(&self, secret: Option<&str>) -> Result<ConnectOptions, DeliveryError> {
        let settings = &self.settings;
        let tls = tls_config(settings.ca_file.as_deref());
        let tls = tls.map_err(|error| DeliveryError::unavailable(error.to_string()))?;
        let ping_interval = settings.timeout() / SILENT_PINGS;
        let options = ConnectOptions::new()
            .name("phalanx")
            .ping_interval(ping_interval.clamp(MIN_PING_INTERVAL, MAX_PING_INTERVAL))
            .max_reconnects(MAX_RECONNECTS.max(settings.servers.len()))
            .tls_client_config(tls);
        let has_tls_url = settings.servers.iter().any(|it| it.starts_with("tls://"));
        // A TLS configuration alone makes the client insist on TLS.
        let options = match settings.uses_tls() || has_tls_url {
            true => options.require_tls(true),
            false => options.tls_optional(),
        };
        match secret {
            None => Ok(options),
            Some(password) if settings.password_file.is_some() => {
                Ok(options.user_and_password(settings.username.clone(), password.to_owned()))
            }
            Some(token) if settings.token_file.is_some() => Ok(options.token(token.to_owned())),
            Some(creds) => (options.credentials(creds))
                .map_err(|error| DeliveryError::unavailable(error.to_string())),
        }
    }

    async fn connect(&self, secret: Option<Arc<String>>) -> Result<Connected, DeliveryError> {
        let (report, health) = watch::channel(Health::Up);
        let options = self.options(secret.as_deref().map(String::as_str))?;
        let options = options.event_callback(move |event| {
            report.send_if_modified(|health| health.update(event));
            std::future::ready(())
        });
        let client = Box::pin(options.connect(self.settings.servers.clone())).await;
        let client = client.map_err(|error| DeliveryError::unavailable(describe(&error)))?;
        let mut jetstream = jetstream::new(client);
        jetstream.set_timeout(self.settings.timeout());
        Ok(Connected {
            jetstream,
            health,
            secret,
        })
    }

    async fn publish(&self, message: &Message) -> Result<(), DeliveryError> {
        let secret = self.secret.as_ref().map(SecretFile::current);
        let is_usable = |it: &Connected| {
            it.secret == secret && !matches!(*it.health.borrow(), Health::Ended(_))
        };
        let connect = Box::pin(self.connect(secret.clone()));
        let connected = self.connection.get(is_usable, connect).await?;
        let mut health = connected.health.clone();
        if *health.borrow_and_update() == Health::Up {
            // No reply will arrive after a health change.
            tokio::select! {
                biased;
                stored = self.store(&connected.jetstream, message) => return stored.map_err(classify),
                _ = health.changed() => {}
            }
        }
        Err(health.borrow().error())
    }

    async fn store(
        &self,
        jetstream: &jetstream::Context,
        message: &Message,
    ) -> Result<(), PublishError> {
        let mut headers = HeaderMap::new();
        let id = format!("{}{}", message.id, self.id_suffix);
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
            let sent = within(self.settings.timeout(), self.publish(message));
            sends.push(async move { Delivery::of(1, sent.await) });
        }
        Box::pin(join_all(sends))
    }
}

/// Rejects a `.creds` file: used as a token, it would send its private key to the server.
fn token(text: &str) -> Result<String, Expected> {
    let expected = "a token; to use a `.creds` file, set `credentials_file` instead";
    match creds(text) {
        Ok(_) => Err(Expected(expected.to_owned())),
        Err(_) => Ok(text.to_owned()),
    }
}

fn creds(text: &str) -> Result<String, Expected> {
    // The client wants a line end after the last marker.
    let text = format!("{text}\n");
    let expected = "a user's JWT and NKey seed, as `nsc generate creds` writes them";
    match ConnectOptions::with_credentials(&text) {
        Ok(_) => Ok(text),
        Err(_) => Err(Expected(expected.to_owned())),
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
        DeliveryError::unavailable("the responding subscriber is not a JetStream stream")
    } else {
        DeliveryError::unavailable(error.to_string())
    }
}
