//! Webhooks: one CloudEvent per `POST`, signed as Standard Webhooks specifies.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use bytes::Bytes;
use futures_util::future::join_all;
use http::header::{CONTENT_TYPE, RETRY_AFTER, USER_AGENT};
use http::{HeaderMap, Request, StatusCode, Uri};
use http_body_util::{BodyExt as _, Full, Limited};
use jiff::Timestamp;
use parking_lot::Mutex;
use phalanx_actors::replay::ports::BoxFuture;
use ring::hmac;

use super::{Delivery, DeliveryError, SetupError, Sink, SinkLimits, read_secret, within};
use crate::net::http_client::{self, HttpClient};
use crate::outbox::message::{MEDIA_TYPE, Message, Run};
use crate::settings::SinkSettings;

/// How often the secret files are read again while messages are sent.
const SECRET_RELOAD_INTERVAL: Duration = Duration::from_secs(2);
const MIN_SECRET_BYTES: usize = 16;
/// A response body is read only so that the connection can be reused.
const MAX_RESPONSE_BYTES: usize = 64 << 10;
const RESPONSE_BODY_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);

pub(super) struct Webhook {
    client: HttpClient<Full<Bytes>>,
    url: Uri,
    secret_files: Vec<PathBuf>,
    keys: Mutex<(Arc<[hmac::Key]>, Instant)>,
    timeout: Duration,
    max_in_flight: usize,
}

impl std::fmt::Debug for Webhook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The URL's path may be a secret.
        f.debug_struct("Webhook").finish_non_exhaustive()
    }
}

impl Webhook {
    pub(super) fn new(settings: &SinkSettings) -> Result<Self, SetupError> {
        let timeout = settings.timeout();
        Ok(Self {
            client: http_client::build(settings.ca_file.as_deref(), timeout)?,
            url: settings.url.trim().parse()?,
            secret_files: settings.secret_files.clone(),
            keys: Mutex::new((read_keys(&settings.secret_files)?, Instant::now())),
            timeout,
            max_in_flight: settings.max_in_flight(),
        })
    }

    fn keys(&self) -> Arc<[hmac::Key]> {
        let (keys, read_at) = &mut *self.keys.lock();
        if read_at.elapsed() >= SECRET_RELOAD_INTERVAL {
            *read_at = Instant::now();
            match read_keys(&self.secret_files) {
                Ok(fresh) => *keys = fresh,
                Err(error) => tracing::warn!(%error, "keeping the previous webhook secrets"),
            }
        }
        Arc::clone(keys)
    }

    async fn post(&self, message: &Message) -> Result<(), DeliveryError> {
        let timestamp = Timestamp::now().as_second();
        let signatures = signatures(&self.keys(), &message.id, timestamp, &message.body);
        let mut request = Request::post(self.url.clone())
            .header(CONTENT_TYPE, MEDIA_TYPE)
            .header(USER_AGENT, concat!("phalanx/", env!("CARGO_PKG_VERSION")))
            .header("webhook-id", &message.id)
            .header("webhook-timestamp", timestamp)
            .header("webhook-signature", signatures);
        if let Some(trace) = message.outgoing_trace {
            request = request.header("traceparent", trace.to_string());
        }
        let request = request
            .body(Full::new(message.body.clone()))
            .map_err(|error| DeliveryError::unavailable(error.to_string()))?;
        let response = within(self.timeout, async {
            let response = self.client.request(request).await;
            response.map_err(|error| DeliveryError::unavailable(http_client::describe(&error)))
        });
        let (head, body) = response.await?.into_parts();
        let body = Limited::new(body, MAX_RESPONSE_BYTES).collect();
        drop(tokio::time::timeout(RESPONSE_BODY_TIMEOUT, body).await);
        outcome(head.status, &head.headers)
    }
}

impl Sink for Webhook {
    fn limits(&self) -> SinkLimits {
        SinkLimits {
            batch_messages: 1,
            batches_in_flight: self.max_in_flight,
        }
    }

    fn deliver<'a>(&'a self, runs: &'a [Run]) -> BoxFuture<'a, Vec<Delivery>> {
        let mut posts = Vec::new();
        for message in runs.iter().filter_map(|run| run.first()) {
            posts.push(async move { Delivery::of(1, self.post(message).await) });
        }
        Box::pin(join_all(posts))
    }
}

fn read_keys(files: &[PathBuf]) -> Result<Arc<[hmac::Key]>, SetupError> {
    let key = |file: &PathBuf| {
        let text = read_secret(file)?;
        let encoded: String = text.split_whitespace().collect();
        let encoded = encoded.strip_prefix("whsec_").unwrap_or(&encoded);
        match STANDARD_NO_PAD.decode(encoded.trim_end_matches('=')) {
            Ok(secret) if secret.len() >= MIN_SECRET_BYTES => {
                Ok(hmac::Key::new(hmac::HMAC_SHA256, &secret))
            }
            _ => Err(SetupError::Secret(file.clone())),
        }
    };
    files.iter().map(key).collect()
}

/// One signature for each key, so that a receiver may know any of them.
fn signatures(keys: &[hmac::Key], id: &str, timestamp: i64, body: &[u8]) -> String {
    let prefix = format!("{id}.{timestamp}.");
    let signature = |key| {
        let mut context = hmac::Context::with_key(key);
        context.update(prefix.as_bytes());
        context.update(body);
        format!("v1,{}", STANDARD.encode(context.sign()))
    };
    keys.iter().map(signature).collect::<Vec<_>>().join(" ")
}

fn outcome(status: StatusCode, headers: &HeaderMap) -> Result<(), DeliveryError> {
    if status.is_success() {
        return Ok(());
    }
    let reason = format!("the sink answered {status}");
    let retry_after = retry_after(headers);
    Err(match status.as_u16() {
        410 => DeliveryError::Gone,
        400 | 409 | 412 | 413 | 422 if retry_after.is_none() => DeliveryError::Refused(reason),
        500 if retry_after.is_none() => DeliveryError::Failed(reason),
        _ => DeliveryError::Unavailable {
            reason,
            retry_after,
        },
    })
}

/// In seconds, or as an HTTP date.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let wait = match text.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            let date = jiff::fmt::rfc2822::parse(text).ok()?.timestamp();
            Duration::try_from(date.duration_since(Timestamp::now())).unwrap_or_default()
        }
    };
    Some(wait.min(MAX_RETRY_AFTER))
}
