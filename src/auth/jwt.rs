//! Verifies a JWT against the configured issuers.
//!
//! The unverified claims and header only select an issuer and its keys. The key decides which
//! algorithms are allowed, and URLs or keys inside a token are never used.

use std::sync::{Arc, Weak};

use jiff::Timestamp;
use jsonwebtoken::dangerous::insecure_decode_claims;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, AlgorithmFamily, Validation, decode, decode_header};
use serde_json::Value;

use super::caller::{Denial, is_fit_for_principal};
use super::issuer::{Issuer, Key};

/// How far the issuer's clock may be ahead, for `nbf`. The caller's expiry has no leeway.
const CLOCK_SKEW_S: u64 = 60;

/// What a valid token says.
pub(super) struct Verified {
    pub(super) principal: String,
    pub(super) roles: Vec<String>,
    pub(super) expires: Timestamp,
    pub(super) key: Weak<Key>,
}

pub(super) async fn verify(token: &str, issuers: &[Issuer]) -> Result<Verified, Denial> {
    let claims: Value = insecure_decode_claims(token).map_err(|_| Denial::UnknownToken)?;
    let name = claims["iss"].as_str().ok_or(Denial::Claims)?;
    let mut denial = Denial::Issuer;
    // One issuer may have several blocks, for several audiences.
    for issuer in issuers.iter().filter(|issuer| issuer.is_named(name)) {
        // This also refuses `none`, which the library has no name for.
        let header = decode_header(token).map_err(|_| Denial::Algorithm)?;
        if header.alg.family() == AlgorithmFamily::Hmac {
            return Err(Denial::Algorithm);
        }
        let keys = issuer.keys(header.kid.as_deref()).await;
        denial = Denial::UnknownKey;
        for key in keys.ok_or(Denial::KeysUnavailable)? {
            match verify_with(token, issuer, &key, header.alg) {
                Ok(verified) => return Ok(verified),
                Err(error @ (Denial::Algorithm | Denial::Signature)) => denial = error,
                Err(Denial::Audience) => {
                    denial = Denial::Audience;
                    break;
                }
                Err(error) => return Err(error),
            }
        }
    }
    Err(denial)
}

fn verify_with(
    token: &str,
    issuer: &Issuer,
    key: &Arc<Key>,
    algorithm: Algorithm,
) -> Result<Verified, Denial> {
    if !key.algorithms.contains(&algorithm) {
        return Err(Denial::Algorithm);
    }
    let settings = &issuer.settings;
    let mut validation = Validation::new(algorithm);
    validation.set_required_spec_claims(&["iss", "aud", "exp", "sub"]);
    validation.set_audience(&[settings.audience.trim()]);
    validation.validate_nbf = true;
    validation.leeway = CLOCK_SKEW_S;
    let decoded = decode::<Value>(token, &key.decoding, &validation);
    let decoded = decoded.map_err(|error| match error.kind() {
        ErrorKind::ExpiredSignature => Denial::Expired,
        ErrorKind::ImmatureSignature => Denial::NotYetValid,
        ErrorKind::InvalidAudience => Denial::Audience,
        ErrorKind::InvalidAlgorithm => Denial::Algorithm,
        ErrorKind::MissingRequiredClaim(_) | ErrorKind::InvalidClaimFormat(_) => Denial::Claims,
        _ => Denial::Signature,
    })?;
    let claims = decoded.claims;
    let subject = claims["sub"].as_str().unwrap_or_default();
    let principal = format!("{}{subject}", settings.principal_prefix);
    if subject.is_empty() || !is_fit_for_principal(&principal) {
        return Err(Denial::Claims);
    }
    let expires = claims["exp"].as_f64().ok_or(Denial::Claims)?;
    Ok(Verified {
        principal,
        roles: roles(&claims, settings.roles_claim.trim()),
        expires: Timestamp::from_second(expires as i64).map_err(|_| Denial::Claims)?,
        key: Arc::downgrade(key),
    })
}

/// A list of texts, or one text with spaces between, as `scope` has. The claim's whole name is tried
/// before its dotted path, because some providers use URLs as names.
fn roles(claims: &Value, claim: &str) -> Vec<String> {
    let nested = || claim.split('.').try_fold(claims, |at, name| at.get(name));
    let names: Vec<&str> = match claims.get(claim).or_else(nested) {
        Some(Value::Array(names)) => names.iter().filter_map(Value::as_str).collect(),
        Some(Value::String(names)) => names.split_whitespace().collect(),
        _ => Vec::new(),
    };
    names.into_iter().map(str::to_owned).collect()
}
