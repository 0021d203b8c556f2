//! Redacts the dead letters of subscriptions, whose reason may quote a message.
//!
//! They are stored in the outbox of their aggregate's shard. A purge cannot drop the whole content of outbox records,
//! because a point-in-time restore needs their checkpoints. Tests in `outbox::store` check that the formats here match
//! those of the outbox.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::{REDACTED_BOOKKEEPING, plain_head, rewrite, short_head};
use crate::api::names::StreamName;
use crate::format::codec::{self, CodecError};
use crate::format::record::{EncodedEvents, Record, RecordView};

/// The prefix of keys that hold JSON arrays of dead letters.
const PARKED: &str = "parked/";

#[derive(Serialize, Deserialize)]
enum OutboxEvent {
    Written {
        replaces: bool,
        changes: BTreeMap<String, Option<String>>,
    },
}

/// One dead letter's fields. They are raw values in a sorted map, so that unknown fields survive a rewrite and every
/// binary writes the same bytes.
type Letter = BTreeMap<String, Box<RawValue>>;

/// In a record of the outbox, clears the reason of each dead letter whose aggregate is erased. Returns `None` if
/// nothing changes.
pub(super) fn redact(
    record: &Record,
    is_erased: &dyn Fn(&StreamName) -> bool,
    is_short: bool,
) -> Result<Option<Record>, CodecError> {
    let view = RecordView::open(&record.bytes)?;
    let (mut events, mut is_changed) = (Vec::new(), false);
    for stored in view.events() {
        let mut event: OutboxEvent = codec::from_bytes(stored?.bytes)?;
        let OutboxEvent::Written { changes, .. } = &mut event;
        for (key, value) in changes {
            if let Some(letters) = value.as_mut().filter(|_| key.starts_with(PARKED)) {
                is_changed |= redact_reasons(letters, is_erased).map_err(CodecError::decoding)?;
            }
        }
        events.push(event);
    }
    if !is_changed {
        return Ok(None);
    }
    let events = EncodedEvents::unchecked(REDACTED_BOOKKEEPING, &events)?;
    let section = codec::to_bytes(&view.effects()?)?;
    let (head, request_id) = match is_short {
        true => (short_head(record, &view, true), None),
        false => (plain_head(record, &view), view.request_id()?),
    };
    rewrite(record, &head, request_id, &events, &section).map(Some)
}

/// Clears the reasons of erased aggregates in `json`, an array of dead letters. Returns whether it changed any.
fn redact_reasons(
    json: &mut String,
    is_erased: &dyn Fn(&StreamName) -> bool,
) -> serde_json::Result<bool> {
    let mut letters: Vec<Letter> = serde_json::from_str(json)?;
    let mut is_changed = false;
    for letter in &mut letters {
        let stream = StreamName::new(
            &text(letter, "aggregate_type")?,
            &text(letter, "aggregate_id")?,
        );
        if stream.is_ok_and(|stream| is_erased(&stream)) && !text(letter, "reason")?.is_empty() {
            letter.insert("reason".to_owned(), to_raw_value("")?);
            is_changed = true;
        }
    }
    if is_changed {
        *json = serde_json::to_string(&letters)?;
    }
    Ok(is_changed)
}

fn text(letter: &Letter, field: &str) -> serde_json::Result<String> {
    let value = letter.get(field);
    value.map_or(Ok(String::new()), |value| serde_json::from_str(value.get()))
}
