//! An aggregate type with the serde forms that users write and the samples lack.

use std::collections::BTreeMap;

use phalanx_actors::{Aggregate, Context};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Debug)]
pub(super) struct Parcel;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(super) struct Booking {
    speed: Speed,
    payment: Payment,
    route: Route,
    extra: Value,
    #[serde(flatten)]
    handover: Handover,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    note: Option<String>,
    #[serde(default = "one")]
    pieces: u32,
    #[serde(default)]
    size: Size,
    #[serde(default)]
    attachments: Vec<Value>,
    #[serde(default)]
    cents_by_zone: BTreeMap<u32, i64>,
    labels: Option<Labels>,
    location: Option<(f64, f64)>,
    contents: Option<Contents>,
}

fn one() -> u32 {
    1
}

/// Documented unit variants.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Speed {
    /// Within a week.
    Standard,
    /// By tomorrow.
    Express,
}

/// Internally tagged, with a newtype variant.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "method", rename_all = "snake_case")]
enum Payment {
    Cash,
    Invoice { days: u32 },
    Card(Card),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
struct Card {
    last_digits: String,
}

/// Externally tagged, and recursive.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Route {
    /// Without a stop.
    Direct,
    /// Through a hub.
    Via { hub: String, then: Box<Route> },
}

/// Adjacently tagged, and flattened.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "handover", content = "at", rename_all = "snake_case")]
enum Handover {
    Door { street: String },
    Locker { number: u32 },
}

/// Untagged, and recursive without an object.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
enum Contents {
    Item(String),
    Box(Vec<Contents>),
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(super) struct Size {
    grams: u32,
}

/// A flattened map whose values are of another type than the field.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
struct Labels {
    copies: u32,
    #[serde(flatten)]
    texts: BTreeMap<String, String>,
}

/// Has the name of its command, and of a route of every type.
#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct Watch {
    details: Value,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub(super) enum Command {
    Book(Box<Booking>),
    Watch(Watch),
    Redirect { country: String },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(super) enum Event {
    Booked(Box<Booking>),
    Watched { details: Value },
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Rejection {
    #[error("the parcel is too heavy")]
    TooHeavy(Size),
    #[error("no deliveries to {0}")]
    NotServed(String),
}

/// Has the name of the component that holds the whole state.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum State {
    #[default]
    Unwatched,
    Watched,
}

/// Has the title of a sample's state.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(super) struct OrderState {
    state: State,
    booking: Option<Booking>,
}

impl Aggregate for Parcel {
    const TYPE: &'static str = "parcel";
    const DESCRIPTION: &'static str = "A parcel on its way.";

    type State = OrderState;
    type Command = Command;
    type Event = Event;
    type Rejection = Rejection;

    fn decide(_: &OrderState, command: Command, _: &Context<'_>) -> Result<Vec<Event>, Rejection> {
        match command {
            Command::Book(booking) if booking.size.grams > 30_000 => {
                Err(Rejection::TooHeavy(booking.size))
            }
            Command::Book(booking) => Ok(vec![Event::Booked(booking)]),
            Command::Watch(Watch { details }) => Ok(vec![Event::Watched { details }]),
            Command::Redirect { country } => Err(Rejection::NotServed(country)),
        }
    }

    fn evolve(state: &mut OrderState, event: &Event) {
        match event {
            Event::Booked(booking) => state.booking = Some(Booking::clone(booking)),
            Event::Watched { .. } => state.state = State::Watched,
        }
    }
}
