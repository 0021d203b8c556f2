//! Verifies a JWT against the configured issuers.
//!
//! The unverified claims and header only select an issuer and its keys. The key decides which
//! algorithms are allowed, and URLs or keys inside a token are never used.

use std::sync::{Arc, Weak};

use jiff::Timestamp;
use jsonwebtoken::dangerous::insecure_decode_claims;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, AlgorithmFamily, Validation, decode, decode_header};
use phalanx_base::settings::IssuerSettings;
use serde_json::Value;

use super::caller::is_valid_principal;
use super::claims;
use super::denial::Denial;
use super::issuer::{Issuer, Key};

/// The clock skew allowed when checking a token's `nbf` (not before) claim. The expiry check allows no skew.
const CLOCK_SKEW_S: u64 = 60;

const EXPECTED_TIMESTAMP: &str = "a number of seconds since 1970";

/// The contents of a verified token.
pub(super) struct Verified {
    pub(super) principal: String,
    /// Whether the issuer names a `principal_prefix`, and so has said whose names its users may share.
    pub(super) has_prefix: bool,
    pub(super) roles: Vec<String>,
    /// The name of the roles claim, if the token lacks that claim and the issuer has no default roles.
    pub(super) missing_roles_claim: Option<String>,
    /// The whole payload.
    pub(super) claims: Value,
    pub(super) expires: Timestamp,
    pub(super) key: Weak<Key>,
}

pub(super) async fn verify(token: &str, issuers: &[Issuer]) -> Result<Verified, Denial> {
    let claims: Value = insecure_decode_claims(token).map_err(|_| Denial::UnknownToken)?;
    let name = required(&claims, "iss")?.as_str();
    let name = name.ok_or_else(|| invalid("iss", "a string"))?;
    let mut denial = Denial::Issuer;
    // An issuer may be configured several times, for different audiences.
    for issuer in issuers.iter().filter(|issuer| issuer.is_named(name)) {
        let refused = match check_audience(&claims, &issuer.settings) {
            Ok(()) => match verify_for(token, issuer).await {
                Err(refused) if refused.depends_on_keys() => refused,
                outcome => return outcome,
            },
            Err(refused) => refused,
        };
        denial = std::cmp::max_by_key(denial, refused, relevance);
    }
    Err(denial)
}

/// Ranks denials, to report the one closest to accepting the token.
fn relevance(denial: &Denial) -> u8 {
    match denial {
        Denial::Issuer => 0,
        Denial::MissingClaim(_) => 1,
        Denial::Audience => 2,
        Denial::KeysUnavailable => 4,
        _ => 3,
    }
}

fn check_audience(claims: &Value, settings: &IssuerSettings) -> Result<(), Denial> {
    let is_ours = |audience: &Value| audience.as_str() == Some(settings.audience.trim());
    let is_meant = match required(claims, settings.audience_claim.trim())? {
        Value::Array(audiences) => audiences.iter().any(is_ours),
        audience => is_ours(audience),
    };
    is_meant.then_some(()).ok_or(Denial::Audience)
}

async fn verify_for(token: &str, issuer: &Issuer) -> Result<Verified, Denial> {
    // Also rejects the algorithm `none`, which the library cannot parse.
    let header = decode_header(token).map_err(|_| Denial::Algorithm)?;
    if header.alg.family() == AlgorithmFamily::Hmac {
        return Err(Denial::Algorithm);
    }
    let (algorithm, id) = (header.alg, header.kid);
    let attempt = || verify_with_known_keys(token, issuer, id.as_deref(), algorithm);
    let is_known = || id.as_deref().is_some_and(|id| issuer.has_key(id));
    match attempt() {
        // A bad signature may mean a new key: key ids are optional, and some providers reuse them.
        Err(denial) if denial.depends_on_keys() => {}
        outcome => return outcome,
    }
    let is_current = issuer.refresh().await;
    match attempt() {
        Err(denial) if denial.depends_on_keys() && !is_current && !is_known() => {
            Err(Denial::KeysUnavailable)
        }
        outcome => outcome,
    }
}

fn verify_with_known_keys(
    token: &str,
    issuer: &Issuer,
    id: Option<&str>,
    algorithm: Algorithm,
) -> Result<Verified, Denial> {
    let keys = issuer.keys(id)?;
    let mut denial = Denial::Algorithm;
    for key in keys
        .iter()
        .filter(|key| key.algorithms.contains(&algorithm))
    {
        match verified_claims(token, key, algorithm) {
            Ok(claims) => return interpret(claims, &issuer.settings, Arc::downgrade(key)),
            Err(Denial::Signature) => denial = Denial::Signature,
            Err(error) => return Err(error),
        }
    }
    Err(denial)
}

