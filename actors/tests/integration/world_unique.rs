//! Unique values in the test kit's world, and in a type's description.

use phalanx_actors::prelude::*;
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_actors::testkit::{CommandError, TransactionError, World};
use serde_json::json;

#[derive(Debug)]
struct User;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Change {
    Name { name: String },
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
enum Rejection {
    #[error("the name is empty")]
    Empty,
}

impl Aggregate for User {
    const TYPE: &'static str = "user";
    const DESCRIPTION: &'static str = "Has one name.";
    const UNIQUE: &'static [Unique<String>] =
        &[Unique::one("name", |state, _id| Some(state.to_lowercase()))];
    type State = String;
    type Command = Change;
    type Event = Change;
    type Rejection = Rejection;

    fn decide(_: &String, change: Change, _: &Context<'_>) -> Result<Vec<Change>, Rejection> {
        if change == name("") {
            return Err(Rejection::Empty);
        }
        Ok(vec![change])
    }

    fn evolve(state: &mut String, Change::Name { name }: &Change) {
        state.clone_from(name);
    }

    fn erase(_: &String, _: &mut Effects<'_, Self>) -> Result<(), &'static str> {
        Ok(())
    }
}

#[derive(Debug, Deserialize, JsonSchema)]
struct Rename {
    a: String,
    b: String,
}

impl Transaction for Rename {
    const NAME: &'static str = "Rename";
    type Rejection = Rejection;

    fn participants(&self, all: &mut Participants) {
        all.add::<User>("a");
        all.add::<User>("b");
    }

    fn decide(self, tx: &mut Tx<'_>) -> Result<(), Abort<Rejection>> {
        tx.send::<User>("a", name(&self.a))?;
        tx.send::<User>("b", name(&self.b))?;
        Ok(())
    }
}

fn name(text: &str) -> Change {
    Change::Name {
        name: text.to_owned(),
    }
}

fn three_users() -> World {
    let mut world = testkit::world().aggregate::<User>().one_shard();
    for (id, text) in [("a", "ada"), ("b", "bob"), ("c", "cy")] {
        world.send::<User>(id, name(text)).unwrap();
    }
    world
}

#[test]
fn a_value_is_taken_until_its_holder_loses_it_or_is_erased() {
    let mut world = three_users();
    let taken = Err(CommandError::ValueTaken("name".to_owned()));
    assert_eq!(world.try_send::<User>("b", name("Ada")), taken);
    assert_eq!(world.events::<User>("b"), [name("bob")]);
    assert_eq!(world.try_send::<User>("d", name("bob")), taken);
    world.send::<User>("a", name("Ada")).unwrap();
    world.erase::<User>("a").unwrap();
    world.send::<User>("b", name("ada")).unwrap();
    world.send::<User>("d", name("bob")).unwrap();
}

#[test]
fn the_holder_follows_changes_and_erasures() {
    let mut world = three_users();
    world.send::<User>("a", name("Lovelace")).unwrap();
    world.erase::<User>("b").unwrap();
    let values = ["lovelace", "Lovelace", "ada", "bob"];
    let holders = values.map(|value| world.holder::<User>("name", value));
    assert_eq!(holders, [Some("a".to_owned()), None, None, None]);
}

#[test]
#[should_panic(expected = "`user` has no unique function `email`")]
fn asking_for_the_holder_under_an_unknown_function_panics() {
    assert_eq!(three_users().holder::<User>("email", "ada"), None);
}

#[test]
fn an_effect_cannot_take_a_value() {
    let mut world = three_users().reactor::<User>("copy", |_, change, effects| {
        effects.send::<User>("b", change.clone());
    });
    world.send::<User>("d", name("dee")).unwrap();
    assert_eq!(world.state::<User>("b"), "bob");
}

#[test]
fn a_transaction_is_judged_by_its_resulting_states() {
    let mut world = three_users();
    for (a, b, blamed) in [
        ("cy", "new", Some(0)),
        ("new", "new", Some(1)),
        ("bob", "bob", Some(0)),
        ("bob", "ada", None),
    ] {
        let (a, b, code) = (a.to_owned(), b.to_owned(), "value-taken".to_owned());
        let expected = blamed.map(|index| TransactionError::CommandRejected { index, code });
        assert_eq!(world.transact(Rename { a, b }).err(), expected);
    }
    assert_eq!(world.events::<User>("a"), [name("ada"), name("bob")]);
}

#[test]
fn the_description_names_the_functions() {
    let mut types = TypeRegistry::default();
    types.register::<User>().unwrap();
    let user = types.iter().next().unwrap();
    let taken = &user.rejections[1];
    assert_eq!(taken.name, "value-taken");
    assert_eq!(
        taken.schema["properties"]["unique"]["enum"],
        json!(["name"])
    );
}
