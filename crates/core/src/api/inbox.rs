//! Inboxes turn the CloudEvents and webhooks of other systems into commands.
//!
//! A mapping is a pure function, so an event that arrives again gives the same commands. They run under idempotency
//! keys that never expire, so they are applied once.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Debug;

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::aggregate::Aggregate;
use super::effects::transactions::json_transaction;
use super::effects::{EffectError, delivery};
use super::metadata::MetadataBuf;
use super::names::StreamName;
use super::transaction::Transaction;
use crate::format::effects::JsonCommand;
use crate::format::effects::transactions::unknown_home;
use crate::format::variant;

/// The events accepted at `POST /v1/inbox/NAME`, with their mapping to commands.
///
/// ```
/// # mod booking { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../actors/tests/integration/booking.rs")); }
/// # use booking::*;
/// use phalanx_actors::prelude::*;
///
/// #[derive(Debug, Deserialize, JsonSchema)]
/// enum ShopEvent {
///     #[serde(rename = "ticket.sold")]
///     Sold { seat: String },
/// }
///
/// #[derive(Debug)]
/// struct Shop;
///
/// impl Inbox for Shop {
///     const NAME: &'static str = "shop";
///     const DESCRIPTION: &'static str = "Reserves the seats that the shop has sold.";
///
///     type Event = ShopEvent;
///
///     fn map(event: ShopEvent, _: &inbox::Attributes, commands: &mut inbox::Commands) {
///         let ShopEvent::Sold { seat } = event;
///         commands.send_retryable::<Seat>(&seat, SeatCommand::Reserve {}, &[]);
///     }
/// }
///
/// testkit::receiving::<Shop>()
///     .when("ticket.sold", r#"{"seat": "12a"}"#)
///     .then(|commands| commands.send_retryable::<Seat>("12a", SeatCommand::Reserve {}, &[]));
/// ```
pub trait Inbox: Debug + Send + Sync + 'static {
    /// The last segment of the inbox's URL, in `snake_case`. Idempotency keys include it, so renaming resets
    /// deduplication.
    const NAME: &'static str;

    /// A one-sentence description for senders.
    const DESCRIPTION: &'static str;

    /// The accepted events: an enum with named fields. A variant's serde name is the CloudEvents `type`, and its fields
    /// are the `data`. Events of other types are acknowledged and ignored.
    type Event: Debug + DeserializeOwned + JsonSchema;

    /// Reads a source's records in place of the CloudEvents parser. The `source` and `id` of the attributes identify
    /// the event, and must not be empty.
    const DECODE: Option<Decode<(Self::Event, Attributes)>> = None;

    /// Maps an event to commands. It must depend only on its arguments.
    fn map(event: Self::Event, attributes: &Attributes, commands: &mut Commands);
}

/// An inbox for webhooks in a provider's own JSON, with one event in each request.
///
/// Both functions must depend on nothing but their arguments.
pub trait JsonInbox: Debug + Send + Sync + 'static {
    /// As [`Inbox::NAME`].
    const NAME: &'static str;

    /// A one-sentence description for senders.
    const DESCRIPTION: &'static str;

    /// The request's body, a JSON object. A body that fails to parse gets 400, so cover every kind of event that the
    /// provider sends.
    type Body: DeserializeOwned;

    /// Reads a source's records in place of the JSON parser. [`Self::id`] and [`Self::map`] get its result.
    const DECODE: Option<Decode<Self::Body>> = None;

    /// The id by which events are deduplicated. If this returns `None`, an HTTP request gets 400, whereas a message
    /// from Kafka or NATS is identified by its offset in the broker.
    fn id(body: &Self::Body, headers: &Headers) -> Option<String>;

    /// Maps the event to commands, including ones that HTTP clients cannot send. An event without commands is ignored.
    fn map(body: Self::Body, headers: &Headers, commands: &mut Commands);
}

/// A request's headers by their lower-case names, without credentials and signatures.
pub type Headers = BTreeMap<String, String>;

/// Reads a record of a source. `None` ignores the record, and an error parks it. The error's text is not stored.
///
/// It must depend only on the record, and is never called for an HTTP request.
pub type Decode<T> = fn(&Record<'_>) -> Result<Option<T>, Box<dyn Error + Send + Sync>>;

/// A record of Kafka or a message of NATS, as its producer wrote it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record<'a> {
    /// The Kafka key, or the NATS subject.
    pub key: Option<&'a [u8]>,
    /// `None` for a Kafka tombstone.
    pub value: Option<&'a [u8]>,
    /// Every header, with its name in the producer's case. A name may repeat.
    pub headers: Vec<(&'a str, Option<&'a [u8]>)>,
    /// The Kafka topic, or the NATS stream.
    pub topic: &'a str,
    /// Always 0 in NATS.
    pub partition: u32,
    /// The Kafka offset, or the NATS sequence number.
    pub offset: u64,
    /// The broker's timestamp. A Kafka record may have none.
    pub time: Option<Timestamp>,
}

impl<'a> Record<'a> {
    /// A record for a test. Its other fields are empty or 0, and can be assigned.
    #[must_use]
    pub fn new(key: Option<&'a [u8]>, value: Option<&'a [u8]>) -> Self {
        Self {
            key,
            value,
            ..Self::default()
        }
    }

