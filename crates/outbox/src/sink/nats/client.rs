//! The connection of a sink or source to NATS. It is replaced when it fails or its credentials change.

use std::sync::Arc;
use std::time::Duration;

use async_nats::{ClientError, ConnectOptions, Event, jetstream};
use phalanx_base::settings::SinkSettings;
use phalanx_base::util::secret::{Expected, SecretFile};
use phalanx_net::http_client::{describe, tls_config};
use tokio::sync::watch;

use super::super::connection::Connection;
use super::super::{DeliveryError, SetupError, within};

/// The client reconnects after this many ping intervals of silence.
const SILENT_PINGS: u32 = 3;
const MIN_PING_INTERVAL: Duration = Duration::from_millis(500);
const MAX_PING_INTERVAL: Duration = Duration::from_secs(5);
/// After this many failed reconnects, the `async_nats` client is replaced. It reconnects by itself, even to
/// servers that it has discovered, but it keeps its original credentials and does not say why it fails.
const MAX_RECONNECTS: usize = 10;
const LOST: &str = "the connection to NATS is lost";

#[derive(Debug)]
pub(crate) struct Client {
    settings: SinkSettings,
    /// The password, the token or the `.creds`.
    secret: Option<SecretFile>,
    connection: Connection<Connected>,
}

pub(crate) struct Connected {
    pub(crate) jetstream: jetstream::Context,
    health: watch::Receiver<Health>,
    secret: Option<Arc<String>>,
}

impl Connected {
    /// Waits for `reply`, but fails as soon as the connection does, since no reply will arrive after that.
    pub(crate) async fn while_up<T>(
        &self,
        reply: impl Future<Output = T>,
    ) -> Result<T, DeliveryError> {
        let mut health = self.health.clone();
        if *health.borrow_and_update() == Health::Up {
            tokio::select! {
                biased;
                reply = reply => return Ok(reply),
                _ = health.changed() => {}
            }
        }
        Err(health.borrow().error())
    }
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
            // Replace the connection on any server error. If publishing is denied, the error arrives instead
            // of a reply. If subscribing to the reply inbox is denied, the error arrives only once, and the
            // subscription is not tried again except on a new connection.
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

impl Client {
    pub(crate) fn new(settings: &SinkSettings) -> Result<Self, SetupError> {
        let password = settings.password_file.as_deref().map(SecretFile::text);
        let token = (settings.token_file.as_deref()).map(|it| SecretFile::parsed(it, token));
        let creds = (settings.credentials_file.as_deref()).map(|it| SecretFile::parsed(it, creds));
        tls_config(settings.ca_file.as_deref())?;
        Ok(Self {
            settings: settings.clone(),
            secret: password.or(token).or(creds).transpose()?,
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
        // Setting `tls_client_config` makes the client require TLS, unless it is explicitly made optional.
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

    pub(crate) async fn connected(&self) -> Result<Arc<Connected>, DeliveryError> {
        let secret = self.secret.as_ref().map(SecretFile::current);
        let is_usable = |it: &Connected| {
            it.secret == secret && !matches!(*it.health.borrow(), Health::Ended(_))
        };
        let connect = Box::pin(self.connect(secret.clone()));
        let connect = within(self.settings.timeout(), connect);
        self.connection.get(is_usable, connect).await
    }
}

/// Parses a token file. Rejects a `.creds` file given by mistake, because sending it as a token would
/// reveal its private key to the server.
fn token(text: &str) -> Result<String, Expected> {
    let expected = "a token; to use a `.creds` file, set `credentials_file` instead";
    match creds(text) {
        Ok(_) => Err(Expected(expected.to_owned())),
        Err(_) => Ok(text.to_owned()),
    }
}

fn creds(text: &str) -> Result<String, Expected> {
    // The NATS library requires a newline after the final `END` line.
    let text = format!("{text}\n");
    let expected = "a user's JWT and NKey seed, as `nsc generate creds` writes them";
    match ConnectOptions::with_credentials(&text) {
        Ok(_) => Ok(text),
        Err(_) => Err(Expected(expected.to_owned())),
    }
}
