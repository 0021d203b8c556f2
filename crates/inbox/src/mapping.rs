//! Maps a request's events to commands, and validates those against their targets.

use bytes::Bytes;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use jiff::Timestamp;
use phalanx_actors::inbox::{Headers, Record};
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::inboxes::{InboxCommand, InboxDefinition, MappingError};
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_base::http_values::is_json;
use phalanx_outbox::SourceMessage;

use crate::cloud_event::{Event, Form};
use crate::error::{InvalidMessage, MessageError};

/// The most commands that one request may produce.
pub(crate) const MAX_COMMANDS: usize = 10_000;

/// Headers whose names contain one of these words are hidden from inbox mappings. Substrings are matched, not
/// whole names, because proxies and webhook providers use their own names for credential headers.
const CREDENTIALS: [&str; 10] = [
    "authorization",
    "cookie",
    "signature",
    "hmac",
    "token",
    "secret",
    "password",
    "jwt",
    "api-key",
    "apikey",
];

/// Commands, each with the index of its event in the request.
pub(crate) type Mapped = Vec<(usize, InboxCommand)>;

/// An inbox, and the aggregate types of the same module revision.
pub(crate) struct Mapper<'a> {
    pub(crate) inbox: &'a InboxDefinition,
    pub(crate) types: &'a TypeRegistry,
}

impl Mapper<'_> {
    pub(crate) async fn cloud_events(&self, events: &[Event]) -> Result<Mapped, MessageError> {
        let mut all = Vec::new();
        for (index, event) in events.iter().enumerate() {
            if !self.inbox.takes(&event.attributes.event_type) {
                continue;
            }
            if index > 0 && self.inbox.is_of_module() {
                // Yield between events. Each call into the module engine briefly blocks the Tokio worker thread, and a
                // batch makes many such calls.
                tokio::task::yield_now().await;
            }
            let commands = self.inbox.commands(&event.attributes, &event.data.clone()?);
            let commands = commands.map_err(|error| self.unmapped(event, error))?;
            self.add(&mut all, index, event, commands)?;
        }
        Ok(all)
    }

    /// Maps a plain JSON body. `message` is set if the body came from a message broker.
    pub(crate) fn plain(
        &self,
        headers: &HeaderMap,
        body: &Bytes,
        message: Option<&SourceMessage>,
    ) -> Result<(Event, Mapped), MessageError> {
        InvalidMessage::check_encoding(headers)?;
        let media_type = headers.get(CONTENT_TYPE);
        if media_type.is_some_and(|it| !is_json(it.as_bytes())) {
            let detail =
                "this inbox takes application/json; configure the sender to use that content type";
            let accepted = "application/json";
            return Err(InvalidMessage::MediaType { accepted, detail }.into());
        }
        let mut event = Event::plain();
        let mut visible = without_credentials(headers);
        if let Some(message) = message {
            record(message).add_broker_headers(&mut visible);
        }
        let default_id = message.map(SourceMessage::default_id);
        let mapped = self
            .inbox
            .plain_commands(body, &visible, default_id.as_deref());
        let (id, commands) = mapped.map_err(|error| self.unmapped(&event, error))?;
        event.attributes.id = id;
        let mut all = Vec::new();
        self.add(&mut all, 0, &event, commands)?;
        Ok((event, all))
    }

    /// Maps a message with the inbox's own decoder. Returns no event if that ignores the message.
    pub(crate) fn decoded(
        &self,
        headers: &HeaderMap,
        message: &SourceMessage,
    ) -> Result<(Vec<Event>, Mapped), MessageError> {
        let (record, mut visible) = (record(message), without_credentials(headers));
        record.add_broker_headers(&mut visible);
        let (mut event, mut all) = (Event::plain(), Vec::new());
        let default_id = message.default_id();
        let mapped = self.inbox.record_commands(&record, &visible, &default_id);
        let Some((attributes, commands)) = mapped.map_err(|it| self.unmapped(&event, it))? else {
            return Ok((Vec::new(), all));
        };
        event.attributes = attributes;
        self.add(&mut all, 0, &event, commands)?;
        Ok((vec![event], all))
    }

    fn add(
        &self,
        all: &mut Mapped,
        index: usize,
        event: &Event,
        commands: Vec<InboxCommand>,
    ) -> Result<(), MessageError> {
        for command in commands {
            if let Err(error) = self.inbox.check_target(self.types, &command) {
                let error = self.unmapped(event, error);
                // Either failure may be temporary. If the target type is known, this node may not have loaded the
                // module version with the command yet. If it is unknown, a deployment may still add it.
                if self.types.get(command.target.aggregate_type()).is_some() {
                    return Err(MessageError::UnknownCommand(Box::new(error)));
                }
                let detail = format!(
                    "{error}; deploy the module that defines this aggregate type, or register the type in Rust"
                );
                return Err(Failure::new(FailureKind::NotReady, detail).into());
            }
            let checked = self.inbox.check_body(self.types, &command);
            checked.map_err(|error| self.unmapped(event, error))?;
            all.push((index, command));
        }
        if all.len() > MAX_COMMANDS {
            let detail = format!("the events map to more than {MAX_COMMANDS} commands");
            return Err(InvalidMessage::TooLarge(detail).into());
        }
        Ok(())
    }

    fn unmapped(&self, event: &Event, error: MappingError) -> MessageError {
        let event_type = &event.attributes.event_type;
        let subject = match event.form {
            Form::Plain => "the message".to_owned(),
            _ => format!("`{event_type}`"),
        };
        let mut pointer = event.form.data_pointer();
        let detail = format!("the data of {subject}: {error}");
        match error {
            MappingError::Data(mismatch) => {
                pointer += &mismatch.pointer;
                InvalidMessage::Body { pointer, detail }.into()
            }
            MappingError::Refused(_) => InvalidMessage::Body { pointer, detail }.into(),
            MappingError::Id(_) => InvalidMessage::Id { pointer, detail }.into(),
            MappingError::Module(detail) => Failure::module_failed(detail).into(),
            MappingError::Unavailable(reason) => {
                Failure::new(FailureKind::Overloaded, reason).into()
            }
            _ => {
                phalanx_base::error!(inbox = self.inbox.name, event_type, %error, "failed to map an event");
                MessageError::Mapping(format!("the inbox failed to map {subject}: {error}"))
            }
        }
    }
}

fn record(message: &SourceMessage) -> Record<'_> {
    let mut record = Record::new(message.key.as_deref(), message.body.as_deref());
    let headers = message.headers.iter();
    record.headers = headers.map(|(name, it)| (&**name, it.as_deref())).collect();
    record.topic = &message.topic;
    record.partition = message.partition;
    record.offset = message.offset;
    let time = Timestamp::from_millisecond(message.time_ms).ok();
    record.time = time.filter(|_| message.time_ms >= 0);
    record
}

/// Returns the headers without those that may hold credentials. The values of a repeated header are joined
/// with commas.
fn without_credentials(headers: &HeaderMap) -> Headers {
    let names = headers.keys().map(|name| name.as_str());
    let visible = names.filter(|name| !CREDENTIALS.iter().any(|word| name.contains(word)));
    let entries = visible.map(|name| {
        let values = headers.get_all(name).iter();
        let values: Vec<_> = values
            .map(|it| String::from_utf8_lossy(it.as_bytes()))
            .collect();
        (name.to_owned(), values.join(", "))
    });
    entries.collect()
}
