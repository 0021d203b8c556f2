//! Validates the name of the header that carries the principal.

use http::HeaderName;

/// Headers that may not carry the principal, because they have another meaning or carry credentials.
pub(crate) const RESERVED: [&str; 12] = [
    "authorization",
    "proxy-authorization",
    "cookie",
    "host",
    "connection",
    "transfer-encoding",
    "idempotency-key",
    "if-match",
    "if-none-match",
    "prefer",
    "traceparent",
    "last-event-id",
];

/// Parses the header name; `None` if empty.
///
/// # Errors
/// The name is invalid or reserved.
pub fn principal_header(name: &str) -> Result<Option<HeaderName>, &'static str> {
    if name.is_empty() {
        return Ok(None);
    }
    let parsed = HeaderName::try_from(name).map_err(|_| "is not a valid header name")?;
    let lower = parsed.as_str();
    let taken = RESERVED.contains(&lower)
        || ["content-", "accept", "phalanx-", "sec-"]
            .iter()
            .any(|prefix| lower.starts_with(prefix));
    if taken {
        return Err("names a header that is reserved or holds credentials");
    }
    Ok(Some(parsed))
}
