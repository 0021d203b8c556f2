//! Parses a JSON Web Key Set (RFC 7517).
//!
//! Invariant: every entry becomes a key or is listed as skipped; a bad entry never affects others.

use std::fmt;
use std::sync::Arc;

use base64::Engine as _;
use base64::alphabet::URL_SAFE;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use jsonwebtoken::{Algorithm, DecodingKey};
use phalanx_actors::text::as_utf8;
use serde_json::Value;

use super::KeysError;

const BASE64: GeneralPurpose =
    GeneralPurpose::new(&URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));

/// Why a key set entry is unusable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyDefect {
    #[error("its `use` or `key_ops` is not for signatures")]
    NotForSignatures,
    #[error("it is not an RSA, P-256, P-384 or Ed25519 key")]
    Type,
    #[error("its `alg` is not a supported signature algorithm for its type")]
    Algorithm,
    #[error("its modulus is not 2048 to 8192 bits long")]
    Size,
    #[error("its `{0}` is missing or malformed")]
    Member(&'static str),
}

/// A public key, and the algorithms that it may be used with.
#[derive(Debug)]
pub(crate) struct Key {
    pub(crate) decoding: DecodingKey,
    pub(crate) algorithms: Vec<Algorithm>,
    pub(super) id: Option<String>,
    /// The modulus and exponent, or the point, for comparing keys regardless of encoding.
    numbers: Vec<Vec<u8>>,
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id && self.algorithms == other.algorithms && self.numbers == other.numbers
    }
}

/// An unusable key set entry.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Skipped {
    /// The entry's position in the key set, starting at 1.
    position: usize,
    pub(super) id: Option<String>,
    pub(super) defect: KeyDefect,
}

impl fmt::Display for Skipped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.id {
            Some(id) => write!(f, "the key {id:?} is skipped: {}", self.defect),
            None => write!(
                f,
                "key number {} is skipped: {}",
                self.position, self.defect
            ),
        }
    }
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct KeySet {
    pub(super) keys: Vec<Arc<Key>>,
    pub(super) skipped: Vec<Skipped>,
}

impl KeySet {
    /// Parses a key set. `origin` is the file or URL that it came from, and is named in errors.
    pub(super) fn parse(bytes: &[u8], origin: &str) -> Result<Self, KeysError> {
        let document: Value = serde_json::from_slice(&as_utf8(bytes)).unwrap_or_default();
        let Some(entries) = document["keys"].as_array() else {
            return Err(KeysError::Malformed {
                origin: origin.to_owned(),
                expected: "a JSON Web Key Set, {\"keys\": [...]}",
            });
        };
        let mut set = Self::default();
        for (position, jwk) in (1..).zip(entries) {
            match Key::parse(jwk) {
                Ok(key) => set.keys.push(Arc::new(key)),
                Err(defect) => set.skipped.push(Skipped {
                    position,
                    id: jwk["kid"].as_str().map(str::to_owned),
                    defect,
                }),
            }
        }
        Ok(set)
    }
}

impl Key {
    fn parse(jwk: &Value) -> Result<Self, KeyDefect> {
        use Algorithm::{ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512};
        if !is_for_signatures(jwk)? {
            return Err(KeyDefect::NotForSignatures);
        }
        let curve = |size: usize, algorithm: Algorithm| -> Result<_, KeyDefect> {
            // SEC 1 encodes an uncompressed point as the byte 4, followed by x and y.
            let mut point = vec![4];
            point.extend(coordinate(jwk, "x", size)?);
            point.extend(coordinate(jwk, "y", size)?);
            Ok((
                DecodingKey::from_ec_der(&point),
                vec![point],
                vec![algorithm],
            ))
        };
        let (decoding, numbers, mut algorithms) = match (jwk["kty"].as_str(), jwk["crv"].as_str()) {
            (Some("RSA"), _) => {
                let (n, e) = (unsigned(jwk, "n")?, unsigned(jwk, "e")?);
                if !(256..=1024).contains(&n.len()) {
                    return Err(KeyDefect::Size);
                }
                let decoding = DecodingKey::from_rsa_raw_components(&n, &e);
                let algorithms = vec![RS256, RS384, RS512, PS256, PS384, PS512];
                (decoding, vec![n, e], algorithms)
            }
            (Some("EC"), Some("P-256")) => curve(32, ES256)?,
            (Some("EC"), Some("P-384")) => curve(48, ES384)?,
            (Some("OKP"), Some("Ed25519")) => {
                let point = octets(jwk, "x")?;
                if point.len() != 32 {
                    return Err(KeyDefect::Member("x"));
                }
                (DecodingKey::from_ed_der(&point), vec![point], vec![EdDSA])
            }
            _ => return Err(KeyDefect::Type),
        };
        if let Some(name) = text(jwk, "alg")? {
            let pinned = name.parse::<Algorithm>().ok();
            algorithms.retain(|algorithm| Some(*algorithm) == pinned);
        }
        if algorithms.is_empty() {
            return Err(KeyDefect::Algorithm);
        }
        Ok(Self {
            decoding,
            algorithms,
            id: text(jwk, "kid")?.map(str::to_owned),
            numbers,
        })
    }
}

