//! Fetches an issuer's key set, from `jwks_url` or through OpenID Connect discovery.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, PROXY_AUTHORIZATION, USER_AGENT};
use http::uri::Scheme;
use http::{HeaderValue, Request, StatusCode, Uri};
use http_body_util::{BodyExt as _, Empty, Limited};
use phalanx_actors::text::as_utf8;
use phalanx_base::settings::{IssuerSettings, is_protected_url};
use phalanx_base::util::secret::{Expected, SecretFile};
use phalanx_net::http_client::{self, HttpClient, Proxy};
use serde::Deserialize;

use super::key_set::KeySet;
use super::{KeysError, non_empty};

/// Covers fetching both the discovery document and the key set.
pub(super) const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_DOCUMENT_BYTES: usize = 1024 * 1024;

#[derive(Debug)]
pub(super) struct Fetcher {
    client: HttpClient<Empty<Bytes>>,
    /// The `Authorization` header.
    token: Option<SecretFile<HeaderValue>>,
    /// The `Proxy-Authorization` header.
    proxy_login: Option<Arc<SecretFile<HeaderValue>>>,
}

impl Fetcher {
    /// Reads the CA, token and proxy login files named in `settings`. Does not connect yet.
    pub(super) fn new(settings: &IssuerSettings) -> Result<Self, KeysError> {
        let token = non_empty(&settings.token_file).map(|file| SecretFile::parsed(file, bearer));
        let login =
            non_empty(&settings.proxy_login_file).map(|file| SecretFile::parsed(file, basic));
        let proxy_login = login.transpose()?.map(Arc::new);
        let login = proxy_login.clone();
        let proxy = settings.proxy_url().map(|url| url.parse::<Uri>());
        let proxy = proxy.transpose()?.map(|url| Proxy {
            url,
            authorization: Arc::new(move || Some(HeaderValue::clone(&login.as_ref()?.current()))),
        });
        Ok(Self {
            client: http_client::build_with_proxy(
                non_empty(&settings.ca_file),
                FETCH_TIMEOUT,
                proxy,
            )?,
            token: token.transpose()?,
            proxy_login,
        })
    }

    /// The key set, and the document that it was parsed from.
    pub(super) async fn fetch(
        &self,
        settings: &IssuerSettings,
    ) -> Result<(KeySet, Bytes), KeysError> {
        let url = match settings.jwks_url.trim() {
            "" => self.discover(settings).await?,
            url => url.to_owned(),
        };
        let document = self.get(&url).await?;
        Ok((KeySet::parse(&document, &url)?, document))
    }

    /// The URL of the key set.
    async fn discover(&self, settings: &IssuerSettings) -> Result<String, KeysError> {
        #[derive(Deserialize)]
        struct Discovery {
            issuer: String,
            jwks_uri: String,
        }
        let url = format!("{}/.well-known/openid-configuration", settings.name());
        let document = self.get(&url).await?;
        let Ok(Discovery { issuer, jwks_uri }) = serde_json::from_slice(&as_utf8(&document)) else {
            let expected = "an OpenID Connect discovery document";
            return Err(KeysError::Malformed {
                origin: url,
                expected,
            });
        };
        if issuer.trim_end_matches('/') != settings.name() {
            return Err(KeysError::OtherIssuer(issuer));
        }
        let is_downgrade = url.starts_with("https:") && !jwks_uri.starts_with("https:");
        if is_downgrade || !is_protected_url(&jwks_uri) {
            return Err(KeysError::InsecureJwksUri(jwks_uri));
        }
        Ok(jwks_uri)
    }

    async fn get(&self, url: &str) -> Result<Bytes, KeysError> {
        let failed = |cause: Box<dyn std::error::Error + Send + Sync>| KeysError::Fetch {
            url: url.to_owned(),
            cause,
        };
        let request = self.request(url).map_err(|error| failed(error.into()))?;
        let response = self.client.request(request).await;
        let response = response.map_err(|error| failed(error.into()))?;
        let status = response.status();
        if status != StatusCode::OK {
            let url = url.to_owned();
            let remedy = match status.as_u16() {
                401 | 403 => "; the issuer may require a token; set `token_file`",
                407 => "; the proxy needs a login in `proxy_login_file`",
                300..=399 => "; redirects are not followed, so set `jwks_url`",
                _ => "",
            };
            return Err(KeysError::Status {
                url,
                status,
                remedy,
            });
        }
        let body = Limited::new(response.into_body(), MAX_DOCUMENT_BYTES);
        Ok(body.collect().await.map_err(failed)?.to_bytes())
    }

    fn request(&self, url: &str) -> Result<Request<Empty<Bytes>>, http::Error> {
        let mut request = Request::get(url)
            .header(ACCEPT, "application/jwk-set+json, application/json")
            .header(USER_AGENT, concat!("phalanx/", env!("CARGO_PKG_VERSION")))
            .body(Empty::new())?;
        // Add the proxy's credentials only to plain HTTP requests. An HTTPS request is tunnelled, so its
        // headers reach the issuer, which must not see those credentials.
        let is_read_by_proxy = request.uri().scheme() == Some(&Scheme::HTTP);
        let headers = request.headers_mut();
        if let Some(token) = &self.token {
            headers.insert(AUTHORIZATION, HeaderValue::clone(&token.current()));
        }
        if let (Some(login), true) = (&self.proxy_login, is_read_by_proxy) {
            headers.insert(PROXY_AUTHORIZATION, HeaderValue::clone(&login.current()));
        }
        Ok(request)
    }
}

fn bearer(text: &str) -> Result<HeaderValue, Expected> {
    let token = text.strip_prefix("Bearer ").unwrap_or(text);
    sensitive(&format!("Bearer {token}")).ok_or_else(|| Expected("a token on one line".to_owned()))
}

fn basic(login: &str) -> Result<HeaderValue, Expected> {
    let header = sensitive(&format!("Basic {}", STANDARD.encode(login)));
    let header = header.filter(|_| login.contains(':') && !login.contains('\n'));
    header.ok_or_else(|| Expected("`user:password` on one line".to_owned()))
}

fn sensitive(text: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(text).ok()?;
    value.set_sensitive(true);
    Some(value)
}
