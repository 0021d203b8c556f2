//! Lists, JSON and floats in handlers, invalid declarations, and deleting by a column.

use proptest::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::json;

use phalanx_actors::projection::{
    Handled, HandlerError, Projection, Row, Rows, Subscriptions, Table, Value, float_from_stored,
    float_to_stored, same_for_handlers,
};
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_actors::testkit::projecting;
use phalanx_actors::views::{Dialect, ProjectionDefinition, ProjectionRegistry, create_table};
use phalanx_actors::{Aggregate, Context};

#[derive(Debug)]
struct Desk;

#[derive(Debug, Deserialize, schemars::JsonSchema)]
enum DeskCommand {
    Nothing {},
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
enum DeskEvent {
    Filed { from: i64, to: i64, folder: i64 },
    Amended { id: i64 },
    Overwritten { column: String, text: String },
    Emptied { folder: i64 },
    EmptiedInVain { folder: i64 },
    Misused { column: String },
}

#[derive(Debug, PartialEq, Serialize, schemars::JsonSchema, thiserror::Error)]
#[error("no")]
enum Never {
    Never,
}

impl Aggregate for Desk {
    const TYPE: &'static str = "desk";
    const DESCRIPTION: &'static str = "Files notes.";
    type State = ();
    type Command = DeskCommand;
    type Event = DeskEvent;
    type Rejection = Never;

    fn decide(_: &(), _: DeskCommand, _: &Context<'_>) -> Result<Vec<DeskEvent>, Never> {
        Err(Never::Never)
    }

    fn evolve(_state: &mut (), _: &DeskEvent) {}
}

fn notes() -> Table {
    let table = Table::new("notes", "id").integer("id").integer("folder");
    let table = table.text("title").list("tags").json("meta").float("sum");
    table.index(["folder", "sum"])
}

fn note(id: i64, folder: i64) -> Row {
    Row::default()
        .with("id", id)
        .with("folder", folder)
        .with("title", "A note")
        .with("tags", Value::list(["a"]))
        .with("meta", "{\"n\":\n1}")
        .with("sum", 2)
}

fn column(name: &str) -> &'static str {
    let names = ["tags", "meta", "sum", "title", "folder"];
    names.into_iter().find(|it| *it == name).unwrap_or("none")
}

fn handle(event: &DeskEvent, rows: &mut Rows<'_>) -> Handled {
    match event {
        DeskEvent::Filed { from, to, folder } => {
            (*from..=*to).try_for_each(|id| rows.put("notes", note(id, *folder)))
        }
        DeskEvent::Amended { id } => {
            let mut row = rows.get("notes", *id)?.unwrap();
            let mut tags = row.list("tags")?;
            tags.push("\"b\"".to_owned());
            row.set("tags", tags);
            let meta: serde_json::Value = row.json("meta")?;
            row.set("meta", Value::json(&[meta])?);
            row.set("sum", row.float("sum")? - 2.25);
            rows.put("notes", row)
        }
        DeskEvent::Overwritten { column: name, text } => {
            rows.put("notes", note(1, 1).with(column(name), text))
        }
        DeskEvent::Emptied { folder } => rows.delete_where("notes", "folder", *folder),
        DeskEvent::EmptiedInVain { folder } => {
            rows.delete_where("notes", "folder", *folder)?;
            Err(HandlerError::refused("in vain"))
        }
        DeskEvent::Misused { column: name } => rows.delete_where("notes", column(name), "x"),
    }
}

/// A projection whose table declarations depend on `CASE`.
#[derive(Debug)]
struct Notes<const CASE: usize>;

impl<const CASE: usize> Projection for Notes<CASE> {
    const NAME: &'static str = "notes";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Every note.";

    fn tables() -> Vec<Table> {
        let other = Table::new("other", "id");
        match CASE {
            0 => vec![notes()],
            1 => vec![notes().searchable(["title"]).link("up", "folder", "notes")],
            2 => vec![notes().searchable(["tags"])],
            3 => vec![notes().index(["meta"])],
            4 => vec![other.float("id")],
            5 => vec![notes(), other.text("id").searchable(["id"])],
            6 => vec![notes().link("title", "folder", "notes")],
            7 => vec![notes().link("up", "sum", "notes")],
            8 => vec![notes().link("up", "folder", "folders")],
            9 => vec![notes().link("up", "title", "notes")],
            _ => vec![notes().index(["title"])],
        }
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().on::<Desk>(|event, _, rows| handle(event, rows))
    }
}

fn tables<const CASE: usize>() -> Vec<Table> {
    ProjectionDefinition::of::<Notes<CASE>>().unwrap().tables
}

fn filed(from: i64, to: i64, folder: i64) -> DeskEvent {
    DeskEvent::Filed { from, to, folder }
}

#[test]
fn handlers_read_back_lists_json_and_floats() {
    let amended = note(1, 1)
        .with("tags", Value::list(["a", "\"b\""]))
        .with("meta", Value::json(&json!([{"n": 1}])).unwrap())
        .with("sum", -0.25);
    projecting::<Notes<1>>()
        .given::<Desk>("d", [filed(1, 2, 1)])
        .when::<Desk>("d", DeskEvent::Amended { id: 1 })
        .then("notes", [amended, note(2, 1).with("sum", 2.0)]);
}

#[test]
fn a_value_that_is_not_of_its_columns_kind_is_refused() {
    for (column, text, wanted) in [
        ("tags", "a,b", "a list of strings"),
        ("tags", "[1]", "a list of strings"),
        ("meta", "1,\"admin\":true", "JSON"),
        ("sum", "NaN", "a finite number, not NaN"),
        ("sum", "inf", "a finite number, not inf"),
    ] {
        let reason = format!("`{column}` of table `notes`: it holds {wanted}");
        let (column, text) = (column.to_owned(), text.to_owned());
        projecting::<Notes<0>>()
            .when::<Desk>("d", DeskEvent::Overwritten { column, text })
            .then_refused(&reason);
    }
}

