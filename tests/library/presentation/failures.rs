//! Error messages may reveal a state only if its type has no `present`.

use phalanx::domain::AccountRejection;
use phalanx::prelude::*;

#[derive(Debug)]
struct Vault<const PRESENTS: bool>;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Step {
    Fill {},
}

const SECRET: &str = "sesame";

impl<const PRESENTS: bool> Aggregate for Vault<PRESENTS> {
    const TYPE: &'static str = "vault";
    const DESCRIPTION: &'static str = "Fails where its id says.";
    const UNIQUE: &'static [Unique<String>] = &[Unique::one("word", |state, id| {
        assert_ne!(id, "unique", "{state}");
        None
    })];
    type State = String;
    type Command = Step;
    type Event = Step;
    type Rejection = AccountRejection;

    fn decide(_: &String, step: Step, _: &Context<'_>) -> Result<Vec<Step>, AccountRejection> {
        Ok(vec![step])
    }

    fn evolve(state: &mut String, _: &Step) {
        state.push_str(SECRET);
    }

    fn effects(state: &String, _: &Step, effects: &mut Effects<'_, Self>) {
        if effects.aggregate_id() == "effect" {
            effects.cron("refill", state, "UTC", Step::Fill {});
        }
    }

    fn present() -> Option<Presenter<String>> {
        PRESENTS.then(|| Presenter::new(|state: &String, _| state.len()))
    }
}

#[derive(Debug, Deserialize, JsonSchema)]
struct Inspect {
    id: String,
}

impl Transaction for Inspect {
    const NAME: &'static str = "Inspect";
    type Rejection = AccountRejection;

    fn participants(&self, all: &mut Participants) {
        all.add::<Vault<true>>(&self.id);
    }

    fn decide(self, tx: &mut Tx<'_>) -> Result<(), Abort<AccountRejection>> {
        tx.send::<Vault<true>>(&self.id, Step::Fill {})?;
        let state = tx.state::<Vault<true>>(&self.id)?;
        panic!("{state}")
    }
}

#[test]
fn transactions_unique_functions_and_effects_quote_no_presented_state() {
    for (builder, is_quoted) in [
        (Node::builder().aggregate::<Vault<false>>(), true),
        (Node::builder().aggregate::<Vault<true>>(), false),
    ] {
        let node = TestNode::start(builder.transaction::<Inspect>());
        for request in [
            node.command("vault", "unique", "Fill", "{}"),
            node.command("vault", "effect", "Fill", "{}"),
            node.transaction("Inspect", r#"{"id":"effect"}"#),
            node.transaction("Inspect", r#"{"id":"sound"}"#),
        ] {
            let answer = request.send();
            assert_eq!(answer.status, 500, "{}", answer.body);
            assert_eq!(answer.body.contains(SECRET), is_quoted, "{}", answer.body);
        }
    }
}
