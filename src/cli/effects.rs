//! `phalanx effects ...`: lists and manages the effects of a running cluster.

use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::parked::{Owner, Selection};
use super::table::table;
use super::{output, refusal};
use crate::cli::client::{self, NodeUrl};

/// The request timeout. It is slightly longer than a node's default request timeout, so that the CLI receives the
/// node's timeout response instead of giving up first.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_PAGE_SIZE: u16 = 1000;

#[derive(Debug, Args)]
#[command(after_help = "Exit codes: 0 done, 1 failed or refused, 2 wrong arguments.")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    node: NodeUrl,
    /// Print the node's response as JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List pending commands and timers
    List(Paging),
    /// List the scheduled commands that have not run, by due time
    Scheduled {
        /// List only commands for aggregates of this type
        #[arg(long = "type", value_name = "TYPE")]
        aggregate_type: Option<String>,
        /// List only commands for aggregates with this id
        #[arg(long)]
        id: Option<String>,
        /// List only commands that this principal has scheduled
        #[arg(long)]
        principal: Option<String>,
        #[command(flatten)]
        paging: Paging,
    },
    /// List the calls to external services, with their circuit breakers and last errors
    Calls,
    /// List the parked effects and their reasons
    Parked,
    /// Retry a parked effect and those parked behind it, or all parked effects
    Retry(Selection),
    /// Skip one or all parked effects for good; the issuing aggregate gets no reply
    Skip(Selection),
    /// Reject a parked effect as `given-up`, so that the aggregate that issued it can compensate
    Reject {
        /// The id, from the first column of `parked`
        id: String,
    },
    /// List the rejected effects whose sender has no `rejected` reply
    Rejected(Paging),
    /// Send a rejected effect again under a new key; fails if it is rejected again
    Resend {
        /// The id, from the first column of `rejected`
        id: String,
    },
    /// Take one or all rejected effects off the list
    Acknowledge {
        /// The id, from the first column of `rejected`
        #[arg(required_unless_present = "all")]
        id: Option<String>,
        /// Every rejected effect
        #[arg(long, conflicts_with = "id")]
        all: bool,
    },
    /// Pause delivery; commands still store their effects
    Pause,
    /// Resume delivery
    Resume,
}

#[derive(Debug, Args)]
struct Paging {
    /// Maximum number of rows to list
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
    /// Continue from the cursor of an earlier list
    #[arg(long)]
    cursor: Option<String>,
}

#[derive(Deserialize)]
struct Page {
    effects: Vec<Effect>,
    next_cursor: Option<String>,
    totals: Totals,
    paused: bool,
}

#[derive(Deserialize)]
struct Totals {
    commands: u64,
    timers: u64,
    parked: u64,
    #[serde(default)]
    rejected: u64,
}

#[derive(Deserialize)]
struct Effect {
    id: String,
    target: String,
    command: String,
    due: Option<String>,
    cron: Option<String>,
    zone: Option<String>,
    reason: Option<String>,
    rejection: Option<String>,
    rejected_at: Option<String>,
}

#[derive(Deserialize)]
struct Schedules {
    schedules: Vec<Schedule>,
    next_cursor: Option<String>,
}

#[derive(Deserialize)]
struct Schedule {
    schedule_id: String,
    due: String,
    aggregate_type: String,
    aggregate_id: String,
    command: String,
    principal: Option<String>,
    #[serde(default)]
    parked: bool,
}

#[derive(Deserialize)]
struct Calls {
    calls: Vec<Call>,
    complete: bool,
}

#[derive(Deserialize)]
struct Call {
    name: String,
    breaker: String,
    in_flight: u64,
    waiting: u64,
    last_error: Option<String>,
}

#[derive(Deserialize)]
struct Outcome {
    rejection: Option<String>,
}

#[derive(Deserialize)]
struct Resolved {
    count: u64,
}

/// The answer to a retry that has failed.
#[derive(Deserialize)]
struct ParkedAgain {
    reason: String,
}