/// Checks the signature and the times.
fn verified_claims(token: &str, key: &Key, algorithm: Algorithm) -> Result<Value, Denial> {
    let mut validation = Validation::new(algorithm);
    // We check the audience and the required claims ourselves: the library reads the audience only from
    // `aud`, and reports malformed claims as missing.
    validation.validate_aud = false;
    validation.required_spec_claims.clear();
    validation.validate_nbf = true;
    validation.leeway = CLOCK_SKEW_S;
    let decoded = decode::<Value>(token, &key.decoding, &validation);
    let decoded = decoded.map_err(|error| match error.kind() {
        ErrorKind::ExpiredSignature => Denial::Expired,
        ErrorKind::ImmatureSignature => Denial::NotYetValid,
        ErrorKind::InvalidAlgorithm => Denial::Algorithm,
        ErrorKind::InvalidClaimFormat(name) => invalid(name, EXPECTED_TIMESTAMP),
        _ => Denial::Signature,
    })?;
    Ok(decoded.claims)
}

fn interpret(claims: Value, settings: &IssuerSettings, key: Weak<Key>) -> Result<Verified, Denial> {
    let expires = required(&claims, "exp")?.as_f64();
    let expires = expires.and_then(|seconds| Timestamp::from_second(seconds as i64).ok());
    let roles_claim = settings.roles_claim.trim();
    let claimed = claims::find(&claims, roles_claim);
    let lacks_roles = claimed.is_none() && settings.default_roles.is_empty();
    Ok(Verified {
        has_prefix: settings.principal_prefix.is_some(),
        principal: principal(&claims, settings)?,
        roles: roles(claimed, settings),
        missing_roles_claim: lacks_roles.then(|| roles_claim.to_owned()),
        expires: expires.ok_or_else(|| invalid("exp", EXPECTED_TIMESTAMP))?,
        claims,
        key,
    })
}

fn principal(claims: &Value, settings: &IssuerSettings) -> Result<String, Denial> {
    let name = settings.principal_claim.trim();
    let subject = match required(claims, name)? {
        Value::String(text) => text.clone(),
        Value::Number(number) if !number.is_f64() => number.to_string(),
        _ => String::new(),
    };
    let principal = format!("{}{subject}", settings.prefix());
    if subject.is_empty() || !is_valid_principal(&principal) {
        let expected =
            "a string of 1 to 255 bytes (including the prefix) without control characters";
        return Err(invalid(name, expected));
    }
    // Refuse unverified email addresses, which anyone can register. Some providers send `email_verified`
    // as a string.
    let verified = &claims["email_verified"];
    if name == "email" && (verified.as_bool() == Some(false) || verified.as_str() == Some("false"))
    {
        return Err(invalid("email_verified", "true"));
    }
    Ok(principal)
}

/// The token's roles that `allowed_roles` permits, followed by the issuer's default roles.
fn roles(claimed: Option<&Value>, settings: &IssuerSettings) -> Vec<String> {
    let mut names: Vec<&str> = match claimed {
        Some(Value::String(text)) if settings.split_roles => text.split_whitespace().collect(),
        Some(value) => role_names(value),
        None => Vec::new(),
    };
    if let Some(allowed) = &settings.allowed_roles {
        names.retain(|name| allowed.iter().any(|role| role.trim() == *name));
    }
    let defaults = settings.default_roles.iter().map(|role| role.trim());
    names
        .into_iter()
        .chain(defaults)
        .map(str::to_owned)
        .collect()
}

/// Extracts the role names from a claim, which may be a string, a list, or an object with the names as keys.
fn role_names(value: &Value) -> Vec<&str> {
    match value {
        Value::String(name) => vec![name.as_str()],
        Value::Array(names) => names.iter().filter_map(Value::as_str).collect(),
        Value::Object(roles) => {
            let granted = roles.iter().filter(|(_, value)| is_granted(value));
            granted.map(|(name, _)| name.as_str()).collect()
        }
        _ => Vec::new(),
    }
}

/// Whether an entry of a roles object grants its role. Its value must be `true` or a non-empty object: the
/// identity provider Zitadel maps each role to the organizations where it applies.
fn is_granted(value: &Value) -> bool {
    value.as_bool() == Some(true) || value.as_object().is_some_and(|it| !it.is_empty())
}

fn required<'v>(claims: &'v Value, name: &str) -> Result<&'v Value, Denial> {
    claims::find(claims, name).ok_or_else(|| Denial::MissingClaim(name.to_owned()))
}

fn invalid(name: &str, expected: &'static str) -> Denial {
    let name = name.to_owned();
    Denial::InvalidClaim { name, expected }
}