#[test]
fn an_unknown_column_is_refused_beside_a_float() {
    let (column, text) = ("none".to_owned(), "lost".to_owned());
    projecting::<Notes<0>>()
        .when::<Desk>("d", DeskEvent::Overwritten { column, text })
        .then_refused("`none` of table `notes`: there is no such column");
}

proptest! {
    #[test]
    fn stored_floats_keep_value_and_order(bits in any::<(u64, u64)>()) {
        let (one, other) = (f64::from_bits(bits.0), f64::from_bits(bits.1));
        prop_assert_eq!(float_to_stored(one).is_some(), one.is_finite());
        if let (Some(stored), Some(stored_other)) = (float_to_stored(one), float_to_stored(other)) {
            prop_assert_eq!(float_from_stored(stored), one);
            prop_assert_eq!(Some(stored.cmp(&stored_other)), one.partial_cmp(&other));
            prop_assert_eq!(Row::default().with("n", one).float("n"), Ok(one));
        }
    }
}

#[test]
fn the_stored_form_stays_the_same() {
    assert_eq!(float_to_stored(-0.0), Some(0));
    assert_eq!(float_to_stored(-1.0), Some(-0x3ff0_0000_0000_0000));
    let tables = tables::<1>();
    let names: Vec<&str> = tables.iter().map(|table| &*table.name).collect();
    assert_eq!(names, ["notes", "_title", "_tags"]);
    assert_eq!(
        json!(tables[1].indexes),
        json!([["term", "row_key"], ["#variants"]])
    );
    assert!(!tables[2].has_variants());
    assert_eq!(
        json!(tables[0].indexes),
        json!([
            ["#list", "tags"],
            ["#json", "meta"],
            ["#float", "sum"],
            ["folder", "sum"],
            ["#search", "title"],
            ["#link", "up", "folder", "notes"]
        ])
    );
    let statements = create_table(&tables[0], Dialect::Sqlite, "n");
    assert!(statements[0].contains(r#""sum" INTEGER NOT NULL, "_text_sum" TEXT,"#));
    assert_eq!(
        statements[1..],
        [r#"CREATE INDEX "n_by_1" ON "n" ("folder", "sum")"#]
    );
}

#[test]
fn only_searches_and_links_make_no_difference_to_handlers() {
    assert!(same_for_handlers(&tables::<0>(), &tables::<1>()));
    assert!(!same_for_handlers(&tables::<0>(), &tables::<10>()));
}

#[test]
fn invalid_declarations_are_refused_with_their_cause() {
    fn problem<const CASE: usize>() -> String {
        let mut registry = ProjectionRegistry::default();
        let checked = registry.register::<Notes<CASE>>();
        let checked = checked.and_then(|()| TypeRegistry::default().check_views(&registry));
        checked.unwrap_err().to_string()
    }
    for (problem, cause) in [
        // Valid declarations; only the later subscription check fails.
        (problem::<1>(), "subscribes to `*` of `desk`"),
        (problem::<2>(), "`tags` cannot be searchable"),
        (problem::<3>(), "`meta`, which is a list or JSON"),
        (problem::<4>(), "key must not be a list, JSON or a float"),
        (problem::<5>(), "only the first table"),
        (problem::<6>(), "the link `title` needs a valid name"),
        (problem::<7>(), "a visible column `sum` that can hold a key"),
        (problem::<8>(), "`folders`, which is not registered"),
        (
            problem::<9>(),
            "whose key has a different type than `title`",
        ),
    ] {
        assert!(problem.contains(cause), "{problem}");
    }
}

// The test kit runs each history twice: with all rows unsaved, and with them stored after each event.
#[test]
fn delete_where_goes_by_the_current_values() {
    let emptied = |folder| DeskEvent::Emptied { folder };
    projecting::<Notes<0>>()
        .given::<Desk>("d", [filed(1, 3, 1), filed(4, 5, 2), emptied(3)])
        .given::<Desk>("d", [filed(3, 3, 2), filed(4, 4, 1), emptied(1)])
        .then("notes", [note(3, 2), note(5, 2)])
        .given::<Desk>("d", [filed(5, 6, 1), emptied(1)])
        .when::<Desk>("e", DeskEvent::EmptiedInVain { folder: 2 })
        .then_refused("in vain")
        .given::<Desk>("d", [filed(7, 7, 1)])
        .then("notes", [note(3, 2), note(7, 1)]);
}

#[test]
fn delete_where_is_bounded() {
    projecting::<Notes<0>>()
        .given::<Desk>("d", [filed(0, 10_000, 1)])
        .when::<Desk>("d", DeskEvent::Emptied { folder: 1 })
        .then_refused("more than 10000 rows")
        .given::<Desk>("d", [filed(0, 0, 2), DeskEvent::Emptied { folder: 1 }])
        .then("notes", [note(0, 2)]);
}

#[test]
fn delete_where_needs_an_indexed_column_and_a_value_of_its_type() {
    for (column, reason) in [
        ("title", "needs an index that starts with this column"),
        ("sum", "needs an index that starts with this column"),
        ("folder", "cannot look for Text"),
        ("none", "no such column"),
    ] {
        let column = column.to_owned();
        projecting::<Notes<0>>()
            .when::<Desk>("d", DeskEvent::Misused { column })
            .then_refused(reason);
    }
}
