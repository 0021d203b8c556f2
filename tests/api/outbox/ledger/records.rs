//! The shapes of records, their bytes, and the model of what an inbox does with each.

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};

use super::reference::Kind;

/// The number of accounts that a seed opens.
pub(super) const ACCOUNTS: usize = 4;
/// Few enough that compaction finds records with the same key.
const KEYS: u32 = 12;
/// Not UTF-8, and not allowed in a header of HTTP.
const GARBAGE: &[u8] = b"\xff\xfe\x00\n{";
/// Not UTF-8, but allowed in a header of HTTP.
const LATIN_1: &[u8] = b"caf\xe9";
const REGISTRY_PREFIX: &[u8] = b"\0\0\0\0\x07";

/// The inboxes of `inboxes.js` and `decoder.js`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Inbox {
    Events,
    Plain,
    Decoded,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    Json,
    StructuredEvent,
    BinaryEvent,
    EventWithoutData,
    /// In NATS, an empty message.
    Tombstone,
    /// JSON after a schema registry's five bytes.
    Prefixed,
    /// JSON that is labelled as something else.
    OtherContentType,
    NotJson,
}

pub(super) const SHAPES: &[Shape] = &[
    Shape::Json,
    Shape::StructuredEvent,
    Shape::BinaryEvent,
    Shape::EventWithoutData,
    Shape::Tombstone,
    Shape::Prefixed,
    Shape::OtherContentType,
    Shape::NotJson,
];

/// What a record says, if its shape lets the inbox read it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    Payment,
    /// A payment to an account that is not open.
    Misdirected,
    /// A type for which the inbox has no commands.
    Unknown,
    /// A payment on a NATS subject that the source does not list.
    OtherSubject,
}

/// What fails for a payment until the deployment at the end of its round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Mapping,
    Command,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Applied,
    Rejected,
    Filtered,
    Ignored,
    Parked,
    Aborted,
}

#[derive(Debug, Clone)]
pub(super) struct Record {
    pub(super) shape: Shape,
    pub(super) content: Content,
    pub(super) account: usize,
    /// It grows with each record, and only a producer's repeat has the same one.
    pub(super) amount: i64,
    /// Without an id, the record's place identifies it.
    pub(super) has_id: bool,
    /// With the number of its round.
    pub(super) fault: Option<(Fault, usize)>,
    pub(super) key: Option<Vec<u8>>,
    odd_headers: Vec<(&'static str, Option<&'static [u8]>)>,
}

pub(super) fn account_id(topic: &str, account: usize) -> String {
    format!("{topic}-{account}")
}

fn latin_1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

impl Record {
    /// Draws all that is not given. A compacted Kafka topic `needs_key`.
    pub(super) fn draw(
        random: &mut StdRng,
        (kind, topic, needs_key): (Kind, &str, bool),
        (shape, content, amount): (Shape, Content, i64),
    ) -> Self {
        let number = random.random_range(0..KEYS);
        let key = match (kind, random.random_range(0..3_u8)) {
            (Kind::Nats, _) if content == Content::OtherSubject => {
                Some(format!("{topic}.other").into_bytes())
            }
            (Kind::Nats, _) => Some(format!("{topic}.in.{number}").into_bytes()),
            (Kind::Kafka, 0) if !needs_key => None,
            // As Java's `IntegerSerializer` writes them. Half of them are not UTF-8.
            (Kind::Kafka, 1) => Some((128 - KEYS / 2 + number).to_be_bytes().to_vec()),
            (Kind::Kafka, _) => Some(format!("key-{number}").into_bytes()),
        };
        let mut odd_headers = vec![("text", Some(b"50% \"a\"".as_slice()))];
        if kind == Kind::Kafka {
            let binary = [GARBAGE, LATIN_1].choose(random).copied();
            odd_headers.extend([("binary", binary), ("null", None), ("empty", Some(&[]))]);
        }
        odd_headers.retain(|_| random.random_ratio(1, 4));
        Self {
            shape,
            content,
            account: random.random_range(0..ACCOUNTS),
            amount,
            has_id: random.random(),
            fault: None,
            key,
            odd_headers,
        }
    }

