//! Turns events from another store into records, and folds them as a check.

use serde_json::value::RawValue;

use super::{compare, fold};
use crate::api::aggregate::Aggregate;
use crate::api::evolution;
use crate::api::names::StreamName;
use crate::api::request::{Failure, FailureKind};
use crate::format::record::{
    CommandMetadata, Draft, FLAG_CREATED, FLAG_GENERATED_KEY, RecordHead, RecordTrailer, flag_if,
};
use crate::format::state_hash::Hasher;
use crate::format::variant;

/// An event in JSON, in the current version of its type. Unknown texts are empty.
#[derive(Debug)]
pub struct ForeignEvent<'a> {
    /// Its aggregate.
    pub stream: &'a StreamName,
    /// Its name.
    pub event_type: &'a str,
    /// Its fields; `None` stands for `{}`.
    pub data: Option<&'a RawValue>,
    /// Microseconds since the Unix epoch, not before the stream's previous event.
    pub time_us: i64,
    /// The command that caused it.
    pub command: &'a str,
    /// That command's key. It is shown, but answers no retry.
    pub causation_id: &'a str,
    /// That command's W3C `traceparent`.
    pub traceparent: &'a str,
    /// Its principal and business time.
    pub metadata: CommandMetadata<'a>,
}

/// One aggregate whose history is being imported.
pub trait StreamImport {
    /// Folds the aggregate's next event, and returns its record, which has no effects.
    ///
    /// # Errors
    /// When the event does not fit its type, or folding it panics. The import cannot go on then.
    fn append(&mut self, event: &ForeignEvent<'_>) -> Result<Draft, Failure>;
}

pub(crate) struct Importing<A: Aggregate> {
    state: A::State,
    sequence: u64,
    hasher: Hasher,
}

impl<A: Aggregate> Default for Importing<A> {
    fn default() -> Self {
        Self {
            state: A::State::default(),
            sequence: 0,
            hasher: Hasher::default(),
        }
    }
}

impl<A: Aggregate> StreamImport for Importing<A> {
    fn append(&mut self, foreign: &ForeignEvent<'_>) -> Result<Draft, Failure> {
        let event = parse::<A>(foreign)?;
        self.sequence += 1;
        let draft = fold::guarded(|| {
            A::evolve(&mut self.state, &event);
            let trailer = RecordTrailer {
                circumstances: foreign.metadata,
                request_id: None,
                state: self.hasher.next::<A>(&self.state),
            };
            let created = flag_if(self.sequence == 1, FLAG_CREATED);
            let head = RecordHead {
                stream: foreign.stream.as_str(),
                first_sequence: self.sequence,
                event_count: 1,
                time_us: foreign.time_us,
                command: foreign.command,
                key: foreign.causation_id,
                fingerprint: [0; 16],
                flags: created | FLAG_GENERATED_KEY | trailer.flags(),
                traceparent: foreign.traceparent,
            };
            let (schema, events) = (evolution::schema_of::<A>(), std::slice::from_ref(&event));
            Draft::of::<A>(&head, schema, events, trailer).map_err(|error| error.to_string())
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

fn parse<A: Aggregate>(foreign: &ForeignEvent<'_>) -> Result<A::Event, Failure> {
    let name = foreign.event_type;
    let names = variant::variant_names::<A::Event>().unwrap_or_default();
    let malformed = |detail: String| Failure::new(FailureKind::MalformedBody, detail);
    if !names.contains(&name) {
        let known = names.join(", ");
        return Err(malformed(format!(
            "`{}` has no event `{name}`; it has {known}",
            A::TYPE
        )));
    }
    let data = match foreign.data {
        Some(data) => data,
        None => serde_json::from_str("{}").map_err(|error| malformed(error.to_string()))?,
    };
    compare::parse_event::<A>(name, data, "/data")
}
