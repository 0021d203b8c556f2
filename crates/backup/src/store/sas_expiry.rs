//! Reads the expiry of an Azure SAS token from a request's URL, to explain a refusal.
//!
//! A request with an expired token is still sent, because this node's clock may be wrong.

use http::Uri;
use jiff::Timestamp;
use percent_encoding::percent_decode_str;

/// The time at which a request's token expires. The client attaches it to the response as an extension.
#[derive(Debug, Clone, Copy)]
pub(super) struct SasExpiry(pub(super) Timestamp);

impl SasExpiry {
    /// The earlier of the token's own expiry (`se`) and that of the user delegation key that signed it (`ske`).
    pub(super) fn of(url: &Uri) -> Option<Self> {
        let pairs = url.query()?.split('&').filter_map(|it| it.split_once('='));
        pairs
            .filter(|(name, _)| matches!(*name, "se" | "ske"))
            .filter_map(|(_, value)| parse_time(value))
            .min()
            .map(Self)
    }
}

/// A date without a time means midnight UTC.
fn parse_time(encoded: &str) -> Option<Timestamp> {
    let text = percent_decode_str(encoded).decode_utf8_lossy();
    let midnight = if text.contains('T') { "" } else { "T00:00:00Z" };
    format!("{text}{midnight}").parse().ok()
}