    /// Adds the record's key, topic, partition and offset to `headers`, for a mapping to read. Any such headers from
    /// the producer are replaced or removed. A key that is not UTF-8 is left out, because a lossy conversion would make
    /// different keys equal.
    #[doc(hidden)]
    pub fn add_broker_headers(&self, headers: &mut Headers) {
        let key = self.key.and_then(|it| str::from_utf8(it).ok());
        for (name, value) in [
            ("phalanx-key", key.map(str::to_owned)),
            ("phalanx-topic", Some(self.topic.to_owned())),
            ("phalanx-partition", Some(self.partition.to_string())),
            ("phalanx-offset", Some(self.offset.to_string())),
        ] {
            match value {
                Some(value) => headers.insert(name.to_owned(), value),
                None => headers.remove(name),
            };
        }
    }
}

/// The context attributes of a CloudEvent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Attributes {
    /// Where the event comes from. With `id`, it identifies the event.
    pub source: String,
    /// Unique within `source`.
    pub id: String,
    /// The attribute `type`.
    pub event_type: String,
    /// What the event is about, within `source`.
    pub subject: Option<String>,
    /// When it happened.
    pub time: Option<Timestamp>,
    /// `dataschema` and the extension attributes, as text.
    pub extensions: BTreeMap<String, String>,
}

impl Attributes {
    /// The required attributes, without any others.
    #[must_use]
    pub fn new(source: &str, id: &str, event_type: &str) -> Self {
        Self {
            source: source.to_owned(),
            id: id.to_owned(),
            event_type: event_type.to_owned(),
            subject: None,
            time: None,
            extensions: BTreeMap::new(),
        }
    }
}

/// Collects the commands that one event maps to. If any has an error, such as an invalid id, none is sent.
#[derive(Debug)]
pub struct Commands {
    /// Target, command, retryable rejection codes and metadata. Only a module can leave the codes out.
    #[doc(hidden)]
    pub list: Vec<(StreamName, JsonCommand, Option<Vec<String>>, MetadataBuf)>,
    /// The metadata of the next commands.
    metadata: MetadataBuf,
    #[doc(hidden)]
    pub mistake: Option<CommandsError>,
}

/// Why mapping an event failed.
#[doc(hidden)]
#[derive(Debug)]
pub enum CommandsError {
    Refused(String),
    Command(EffectError),
    Rejection(serde_json::Error),
}

impl Commands {
    #[doc(hidden)]
    pub fn new() -> Self {
        Self {
            list: Vec::new(),
            metadata: MetadataBuf::default(),
            mistake: None,
        }
    }

    /// Sets the metadata of the commands and transactions that follow. If it is invalid, the event is
    /// [refused](Self::refuse).
    pub fn metadata(
        &mut self,
        pairs: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    ) {
        match MetadataBuf::new(pairs) {
            Ok(metadata) => self.metadata = metadata,
            Err(error) => self.refuse(error.to_string()),
        }
    }

    fn push(&mut self, target: StreamName, command: JsonCommand, codes: Vec<String>) {
        let metadata = self.metadata.clone();
        self.list.push((target, command, Some(codes), metadata));
    }

    /// Sends a command to the aggregate of type `T` with this id. Commands for one aggregate run in order, and a
    /// final rejection does not stop the later ones.
    ///
    /// `rejections` lists those that only mean "too early". For them nothing is stored, the sender gets 503, and the
    /// command is decided again when the sender retries. The request's later commands for that aggregate wait until
    /// then. Any other rejection is final. Rejections are compared by their variant; their fields do not matter.
    ///
    /// A command's idempotency key includes its index among the event's commands for that aggregate. So if you change
    /// the mapping, add new commands only after the existing ones.
    pub fn send_retryable<T: Aggregate>(
        &mut self,
        id: &str,
        command: T::Command,
        rejections: &[T::Rejection],
    ) where
        T::Command: Serialize,
    {
        let code = |it: &T::Rejection| variant::code_and_fields(it).map(|(code, _)| code);
        let codes: Result<Vec<String>, _> = rejections.iter().map(code).collect();
        match (delivery::<T>(id, &command), codes) {
            (Ok(sent), Ok(codes)) => self.push(sent.target, sent.command, codes),
            (Err(error), _) => _ = self.mistake.get_or_insert(CommandsError::Command(error)),
            (_, Err(error)) => _ = self.mistake.get_or_insert(CommandsError::Rejection(error)),
        }
    }

    /// Sends a transaction, which must be registered on the node. If a request leads to any transaction, all of its
    /// commands and transactions run in order.
    ///
    /// Rejections with one of the `codes` are [not final](Self::send_retryable). They may be the transaction's own, or
    /// those of its commands.
    ///
    /// A transaction's idempotency key includes its index among the event's transactions. So if you change the
    /// mapping, add new transactions only after the existing ones.
    pub fn transact_retryable<T: Transaction + Serialize>(
        &mut self,
        transaction: T,
        codes: &[&str],
    ) {
        let codes: Vec<String> = codes.iter().map(|code| (*code).to_owned()).collect();
        match json_transaction(&transaction) {
            Ok(command) => self.push(unknown_home(), command, codes),
            Err(error) => _ = self.mistake.get_or_insert(CommandsError::Command(error)),
        }
    }

    /// Refuses the event as invalid: nothing is sent, and the sender gets 400 with this reason.
    pub fn refuse(&mut self, reason: impl Into<String>) {
        self.mistake
            .get_or_insert(CommandsError::Refused(reason.into()));
    }
}
