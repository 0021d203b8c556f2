//! An aggregate with a hidden command, an effect and every form of rejection, and its view.

use phalanx::prelude::*;

pub(super) fn program() -> NodeBuilder {
    Node::builder().aggregate::<Cart>().projection::<Carts>()
}

#[derive(Debug)]
pub(super) struct Cart;

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(super) struct State {
    pub(super) cents: i64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(super) enum Command {
    Open {
        owner: String,
    },
    /// Has an effect add to this cart.
    Gift {
        cents: i64,
    },
    #[schemars(skip)]
    Add {
        cents: i64,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(super) enum Event {
    Opened { owner: String, by: Option<String> },
    Promised { cents: i64 },
    Added { cents: i64 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Rejection {
    #[error("the cart is open")]
    AlreadyOpen,
    #[error("nothing is free")]
    Free {},
    #[error("{0} is negative")]
    Negative(i64),
    #[error("nothing costs more than {max}")]
    TooDear { max: i64 },
}

impl Aggregate for Cart {
    const TYPE: &'static str = "cart";
    const DESCRIPTION: &'static str = "A cart.";
    type State = State;
    type Command = Command;
    type Event = Event;
    type Rejection = Rejection;

    fn decide(_: &State, command: Command, context: &Context<'_>) -> Result<Vec<Event>, Rejection> {
        let event = match command {
            Command::Open { .. } if context.sequence_number > 0 => Err(Rejection::AlreadyOpen),
            Command::Open { owner } => {
                let by = context.principal.map(str::to_owned);
                Ok(Event::Opened { owner, by })
            }
            Command::Gift { cents } => Ok(Event::Promised { cents }),
            Command::Add { cents: 0 } => Err(Rejection::Free {}),
            Command::Add { cents } if cents < 0 => Err(Rejection::Negative(cents)),
            Command::Add { cents: 101.. } => Err(Rejection::TooDear { max: 100 }),
            Command::Add { cents } => Ok(Event::Added { cents }),
        };
        Ok(vec![event?])
    }

    fn evolve(state: &mut State, event: &Event) {
        if let Event::Added { cents } = event {
            state.cents += cents;
        }
    }

    fn effects(_: &State, event: &Event, effects: &mut Effects<'_, Self>) {
        if let Event::Promised { cents } = *event {
            let id = effects.aggregate_id();
            effects.send::<Self>(id, Command::Add { cents });
        }
    }

    fn erase(state: &State, _: &mut Effects<'_, Self>) -> Result<(), &'static str> {
        match state.cents {
            0 => Ok(()),
            _ => Err("the cart is not empty"),
        }
    }

    fn justifications() -> Vec<Justification> {
        vec![Justification {
            name: "checkout",
            description: "The customer pays.",
            rate_limit_per_second: 1000,
        }]
    }
}

#[derive(Debug)]
pub(super) struct Carts;

#[derive(Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CartRow {
    pub(super) id: String,
    pub(super) owner: String,
    pub(super) cents: i64,
}

impl Projection for Carts {
    const NAME: &'static str = "carts";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Every open cart.";

    fn tables() -> Vec<Table> {
        let table = Table::new("carts", "id").text("id");
        vec![table.text("owner").nullable().integer("cents")]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default()
            .on::<Cart>(project)
            .keeps_erased::<Cart>()
    }
}

fn project(event: &Event, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
    let row = match (event, rows.get("carts", meta.aggregate_id)?) {
        (Event::Opened { owner, .. }, _) => Row::default()
            .with("id", meta.aggregate_id)
            .with("owner", owner.as_str())
            .with("cents", 0_i64),
        (Event::Added { cents }, Some(row)) => {
            let sum = row.integer("cents")? + cents;
            row.with("cents", sum)
        }
        _ => return Ok(()),
    };
    rows.put("carts", row)
}
