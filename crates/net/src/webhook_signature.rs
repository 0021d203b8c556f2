//! Signs and verifies Standard Webhooks. Also verifies Stripe, GitHub and Shopify signatures.
//!
//! All use HMAC-SHA256. They differ in the key, in what precedes the body, and in how the signature is
//! encoded.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use http::HeaderMap;
use phalanx_base::settings::SignatureScheme;
use phalanx_base::util::secret::{Expected, SecretError, SecretFile};
use ring::hmac;

pub const ID: &str = "webhook-id";
pub const TIMESTAMP: &str = "webhook-timestamp";
pub const SIGNATURE: &str = "webhook-signature";
/// Svix uses the Standard Webhooks signature scheme, but with these header names.
const SVIX_ID: &str = "svix-id";
const SVIX_TIMESTAMP: &str = "svix-timestamp";
const SVIX_SIGNATURE: &str = "svix-signature";
const STRIPE: &str = "stripe-signature";
const GITHUB: &str = "x-hub-signature-256";
const SHOPIFY: &str = "x-shopify-hmac-sha256";

const MIN_SECRET_BYTES: usize = 16;
/// How far a request's timestamp may be from this node's clock, in either direction.
const TOLERANCE_S: u64 = 300;
/// Bounds the work for unauthenticated requests: each signature costs a hash of the body.
const MAX_SIGNATURES: usize = 8;