    /// The model: what becomes of the record once it is committed.
    pub(super) fn fate(&self, kind: Kind, inbox: Inbox) -> Fate {
        let if_readable = match self.content {
            Content::OtherSubject => return Fate::Filtered,
            Content::Payment => Fate::Applied,
            Content::Misdirected => Fate::Rejected,
            Content::Unknown => Fate::Ignored,
        };
        match (self.shape, inbox) {
            (Shape::NotJson, _) => Fate::Parked,
            (Shape::Tombstone, Inbox::Decoded) => Fate::Ignored,
            (Shape::StructuredEvent | Shape::BinaryEvent, _)
            | (Shape::Json, Inbox::Plain)
            | (Shape::EventWithoutData, Inbox::Events)
            | (_, Inbox::Decoded) => if_readable,
            // NATS has no null value, and an empty one is not JSON.
            (Shape::Tombstone | Shape::EventWithoutData, _) if kind == Kind::Kafka => Fate::Ignored,
            _ => Fate::Parked,
        }
    }

    /// The record as the [reference](super::reference) sends it.
    pub(super) fn encode(&self, kind: Kind, topic: &str, partition: usize) -> Value {
        let account = match self.content {
            Content::Misdirected => account_id(topic, ACCOUNTS),
            _ => account_id(topic, self.account),
        };
        let event_type = match (self.content, self.shape) {
            (Content::Unknown, _) => "noted",
            (_, Shape::EventWithoutData) => "pinged",
            _ => "paid",
        };
        let id = self.amount.to_string();
        let has_binary_key = self
            .key
            .as_ref()
            .is_some_and(|it| str::from_utf8(it).is_err());
        let mut payment = json!({
            "type": event_type, "account": account, "cents": self.amount,
            "key": self.key, "has_binary_key": has_binary_key, "headers": self.odd_headers,
        });
        if let Some((fault, round)) = self.fault {
            (payment["fault"], payment["round"]) = (json!(format!("{fault:?}")), json!(round));
        }
        if self.has_id {
            payment["id"] = id.as_str().into();
        }
        let attributes = [
            ("specversion", "1.0"),
            ("source", topic),
            ("id", &id),
            ("type", event_type),
            ("subject", &account),
        ];

        let odd_headers = self.odd_headers.iter();
        let mut headers = Vec::from_iter(odd_headers.map(|it| json!([it.0, it.1.map(latin_1)])));
        if matches!(self.shape, Shape::BinaryEvent | Shape::EventWithoutData) {
            let prefix = if kind == Kind::Kafka { "ce_" } else { "ce-" };
            headers.extend(attributes.map(|it| json!([format!("{prefix}{}", it.0), it.1])));
        }
        let (content_type, value) = match self.shape {
            Shape::Json => (None, Some(payment.to_string())),
            Shape::StructuredEvent => {
                let mut event = Value::from_iter(attributes);
                event["data"] = payment;
                (
                    Some("application/cloudevents+json"),
                    Some(event.to_string()),
                )
            }
            Shape::BinaryEvent => (Some("application/json"), Some(payment.to_string())),
            Shape::EventWithoutData | Shape::Tombstone => {
                (None, (kind == Kind::Nats).then(String::new))
            }
            Shape::Prefixed => (None, Some(latin_1(REGISTRY_PREFIX) + &payment.to_string())),
            Shape::OtherContentType => (Some("application/avro"), Some(payment.to_string())),
            Shape::NotJson => (None, Some(latin_1(GARBAGE))),
        };
        headers.extend(content_type.map(|it| json!(["content-type", it])));
        let key = self.key.as_deref().map(latin_1);
        json!({"partition": partition, "key": key, "value": value, "headers": headers})
    }
}
