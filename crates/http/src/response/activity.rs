//! Describes the outcomes of requests for `phalanx dev`. Queries, headers and bodies are left out.

use http::request::Parts;
use http::{Method, StatusCode};
use percent_encoding::percent_decode_str;
use phalanx_actors::request::Accepted;
use phalanx_base::telemetry::activity::{self, Activity};
use serde_json::Value;

use super::code::Code;
use super::problem::Problem;
use crate::routes::Permission;

/// The header with which the console marks its requests.
const CONSOLE: &str = "phalanx-console";

/// Reports the answer to a client's request. `permission` is that of its endpoint, if there is one.
pub(crate) fn request(
    parts: &Parts,
    permission: Option<Permission>,
    answer: Result<StatusCode, &Problem>,
) {
    let is_read = parts.method.is_safe();
    let is_shown = match permission {
        _ if parts.method == Method::OPTIONS => false,
        _ if is_read && parts.headers.contains_key(CONSOLE) => false,
        None => parts.uri.path().starts_with("/v1/"),
        Some(Permission::Operate) => !is_read,
        // The handlers report accepted commands, so that these come before the effects that a request waits for.
        Some(
            Permission::Command
            | Permission::PerCommand
            | Permission::Transaction
            | Permission::Inbox,
        ) => matches!(answer, Err(_) | Ok(StatusCode::ACCEPTED)),
        Some(permission) => permission.needs_principal(),
    };
    if !is_shown {
        return;
    }
    let (kind, subject, action) = target(parts);
    match answer {
        Err(problem) => refused(kind, (&subject, &action), problem),
        Ok(status) => activity::report(|| Activity {
            kind,
            subject,
            action,
            outcome: match status {
                StatusCode::ACCEPTED if kind == "command" => "scheduled".to_owned(),
                status => status.to_string(),
            },
            is_failure: status.as_u16() >= 400,
        }),
    }
}

/// The kind, subject and action of a request.
fn target(parts: &Parts) -> (&'static str, String, String) {
    let path = percent_decode_str(parts.uri.path()).decode_utf8_lossy();
    let segments: Vec<&str> = path.split('/').skip(2).collect();
    match (parts.method.is_safe(), segments.as_slice()) {
        (false, ["aggregates", kind, id, "commands", name]) => {
            ("command", format!("{kind}/{id}"), (*name).to_owned())
        }
        (true, ["aggregates", kind, id]) => ("read", format!("{kind}/{id}"), "state".to_owned()),
        (true, ["aggregates", kind, id, rest @ ..]) => {
            ("read", format!("{kind}/{id}"), rest.join("/"))
        }
        (true, ["views", view]) => ("view", (*view).to_owned(), "query".to_owned()),
        (true, ["views", view, rest @ ..]) => ("view", (*view).to_owned(), rest.join("/")),
        (false, ["transactions", name @ ..]) => ("transaction", String::new(), name.join("/")),
        (false, ["commands"]) => ("batch", String::new(), String::new()),
        (false, ["inbox", name]) => ("inbox", (*name).to_owned(), String::new()),
        _ => ("request", path.to_string(), parts.method.to_string()),
    }
}

/// Reports a rejection or a failure, with its private cause.
pub(crate) fn refused(kind: &'static str, (subject, action): (&str, &str), problem: &Problem) {
    activity::report(|| {
        let member = |name| problem.member(name).and_then(Value::as_str);
        let rejection = member("rejection").filter(|_| problem.code() == Code::CommandRejected);
        let outcome = rejection.map_or_else(|| failure(problem), |it| format!("rejected: {it}"));
        let subject = match (subject, member("aggregate_type"), member("aggregate_id")) {
            ("", Some(kind), Some(id)) => format!("{kind}/{id}"),
            _ => subject.to_owned(),
        };
        Activity {
            kind,
            subject,
            action: action.to_owned(),
            outcome,
            is_failure: rejection.is_none(),
        }
    });
}

fn failure(problem: &Problem) -> String {
    let described = problem.code().describe();
    let (status, code) = (described.status.as_u16(), described.name);
    let message = problem.cause().map_or(problem.detail(), |it| &it.text);
    match problem.member("pointer").and_then(Value::as_str) {
        Some(field) if !message.contains(field) => format!("{status} {code}: {field}: {message}"),
        _ => format!("{status} {code}: {message}"),
    }
}

/// Reports an accepted command, or the commands of a transaction.
#[inline]
pub(crate) fn accepted(kind: &'static str, name: &str, results: &[Accepted], is_dry_run: bool) {
    activity::report(|| {
        let describe = |(index, result): (usize, &Accepted)| {
            let events = activity::events(result.events.iter().map(|it| &*it.event_type));
            match index {
                0 => events,
                _ => format!("; {} {events}", result.stream),
            }
        };
        let mut outcome: String = results.iter().enumerate().map(describe).collect();
        if results.is_empty() {
            outcome += "no commands";
        } else if results.iter().any(|it| it.replayed) {
            outcome += " (repeated)";
        } else if is_dry_run {
            outcome += " (dry run)";
        }
        let first = results.first().map(|it| it.stream.to_string());
        Activity {
            kind,
            subject: first.unwrap_or_default(),
            action: name.to_owned(),
            outcome,
            is_failure: false,
        }
    });
}