/// Why signature verification failed. No variant holds request data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SignatureError {
    #[error("the request is not signed: it lacks the header `{0}`")]
    Missing(&'static str),
    #[error("{0} must be the Unix time in seconds, within {TOLERANCE_S} s of this node's clock")]
    Timestamp(&'static str),
    #[error("`{0}` has more than {MAX_SIGNATURES} signatures")]
    TooMany(&'static str),
    #[error("no signature in `{0}` matches this request with any of the receiver's secrets")]
    Mismatch(&'static str),
}

/// The `whsec_` secrets of one sender.
#[derive(Debug)]
pub struct WebhookSecrets(Vec<SecretFile<hmac::Key>>);

impl WebhookSecrets {
    pub fn read(files: &[PathBuf]) -> Result<Self, SecretError> {
        let secrets = files.iter().map(|file| SecretFile::parsed(file, key));
        secrets.collect::<Result<_, _>>().map(Self)
    }

    /// Returns the value of the [`SIGNATURE`] header. It has one signature per secret, so the receiver needs
    /// to know only one of the secrets.
    pub fn sign(&self, id: &str, timestamp: i64, body: &[u8]) -> String {
        let content = signed_content(id.as_bytes(), timestamp, body);
        let tags = self.0.iter().map(|it| hmac::sign(&it.current(), &content));
        let signatures = tags.map(|tag| format!("v1,{}", STANDARD.encode(tag)));
        signatures.collect::<Vec<_>>().join(" ")
    }
}

/// The scheme and the secrets of one receiver.
#[derive(Debug)]
pub struct Verifier {
    scheme: SignatureScheme,
    secrets: Vec<SecretFile<hmac::Key>>,
}

impl Verifier {
    pub fn read(scheme: SignatureScheme, files: &[PathBuf]) -> Result<Self, SecretError> {
        let parse = match scheme {
            SignatureScheme::Standard => key,
            SignatureScheme::Stripe => stripe_key,
            _ => text_key,
        };
        let secrets = files.iter().map(|file| SecretFile::parsed(file, parse));
        let secrets = secrets.collect::<Result<_, _>>()?;
        Ok(Self { scheme, secrets })
    }

    /// The header that has the signatures.
    fn header(&self, headers: &HeaderMap) -> &'static str {
        match self.scheme {
            SignatureScheme::Stripe => STRIPE,
            SignatureScheme::GitHub => GITHUB,
            SignatureScheme::Shopify => SHOPIFY,
            _ if is_svix(headers) => SVIX_SIGNATURE,
            _ => SIGNATURE,
        }
    }

    /// Checks in constant time that a request is signed with one of the secrets, and returns the bytes that
    /// the signature covers. `now_s` is the Unix time.
    pub fn verify(
        &self,
        headers: &HeaderMap,
        body: &[u8],
        now_s: i64,
    ) -> Result<Vec<u8>, SignatureError> {
        let header = |name: &'static str| headers.get(name).ok_or(SignatureError::Missing(name));
        let signatures = header(self.header(headers))?.to_str().unwrap_or_default();
        let recent = |text: Option<&str>, subject| {
            let timestamp = text.and_then(|it| it.parse::<i64>().ok());
            let timestamp = timestamp.filter(|sent_s| now_s.abs_diff(*sent_s) <= TOLERANCE_S);
            timestamp.ok_or(SignatureError::Timestamp(subject))
        };
        let (content, tags): (Vec<u8>, Vec<Vec<u8>>) = match self.scheme {
            SignatureScheme::Stripe => {
                let values = |prefix: &'static str| {
                    signatures
                        .split(',')
                        .filter_map(move |it| it.trim().strip_prefix(prefix))
                };
                let timestamp = recent(values("t=").next(), "`t` in `stripe-signature`")?;
                let content = [format!("{timestamp}.").as_bytes(), body].concat();
                (content, values("v1=").filter_map(hex).collect())
            }
            SignatureScheme::GitHub => {
                let tag = signatures.strip_prefix("sha256=").and_then(hex);
                (body.to_vec(), Vec::from_iter(tag))
            }
            SignatureScheme::Shopify => (body.to_vec(), Vec::from_iter(base64(signatures))),
            _ => {
                let (id, timestamp, subject) = match is_svix(headers) {
                    true => (SVIX_ID, SVIX_TIMESTAMP, "`svix-timestamp`"),
                    false => (ID, TIMESTAMP, "`webhook-timestamp`"),
                };
                let id = header(id)?.as_bytes();
                let timestamp = recent(header(timestamp)?.to_str().ok(), subject)?;
                let tags = signatures
                    .split_whitespace()
                    .filter_map(|it| base64(it.strip_prefix("v1,")?));
                (signed_content(id, timestamp, body), tags.collect())
            }
        };
        if tags.len() > MAX_SIGNATURES {
            return Err(SignatureError::TooMany(self.header(headers)));
        }
        let mut keys = self.secrets.iter().map(SecretFile::current);
        let verifies = |key: &hmac::Key, tag: &[u8]| hmac::verify(key, &content, tag).is_ok();
        match keys.any(|key| tags.iter().any(|tag| verifies(&key, tag))) {
            true => Ok(content),
            false => Err(SignatureError::Mismatch(self.header(headers))),
        }
    }
}

/// Whether a request has the signature header of any scheme.
pub fn has_signature(headers: &HeaderMap) -> bool {
    [SIGNATURE, SVIX_SIGNATURE, STRIPE, GITHUB, SHOPIFY]
        .into_iter()
        .any(|name| headers.contains_key(name))
}

/// Whether to use Svix's header names. False if `webhook-id` is present: an inbox mapping may assume
/// that `webhook-id` is signed, but a Svix signature covers only `svix-id`.
fn is_svix(headers: &HeaderMap) -> bool {
    headers.contains_key(SVIX_SIGNATURE) && !headers.contains_key(ID)
}

fn signed_content(id: &[u8], timestamp: i64, body: &[u8]) -> Vec<u8> {
    [id, format!(".{timestamp}.").as_bytes(), body].concat()
}

fn base64(text: &str) -> Option<Vec<u8>> {
    STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

fn hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let byte = |pair: &[u8]| u8::try_from(digit(pair.first()?)? * 16 + digit(pair.get(1)?)?).ok();
    text.as_bytes().chunks(2).map(byte).collect()
}

fn text_key(text: &str) -> Result<hmac::Key, Expected> {
    if text.contains(['\r', '\n']) {
        return Err(Expected("a single secret without line breaks".to_owned()));
    }
    Ok(hmac::Key::new(hmac::HMAC_SHA256, text.as_bytes()))
}

/// Parses a Stripe signing secret. Rejects two common mistakes: an API key, or an `.env` line.
fn stripe_key(text: &str) -> Result<hmac::Key, Expected> {
    let is_api_key = ["sk_", "rk_", "pk_"].iter().any(|it| text.starts_with(it));
    if is_api_key || text.find("whsec_").is_some_and(|at| at > 0) {
        let expected = "only the endpoint's signing secret, which starts with `whsec_`";
        return Err(Expected(expected.to_owned()));
    }
    text_key(text)
}

fn key(text: &str) -> Result<hmac::Key, Expected> {
    let encoded: String = text.split_whitespace().collect();
    match base64(encoded.strip_prefix("whsec_").unwrap_or(&encoded)) {
        Some(secret) if secret.len() >= MIN_SECRET_BYTES => {
            Ok(hmac::Key::new(hmac::HMAC_SHA256, &secret))
        }
        _ => Err(Expected(format!(
            "`whsec_` followed by at least {MIN_SECRET_BYTES} bytes in base64"
        ))),
    }
}
