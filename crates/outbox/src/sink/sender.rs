//! The HTTP client of a webhook or an endpoint, with its proxy and its `headers_file`.

mod headers;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{DATE, PROXY_AUTHORIZATION, RETRY_AFTER, USER_AGENT};
use http::uri::Scheme;
use http::{HeaderMap, HeaderValue, Uri};
use http_body_util::Full;
use jiff::Timestamp;
use phalanx_actors::effects::parse_retry_after;
use phalanx_base::settings::SinkSettings;
use phalanx_base::util::secret::SecretFile;
use phalanx_net::http_client::{self, HttpClient, Proxy};

use self::headers::Headers;
use super::SetupError;

pub(crate) struct Sender {
    pub(crate) client: HttpClient<Full<Bytes>>,
    pub(crate) url: Uri,
    headers: Option<Arc<SecretFile<Headers>>>,
    /// Whether requests go through a proxy without a tunnel. Tunnelled requests must not carry the proxy's
    /// credentials, which would reach the destination.
    is_read_by_proxy: bool,
}

impl std::fmt::Debug for Sender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The URL's path may be a secret.
        f.debug_struct("Sender").finish_non_exhaustive()
    }
}

impl Sender {
    pub(crate) fn new(settings: &SinkSettings) -> Result<Self, SetupError> {
        let (url, timeout): (Uri, _) = (settings.url.trim().parse()?, settings.timeout());
        let read = |file| SecretFile::parsed(file, Headers::parse).map(Arc::new);
        let headers = settings.headers_file.as_deref().map(read).transpose()?;
        let proxy = settings.proxy_url().map(|url| url.parse::<Uri>());
        let login = headers.clone();
        let proxy = proxy.transpose()?.map(|url| Proxy {
            url,
            authorization: Arc::new(move || login.as_ref()?.current().for_proxy.clone()),
        });
        Ok(Self {
            is_read_by_proxy: proxy.is_some() && url.scheme() == Some(&Scheme::HTTP),
            client: http_client::build_with_proxy(settings.ca_file.as_deref(), timeout, proxy)?,
            url,
            headers,
        })
    }

    /// Adds a default `User-Agent`, and the headers from `headers_file`, which replace any with the same name.
    /// Returns the values from the file, which are secret.
    pub(crate) fn add_headers(&self, all: &mut HeaderMap) -> Vec<HeaderValue> {
        let agent = HeaderValue::from_static(concat!("phalanx/", env!("CARGO_PKG_VERSION")));
        all.entry(USER_AGENT).or_insert(agent);
        let Some(headers) = self.headers.as_ref().map(|file| file.current()) else {
            return Vec::new();
        };
        all.extend(headers.for_receiver.clone());
        if let (Some(login), true) = (&headers.for_proxy, self.is_read_by_proxy) {
            all.insert(PROXY_AUTHORIZATION, login.clone());
        }
        headers.values().cloned().collect()
    }
}

/// The `Retry-After` delay. If that header holds a date, the delay is measured from the response's `Date`
/// header, because the server's clock may differ from ours.
pub(crate) fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let date = headers.get(DATE).and_then(|it| it.to_str().ok());
    let date = date.and_then(|it| jiff::fmt::rfc2822::parse(it).ok());
    let now = date.map_or_else(Timestamp::now, |it| it.timestamp());
    parse_retry_after(headers.get(RETRY_AFTER)?.to_str().ok()?, now)
}
