//! `phalanx effects ...`: lists and manages the effects of a running cluster.

use std::fmt::Write as _;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use phalanx_answers::effects::{
    CallStatus, ClusterCalls, Delivery, Effect, EffectChanged, EffectOutcome, EffectPage,
    EffectsChanged, Totals,
};
use phalanx_answers::parked::Parked;
use phalanx_answers::schedules::{Schedule, SchedulePage};

use super::ask::{Answer, Failure, Node, Report, encoded};
use super::client::NodeUrl;
use super::output;
use super::parked::{Action, Page, ParkedWork, Selection};
use super::table::{table, variant_name};

const MAX_PAGE_SIZE: u16 = 1000;
const PARKED_AGAIN: &str = "an effect is parked again:";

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

impl Arguments {
    pub(crate) fn run(self) -> ExitCode {
        let node = Node::new(&self.node.url, self.json);
        node.finish(self.command.run(&node))
    }
}

impl Command {
    fn run(&self, node: &Node<'_>) -> Result<Report, Failure> {
        let list = |state: &str, paging: &Paging| {
            node.get::<EffectPage>(&format!("/v1/effects?{}&state={state}", paging.query()))
        };
        Ok(match self {
            Self::List(paging) => {
                let page = list("pending", paging)?;
                page.report(render_pending(&page))
            }
            Self::Rejected(paging) => {
                let page = list("rejected", paging)?;
                page.report(render_rejected(&page))
            }
            Self::Scheduled {
                aggregate_type,
                id,
                principal,
                paging,
            } => {
                let page = node.get::<SchedulePage>(&format!(
                    "/v1/scheduled?{}{}{}{}",
                    paging.query(),
                    parameter("aggregate_type", aggregate_type.as_deref()),
                    parameter("aggregate_id", id.as_deref()),
                    parameter("principal", principal.as_deref()),
                ))?;
                page.report(render_schedules(&page))
            }
            Self::Calls => {
                let calls = node.get::<ClusterCalls>("/v1/calls")?;
                calls.report(render_calls(&calls))
            }
            Self::Parked => ParkedEffects(node).list()?,
            Self::Retry(selection) => ParkedEffects(node).retry(selection)?,
            Self::Skip(selection) => ParkedEffects(node).skip(selection)?,
            Self::Acknowledge { id: Some(id), .. } => {
                change(node, id, "acknowledge", "is acknowledged")?
            }
            Self::Acknowledge { .. } => {
                change_all(node, "acknowledge", "rejected effects are acknowledged")?
            }
            Self::Reject { id } => {
                let outcome = node.post::<EffectOutcome>(&path(id, "reject"), "{}")?;
                outcome.report(render_outcome(&outcome))
            }
            Self::Resend { id } => {
                let outcome = node.post::<EffectOutcome>(&path(id, "resend"), "{}")?;
                let code = outcome.rejection.as_deref();
                fail_with(&outcome, "the effect was rejected again, as", code)?;
                outcome.report("the effect was accepted\n")
            }
            Self::Pause => node
                .post::<Delivery>("/v1/effects/pause", "{}")?
                .report("effects are paused\n"),
            Self::Resume => node
                .post::<Delivery>("/v1/effects/resume", "{}")?
                .report("effect delivery has resumed\n"),
        })
    }
}

struct ParkedEffects<'a>(&'a Node<'a>);

impl ParkedWork for ParkedEffects<'_> {
    const NOUN: &'static str = "effects";
    type Id = String;
    type Details = Effect;

    fn page(&self, cursor: Option<&str>) -> Result<Page<Effect>, Failure> {
        let cursor = parameter("cursor", cursor);
        let path = format!("/v1/effects?state=parked&limit={MAX_PAGE_SIZE}{cursor}");
        let page = self.0.get::<EffectPage>(&path)?.value;
        let items = page.effects.into_iter().map(|effect| Parked {
            id: effect.id.clone(),
            reason: effect.reason.clone().unwrap_or_default(),
            parked_at: None,
            details: effect,
        });
        Ok((items.collect(), page.next_cursor))
    }

    fn subject(effect: &Effect) -> Option<String> {
        Some(format!("{} to {}", effect.command, effect.target))
    }

    fn resolve(&self, id: &String, action: Action) -> Result<Report, Failure> {
        match action {
            Action::Retry => change(self.0, id, "retry", "is pending again"),
            Action::Skip => change(self.0, id, "discard", "was skipped"),
        }
    }

    fn resolve_all(&self, action: Action) -> Result<Report, Failure> {
        match action {
            Action::Retry => change_all(self.0, "retry", "parked effects are pending again"),
            Action::Skip => change_all(self.0, "discard", "parked effects are skipped"),
        }
    }
}

fn change(node: &Node<'_>, id: &str, action: &str, done: &str) -> Result<Report, Failure> {
    let changed = node.post::<EffectChanged>(&path(id, action), "{}")?;
    fail_with(&changed, PARKED_AGAIN, changed.reason.as_deref())?;
    Ok(changed.report(format!("the effect {done}\n")))
}

fn change_all(node: &Node<'_>, action: &str, done: &str) -> Result<Report, Failure> {
    let changed = node.post::<EffectsChanged>(&format!("/v1/effects/{action}"), "{}")?;
    fail_with(&changed, PARKED_AGAIN, changed.reason.as_deref())?;
    Ok(changed.report(format!("{} {done}\n", changed.count)))
}

