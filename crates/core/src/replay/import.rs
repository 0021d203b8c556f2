//! Turns events from another store into records. The events are also folded, to check that they can be replayed.

use std::fmt;
use std::sync::Arc;

use serde_json::value::RawValue;

use super::rules::{DynEvent, DynState, Rules};
use super::{compare, fold};
use crate::api::names::{Position, StreamName};
use crate::api::request::{Failure, FailureKind};
use crate::format::effects::{self, Section};
use crate::format::lasting::Cause;
use crate::format::record::{
    CommandMetadata, Draft, FLAG_CREATED, FLAG_EFFECTS, FLAG_GENERATED_KEY, IMPORTED, RecordHead,
    RecordTrailer, flag_if,
};
use crate::format::state_hash::Hasher;

/// An event to import. Its data is JSON, in the current version of its event type. String fields are empty if
/// unknown.
#[derive(Debug)]
pub struct ForeignEvent<'a> {
    /// The aggregate that the event belongs to.
    pub stream: &'a StreamName,
    /// The event's name.
    pub event_type: &'a str,
    /// The event's fields; `None` stands for `{}`.
    pub data: Option<&'a RawValue>,
    /// The event's time, in microseconds since the Unix epoch. Must not be before the stream's previous event.
    pub time_us: i64,
    /// The command that caused the event.
    pub command: &'a str,
    /// The command's idempotency key. It appears in the event's history, but is not used for deduplication.
    pub causation_id: &'a str,
    /// The command's W3C `traceparent`.
    pub traceparent: &'a str,
    /// The command's principal, `occurred_at` time and metadata.
    pub metadata: CommandMetadata<'a>,
}

/// One aggregate whose history is being imported.
pub struct StreamImport {
    rules: Arc<dyn Rules>,
    state: DynState,
    sequence: u64,
    hasher: Hasher,
}

impl fmt::Debug for StreamImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StreamImport({} events)", self.sequence)
    }
}

impl StreamImport {
    pub fn new(rules: Arc<dyn Rules>) -> Self {
        Self {
            state: rules.initial(),
            rules,
            sequence: 0,
            hasher: Hasher::default(),
        }
    }

    /// Applies the aggregate's next event to its state, and returns the log record to store. The record triggers no
    /// effects, such as timers or commands. Without a `correlation_id`, the event's is derived from its trace id or
    /// idempotency key, as for a command.
    ///
    /// # Errors
    /// When the event does not fit its type, or folding it panics. The import cannot go on then.
    pub fn append(
        &mut self,
        foreign: &ForeignEvent<'_>,
        correlation_id: Option<&str>,
    ) -> Result<Draft, Failure> {
        let event = parse(&*self.rules, foreign)?;
        self.fold(event, foreign, correlation_id)
    }

    /// Like [`Self::append`], for an event from a Phalanx export. Such an event may have been stored under a looser
    /// schema, so a module's event is accepted even if it violates the current schema. Also returns whether the event
    /// satisfies that schema.
    pub fn append_exported(
        &mut self,
        foreign: &ForeignEvent<'_>,
        correlation_id: Option<&str>,
    ) -> Result<(Draft, bool), Failure> {
        let (rules, name) = (&*self.rules, foreign.event_type);
        let checked = parse(rules, foreign);
        let conforms = checked.is_ok();
        let data = foreign.data.filter(|_| rules.event_names().contains(&name));
        let unchecked = data.and_then(|data| rules.unchecked_event(name, data));
        let event = unchecked.map_or(checked, Ok)?;
        Ok((self.fold(event, foreign, correlation_id)?, conforms))
    }

    fn fold(
        &mut self,
        event: DynEvent,
        foreign: &ForeignEvent<'_>,
        correlation_id: Option<&str>,
    ) -> Result<Draft, Failure> {
        let mut events = [event];
        self.sequence += 1;
        let draft = fold::guarded(|| {
            self.rules.evolve(&mut self.state, &events)?;
            let trailer = RecordTrailer {
                circumstances: foreign.metadata,
                request_id: None,
                state: self.hasher.next(&*self.rules, &self.state),
            };
            let created = flag_if(self.sequence == 1, FLAG_CREATED);
            let mut head = RecordHead {
                stream: foreign.stream.as_str(),
                first_sequence: self.sequence,
                event_count: 1,
                time_us: foreign.time_us,
                command: foreign.command,
                key: foreign.causation_id,
                fingerprint: IMPORTED,
                flags: created | FLAG_GENERATED_KEY | trailer.flags(),
                traceparent: foreign.traceparent,
            };
            let section = correlation_id
                .filter(|given| *given != effects::correlation_id(&head, None))
                .map(|given| correlated(foreign, given));
            head.flags |= flag_if(section.is_some(), FLAG_EFFECTS);
            let events = self.rules.encode(&mut events);
            let events = events.map_err(|(_, error)| error.to_string())?;
            let section = section.as_ref().map(|section| (section, None));
            Draft::build(&head, &events, trailer, None, section).map_err(|error| error.to_string())
        });
        draft.map_err(|reason| {
            let detail = format!(
                "the event cannot be applied to {}: {reason}",
                foreign.stream
            );
            Failure::new(FailureKind::Hypothesis, detail)
        })
    }
}

/// Builds an effects section that stores `correlation_id`. A record can hold a correlation id only in a `Cause`. No
/// record caused an imported event, so the cause's position is 0.
fn correlated(foreign: &ForeignEvent<'_>, correlation_id: &str) -> Section {
    let cause = Cause {
        event_id: foreign.causation_id.to_owned(),
        correlation_id: correlation_id.to_owned(),
        depth: 0,
        timer_due_us: None,
        position: Position {
            shard: 0,
            number: 0,
        },
    };
    Section {
        cause: Some(cause),
        ..Section::default()
    }
}

fn parse(rules: &dyn Rules, foreign: &ForeignEvent<'_>) -> Result<DynEvent, Failure> {
    let name = foreign.event_type;
    let names = rules.event_names();
    let malformed = |detail: String| Failure::new(FailureKind::MalformedBody, detail);
    if !names.contains(&name) {
        let known = names.join(", ");
        return Err(malformed(format!(
            "`{}` has no event `{name}`; it has {known}",
            rules.name()
        )));
    }
    let data = match foreign.data {
        Some(data) => data,
        None => serde_json::from_str("{}").map_err(|error| malformed(error.to_string()))?,
    };
    compare::parse_event(rules, name, data, "/data")
}
