//! Makes one short, printable line of a receiver's answer, for `last_error` and dead letters.
//!
//! Receivers quote requests ("Cannot POST /path", "unknown token ..."), so the request's secrets are masked.

use std::cmp::Reverse;

use http::{HeaderValue, Uri};

/// The maximum length of an excerpt. It leaves room for the HTTP status in a dead letter's reason.
const MAX_CHARS: usize = 200;
const MASK: &str = "***";
/// Shorter texts, such as the path `/` or the value `1`, are not masked: that would only garble the answer.
const MIN_SECRET_BYTES: usize = 4;
/// Shorter path or query parts are assumed not to be secrets.
const MIN_URL_TOKEN_BYTES: usize = 12;

/// The parts of a request that may be secret.
pub(super) fn secrets<'a>(
    url: &'a Uri,
    headers: impl Iterator<Item = &'a HeaderValue>,
) -> Vec<&'a str> {
    let mut secrets = vec![url.path(), url.query().unwrap_or_default()];
    let target = url.path_and_query().map_or("", |target| target.as_str());
    let parts = target.split(['/', '?', '&', '=']);
    secrets.extend(parts.filter(|part| part.len() >= MIN_URL_TOKEN_BYTES));
    for value in headers.filter_map(|value| str::from_utf8(value.as_bytes()).ok()) {
        secrets.push(value);
        // The token after `Bearer`.
        secrets.extend(value.rsplit(' ').next());
    }
    secrets.retain(|secret| secret.len() >= MIN_SECRET_BYTES);
    secrets
}

pub(super) fn of(body: &[u8], mut secrets: Vec<&str>) -> String {
    let mut text = String::from_utf8_lossy(body).into_owned();
    secrets.sort_by_key(|secret| Reverse(secret.len()));
    for secret in secrets {
        text = text.replace(secret, MASK);
    }
    if let Some(start) = text
        .find("<body")
        .filter(|_| text.trim_start().starts_with('<'))
    {
        text = without_tags(&text[start..]);
    }
    let words = text.split(|c: char| c.is_whitespace() || c.is_control());
    let words = words.filter(|word| !word.is_empty()).take(MAX_CHARS);
    let words = words.map(|word| if word.contains("whsec_") { MASK } else { word });
    let line = words.collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line,
    }
}

fn without_tags(html: &str) -> String {
    let texts = html.split('<').filter_map(|it| Some(it.split_once('>')?.1));
    texts.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_secret_of_the_request_is_repeated() {
        let url = Uri::from_static("https://example.com/hooks/T0123456789abc?key=0123456789abcdef");
        let headers = ["Bearer hunter2", "1"].map(HeaderValue::from_static);
        for (answer, shown) in [
            (
                "no /hooks/T0123456789abc?key=0123456789abcdef",
                "no ***?***",
            ),
            ("T0123456789abc and 0123456789abcdef", "*** and ***"),
            (
                "Bearer token hunter2 is 1 day old",
                "Bearer token *** is 1 day old",
            ),
            ("not signed with \"whsec_AAAA\"", "not signed with ***"),
        ] {
            assert_eq!(of(answer.as_bytes(), secrets(&url, headers.iter())), shown);
        }
    }
}
