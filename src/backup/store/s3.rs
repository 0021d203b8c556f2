//! An S3 bucket, reached through the node's own HTTP client.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientOptions, RetryConfig};

use super::credentials::CredentialsFile;
use crate::backup::error::BackupError;
use crate::net::http_client;
use crate::settings::BackupSettings;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// For one request, with both bodies.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Few, so that an outage is reported within seconds.
const MAX_RETRIES: usize = 4;

pub(super) fn open(settings: &BackupSettings, bucket: &str) -> Result<AmazonS3, BackupError> {
    let ca_file = Some(&*settings.ca_file).filter(|file| !file.as_os_str().is_empty());
    let client = Client(http_client::build(ca_file, CONNECT_TIMEOUT)?);
    // A builder without credentials would ask the cloud's metadata service for some.
    let credentials = CredentialsFile::open(&settings.credentials_file)?;
    let mut builder = AmazonS3Builder::new()
        .with_credentials(Arc::new(credentials))
        .with_http_connector(client)
        .with_bucket_name(bucket)
        .with_region(settings.region.as_str())
        .with_retry(RetryConfig {
            max_retries: MAX_RETRIES,
            ..RetryConfig::default()
        });
    let endpoint = settings.endpoint.trim();
    if !endpoint.is_empty() {
        builder = builder.with_endpoint(endpoint);
    }
    builder.build().map_err(|source| BackupError::Store {
        object: format!("s3://{bucket}"),
        source: Box::new(source),
    })
}

#[derive(Debug, Clone)]
struct Client(http_client::HttpClient<HttpRequestBody>);

impl Client {
    /// Reads the whole response, so that the timeout and the retries cover its body.
    async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let agent = http::HeaderValue::from_static(concat!("phalanx/", env!("CARGO_PKG_VERSION")));
        request
            .headers_mut()
            .insert(http::header::USER_AGENT, agent);
        let response = self.0.request(request).await.map_err(|error| {
            let kind = if error.is_connect() {
                HttpErrorKind::Connect
            } else {
                HttpErrorKind::Request
            };
            HttpError::new(kind, error)
        })?;
        let (head, body) = response.into_parts();
        let body = body.collect().await;
        let body = body.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error))?;
        let body = Full::new(body.to_bytes()).map_err(|never| -> HttpError { match never {} });
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body)))
    }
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
        Box::pin(async move {
            let sent = tokio::time::timeout(REQUEST_TIMEOUT, self.send(request)).await;
            sent.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))?
        })
    }
}
