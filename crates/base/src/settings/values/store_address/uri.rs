//! Splits a PostgreSQL URL into libpq's parameters.
//!
//! libpq's grammar is wider than that of a web URL: every part is optional, also the host after a user, `#` is
//! an ordinary character, and a password may contain `?`.

use percent_encoding::percent_decode_str;

const BAD_HOST: &str = "its host has a `[` without a `]`, or something other than a port after it";
const BAD_ENCODING: &str = "it has a percent-encoded value that is not UTF-8";
pub(super) const SEVERAL_HOSTS: &str =
    "it lists several hosts; use a single name that resolves to the primary";

/// Splits a URL into the text before its query, and the query without the `?`.
pub(super) fn split_query(text: &str) -> (&str, &str) {
    let start = text.find("://").map_or(0, |at| at + "://".len());
    let authority = text[start..].split('/').next().unwrap_or_default();
    let user_info = authority.split_once('@').map_or("", |(before, _)| before);
    // In `host:5432?user=a@b` the `@` belongs to a parameter.
    let is_in_query = user_info.split_once('?').is_some_and(|(before, after)| {
        let name = after.split_once('=').map(|(name, _)| name);
        !before.contains(':') || name.is_some_and(super::parameters::is_known)
    });
    let from = start + if is_in_query { 0 } else { user_info.len() };
    match text[from..].find('?') {
        Some(at) => (&text[..from + at], &text[from + at + 1..]),
        None => (text, ""),
    }
}

/// Decodes the part of a URL before the query into (name, value) parameters. An omitted part gets an empty value.
pub(super) fn parse_head(head: &str) -> Result<Vec<(&'static str, String)>, &'static str> {
    let rest = head.split_once("://").map_or(head, |(_, rest)| rest);
    let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
    let (user_info, server) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (user, password) = user_info.split_once(':').unwrap_or((user_info, ""));
    if server.contains(',') {
        return Err(SEVERAL_HOSTS);
    }
    let host_end = if server.starts_with('[') {
        server.find(']').ok_or(BAD_HOST)? + 1
    } else {
        server.find(':').unwrap_or(server.len())
    };
    let (host, port) = match server.split_at(host_end) {
        (host, "") => (host, ""),
        (host, rest) => (host, rest.strip_prefix(':').ok_or(BAD_HOST)?),
    };
    let parts = [
        ("user", user),
        ("password", password),
        ("host", host),
        ("port", port),
        ("dbname", database.trim_start_matches('/')),
    ];
    let decoded = |(name, value)| Ok((name, decode(value)?));
    parts.into_iter().map(decoded).collect()
}

pub(super) fn decode(value: &str) -> Result<String, &'static str> {
    let decoded = percent_decode_str(value).decode_utf8();
    decoded.map(String::from).map_err(|_| BAD_ENCODING)
}
