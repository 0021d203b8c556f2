//! Finds dead letters caused by a purge: rebuilding a view fails if a handler expects a purged aggregate's row.

use std::collections::HashMap;
use std::fmt::Write as _;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Connection;
use crate::cli::client::RequestError;
use crate::cli::{output, refusal};

/// A node's maximum page size.
const PAGE_LETTERS: usize = 1000;
/// The maximum number of new dead letters to list. The rest are only counted.
const MAX_NAMED: usize = 20;

#[derive(Deserialize)]
struct Projections {
    node: u64,
    projections: Vec<Projection>,
}

#[derive(Deserialize)]
struct Projection {
    /// The node that holds the view, which may not be the node that answered.
    node: Option<u64>,
    name: String,
    dead_letters: u64,
}

#[derive(Default, Deserialize)]
struct Page {
    dead_letters: Vec<Letter>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Letter {
    #[serde(default)]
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
pub(super) fn all(connection: &Connection) -> Result<Vec<Letter>, RequestError> {
    let listed = match get::<Projections>(connection, "/v1/projections") {
        Ok(Some(listed)) => listed,
        // It is not an error if no member has the `query` role: the cluster then has no views.
        Err(error) if !refusal::problem(&error).is_some_and(|it| it["role"] == "query") => {
            return Err(error);
        }
        Ok(None) | Err(_) => return Ok(Vec::new()),
    };
    let mut letters = Vec::new();
    for Projection { name, node, .. } in listed.projections.iter().filter(|it| it.dead_letters > 0)
    {
        let (node, mut after) = (node.unwrap_or(listed.node), Some(0));
        while let Some(id) = after {
            let path = format!(
                "/v1/projections/{name}/dead-letters?node={node}&limit={PAGE_LETTERS}&after={id}"
            );
            let page = get::<Page>(connection, &path)?
                .unwrap_or_default()
                .dead_letters;
            after = page.get(PAGE_LETTERS - 1).map(|last| last.id);
            letters.extend(page.into_iter().map(|it| Letter {
                view: name.clone(),
                ..it
            }));
        }
    }
    Ok(letters)
}

fn get<T: DeserializeOwned>(
    connection: &Connection,
    path: &str,
) -> Result<Option<T>, RequestError> {
    Ok(serde_json::from_slice(&connection.get(path)?).ok())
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
