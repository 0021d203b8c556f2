//! The node's own HTTP client, adapted to `object_store`.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use http::{Response, StatusCode};
use http_body_util::BodyExt as _;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService,
};
use object_store::{ClientOptions, RetryConfig};
use phalanx_base::settings::BackupSettings;
use phalanx_net::http_client::{self, HttpClientError};

use super::refusal::{AZURE_ERROR_CODE, Refusal};
use super::sas_expiry::SasExpiry;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The read timeout. It applies separately to the response head and to each body frame. A limit on the whole response
/// would fail healthy downloads when many of them share a slow link.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Retries are few and short, so an outage is reported within seconds.
pub(super) const MAX_RETRIES: usize = 4;
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn retry_config() -> RetryConfig {
    RetryConfig {
        max_retries: MAX_RETRIES,
        retry_timeout: RETRY_TIMEOUT,
        ..RetryConfig::default()
    }
}

#[derive(Debug, Clone)]
pub(super) struct Client(http_client::HttpClient<HttpRequestBody>);

impl Client {
    pub(super) fn new(settings: &BackupSettings) -> Result<Self, HttpClientError> {
        let ca_file = Some(&*settings.ca_file).filter(|file| !file.as_os_str().is_empty());
        http_client::build(ca_file, CONNECT_TIMEOUT).map(Self)
    }

    /// Sends the request and buffers the whole response, so that a failure while reading the body is retried too.
    pub(super) async fn send(
        &self,
        mut request: HttpRequest,
    ) -> Result<Response<Bytes>, HttpError> {
        let agent = http::HeaderValue::from_static(concat!("phalanx/", env!("CARGO_PKG_VERSION")));
        request
            .headers_mut()
            .insert(http::header::USER_AGENT, agent);
        let sas_expiry = SasExpiry::of(request.uri());
        let response = with_timeout(self.0.request(request))
            .await?
            .map_err(|error| {
                let kind = if error.is_connect() {
                    HttpErrorKind::Connect
                } else {
                    HttpErrorKind::Request
                };
                HttpError::new(kind, error)
            })?;
        let (mut head, mut body) = response.into_parts();
        if let Some(expiry) = sas_expiry {
            head.extensions.insert(expiry);
        }
        let mut parts = Vec::new();
        while let Some(frame) = with_timeout(body.frame()).await? {
            let frame = frame.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error))?;
            parts.extend(frame.into_data().ok());
        }
        Ok(Response::from_parts(head, parts.concat().into()))
    }

    /// Sends a request for `object_store`. An error response is passed on only if it is about the object itself, such
    /// as "not found". Any other becomes a `Refusal`, because `object_store` mishandles those: it drops bodies, prints
    /// signed requests, and mistakes a missing bucket for a missing object.
    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut response = self.send(request).await?;
        if !response.status().is_success() {
            let refusal = Refusal::of(&response);
            let is_about_object = match response.status() {
                // On Azure, go by the error code. It also uses the statuses below for leases, immutable or archived
                // blobs, and deleted containers.
                _ if response.headers().contains_key(AZURE_ERROR_CODE) => matches!(
                    refusal.code(),
                    "BlobNotFound" | "BlobAlreadyExists" | "ConditionNotMet"
                ),
                StatusCode::NOT_FOUND => refusal.code() != "NoSuchBucket",
                StatusCode::CONFLICT => !refusal.is_transient(),
                StatusCode::NOT_MODIFIED | StatusCode::PRECONDITION_FAILED => true,
                _ => false,
            };
            if !is_about_object {
                // `object_store` retries `Request`, but not `Unknown`.
                let kind = if refusal.is_transient() {
                    HttpErrorKind::Request
                } else {
                    HttpErrorKind::Unknown
                };
                return Err(HttpError::new(kind, refusal));
            }
            // Replace the body, because `object_store` prints it, and a proxy may have quoted the signed URL in it.
            *response.body_mut() = Bytes::from(refusal.to_string());
        }
        Ok(response.map(Into::into))
    }
}

async fn with_timeout<T>(step: impl Future<Output = T>) -> Result<T, HttpError> {
    let done = tokio::time::timeout(TIMEOUT, step).await;
    done.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))
}

impl HttpConnector for Client {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for Client {
    fn call<'this, 'future>(
        &'this self,
        request: HttpRequest,
    ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'future>>
    where
        'this: 'future,
        Self: 'future,
    {
        Box::pin(self.exchange(request))
    }
}
