//! Sweeps a Rust application with routes of its own for hidden data; see `harness::sweep`.

use harness::http::Request;
use harness::node::NodeSetup;
use harness::sweep::{self, FOREIGN_IN_FAILURE, HIDDEN_IN_FAILURE, Sweep, by};
use harness::{temp_dir, wait};
use phalanx::axum::Router;
use phalanx::axum::extract::{Path, State};
use phalanx::axum::routing::post;
use phalanx::client::Error;
use phalanx::domain::AccountRejection;
use phalanx::prelude::*;

use crate::program;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
struct Filling {
    secret: String,
    fails: String,
    is_touched: bool,
}

impl Filling {
    fn check(&self, function: &str) {
        assert!(self.fails != function, "{}", self.secret.to_uppercase());
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
enum Command {
    Fill {
        secret: String,
        fails: String,
    },
    Touch {},
    Note {
        #[schemars(regex(pattern = "^[0-9]+$"))]
        text: String,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Event {
    Filled { secret: String, fails: String },
    Touched {},
}

#[derive(Debug)]
struct Safe<const PRESENTS: bool>;
type Vault = Safe<true>;
type Purse = Safe<false>;

impl<const PRESENTS: bool> Aggregate for Safe<PRESENTS> {
    const TYPE: &'static str = if PRESENTS { "vault" } else { "purse" };
    const DESCRIPTION: &'static str = "Fails where its state says.";
    const UNIQUE: &'static [Unique<Filling>] = &[Unique::one("word", |state, _| {
        state.is_touched.then(|| state.check("unique"));
        None
    })];
    type State = Filling;
    type Command = Command;
    type Event = Event;
    type Rejection = AccountRejection;

    fn decide(
        state: &Filling,
        command: Command,
        _: &Context<'_>,
    ) -> Result<Vec<Event>, AccountRejection> {
        Ok(match command {
            Command::Fill { secret, fails } if state.secret.is_empty() => {
                vec![Event::Filled { secret, fails }]
            }
            Command::Touch {} if !state.secret.is_empty() => {
                state.check("decide");
                vec![Event::Touched {}]
            }
            _ => Vec::new(),
        })
    }

    fn evolve(state: &mut Filling, event: &Event) {
        match event.clone() {
            Event::Filled { secret, fails } => (state.secret, state.fails) = (secret, fails),
            Event::Touched {} => {
                state.check("evolve");
                state.is_touched = true;
            }
        }
    }

    fn effects(state: &Filling, event: &Event, effects: &mut Effects<'_, Self>) {
        match (state.fails.as_str(), event) {
            ("effects", Event::Touched {}) => {
                let expression = state.secret.to_uppercase();
                effects.cron("refill", &expression, "UTC", Command::Touch {});
            }
            ("payee", Event::Filled { .. }) => {
                effects.send::<Vault>("acme:effects", Command::Touch {});
                effects.send::<Purse>("globex:effects", Command::Touch {});
            }
            _ => {}
        }
    }

    fn erase(state: &Filling, _: &mut Effects<'_, Self>) -> Result<(), &'static str> {
        state.check("erase");
        Err("in use")
    }

    fn justifications() -> Vec<Justification> {
        phalanx::domain::Account::justifications()
    }

    fn present() -> Option<Presenter<Filling>> {
        PRESENTS.then(|| Presenter::new(|state: &Filling, _| state.check("present")))
    }
}

#[derive(Debug)]
struct Folded<const PRESENTS: bool>;

impl<const PRESENTS: bool> Projection for Folded<PRESENTS> {
    const NAME: &'static str = if PRESENTS {
        "vault_demand"
    } else {
        "purse_demand"
    };
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Fails where the state says.";

    fn tables() -> Vec<Table> {
        vec![Table::new(Self::NAME, "id").text("id")]
    }

    fn subscriptions() -> Subscriptions {
        let rows = Subscriptions::default().of_state_as::<Safe<PRESENTS>>(|state, meta| {
            state.check("row");
            Some(Row::default().with("id", meta.aggregate_id))
        });
        rows.on_demand()
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct Inspect {
    id: String,
}

impl Transaction for Inspect {
    const NAME: &'static str = "Inspect";
    type Rejection = AccountRejection;

    fn participants(&self, all: &mut Participants) {
        all.add::<Purse>(&self.id);
        all.add::<Vault>(&self.id);
    }

    fn decide(self, tx: &mut Tx<'_>) -> Result<(), Abort<AccountRejection>> {
        let state = tx.state::<Vault>(&self.id)?.clone();
        state.check("transaction");
        let text = state.secret.to_uppercase();
        if state.fails == "built" {
            tx.send::<Purse>(&self.id, Command::Note { text })?;
        }
        Ok(tx.send::<Vault>(&self.id, Command::Touch {})?)
    }
}

async fn touch(client: &Client, way: &str, id: &str) -> Result<(), Error> {
    match way {
        "vault" => drop(client.send::<Vault>(id, Command::Touch {}).await?),
        "purse" => drop(client.send::<Purse>(id, Command::Touch {}).await?),
        _ => drop(client.transact(Inspect { id: id.into() }).await?),
    }
    Ok(())
}

fn routes(client: Client) -> Router {
    type Target = Path<(String, String)>;
    let returned = |State(client): State<Client>, Path((way, id)): Target| async move {
        touch(&client, &way, &id).await
    };
    let printed = |State(client): State<Client>, Path((way, id)): Target| async move {
        let touched = touch(&client, &way, &id).await;
        touched.map_err(|error| error.to_string())
    };
    Router::new()
        .route("/returned/{way}/{id}", post(returned))
        .route("/printed/{way}/{id}", post(printed))
        .with_state(client)
}

#[test]
#[ignore = "not a test: the program that a test of this module starts"]
fn swept_program() {
    program::run("safes", || {
        let types = Node::builder().aggregate::<Vault>().aggregate::<Purse>();
        let views = types.projection::<Folded<true>>();
        let views = views.projection::<Folded<false>>();
        views.transaction::<Inspect>().routes("/own", routes)
    });
}

#[test]
fn no_operation_and_no_own_route_shows_hidden_data() {
    let directory = temp_dir();
    let policy = directory.path().join("policy.toml");
    std::fs::write(&policy, sweep::policy()).unwrap();
    let setup = NodeSetup::new(directory.path())
        .set("AUTH__POLICY_FILE", policy.display())
        .set("CLUSTER__SHARDS", 1);
    let node = program::node(setup, "presentation::sweep::swept_program").start();
    let functions = [
        "nothing",
        "decide",
        "evolve",
        "effects",
        "payee",
        "unique",
        "erase",
        "present",
        "row",
        "transaction",
        "built",
    ];
    let mut scenes = sweep::plant(node.address, &functions);
    for scene in &mut scenes {
        scene["runTransaction body"] = serde_json::json!({"id": scene["id"]});
        scene["Phalanx-Justification"] = "fraud-check".into();
    }
    wait::until("the effects are parked", harness::cluster::SOON, || {
        let page = sweep::succeed(node.address, Request::get("/v1/effects?state=parked"));
        (page.json()["totals"]["parked"] == 4).then_some(())
    });
    // An application that prints the error of a type without `present` has chosen to show it.
    let own = |function: &str| {
        let ways = [
            ("returned/vault", "acme"),
            ("returned/purse", "globex"),
            ("returned/both", "acme"),
            ("printed/vault", "acme"),
            ("printed/both", "acme"),
        ];
        ways.map(|(way, tenant)| Request::post(&format!("/own/{way}/{tenant}:{function}"), ""))
    };
    let sweep = Sweep {
        address: node.address,
        scenes,
        own_routes: functions.into_iter().flat_map(own).collect(),
        controls: vec![
            ("operator", FOREIGN_IN_FAILURE, "own route"),
            ("operator", FOREIGN_IN_FAILURE, "readRow"),
        ],
    };
    sweep.run();

    let touch = Request::command("vault", "acme:effects", "Touch", "{}");
    let problem = node.send(&by("operator", touch)).json();
    let trace_id = problem["trace_id"].as_str().unwrap();
    wait::until("the cause is logged", harness::cluster::SOON, || {
        let is_entry = |line: &str| line.contains(trace_id) && line.contains(HIDDEN_IN_FAILURE);
        node.log().lines().any(is_entry).then_some(())
    });
}
