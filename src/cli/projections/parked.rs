//! `phalanx projections parked`, `retry` and `skip`.

use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use phalanx_answers::parked::Parked;
use phalanx_answers::projections::{
    DeadLetter, DeadLetterDetails, DeadLetterPage, Retried, RetriedAll, RetryReply,
};

use super::Named;
use crate::cli::ask::{Failure, Node, Report, encoded};
use crate::cli::output::printable;
use crate::cli::parked::{Action, Page, ParkedWork, Selection};

/// The timeout for retrying a dead letter. It is long, because the aggregate's later events are applied
/// too.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// A node's maximum page size.
const DEAD_LETTER_PAGE_SIZE: usize = 1000;
/// Dead letters per request with `--all`.
const RETRY_PAGE_SIZE: usize = 100;

#[derive(Debug, Args)]
pub(super) struct Letter {
    #[command(flatten)]
    pub(super) named: Named,
    #[command(flatten)]
    pub(super) selection: Selection<LetterId>,
}

/// Identifies a parked event.
#[derive(Debug, Clone)]
pub(super) enum LetterId {
    /// Its number on one node, as the HTTP API lists it.
    Number(u64),
    /// Its aggregate as `TYPE/ID`, which is the same on every node.
    Aggregate(String),
}

impl FromStr for LetterId {
    type Err = InvalidLetterId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.contains('/') {
            true => Ok(Self::Aggregate(text.to_owned())),
            false => text.parse().map(Self::Number).map_err(|_| InvalidLetterId),
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("expected an aggregate such as account/a-1, from the first column of `parked`")]
pub(super) struct InvalidLetterId;

impl Named {
    /// The parked events after the one with this number.
    fn letters(&self, after: Option<impl Display>) -> Result<DeadLetterPage, Failure> {
        let after = after.map_or_else(String::new, |after| format!("&after={after}"));
        let rest = format!("/dead-letters?limit={DEAD_LETTER_PAGE_SIZE}{after}");
        Ok(self.target.node().get(&self.path(&rest))?.value)
    }

    /// Returns a node, and the number that it has given to the aggregate's parked event.
    fn find(&self, aggregate: &str) -> Result<(u64, i64), Failure> {
        let mut after = None;
        loop {
            let page = self.letters(after)?;
            let mut letters = page.dead_letters.iter();
            if let Some(it) = letters.find(|it| it.details.event.aggregate() == aggregate) {
                return Ok((page.node, it.id));
            }
            after = page.dead_letters.last().map(|it| it.id);
            if after.is_none() {
                let why = format!("the view has no parked event of {}", printable(aggregate));
                return Err(Failure::Incomplete { why, body: None });
            }
        }
    }

    fn retrying_node(&self) -> Node<'_> {
        Node {
            timeout: RETRY_TIMEOUT,
            ..self.target.node()
        }
    }
}

impl ParkedWork for Named {
    const NOUN: &'static str = "events";
    type Id = LetterId;
    type Details = DeadLetterDetails;

    fn page(&self, after: Option<&str>) -> Result<Page<Self::Details>, Failure> {
        let letters = self.letters(after)?.dead_letters;
        let next = letters.last().map(|it| it.id.to_string());
        // Each node numbers the events itself, so show the aggregate as the id.
        let by_aggregate = |it: DeadLetter| Parked {
            id: it.details.event.aggregate(),
            details: it.details,
            reason: it.reason,
            parked_at: it.parked_at,
        };
        Ok((letters.into_iter().map(by_aggregate).collect(), next))
    }

    fn subject(details: &Self::Details) -> Option<String> {
        Some(details.event.to_string())
    }

    fn resolve(&self, id: &LetterId, action: Action) -> Result<Report, Failure> {
        let (letter, node, number) = match id {
            LetterId::Number(number) => (number.to_string(), self.target.node, number.to_string()),
            LetterId::Aggregate(aggregate) => {
                // Name the node, because a load balancer may send this request to another one.
                let (node, number) = self.find(aggregate)?;
                (aggregate.clone(), Some(node), number.to_string())
            }
        };
        let path = self.path_at(&format!("/dead-letters/{number}/{action}"), node);
        let answer = self
            .retrying_node()
            .post::<RetryReply<Retried>>(&path, "")?;
        let retried = &answer.outcome;
        let applied = format!("{} events were applied", retried.handled);
        if retried.resolved {
            return Ok(answer.report(format!(
                "{applied}; the view has resumed processing this aggregate's events\n"
            )));
        }
        let reason = printable(retried.reason.as_deref().unwrap_or_default());
        let (name, node_flags) = (&self.name, self.target.node_flags());
        let skipped = match retried.skipped {
            true => "the event was skipped and ",
            false => "",
        };
        let failed = retried.parked.map_or_else(
            || "one".to_owned(),
            |it| format!("event {}", it.sequence_number),
        );
        Err(Failure::Incomplete {
            why: format!(
                "{skipped}{applied}, then {failed} failed: {reason}\n\
                 fix the cause and retry, or skip that event: `phalanx projections skip {name} {letter} \
                 {node_flags}`"
            ),
            body: Some(answer.body),
        })
    }

    /// Works page by page. `--json` prints one response per line.
    fn resolve_all(&self, action: Action) -> Result<Report, Failure> {
        let rest = format!("/dead-letters/{action}?limit={RETRY_PAGE_SIZE}");
        let (mut all, mut bodies) = (RetriedAll::default(), Vec::new());
        let mut next = Some(self.path(&rest));
        while let Some(path) = next {
            let answer = self.retrying_node().post(&path, "")?;
            let RetryReply::<RetriedAll> { node, outcome, .. } = answer.value;
            bodies.push(answer.body);
            all.attempted += outcome.attempted;
            all.failed += outcome.failed;
            all.handled += outcome.handled;
            all.skipped += outcome.skipped;
            all.reason = all.reason.or(outcome.reason);
            // A cursor is valid only on the member that issued it.
            next = outcome.next_cursor.map(|cursor| {
                self.path_at(&format!("{rest}&cursor={}", encoded(&cursor)), Some(node))
            });
        }
        let resolved = all.attempted - all.failed;
        let done = match all.skipped {
            0 => format!("{resolved} of {} dead letters are resolved", all.attempted),
            skipped => format!("{skipped} events were skipped"),
        };
        let summary = format!("{done}, and {} events were applied", all.handled);
        let body = bodies.join(&b'\n');
        if all.failed == 0 {
            return Ok(Report::new(summary + "\n", body));
        }
        Err(Failure::Incomplete {
            why: format!(
                "{summary}; the first failure: {}\n`phalanx projections parked {} {}` shows the rest",
                printable(&all.reason.unwrap_or_default()),
                self.name,
                self.target.node_flags()
            ),
            body: Some(body),
        })
    }
}
