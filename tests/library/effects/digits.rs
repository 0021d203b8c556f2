//! A float keeps its last digit on every way into a Rust program, and out of it.

use harness::inbox::event;
use harness::wait;
use phalanx::prelude::*;
use phalanx_actors::projection::Value;
use serde_json::json;

use super::SOON;

/// `serde_json` reads this number as its neighbour.
const KG: f64 = 117.633_311_394_000_17;

#[derive(Debug, Serialize, Deserialize)]
struct Echo {
    kg: f64,
}

impl Call for Echo {
    const NAME: &'static str = "echo";
    type Output = f64;
}

#[derive(Debug)]
struct Scale;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Step {
    Weigh {
        kg: f64,
    },
    Ask {
        kg: f64,
    },
    #[schemars(skip)]
    Echoed {
        kg: f64,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Event {
    Weighed { kg: f64 },
    Asked { kg: f64 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
enum Never {
    #[error("never")]
    Never,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
struct Weights {
    all: Vec<f64>,
}

impl Aggregate for Scale {
    const TYPE: &'static str = "scale";
    const DESCRIPTION: &'static str = "Lists its weights.";
    type State = Weights;
    type Command = Step;
    type Event = Event;
    type Rejection = Never;

    fn decide(_: &Weights, step: Step, _: &Context<'_>) -> Result<Vec<Event>, Never> {
        Ok(vec![match step {
            Step::Weigh { kg } | Step::Echoed { kg } => Event::Weighed { kg },
            Step::Ask { kg } => Event::Asked { kg },
        }])
    }

    fn evolve(state: &mut Weights, event: &Event) {
        if let Event::Weighed { kg } = event {
            state.all.push(*kg);
        }
    }

    fn effects(_: &Weights, event: &Event, effects: &mut Effects<'_, Self>) {
        if let Event::Asked { kg } = *event {
            let call = effects.call(Echo { kg });
            call.done_with(Step::Echoed { kg: 0.0 }, "kg");
        }
    }
}

#[derive(Debug)]
struct Events;

impl Inbox for Events {
    const NAME: &'static str = "events";
    const DESCRIPTION: &'static str = "Passes each step on.";
    type Event = Step;

    fn map(step: Step, _: &inbox::Attributes, commands: &mut inbox::Commands) {
        commands.send_retryable::<Scale>("s", step, &[]);
    }
}

#[derive(Debug)]
struct Bodies;

impl inbox::JsonInbox for Bodies {
    const NAME: &'static str = "bodies";
    const DESCRIPTION: &'static str = "Passes each weight on.";
    type Body = Weights;

    fn id(_: &Weights, _: &inbox::Headers) -> Option<String> {
        Some("only".to_owned())
    }

    fn map(body: Weights, _: &inbox::Headers, commands: &mut inbox::Commands) {
        for kg in body.all {
            commands.send_retryable::<Scale>("s", Step::Weigh { kg }, &[]);
        }
    }
}

/// Reads its JSON column back for each event.
#[derive(Debug)]
struct Lists;

impl Projection for Lists {
    const NAME: &'static str = "lists";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "The weights of each scale.";

    fn tables() -> Vec<Table> {
        vec![Table::new("lists", "id").text("id").json("all")]
    }

    fn subscriptions() -> Subscriptions {
        let subscriptions = Subscriptions::default().on::<Scale>(|event, meta, rows| {
            let id = meta.aggregate_id;
            let all = rows.get("lists", id)?.map(|row| row.json("all"));
            let all = all.transpose()?.unwrap_or_default();
            let mut weights = Weights { all };
            Scale::evolve(&mut weights, event);
            let row = Row::default().with("id", id);
            rows.put("lists", row.with("all", Value::json(&weights.all)?))
        });
        subscriptions.keeps_erased::<Scale>()
    }
}

#[tokio::test]
async fn a_float_keeps_its_last_digit() {
    let builder = Node::builder().aggregate::<Scale>().projection::<Lists>();
    let builder = builder.inbox::<Events>().json_inbox::<Bodies>();
    let node = TestNode::start(builder.call(|it: Echo, _| async move { Ok(it.kg) }));
    let post = |path: &str, body: serde_json::Value| {
        let reply = node.request("POST", path).json(body).send();
        assert_eq!(reply.status, 200, "{}", reply.body);
        reply.body
    };
    post("/v1/inbox/events", event("1", "Weigh", json!({"kg": KG})));
    post("/v1/inbox/bodies", json!({"all": [KG]}));
    let client = node.client();
    let asked = client.send::<Scale>("s", Step::Ask { kg: KG }).await;
    assert_eq!(asked.unwrap().events().unwrap(), [Event::Asked { kg: KG }]);
    wait::until("the call's reply", SOON, || {
        let events = node.get("/v1/aggregates/scale/s/events").send().json();
        events.get(3).map(drop)
    });
    let last = client.send::<Scale>("s", Step::Weigh { kg: KG });
    let last = last.await.unwrap();

    let expected = Weights { all: vec![KG; 4] };
    let state = client.state::<Scale>("s").after(&last).await;
    assert_eq!(state.unwrap(), expected);
    let lists = || client.view::<Lists>().after(&last);
    assert_eq!(lists().row("s").await.unwrap(), Some(expected.clone()));
    assert_eq!(lists().page::<Weights>().await.unwrap().rows, [expected]);

    // An import reads its events as this does.
    let inserted = json!({"after_sequence": 0, "type": "Weighed", "data": {"kg": KG}});
    let what_if = post(
        "/v1/aggregates/scale/s/what-if",
        json!({"insert": [inserted]}),
    );
    let hypothetical = json!({"all": [KG, KG, KG, KG, KG]}).to_string();
    assert!(what_if.contains(&hypothetical), "{what_if}");
}
