//! Each constraint that schemars can emit, wherever it stands in a command.

#![expect(dead_code, reason = "only the commands' forms matter")]

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::*;
use crate::api::request::FailureKind;
use crate::format::shape::unread::Unread;
use crate::prelude::*;

#[derive(Debug, Deserialize, JsonSchema)]
struct Line {
    #[schemars(range(min = 1, max = 99))]
    quantity: u32,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(tag = "by")]
enum Payment {
    Card {
        #[schemars(length(equal = 4))]
        digits: String,
    },
    Cash,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[expect(clippy::large_enum_variant, reason = "only its schema matters")]
enum Command {
    Fill(Line),
    Describe {
        #[schemars(range(min = 0.5))]
        weight: Option<f64>,
        #[schemars(length(min = 1, max = 3))]
        name: Option<String>,
        #[schemars(regex(pattern = r"^\d+$"))]
        zip: Option<String>,
        #[schemars(contains(pattern = "."))]
        file: Option<String>,
        #[schemars(email)]
        email: Option<String>,
        #[schemars(url)]
        page: Option<String>,
        #[schemars(ip)]
        ip: Option<String>,
        #[schemars(extend("format" = "date-time"))]
        at: Option<String>,
        #[schemars(extend("multipleOf" = 5))]
        step: Option<u32>,
        #[schemars(length(max = 2), inner(length(max = 1)))]
        tags: Option<Vec<String>>,
        set: Option<BTreeSet<u8>>,
        line: Option<Line>,
        lines: Option<BTreeMap<String, Line>>,
        payment: Option<Payment>,
        then: Option<Box<Command>>,
    },
    Sign {
        #[schemars(required)]
        name: Option<String>,
    },
    Close,
}

#[derive(Debug, Deserialize, JsonSchema)]
enum LooksAhead {
    Name {
        #[schemars(regex(pattern = "^(?!admin)"))]
        name: String,
    },
}

#[derive(Debug, Deserialize, JsonSchema)]
enum RefersToFile {
    Name {
        #[schemars(extend("$ref" = concat!("file://", env!("CARGO_MANIFEST_DIR"), "/../docs/schemas/order.json")))]
        name: String,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Event {
    Done {},
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
#[error("no")]
enum Never {
    Never,
}

#[derive(Debug)]
struct Cart<C>(std::marker::PhantomData<fn() -> C>);

impl<C> Aggregate for Cart<C>
where
    C: fmt::Debug + serde::de::DeserializeOwned + JsonSchema + Send + 'static,
{
    const TYPE: &'static str = "cart";
    const DESCRIPTION: &'static str = "Takes any command.";
    type State = ();
    type Command = C;
    type Event = Event;
    type Rejection = Never;

    fn decide(_: &(), _: C, _: &Context<'_>) -> Result<Vec<Event>, Never> {
        Ok(Vec::new())
    }

    fn evolve(_: &mut (), _: &Event) {}
}

fn validating<A: Aggregate>() -> Result<TypeRegistry, SchemaError> {
    let mut types = TypeRegistry::default();
    types.register::<A>().unwrap();
    types.validate_commands().map(|()| types)
}

#[test]
fn each_constraint_is_enforced_and_its_place_is_named() {
    let types = validating::<Cart<Command>>().unwrap();
    let (line, card) = (
        |quantity: u32| json!({"quantity": quantity}),
        |digits: &str| json!({"by": "Card", "digits": digits}),
    );
    for (field, valid, invalid, within) in [
        ("weight", json!(0.5), json!(0.4), ""),
        ("name", json!("äöü"), json!("abcd"), ""),
        ("name", Value::Null, json!(""), ""),
        ("zip", json!("12"), json!("١٢"), ""),
        ("file", json!("a.b"), json!("ab"), ""),
        ("email", json!("ada@example.com"), json!("ada"), ""),
        ("page", json!("https://example.com/"), json!("a page"), ""),
        ("ip", json!("::1"), json!("1.2.3"), ""),
        ("at", json!("2030-01-01T08:00:00Z"), json!("soon"), ""),
        ("step", json!(10), json!(11), ""),
        ("tags", json!(["a", "b"]), json!(["a", "b", "c"]), ""),
        ("tags", json!([]), json!(["a", "bc"]), "/1"),
        ("set", json!([1, 2]), json!([1, 1]), ""),
        ("line", line(99), line(100), "/quantity"),
        (
            "lines",
            json!({"a/b": line(1)}),
            json!({"a/b": line(0)}),
            "/a~1b/quantity",
        ),
        ("payment", card("1234"), card("123"), "/digits"),
        (
            "then",
            json!({"Fill": line(1)}),
            json!({"Fill": line(0)}),
            "/Fill/quantity",
        ),
    ] {
        let check = |value: &Value, is_effect| {
            let body = json!({field: value}).to_string();
            types.check_command("cart", "Describe", body.as_bytes(), is_effect)
        };
        check(&valid, false).unwrap_or_else(|failure| panic!("{field}: {failure}"));
        check(&invalid, true).unwrap_or_else(|failure| panic!("an effect's {field}: {failure}"));
        let failure = check(&invalid, false).expect_err(field);
        assert_eq!(failure.kind, FailureKind::MalformedBody);
        assert_eq!(
            failure.pointer,
            Some(format!("/{field}{within}")),
            "{failure}"
        );
    }
}

#[test]
fn every_form_of_command_and_of_body_is_checked() {
    let types = validating::<Cart<Command>>().unwrap();
    let check = |name, body: &str| types.check_command("cart", name, body.as_bytes(), false);
    check("Close", "{}").unwrap();
    check("Fill", "\u{feff}{\"quantity\": 9.9e1}").unwrap();
    for body in [r#"{"quantity": 5000}"#, "\u{feff}{\"quantity\": 5e3}"] {
        let detail = check("Fill", body).unwrap_err().detail;
        assert!(detail.contains("must be <=99, but got 5000"), "{detail}");
    }
    assert!(check("Sign", "{}").unwrap_err().detail.contains("name"));
    let long = json!({"zip": "x".repeat(100_000)}).to_string();
    assert!(check("Describe", &long).unwrap_err().detail.len() < 1_000);
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Renamed {
    #[serde(alias = "count")]
    #[schemars(range(max = 9))]
    quantity: u32,
    unit: Option<Unit>,
    #[serde(default)]
    #[schemars(skip)]
    is_free: bool,
}

#[derive(Debug, Deserialize, JsonSchema)]
enum Unit {
    #[serde(alias = "kg")]
    Kilogram,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(tag = "kind")]
enum Wrapping {
    Line(Line),
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(untagged)]
enum Loose {
    Line(Line),
    Any(Value),
}

#[derive(Debug, Deserialize, JsonSchema)]
enum Forms {
    Empty {},
    Any(Value),
    Renamed(Renamed),
    Nested {
        payment: Option<Payment>,
        wrapping: Option<Wrapping>,
        loose: Option<Loose>,
        pair: Option<(u8, Line)>,
        by_number: Option<BTreeMap<u8, Line>>,
        any: Option<Value>,
        then: Option<Box<Forms>>,
    },
    Flat {
        #[serde(flatten)]
        line: Line,
        #[serde(flatten)]
        payment: Option<Payment>,
    },
    Open {
        #[serde(flatten)]
        rest: BTreeMap<String, Line>,
    },
}

#[test]
fn a_field_is_refused_exactly_where_the_schema_does_not_declare_it() {
    let types = validating::<Cart<Forms>>().unwrap();
    let (line, odd) = (json!({"quantity": 1}), json!({"quantity": 1, "x": 1}));
    for (name, body, pointer) in [
        ("Empty", json!({}), ""),
        ("Empty", json!({"a/b": null}), "/a~1b"),
        ("Any", odd.clone(), ""),
        ("Renamed", json!({"count": 9, "unit": "kg"}), ""),
        ("Renamed", json!({"count": 10}), "/quantity"),
        ("Renamed", json!({"count": 1, "is_free": true}), "/is_free"),
        (
            "Nested",
            json!({"payment": {"by": "Card", "digits": "1234"}}),
            "",
        ),
        (
            "Nested",
            json!({"payment": {"by": "Cash", "digits": "1234"}}),
            "/payment/digits",
        ),
        (
            "Nested",
            json!({"wrapping": {"kind": "Line", "quantity": 1}}),
            "",
        ),
        (
            "Nested",
            json!({"wrapping": {"kind": "Line", "quantity": 1, "x": 1}}),
            "/wrapping/x",
        ),
        (
            "Nested",
            json!({"loose": {"x": 1}, "any": odd, "by_number": {"1": line}}),
            "",
        ),
        ("Nested", json!({"pair": [1, odd]}), "/pair/1/x"),
        ("Nested", json!({"by_number": {"1": odd}}), "/by_number/1/x"),
        ("Nested", json!({"then": {"Flat": odd}}), "/then/Flat/x"),
        (
            "Flat",
            json!({"quantity": 1, "by": "Card", "digits": "1234"}),
            "",
        ),
        ("Flat", odd.clone(), "/x"),
        ("Open", json!({"a": line}), ""),
        ("Open", json!({"a": odd}), "/a/x"),
    ] {
        let checked = types.check_command("cart", name, body.to_string().as_bytes(), false);
        let refused = checked.err().map(|failure| failure.pointer.unwrap());
        let expected = Some(pointer).filter(|it| !it.is_empty());
        assert_eq!(refused.as_deref(), expected, "{name} {body}");
    }
    let is_internal = |body: &str| types.has_hidden_field("cart", "Renamed", body.as_bytes());
    assert!(is_internal(r#"{"quantity": 9, "is_free": true}"#));
    assert!(!is_internal(r#"{"quantity": 10, "is_free": true}"#));
}

#[test]
fn a_field_that_serde_would_ignore_is_found_at_any_depth() {
    let types = validating::<Cart<Forms>>().unwrap();
    let unread = |line: Value| {
        let body = json!({"then": {"Nested": {"pair": [1, line]}}}).to_string();
        let find = |which| types.unread_field("cart", "Nested", body.as_bytes(), which);
        [Unread::Any, Unread::Renamed].map(|which| find(which).is_some_and(|it| it == "count"))
    };
    assert_eq!(unread(json!({"quantity": 1})), [false, false]);
    assert_eq!(unread(json!({"quantity": 1, "count": 1})), [true, false]);
    assert_eq!(unread(json!({"count": 1})), [true, true]);
}

#[test]
fn a_schema_that_cannot_be_enforced_is_refused() {
    let refused = validating::<Cart<LooksAhead>>().unwrap_err().to_string();
    assert!(
        refused.contains("`cart`") && refused.contains("(?!admin)"),
        "{refused}"
    );
    let refused = validating::<Cart<RefersToFile>>().unwrap_err().to_string();
    assert!(refused.contains("order.json"), "{refused}");
}

#[test]
fn a_price_is_a_multiple_of_a_cent() {
    let cents = json!({"$ref": "#/$defs/cents"});
    let schema = json!({
        "$defs": {"cents": {"type": "number", "multipleOf": 0.01}},
        "items": {"oneOf": [cents, {"type": "null"}]},
    });
    let schemas = CommandSchemas::of_documents("shop", [("Price".to_owned(), schema)]).unwrap();
    let prices: Value = (-2000..2000).map(|it| f64::from(it) / 100.0).collect();
    assert!(schemas.check_value("Price", &prices).is_ok());
    let refused = schemas.check_value("Price", &json!([19.99, 19.991]));
    assert_eq!(refused.unwrap_err().pointer, "/1");
}
