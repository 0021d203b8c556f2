//! The built-in transaction, which runs a client's list of commands and conditions in order.

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{Decide, Prepared};
use crate::api::layout::Layout;
use crate::api::names::StreamName;
use crate::api::request::{Answer, Failure};
use crate::api::transaction::members::{Aborted, AnyCommand, InvalidTransaction, malformed};
use crate::api::transaction::{Abort, MAX_ITEMS, Participants, Refused, Tx, stream_name};
use crate::format::variant::{self, brief};
use crate::runtime::types::{DynType, Sender, TypeRegistry, dyn_type, unknown_type};

/// One item of a client's transaction: a command, a condition (`if_match`), or both.
#[derive(Debug)]
#[non_exhaustive]
pub struct ListItem {
    /// The aggregate that the item targets. Its type has not been looked up, so it may not exist.
    pub stream: StreamName,
    /// The command's name; `None` for a condition.
    pub command: Option<String>,
    /// The command's fields; `{}` if the item has none.
    pub body: Bytes,
    /// The sequence number that the aggregate must have when the item's turn comes.
    pub if_match: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ListBody {
    pub(super) commands: Vec<Box<RawValue>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ItemBody {
    aggregate_type: String,
    aggregate_id: String,
    command: Option<String>,
    body: Option<Box<RawValue>>,
    if_match: Option<u64>,
}

/// An item with its command parsed.
struct Step {
    participant: usize,
    if_match: Option<u64>,
    command: Option<(String, AnyCommand)>,
}

/// Parses a client's command list into its items, exactly as they will be run. Does not check that their types and
/// commands exist.
///
/// # Errors
/// When the body is not a list of 1 to 100 items, or an id is invalid.
pub fn list_items(body: &[u8]) -> Result<Vec<ListItem>, InvalidTransaction> {
    let ListBody { commands } = variant::parse_object(body).map_err(dyn_type::malformed)?;
    let count = commands.len();
    if !(1..=MAX_ITEMS).contains(&count) {
        let detail = format!("a transaction must have 1 to {MAX_ITEMS} items, not {count}");
        return Err(malformed("/commands", detail).into());
    }
    let items = commands.iter().enumerate();
    items.map(|(index, text)| item(index, text)).collect()
}

fn item(index: usize, text: &RawValue) -> Result<ListItem, InvalidTransaction> {
    let refuse = |failure: Failure| of_item(index, "", failure);
    if !text.get().starts_with('{') {
        return Err(refuse(malformed("", "an item must be a JSON object")));
    }
    let item: ItemBody = variant::parse_object(text.get().as_bytes())
        .map_err(|mismatch| refuse(dyn_type::malformed(mismatch)))?;
    if item.command.is_none() && item.body.is_some() {
        return Err(refuse(malformed("/body", "`body` needs a `command`")));
    }
    if item.command.is_none() && item.if_match.is_none() {
        let detail = "an item needs `command`, `if_match` or both";
        return Err(refuse(malformed("", detail)));
    }
    // NUL separates type and id in a stream name.
    if item.aggregate_type.contains('\0') {
        return Err(refuse(unknown_type(&brief(item.aggregate_type))));
    }
    let body = item.body.map_or(Bytes::from_static(b"{}"), |body| {
        Bytes::copy_from_slice(body.get().as_bytes())
    });
    Ok(ListItem {
        stream: stream_name(&item.aggregate_type, &item.aggregate_id, Some(index))?,
        command: item.command,
        body,
        if_match: item.if_match,
    })
}

/// Makes a failure's JSON pointer relative to the whole request body, by prepending the path to the item's `member`.
fn located(index: usize, member: &str, mut failure: Failure) -> Failure {
    failure.pointer = (failure.pointer).map(|rest| format!("/commands/{index}{member}{rest}"));
    failure
}

fn of_item(index: usize, member: &str, failure: Failure) -> InvalidTransaction {
    InvalidTransaction::Failed {
        index: Some(index),
        failure: located(index, member, failure),
    }
}

impl TypeRegistry {
    pub(super) fn list_participants(
        &self,
        body: &[u8],
        layout: &Layout,
    ) -> Result<Vec<StreamName>, InvalidTransaction> {
        let mut all = Participants::new();
        for (index, item) in list_items(body)?.into_iter().enumerate() {
            self.type_of_item(index, &item.stream)?;
            all.insert(item.stream)?;
        }
        all.finish(layout)
    }

    pub(super) fn prepare_list(
        &self,
        body: &[u8],
        layout: &Layout,
    ) -> Result<Prepared, InvalidTransaction> {
        let (mut all, mut steps, mut violation) = (Participants::new(), Vec::new(), None);
        for (index, item) in list_items(body)?.into_iter().enumerate() {
            let known = self.type_of_item(index, &item.stream)?;
            let mut command = None;
            if let Some(name) = item.command {
                let parsed = known.parse_command(&name, &item.body);
                let parsed = parsed.map_err(|failure| of_item(index, "/body", failure))?;
                if violation.is_none()
                    && let Err(failure) = known.check_schema(&name, &item.body, Sender::Client)
                {
                    violation = Some(Box::new(Aborted {
                        item: Some((index, item.stream.clone())),
                        answer: Answer::Failed(located(index, "/body", failure)),
                    }));
                }
                command = Some((name, parsed));
            }
            steps.push(Step {
                participant: all.insert(item.stream)?,
                if_match: item.if_match,
                command,
            });
        }
        let decide = Decide::Rust(Box::new(move |tx: &mut Tx<'_>| {
            run(steps, tx).map_err(Abort::from)
        }));
        Ok(Prepared {
            streams: all.finish(layout)?,
            decide: violation.map_or(Ok(decide), Err),
            schemas: None,
        })
    }

    /// Looks up the aggregate type of a list item. Hidden types are reported as unknown.
    fn type_of_item(
        &self,
        index: usize,
        stream: &StreamName,
    ) -> Result<&DynType, InvalidTransaction> {
        let name = stream.aggregate_type();
        match self.types.get(name) {
            Some((_, known)) => Ok(&**known),
            None => Err(of_item(index, "", unknown_type(&brief(name.to_owned())))),
        }
    }
}

fn run(steps: Vec<Step>, tx: &mut Tx<'_>) -> Result<(), Refused> {
    for step in steps {
        if let Some(sequence_number) = step.if_match {
            tx.require(step.participant, sequence_number)?;
        }
        match step.command {
            Some((name, command)) => tx.send_to(step.participant, &name, command)?,
            None => tx.observe(step.participant),
        }
    }
    Ok(())
}
