//! Finds dead letters caused by a purge: rebuilding a view fails if a handler expects a purged aggregate's row.

use std::collections::HashMap;
use std::fmt::Write as _;

use phalanx_answers::projections::{DeadLetterPage, ProjectionList};
use serde::Serialize;

use crate::cli::ask::{Failure, Node};
use crate::cli::output;

/// A node's maximum page size.
const PAGE_LETTERS: usize = 1000;
/// The maximum number of new dead letters to list. The rest are only counted.
const MAX_NAMED: usize = 20;

/// An item of `new_dead_letters`, which `purge --wait --json` adds to the node's answer.
#[derive(Debug, Serialize)]
pub(super) struct Letter {
    view: String,
    id: i64,
    aggregate_type: String,
    aggregate_id: String,
    sequence_number: u64,
    reason: String,
}

impl Letter {
    /// The view and the aggregate. Unlike `id`, they stay the same when the view is rebuilt.
    fn identity(&self) -> (&str, &str, &str) {
        (&self.view, &self.aggregate_type, &self.aggregate_id)
    }
}

/// Fetches the dead letters of all views. It does not ask every node that holds a view, because they all replay the
/// same events.
pub(super) fn all(asked: &Node<'_>) -> Result<Vec<Letter>, Failure> {
    let listed = match asked.get::<ProjectionList>("/v1/projections") {
        // It is not an error if no member has the `query` role: the cluster then has no views.
        Err(error) if error.problem().is_some_and(|it| it.role == "query") => return Ok(Vec::new()),
        listed => listed?,
    };
    let mut letters = Vec::new();
    for view in listed.projections.iter().filter(|it| it.dead_letters > 0) {
        let (name, node, mut after) = (&view.name, view.node, Some(0));
        while let Some(id) = after {
            let path = format!(
                "/v1/projections/{name}/dead-letters?node={node}&limit={PAGE_LETTERS}&after={id}"
            );
            let page = asked.get::<DeadLetterPage>(&path)?.value.dead_letters;
            after = page.get(PAGE_LETTERS - 1).map(|last| last.id);
            letters.extend(page.into_iter().map(|it| Letter {
                view: name.clone(),
                id: it.id,
                aggregate_type: it.details.event.aggregate_type,
                aggregate_id: it.details.event.aggregate_id,
                sequence_number: it.details.event.sequence_number,
                reason: it.reason,
            }));
        }
    }
    Ok(letters)
}

/// Keeps the dead letters whose view and aggregate had none in `before`, or had one at a later event.
pub(super) fn new_among(mut letters: Vec<Letter>, before: &[Letter]) -> Vec<Letter> {
    let before: HashMap<_, _> = before
        .iter()
        .map(|it| (it.identity(), it.sequence_number))
        .collect();
    letters.retain(|it| {
        before
            .get(&it.identity())
            .is_none_or(|from| it.sequence_number < *from)
    });
    letters
}

pub(super) fn describe(letters: &[Letter]) -> String {
    let mut text = format!(
        "the views have {} newly parked events, so they are missing these events and all later events of the \
         same aggregates:\n",
        letters.len()
    );
    for letter in letters.iter().take(MAX_NAMED) {
        let ((view, kind, id), sequence) = (letter.identity(), letter.sequence_number);
        let line = format!("{view}: event {sequence} of {kind}/{id}: {}", letter.reason);
        writeln!(text, "  {}", output::printable(&line)).ok();
    }
    text + "a view's handlers must not assume that an erased aggregate's row exists; `phalanx projections parked VIEW` lists all parked events"
}