impl Arguments {
    pub(crate) fn run(self) -> ExitCode {
        let url = &self.node.url;
        let post = |action: &str| {
            client::post(url, &format!("/v1/effects/{action}"), "{}", REQUEST_TIMEOUT)
        };
        let act = |id: &str, action: &str| post(&format!("{}/{action}", encoded(id)));
        let resolve = |parked: &Selection, action: &str| match &parked.id {
            Some(id) => act(id, action),
            None => post(action),
        };
        let get = |path: String| client::get(url, &path, REQUEST_TIMEOUT);
        let answer = match &self.command {
            Command::List(paging) => get(format!("/v1/effects?{}&state=pending", paging.query())),
            Command::Scheduled {
                aggregate_type,
                id,
                principal,
                paging,
            } => get(format!(
                "/v1/scheduled?{}{}{}{}",
                paging.query(),
                parameter("aggregate_type", aggregate_type.as_deref()),
                parameter("aggregate_id", id.as_deref()),
                parameter("principal", principal.as_deref()),
            )),
            Command::Parked => return self.list_parked(),
            Command::Calls => get("/v1/calls".to_owned()),
            Command::Retry(parked) => resolve(parked, "retry"),
            Command::Reject { id } => act(id, "reject"),
            Command::Skip(parked) => resolve(parked, "discard"),
            Command::Rejected(paging) => {
                get(format!("/v1/effects?{}&state=rejected", paging.query()))
            }
            Command::Resend { id } => act(id, "resend"),
            Command::Acknowledge { id: Some(id), .. } => act(id, "acknowledge"),
            Command::Acknowledge { id: None, .. } => post("acknowledge"),
            Command::Pause => post("pause"),
            Command::Resume => post("resume"),
        };
        let body = match answer {
            Ok(body) => body,
            Err(error) => return refusal::show(&error, refusal::Subject::Node(url), self.json),
        };
        if matches!(self.command, Command::Retry(_))
            && let Ok(ParkedAgain { reason }) = serde_json::from_slice(&body)
        {
            if self.json {
                _ = output::result(&[&body[..], b"\n"].concat());
            }
            let reason = output::printable(&reason);
            return output::failed(&format_args!("an effect is parked again: {reason}"));
        }
        match self.command {
            Command::Resend { .. } => show_resent(&body, self.json),
            _ if self.json => output::result(&[&body[..], b"\n"].concat()),
            Command::List(_) | Command::Parked => show(&body, "list of effects", render),
            Command::Scheduled { .. } => show(&body, "list of schedules", render_schedules),
            Command::Calls => show(&body, "list of calls", render_calls),
            Command::Reject { .. } => show(&body, "outcome", render_outcome),
            Command::Retry(Selection { all: true, .. }) => show(&body, "count", |it: Resolved| {
                format!("{} parked effects are pending again\n", it.count)
            }),
            Command::Skip(Selection { all: true, .. }) => show(&body, "count", |it: Resolved| {
                format!("{} parked effects are skipped\n", it.count)
            }),
            Command::Rejected(_) => show(&body, "list of effects", render_rejected),
            Command::Acknowledge { all: true, .. } => show(&body, "count", |it: Resolved| {
                format!("{} rejected effects are acknowledged\n", it.count)
            }),
            Command::Acknowledge { .. } => output::result(b"the effect is acknowledged\n"),
            Command::Skip(_) => output::result(b"the effect was skipped\n"),
            Command::Retry(_) => output::result(b"the effect is pending again\n"),
            Command::Pause => output::result(b"effects are paused\n"),
            Command::Resume => output::result(b"effect delivery has resumed\n"),
        }
    }

    fn list_parked(&self) -> ExitCode {
        let url = &self.node.url;
        let list = Owner::Effects.list(self.json, |cursor| {
            let cursor = parameter("cursor", cursor);
            let path = format!("/v1/effects?state=parked&limit={MAX_PAGE_SIZE}{cursor}");
            let body = client::get(url, &path, REQUEST_TIMEOUT)
                .map_err(|error| refusal::show(&error, refusal::Subject::Node(url), self.json))?;
            serde_json::from_slice(&body).map_err(|error| {
                output::failed(&format_args!(
                    "failed to parse the list of effects: {error}"
                ))
            })
        });
        list.map_or_else(|code| code, |text| output::result(text.as_bytes()))
    }
}

impl Paging {
    fn query(&self) -> String {
        let cursor = parameter("cursor", self.cursor.as_deref());
        format!("limit={}{cursor}", self.limit)
    }
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text.trim(), NON_ALPHANUMERIC).to_string()
}

/// Returns `&name=value`, or nothing for `None`.
fn parameter(name: &str, value: Option<&str>) -> String {
    value.map_or_else(String::new, |value| format!("&{name}={}", encoded(value)))
}

fn show<T: DeserializeOwned>(body: &[u8], what: &str, render: fn(T) -> String) -> ExitCode {
    match serde_json::from_slice(body) {
        Ok(answer) => output::result(render(answer).as_bytes()),
        Err(error) => output::failed(&format!("failed to parse the {what}: {error}")),
    }
}

