//! Inboxes in Rust that decode a source's records, in the test kit and on a node.

use harness::client;
use harness::http::{Client, Request};
use harness::inbox::amounts;
use phalanx::domain::{Account, AccountCommand};
use phalanx::prelude::inbox::{Attributes, Commands, Decode, Headers, JsonInbox, Record};
use phalanx::prelude::*;

fn deposit(account: &str, amount_cents: i64, commands: &mut Commands) {
    let command = AccountCommand::Deposit {
        amount_cents,
        reference: None,
    };
    commands.send_retryable::<Account>(account, command, &[]);
}

/// A record's value is an amount in four bytes, and a tombstone counts as one cent.
#[derive(Debug)]
struct Amounts;

#[derive(Deserialize)]
struct Amount {
    cents: i32,
}

impl JsonInbox for Amounts {
    const NAME: &'static str = "amounts";
    const DESCRIPTION: &'static str = "Pays into the account that the key names.";

    type Body = Amount;

    const DECODE: Option<Decode<Amount>> = Some(|record| {
        let cents = match record.value {
            None => 1,
            Some([]) => return Ok(None),
            Some(bytes) => i32::from_be_bytes(bytes.try_into()?),
        };
        Ok(Some(Amount { cents }))
    });

    fn id(_: &Amount, headers: &Headers) -> Option<String> {
        headers.get("x-delivery").cloned()
    }

    fn map(amount: Amount, headers: &Headers, commands: &mut Commands) {
        let account = headers.get("phalanx-key").map_or("a", String::as_str);
        deposit(account, amount.cents.into(), commands);
    }
}

/// A record's key is the id of a CloudEvent.
#[derive(Debug)]
struct Pings;

#[derive(Debug, Deserialize, JsonSchema)]
enum Ping {
    Sent { cents: i64 },
}

impl Inbox for Pings {
    const NAME: &'static str = "pings";
    const DESCRIPTION: &'static str = "Pays into the account that has the event's id.";

    type Event = Ping;

    const DECODE: Option<Decode<(Ping, Attributes)>> = Some(|record| {
        let id = str::from_utf8(record.key.unwrap_or_default())?;
        let cents = record.offset.try_into()?;
        let attributes = Attributes::new("/bank", id, "Sent");
        Ok(Some((Ping::Sent { cents }, attributes)))
    });

    fn map(Ping::Sent { cents }: Ping, attributes: &Attributes, commands: &mut Commands) {
        deposit(&attributes.id, cents, commands);
    }
}

#[test]
fn a_json_inbox_maps_ignores_or_refuses_a_record() {
    testkit::receiving_json::<Amounts>()
        .when_record(&Record::new(Some(b"b"), Some(&[0, 0, 0, 200])))
        .then(|it| deposit("b", 200, it))
        .when_record(&Record::new(Some(&[255]), None))
        .then(|it| deposit("a", 1, it))
        .when_record(&Record::new(None, Some(&[])))
        .then_ignored()
        .when_record(&Record::new(None, Some(&[1])))
        .then_refused("it cannot be decoded");
}

#[test]
fn an_inbox_of_cloud_events_decodes_the_event_with_its_attributes() {
    let mut record = Record::new(Some(b"b"), None);
    record.offset = 7;
    testkit::receiving::<Pings>()
        .when_record(&record)
        .then(|it| deposit("b", 7, it))
        .when_record(&Record::new(None, None))
        .then_refused("needs a `source` and an `id`");
}

#[test]
fn a_request_is_not_decoded() {
    let builder = Node::builder().aggregate::<Account>();
    let node = TestNode::start(builder.json_inbox::<Amounts>());
    let mut http = Client::new(node.url().trim_start_matches("http://").parse().unwrap());
    client::store(&mut http, &client::open("a"));
    let request = Request::post("/v1/inbox/amounts", r#"{"cents": 5}"#).header("X-Delivery", "1");
    assert_eq!(http.send(&request).status, 200);
    assert_eq!(amounts(&mut http, "a"), [5]);
}
