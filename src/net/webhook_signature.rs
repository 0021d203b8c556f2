//! Signs and verifies webhooks as Standard Webhooks specifies: HMAC-SHA256 over `id.timestamp.body`.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use http::HeaderMap;
use phalanx_base::util::secret::{Expected, SecretError, SecretFile};
use ring::hmac;

pub const ID: &str = "webhook-id";
pub const TIMESTAMP: &str = "webhook-timestamp";
pub const SIGNATURE: &str = "webhook-signature";

const MIN_SECRET_BYTES: usize = 16;
/// How far a request's timestamp may be from this node's clock, in either direction.
const TOLERANCE_S: u64 = 300;
/// Each signature costs a hash of the body, and anybody may send them.
const MAX_SIGNATURES: usize = 8;

/// Why a request does not count as signed. No variant holds any part of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SignatureError {
    #[error("the request is not signed: it lacks the header `{0}`")]
    Missing(&'static str),
    #[error(
        "`{TIMESTAMP}` must be the Unix time in seconds, within {TOLERANCE_S} s of this node's clock"
    )]
    Timestamp,
    #[error("`{SIGNATURE}` has more than {MAX_SIGNATURES} signatures")]
    TooMany,
    #[error("no signature in `{SIGNATURE}` is that of this request under a secret of the receiver")]
    Mismatch,
}

/// The `whsec_` secrets of one sender or receiver.
#[derive(Debug)]
pub struct WebhookSecrets(Vec<SecretFile<hmac::Key>>);

impl WebhookSecrets {
    pub fn read(files: &[PathBuf]) -> Result<Self, SecretError> {
        let secrets = files.iter().map(|file| SecretFile::parsed(file, key));
        secrets.collect::<Result<_, _>>().map(Self)
    }

    /// The value of [`SIGNATURE`]: one signature for each secret, so that a receiver may know any of them.
    pub fn sign(&self, id: &str, timestamp: i64, body: &[u8]) -> String {
        let content = signed_content(id.as_bytes(), timestamp, body);
        let tags = self.0.iter().map(|it| hmac::sign(&it.current(), &content));
        let signatures = tags.map(|tag| format!("v1,{}", STANDARD.encode(tag)));
        signatures.collect::<Vec<_>>().join(" ")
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
        let (signatures, id, timestamp) = (header(SIGNATURE)?, header(ID)?, header(TIMESTAMP)?);
        let timestamp = timestamp.to_str().ok().and_then(|it| it.parse().ok());
        let timestamp = timestamp.filter(|sent_s| now_s.abs_diff(*sent_s) <= TOLERANCE_S);
        let timestamp = timestamp.ok_or(SignatureError::Timestamp)?;
        let signatures = signatures.to_str().unwrap_or_default().split_whitespace();
        let tags = signatures.filter_map(|it| base64(it.strip_prefix("v1,")?));
        let tags: Vec<Vec<u8>> = tags.collect();
        if tags.len() > MAX_SIGNATURES {
            return Err(SignatureError::TooMany);
        }
        let content = signed_content(id.as_bytes(), timestamp, body);
        let mut keys = self.0.iter().map(SecretFile::current);
        let verifies = |key: &hmac::Key, tag: &[u8]| hmac::verify(key, &content, tag).is_ok();
        match keys.any(|key| tags.iter().any(|tag| verifies(&key, tag))) {
            true => Ok(content),
            false => Err(SignatureError::Mismatch),
        }
    }
}

fn signed_content(id: &[u8], timestamp: i64, body: &[u8]) -> Vec<u8> {
    [id, format!(".{timestamp}.").as_bytes(), body].concat()
}

fn base64(text: &str) -> Option<Vec<u8>> {
    STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

fn key(text: &str) -> Result<hmac::Key, Expected> {
    let encoded: String = text.split_whitespace().collect();
    match base64(encoded.strip_prefix("whsec_").unwrap_or(&encoded)) {
        Some(secret) if secret.len() >= MIN_SECRET_BYTES => {
            Ok(hmac::Key::new(hmac::HMAC_SHA256, &secret))
        }
        _ => Err(Expected(format!(
            "`whsec_` and then at least {MIN_SECRET_BYTES} bytes in base64"
        ))),
    }
}
