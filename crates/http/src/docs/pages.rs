//! The HTML pages: the API documentation and one page per problem code.
//!
//! They load no external resources, so they work offline; the content security policy enforces
//! that.

use std::fmt::Write;

use axum::extract::State;
use http::header::{ACCEPT, CONTENT_SECURITY_POLICY, VARY};
use http::{HeaderMap, HeaderValue, StatusCode};
use serde_json::{Value, json};

use crate::api::extract::{AppState, Segments};
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, Reply, json as json_reply, typed};

const STYLE: &str = include_str!("assets/page.css");
const SCRIPT: &str = include_str!("assets/page.js");
const DOCS: &str = include_str!("assets/docs.html");
const POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; \
     connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; \
     frame-ancestors 'none'",
);

/// The documentation: a viewer that reads `/openapi.json`.
pub(super) async fn docs(State(app): AppState) -> Reply {
    html(inline_assets(DOCS, app.public_url.path()))
}

/// Inlines the style sheet, script and path prefix.
fn inline_assets(page: &str, prefix: &str) -> String {
    page.replace("/* page.css */", STYLE)
        .replace("/* page.js */", SCRIPT)
        .replace("{prefix}", prefix)
}

/// All problem codes.
pub(super) async fn problems(State(app): AppState, headers: HeaderMap) -> Reply {
    let prefix = app.public_url.path();
    if wants_json(&headers) {
        let all: Vec<Value> = Code::ALL
            .iter()
            .map(|code| as_json(prefix, *code))
            .collect();
        return vary(json_reply(json!({ "problems": all }).to_string()));
    }
    let mut rows = String::new();
    for code in Code::ALL {
        let text = code.describe();
        write!(
            rows,
            "<tr><td>{}</td><td><a href=\"{prefix}/problems/{name}\"><code>{name}</code></a></td>\
             <td>{}</td></tr>",
            text.status.as_u16(),
            escape(text.title),
            name = text.name,
        )
        .ok();
    }
    vary(page(
        prefix,
        "Problems",
        &format!("<table><tr><th>Status<th>Code<th>Meaning</tr>{rows}</table>"),
    ))
}

/// One problem code.
pub(super) async fn problem(
    State(app): AppState,
    Segments([name]): Segments<1>,
    headers: HeaderMap,
) -> Answered {
    let prefix = app.public_url.path();
    let Some(code) = Code::from_name(&name) else {
        return Err(Box::new(Problem::new(
            Code::NotFound,
            "no problem has this code; /problems lists them",
        )));
    };
    if wants_json(&headers) {
        return Ok(vary(json_reply(as_json(prefix, code).to_string())));
    }
    let text = code.describe();
    Ok(vary(page(
        prefix,
        text.title,
        &format!(
            "<p class=\"meta\"><code>{name}</code> status {status}, {retry}, outcome \
             <code>{outcome}</code></p><h2>Cause</h2><p>{cause}</p><h2>Remedy</h2><p>{remedy}</p>\
             <p><a href=\"{prefix}/problems\">All problems</a></p>",
            status = text.status.as_u16(),
            retry = if text.retryable {
                "worth a retry"
            } else {
                "not retryable unchanged"
            },
            outcome = text.outcome.as_str(),
            cause = escape(text.cause),
            remedy = escape(text.remedy),
        ),
    )))
}

fn as_json(prefix: &str, code: Code) -> Value {
    let text = code.describe();
    json!({
        "type": format!("{prefix}/problems/{}", text.name),
        "code": text.name,
        "status": text.status.as_u16(),
        "title": text.title,
        "retryable": text.retryable,
        "outcome": text.outcome.as_str(),
        "cause": text.cause,
        "remedy": text.remedy,
    })
}

/// Whether `Accept` names JSON and not HTML. HTML is the default, because people open problem links in a browser.
fn wants_json(headers: &HeaderMap) -> bool {
    let mut json = false;
    for value in headers.get_all(ACCEPT) {
        let value = value.as_bytes().to_ascii_lowercase();
        let has = |needle: &[u8]| value.windows(needle.len()).any(|part| part == needle);
        if has(b"text/html") {
            return false;
        }
        json |= has(b"/json") || has(b"+json");
    }
    json
}

fn vary(mut reply: Reply) -> Reply {
    let value = HeaderValue::from_static("accept");
    reply.headers_mut().insert(VARY, value);
    reply
}

fn page(prefix: &str, title: &str, content: &str) -> Reply {
    let title = escape(title);
    html(format!(
        "<!doctype html><html lang=\"en\"><head><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\
         <title>{title}</title><style>{STYLE}</style></head>\
         <body><header><a href=\"{prefix}/\">Phalanx</a></header><main><h1>{title}</h1>{content}</main>\
         </body></html>"
    ))
}

fn html(content: String) -> Reply {
    let mut reply = typed(StatusCode::OK, "text/html; charset=utf-8", content);
    reply.headers_mut().insert(CONTENT_SECURITY_POLICY, POLICY);
    reply
}

fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            // Drop the backticks that mark code in problem texts.
            '`' => {}
            other => out.push(other),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(value: &'static str) -> bool {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, HeaderValue::from_static(value));
        wants_json(&headers)
    }

    #[test]
    fn people_get_html_and_programs_json() {
        assert!(accepts("application/json") && accepts("application/problem+json, */*"));
        assert!(!accepts(
            "text/html,application/xhtml+xml,application/json;q=0.9"
        ));
        assert!(!accepts("*/*") && !wants_json(&HeaderMap::new()));
    }

    #[test]
    fn pages_load_nothing_from_elsewhere() {
        for text in [DOCS, SCRIPT, STYLE] {
            for foreign in ["http://", "https://", "//cdn", "@import", "url("] {
                assert!(!text.contains(foreign), "{foreign}");
            }
        }
        assert!(DOCS.contains("/openapi.json"));
        let assembled = inline_assets(DOCS, "");
        assert!(!assembled.contains("/* page.") && assembled.contains("function make("));
    }

    #[test]
    fn text_cannot_become_markup() {
        assert_eq!(
            escape("<a href=\"x\">&`"),
            "&lt;a href=&quot;x&quot;&gt;&amp;"
        );
    }
}
