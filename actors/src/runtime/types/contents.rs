//! Decodes the names, versions and data of a record's events, upcast or as they were stored.

use serde_json::value::RawValue;

use crate::api::evolution::NEWER_BUILD;
use crate::format::record::{Record, RecordView, StoredEvent};
use crate::format::{erasure, modules};
use crate::replay::history::EventForm;
use crate::replay::rules::{RuleError, Rules};

/// One event, or one part of a split event.
pub(super) struct Content {
    /// The stored event's place in its record, from 0.
    pub(super) offset: u64,
    pub(super) event_type: &'static str,
    pub(super) schema_version: u16,
    pub(super) stored_version: Option<u16>,
    pub(super) data: Box<RawValue>,
}

/// The events of `record` from sequence number `from` on. A stub or a tombstone has none.
pub(super) fn of(
    rules: &dyn Rules,
    record: &Record,
    view: &RecordView<'_>,
    from: u64,
    form: EventForm,
) -> Result<Vec<Content>, RuleError> {
    if erasure::is_erased(record) {
        return Ok(Vec::new());
    }
    let first = from.saturating_sub(record.first_sequence);
    match form {
        EventForm::Upcast => upcast(rules, view, first),
        // These bytes can be read without their code, but that code may have a `present` that restricts who sees them.
        EventForm::Stored if modules::revision_of(record) > rules.revision() => {
            Err(RuleError::TooNew(format!(
                "the event's module is not active on this node yet: {NEWER_BUILD}"
            )))
        }
        EventForm::Stored => as_stored(rules, view, first),
    }
}

/// Whether the event passes an upcaster, because its type has a newer version or is retired.
pub(super) fn is_outdated(rules: &dyn Rules, stored: &StoredEvent<'_>) -> bool {
    rules.identify(stored).is_some_and(|(name, version)| {
        version != rules.event_version(name) || !rules.event_names().contains(&name)
    })
}

fn upcast(rules: &dyn Rules, view: &RecordView<'_>, first: u64) -> Result<Vec<Content>, RuleError> {
    let decoded = rules.decode_all(view)?;
    let mut contents = Vec::with_capacity(decoded.len());
    let events = (0_u64..).zip(decoded.iter().zip(view.events()));
    for (offset, (results, stored)) in events.filter(|(offset, _)| *offset >= first) {
        let stored = stored?;
        let stored_version = is_outdated(rules, &stored).then_some(stored.version);
        for event in results.events() {
            let event_type = rules.event_name(event);
            let event_type =
                event_type.ok_or_else(|| RuleError::new("an event must be an enum"))?;
            contents.push(Content {
                offset,
                event_type,
                schema_version: rules.event_version(event_type),
                stored_version,
                data: rules.event_data(event, event_type)?,
            });
        }
    }
    Ok(contents)
}

fn as_stored(
    rules: &dyn Rules,
    view: &RecordView<'_>,
    first: u64,
) -> Result<Vec<Content>, RuleError> {
    let mut contents = Vec::new();
    let events = (0_u64..).zip(view.events());
    for (offset, stored) in events.filter(|(offset, _)| *offset >= first) {
        let stored = stored?;
        let (event_type, data) = rules.as_stored(&stored)?;
        contents.push(Content {
            offset,
            event_type,
            schema_version: stored.version,
            stored_version: None,
            data,
        });
    }
    Ok(contents)
}