/// Fails if the answer gives a `reason` why the effect was not delivered.
fn fail_with<T>(answer: &Answer<T>, what: &str, reason: Option<&str>) -> Result<(), Failure> {
    reason.map_or(Ok(()), |reason| {
        Err(Failure::Incomplete {
            why: format!("{what} {}", output::printable(reason)),
            body: Some(answer.body.clone()),
        })
    })
}

impl Paging {
    fn query(&self) -> String {
        let cursor = parameter("cursor", self.cursor.as_deref());
        format!("limit={}{cursor}", self.limit)
    }
}

fn path(id: &str, action: &str) -> String {
    format!("/v1/effects/{}/{action}", encoded(id.trim()))
}

/// Returns `&name=value`, or nothing for `None`.
fn parameter(name: &str, value: Option<&str>) -> String {
    value.map_or_else(String::new, |value| {
        format!("&{name}={}", encoded(value.trim()))
    })
}

fn render_rejected(page: &EffectPage) -> String {
    let row = |it: &Effect| {
        vec![
            it.id.clone(),
            it.rejected_at.map(|it| it.to_string()).unwrap_or_default(),
            it.target.clone(),
            it.command.clone(),
            it.rejection.clone().unwrap_or_default(),
        ]
    };
    let count = page.totals.unwrap_or_default().rejected;
    let mut text = format!("rejected effects: {count}\n");
    if !page.effects.is_empty() {
        let header = ["ID", "REJECTED AT", "TARGET", "COMMAND", "REJECTION"];
        let rows = page.effects.iter().map(row).collect();
        table(&mut text, &header, rows);
    }
    write_cursor(&mut text, page.next_cursor.as_deref());
    text
}

fn render_outcome(outcome: &EffectOutcome) -> String {
    match &outcome.rejection {
        Some(code) => format!("the effect was rejected as {}\n", output::printable(code)),
        None => {
            "the effect was not rejected, because its target had already accepted it\n".to_owned()
        }
    }
}

fn render_calls(list: &ClusterCalls) -> String {
    let row = |it: &CallStatus| {
        vec![
            it.name.clone(),
            variant_name(it.breaker),
            it.in_flight.to_string(),
            it.waiting.to_string(),
            it.last_error.clone().unwrap_or_default(),
        ]
    };
    let mut text = String::new();
    if !list.calls.is_empty() {
        let header = ["CALL", "BREAKER", "IN FLIGHT", "WAITING", "LAST ERROR"];
        table(&mut text, &header, list.calls.iter().map(row).collect());
    } else if list.complete {
        text.push_str("the application defines no outgoing calls\n");
    }
    if !list.complete {
        text.push_str("incomplete: the leader of a shard did not answer\n");
    }
    text
}

fn render_schedules(page: &SchedulePage) -> String {
    let row = |it: &Schedule| {
        vec![
            it.schedule_id.clone(),
            it.due.map(|it| it.to_string()).unwrap_or_default(),
            format!("{}/{}", it.aggregate_type, it.aggregate_id),
            it.command.clone(),
            it.principal.clone().unwrap_or_default(),
            if it.parked { "yes" } else { "no" }.to_owned(),
        ]
    };
    let mut text = String::new();
    if !page.schedules.is_empty() {
        let header = ["ID", "DUE", "TARGET", "COMMAND", "PRINCIPAL", "PARKED"];
        let rows = page.schedules.iter().map(row).collect();
        table(&mut text, &header, rows);
    } else if page.next_cursor.is_none() {
        text.push_str("nothing is scheduled\n");
    }
    write_cursor(&mut text, page.next_cursor.as_deref());
    text
}

fn write_cursor(text: &mut String, cursor: Option<&str>) {
    if let Some(cursor) = cursor {
        writeln!(text, "more with --cursor {}", output::printable(cursor)).ok();
    }
}

fn render_pending(page: &EffectPage) -> String {
    let Totals {
        commands,
        timers,
        parked,
        rejected,
    } = page.totals.unwrap_or_default();
    let rejected = match rejected {
        0 => String::new(),
        count => format!("; rejected: {count}"),
    };
    let paused = if page.paused == Some(true) {
        "; delivery is paused"
    } else {
        ""
    };
    let mut text = format!(
        "pending: {commands} commands, {timers} timers; parked: {parked}{rejected}{paused}\n"
    );
    let row = |it: &Effect| {
        let mut due = it.due.map_or("now".to_owned(), |due| due.to_string());
        if let (Some(cron), Some(zone)) = (&it.cron, &it.zone) {
            due = format!("{due} ({cron}, {zone})");
        }
        let [id, target, command] = [&it.id, &it.target, &it.command].map(String::clone);
        vec![
            id,
            target,
            command,
            due,
            it.reason.clone().unwrap_or_default(),
        ]
    };
    if !page.effects.is_empty() {
        let rows = page.effects.iter().map(row).collect();
        table(
            &mut text,
            &["ID", "TARGET", "COMMAND", "DUE", "REASON"],
            rows,
        );
    }
    write_cursor(&mut text, page.next_cursor.as_deref());
    text
}