/// Whether the key may verify signatures. A `key_ops` of `sign` counts too, because some public keys retain
/// their private key's `key_ops`.
fn is_for_signatures(jwk: &Value) -> Result<bool, KeyDefect> {
    let operations: &[Value] = match &jwk["key_ops"] {
        Value::Null => &[],
        Value::Array(operations) => operations,
        _ => return Err(KeyDefect::Member("key_ops")),
    };
    let signs = |operation: &Value| matches!(operation.as_str(), Some("verify" | "sign"));
    let verifies = operations.is_empty() || operations.iter().any(signs);
    Ok(verifies && text(jwk, "use")?.is_none_or(|usage| usage == "sig"))
}

/// Reads an optional string field. Null and `""` count as absent, since some serializers write them for
/// unset fields.
fn text<'v>(jwk: &'v Value, name: &'static str) -> Result<Option<&'v str>, KeyDefect> {
    match &jwk[name] {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(text.as_str()).filter(|text| !text.is_empty())),
        _ => Err(KeyDefect::Member(name)),
    }
}

/// Decodes a field as standard or URL-safe Base64. Padding and line breaks are optional.
fn octets(jwk: &Value, name: &'static str) -> Result<Vec<u8>, KeyDefect> {
    let written = text(jwk, name)?.ok_or(KeyDefect::Member(name))?;
    let unbroken: String = written.split_ascii_whitespace().collect();
    let url_safe = unbroken.replace('+', "-").replace('/', "_");
    let decoded = BASE64.decode(url_safe.trim_end_matches('='));
    decoded.map_err(|_| KeyDefect::Member(name))
}

/// A big-endian number without the sign byte that some libraries write (RFC 7518, section 6.3.1.1).
fn unsigned(jwk: &Value, name: &'static str) -> Result<Vec<u8>, KeyDefect> {
    let octets = octets(jwk, name)?;
    Ok(octets.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// Restores a coordinate's leading zeros, which some libraries omit.
fn coordinate(jwk: &Value, name: &'static str, size: usize) -> Result<Vec<u8>, KeyDefect> {
    let number = unsigned(jwk, name)?;
    let zeros = size.checked_sub(number.len());
    let mut padded = vec![0; zeros.ok_or(KeyDefect::Member(name))?];
    padded.extend(number);
    Ok(padded)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_coordinate_is_the_same_with_a_sign_byte_and_without_its_leading_zero() {
        let key = |x: &[u8], y: &[u8]| {
            let (x, y) = (BASE64.encode(x), BASE64.encode(y));
            Key::parse(&json!({"kty": "EC", "crv": "P-256", "x": x, "y": y}))
        };
        let (mut x, y) = ([7; 32], [200; 32]);
        x[0] = 0;
        let signed = [&[0][..], &y[..]].concat();
        assert_eq!(key(&x[1..], &signed).unwrap(), key(&x, &y).unwrap());
        assert_ne!(key(&y, &x).unwrap(), key(&x, &y).unwrap());
        assert_eq!(key(&x, &[1; 33]), Err(KeyDefect::Member("y")));
    }
}
