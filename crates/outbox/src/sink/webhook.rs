//! Webhooks: one CloudEvent per `POST`, signed as Standard Webhooks specifies.

mod excerpt;

use std::error::Error as _;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::header::CONTENT_TYPE;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::client::legacy::connect::capture_connection;
use jiff::Timestamp;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_base::settings::SinkSettings;
use phalanx_net::http_client;
use phalanx_net::webhook_signature::{self, WebhookSecrets};

use super::sender::{Sender, retry_after};
use super::{Delivery, DeliveryError, SetupError, Sink, SinkLimits, within};
use crate::message::{MEDIA_TYPE, Message, Run};

/// The most bytes read from a response body. The body is read to explain a failure, and so that the connection can be
/// reused.
const MAX_RESPONSE_BYTES: usize = 64 << 10;
const RESPONSE_BODY_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Webhook {
    sender: Sender,
    content_type: String,
    secrets: WebhookSecrets,
    timeout: Duration,
    max_in_flight: usize,
}

impl std::fmt::Debug for Webhook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Webhook").finish_non_exhaustive()
    }
}

impl Webhook {
    pub(super) fn new(settings: &SinkSettings) -> Result<Self, SetupError> {
        let content_type = match settings.content_type.trim() {
            "" => MEDIA_TYPE,
            given => given,
        };
        Ok(Self {
            sender: Sender::new(settings)?,
            content_type: content_type.to_owned(),
            secrets: WebhookSecrets::read(&settings.secret_files)?,
            timeout: settings.timeout(),
            max_in_flight: settings.max_in_flight(),
        })
    }

    async fn post(&self, message: &Message) -> Result<(), DeliveryError> {
        let request = self.request(message);
        let mut request = request.map_err(|error| DeliveryError::unavailable(error.to_string()))?;
        let headers = self.sender.add_headers(request.headers_mut());
        let (head, body) = self.send(request).await?.into_parts();
        let body = read_body(body).await;
        if head.status.is_success() {
            return Ok(());
        }
        let secrets = excerpt::secrets(&self.sender.url, headers.iter());
        let reason = match excerpt::of(&body, secrets).as_str() {
            "" => format!("the sink answered {}", head.status),
            words => format!("the sink answered {}: {words}", head.status),
        };
        Err(failure(head.status, retry_after(&head.headers), reason))
    }

    fn request(&self, message: &Message) -> Result<Request<Full<Bytes>>, http::Error> {
        let timestamp = Timestamp::now().as_second();
        let signatures = self.secrets.sign(&message.id, timestamp, &message.body);
        let mut request = Request::post(self.sender.url.clone())
            .header(CONTENT_TYPE, &self.content_type)
            .header(webhook_signature::ID, &message.id)
            .header(webhook_signature::TIMESTAMP, timestamp)
            .header(webhook_signature::SIGNATURE, signatures);
        if let Some(trace) = message.outgoing_trace {
            request = request.header("traceparent", trace.to_string());
        }
        request.body(Full::new(message.body.clone()))
    }

    /// Sends the request. An error after connecting counts as a failure of this message rather than as an outage,
    /// because the message may have caused it.
    async fn send(
        &self,
        mut request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, DeliveryError> {
        let connection = capture_connection(&mut request);
        let sent = async { Ok(self.sender.client.request(request).await) };
        match within(self.timeout, sent).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => {
                let reason = http_client::describe(error.source().unwrap_or(&error));
                Err(match error.is_connect() {
                    true => DeliveryError::unavailable(reason),
                    false => DeliveryError::failed(reason),
                })
            }
            Err(late) if connection.connection_metadata().is_some() => {
                Err(DeliveryError::failed(late.to_string()))
            }
            Err(late) => Err(DeliveryError::unavailable(format!(
                "failed to connect: {late}"
            ))),
        }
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

/// Reads as much of the body as `MAX_RESPONSE_BYTES` and `RESPONSE_BODY_TIMEOUT` allow.
async fn read_body(mut body: Incoming) -> Vec<u8> {
    let mut bytes = Vec::new();
    let read = async {
        while bytes.len() <= MAX_RESPONSE_BYTES
            && let Some(Ok(frame)) = body.frame().await
        {
            bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
    };
    tokio::time::timeout(RESPONSE_BODY_TIMEOUT, read).await.ok();
    bytes.truncate(MAX_RESPONSE_BYTES);
    bytes
}

fn failure(status: StatusCode, retry_after: Option<Duration>, reason: String) -> DeliveryError {
    match status.as_u16() {
        407 => DeliveryError::Unavailable(reason),
        410 => DeliveryError::Gone,
        400 | 409 | 412 | 413 | 422 if retry_after.is_none() => DeliveryError::Refused(reason),
        _ => DeliveryError::Failed {
            reason,
            retry_after,
        },
    }
}