fn show_resent(body: &[u8], as_json: bool) -> ExitCode {
    let rejection = match serde_json::from_slice::<Outcome>(body) {
        Ok(outcome) => outcome.rejection,
        Err(error) => return output::failed(&format!("failed to parse the outcome: {error}")),
    };
    let printed = match (as_json, &rejection) {
        (true, _) => output::result(&[body, b"\n"].concat()),
        (false, None) => output::result(b"the effect was accepted\n"),
        (false, Some(_)) => ExitCode::SUCCESS,
    };
    rejection.map_or(printed, |code| {
        let code = output::printable(&code);
        output::failed(&format!("the effect was rejected again, as {code}"))
    })
}

fn render_rejected(page: Page) -> String {
    let row = |it: Effect| {
        let [code, time] = [it.rejection, it.rejected_at].map(Option::unwrap_or_default);
        let cells = [it.id, time, it.target, it.command, code];
        cells.iter().map(|cell| output::printable(cell)).collect()
    };
    let mut text = format!("rejected effects: {}\n", page.totals.rejected);
    if !page.effects.is_empty() {
        let header = ["ID", "REJECTED AT", "TARGET", "COMMAND", "REJECTION"];
        let rows = page.effects.into_iter().map(row).collect();
        table(&mut text, &header, rows);
    }
    write_cursor(&mut text, page.next_cursor);
    text
}

fn render_outcome(outcome: Outcome) -> String {
    match outcome.rejection {
        Some(code) => format!("the effect was rejected as {}\n", output::printable(&code)),
        None => {
            "the effect was not rejected, because its target had already accepted it\n".to_owned()
        }
    }
}

fn render_calls(list: Calls) -> String {
    let row = |it: Call| {
        let (in_flight, waiting) = (it.in_flight.to_string(), it.waiting.to_string());
        let error = it.last_error.unwrap_or_default();
        vec![it.name, it.breaker, in_flight, waiting, error]
    };
    let mut text = String::new();
    if !list.calls.is_empty() {
        let header = ["CALL", "BREAKER", "IN FLIGHT", "WAITING", "LAST ERROR"];
        table(
            &mut text,
            &header,
            list.calls.into_iter().map(row).collect(),
        );
    } else if list.complete {
        text.push_str("the application defines no outgoing calls\n");
    }
    if !list.complete {
        text.push_str("incomplete: the leader of a shard did not answer\n");
    }
    text
}

fn render_schedules(page: Schedules) -> String {
    let row = |it: Schedule| {
        let target = format!("{}/{}", it.aggregate_type, it.aggregate_id);
        let principal = it.principal.unwrap_or_default();
        let parked = if it.parked { "yes" } else { "no" }.to_owned();
        vec![
            it.schedule_id,
            it.due,
            target,
            it.command,
            principal,
            parked,
        ]
    };
    let mut text = String::new();
    if !page.schedules.is_empty() {
        let header = ["ID", "DUE", "TARGET", "COMMAND", "PRINCIPAL", "PARKED"];
        let rows = page.schedules.into_iter().map(row).collect();
        table(&mut text, &header, rows);
    } else if page.next_cursor.is_none() {
        text.push_str("nothing is scheduled\n");
    }
    write_cursor(&mut text, page.next_cursor);
    text
}

fn write_cursor(text: &mut String, cursor: Option<String>) {
    if let Some(cursor) = cursor {
        writeln!(text, "more with --cursor {}", output::printable(&cursor)).ok();
    }
}

fn render(page: Page) -> String {
    let Totals {
        commands,
        timers,
        parked,
        rejected,
    } = page.totals;
    let rejected = match rejected {
        0 => String::new(),
        count => format!("; rejected: {count}"),
    };
    let paused = if page.paused {
        "; delivery is paused"
    } else {
        ""
    };
    let mut text = format!(
        "pending: {commands} commands, {timers} timers; parked: {parked}{rejected}{paused}\n"
    );
    let row = |effect: Effect| {
        let mut due = effect.due.unwrap_or_else(|| "now".to_owned());
        if let Some((cron, zone)) = effect.cron.zip(effect.zone) {
            due = format!("{due} ({cron}, {zone})");
        }
        let reason = effect.reason.unwrap_or_default();
        let cells = [effect.id, effect.target, effect.command, due, reason];
        cells.iter().map(|cell| output::printable(cell)).collect()
    };
    if !page.effects.is_empty() {
        let rows = page.effects.into_iter().map(row).collect();
        table(
            &mut text,
            &["ID", "TARGET", "COMMAND", "DUE", "REASON"],
            rows,
        );
    }
    write_cursor(&mut text, page.next_cursor);
    text
}
