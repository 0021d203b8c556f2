//! When/then tests for inboxes: when an event arrives, then expect these commands.
//!
//! Data is given as JSON and read as a node reads it, so a test also covers the names of types and fields.

use std::fmt::Display;

use super::publication::or_panic;
use crate::api::inbox::{Attributes, Commands, Headers, Inbox, JsonInbox, Record};
use crate::runtime::inboxes::{InboxCommand, InboxDefinition, MappingError};

/// Starts a test of an inbox. Events have the source `test` and the id `test-1`.
///
/// # Panics
/// When the inbox's definition is invalid.
#[must_use]
#[track_caller]
pub fn receiving<I: Inbox>() -> Receiving {
    Receiving {
        inbox: or_panic(InboxDefinition::of::<I>()),
        attributes: Attributes::new("test", "test-1", ""),
    }
}

/// Starts a test of an inbox for plain JSON; continue with [`Receiving::when_json`].
///
/// # Panics
/// When the inbox's name is invalid.
#[must_use]
#[track_caller]
pub fn receiving_json<I: JsonInbox>() -> Receiving {
    Receiving {
        inbox: or_panic(InboxDefinition::of_json::<I>()),
        attributes: Attributes::new("", "", ""),
    }
}

/// An inbox under test, with the attributes that the next events sent to it will have.
#[derive(Debug)]
pub struct Receiving {
    inbox: InboxDefinition,
    attributes: Attributes,
}

impl Receiving {
    /// Sets `source`, `id`, `subject`, `time` or an extension attribute of the next events.
    ///
    /// # Panics
    /// When `time` is not a timestamp.
    #[must_use]
    #[track_caller]
    pub fn with(mut self, attribute: &str, value: &str) -> Self {
        let (attributes, value) = (&mut self.attributes, value.to_owned());
        match attribute {
            "source" => attributes.source = value,
            "id" => attributes.id = value,
            "subject" => attributes.subject = Some(value),
            "time" => attributes.time = Some(or_panic(value.parse())),
            _ => _ = attributes.extensions.insert(attribute.to_owned(), value),
        }
        self
    }

    /// Maps an event of this type. `data` is JSON text, or a `serde_json::Value`.
    ///
    /// # Panics
    /// When the mapping panics, or returns different commands when the event is repeated.
    #[must_use = "nothing is asserted before `then`"]
    #[track_caller]
    pub fn when(mut self, event_type: &str, data: impl Display) -> Received {
        event_type.clone_into(&mut self.attributes.event_type);
        let data = data.to_string();
        assert!(!self.inbox.is_plain, "a `JsonInbox` needs `when_json`");
        self.map_twice(|Self { inbox, attributes }| {
            let is_taken = inbox.takes(event_type);
            is_taken.then(|| inbox.commands(attributes, data.as_bytes()))
        })
    }

    /// Maps a request to a [`JsonInbox`]. A request without commands counts as ignored.
    ///
    /// # Panics
    /// As [`Self::when`].
    #[must_use = "nothing is asserted before `then`"]
    #[track_caller]
    pub fn when_json(self, body: impl Display, headers: &[(&str, &str)]) -> Received {
        let body = body.to_string();
        let header = |(name, value): &(&str, &str)| (name.to_lowercase(), (*value).to_owned());
        let headers: Headers = headers.iter().map(header).collect();
        self.map_twice(|test| {
            let mapped = test.inbox.plain_commands(body.as_bytes(), &headers, None);
            mapped
                .map(|(_, commands)| Some(commands).filter(|it| !it.is_empty()))
                .transpose()
        })
    }

    /// Maps a source's record with the inbox's `DECODE`. A record without commands counts as ignored, and one that a
    /// source would park as refused.
    ///
    /// # Panics
    /// As [`Self::when`], and when the inbox has no `DECODE`.
    #[must_use = "nothing is asserted before `then`"]
    #[track_caller]
    pub fn when_record(self, record: &Record<'_>) -> Received {
        assert!(self.inbox.has_decode, "the inbox has no `DECODE`");
        let mut headers = Headers::new();
        for (name, value) in &record.headers {
            if let Some(Ok(text)) = value.map(str::from_utf8) {
                let entry = headers.entry(name.to_lowercase());
                entry
                    .and_modify(|it| it.extend([", ", text]))
                    .or_insert_with(|| text.to_owned());
            }
        }
        record.add_broker_headers(&mut headers);
        self.map_twice(|test| {
            let mapped = test.inbox.record_commands(record, &headers, "test-1");
            let commands = mapped.transpose()?.map(|(_, commands)| commands);
            (!commands.as_ref().is_ok_and(Vec::is_empty)).then_some(commands)
        })
    }

    #[track_caller]
    fn map_twice(self, map: impl Fn(&Self) -> Mapped) -> Received {
        let mapped = map(&self);
        if let Some(Err(error @ MappingError::Failed(_))) = &mapped {
            or_panic::<()>(Err(error));
        }
        assert_eq!(mapped, map(&self), "the mapping is not a pure function");
        Received { test: self, mapped }
    }
}

/// The commands that an inbox maps an event to, or the mapping's error. `None` if the inbox ignores the event.
type Mapped = Option<Result<Vec<InboxCommand>, MappingError>>;

/// The result of mapping an event. Each assertion returns the `Receiving`, so that a test can send another event.
#[derive(Debug)]
pub struct Received {
    test: Receiving,
    mapped: Mapped,
}

impl Received {
    /// Asserts that the event maps to exactly the commands that `expected` sends, in that order.
    ///
    /// # Panics
    /// When it maps to others, is refused, or is of a type that the inbox does not know.
    #[track_caller]
    pub fn then(self, expected: impl FnOnce(&mut Commands)) -> Receiving {
        let mut wanted = Commands::new();
        expected(&mut wanted);
        let mistake = wanted.mistake;
        assert!(
            mistake.is_none(),
            "the expected commands are invalid: {mistake:?}"
        );
        let mapped = or_panic(
            self.mapped
                .ok_or("the inbox does not know the event's type"),
        );
        let sent = or_panic(mapped)
            .into_iter()
            .map(|it| (it.target, it.command, it.retryable, it.metadata));
        assert_eq!(sent.collect::<Vec<_>>(), wanted.list);
        self.test
    }

    /// Asserts that the inbox does not know the event's type.
    ///
    /// # Panics
    /// When it does.
    #[track_caller]
    pub fn then_ignored(self) -> Receiving {
        assert_eq!(self.mapped, None, "expected the inbox to ignore the event");
        self.test
    }

    /// Asserts that the inbox refuses the event (HTTP 400), with a reason that contains `words`.
    ///
    /// # Panics
    /// When it does not.
    #[track_caller]
    pub fn then_refused(self, words: &str) -> Receiving {
        let mapped = &self.mapped;
        assert!(
            matches!(mapped, Some(Err(error)) if error.to_string().contains(words)),
            "expected a refusal with {words:?}, but got {mapped:?}"
        );
        self.test
    }
}
