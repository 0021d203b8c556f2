//! Successive versions of one aggregate type against a shape catalog: which are admitted, and how each reads the
//! others' events.

use std::panic::catch_unwind;

use phalanx_actors::evolution::{first, schema_of};
use phalanx_actors::format::catalog::Catalog;
use phalanx_actors::format::record::{Draft, RecordHead, RecordTrailer, RecordView};
use phalanx_actors::prelude::*;
use phalanx_actors::runtime::shapes::{Installed, ShapeError};
use phalanx_actors::runtime::types::TypeRegistry;
use serde_json::{Value, json};

#[derive(Debug, Deserialize, JsonSchema)]
enum Command {
    Nothing {},
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
enum Rejection {
    #[error("no")]
    Refused,
}

/// Defines an aggregate type. Shape translations are process-wide, so each test needs its own types.
macro_rules! build {
    ($name:ident, $event:ident { $($variants:tt)* } $(, $upcasters:expr)?) => {
        #[derive(Debug)]
        struct $name;

        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
        enum $event { $($variants)* }

        impl Aggregate for $name {
            const TYPE: &'static str = "shop";
            const DESCRIPTION: &'static str = "One build of a shop.";
            type State = ();
            type Command = Command;
            type Event = $event;
            type Rejection = Rejection;

            fn decide(_: &(), _: Command, _: &Context<'_>) -> Result<Vec<$event>, Rejection> {
                Err(Rejection::Refused)
            }

            fn evolve(_: &mut (), _: &$event) {}

            $(fn upcasters() -> Upcasters<$event> { $upcasters })?
        }
    };
}

mod defaults;

/// Admits `A` as a starting node does, and round-trips the catalog through JSON.
fn start<A: Aggregate>(catalog: &mut Catalog) -> Result<Installed, ShapeError> {
    let mut types = TypeRegistry::default();
    types.register::<A>().unwrap();
    let admitted = types.shapes().admit(catalog)?;
    *catalog = serde_json::from_str(&serde_json::to_string(admitted.catalog()).unwrap()).unwrap();
    admitted.install()
}

fn refusal<A: Aggregate>(catalog: &Catalog) -> String {
    start::<A>(&mut catalog.clone()).unwrap_err().to_string()
}

fn store<A: Aggregate>(event: &Value) -> Vec<u8> {
    let head = RecordHead {
        stream: "shop\0a",
        first_sequence: 1,
        event_count: 1,
        time_us: 0,
        command: "",
        key: "",
        fingerprint: [0; 16],
        flags: 0,
        traceparent: "",
    };
    let events = [serde_json::from_value(event.clone()).unwrap()];
    let draft = Draft::of::<A>(&head, schema_of::<A>(), &events, RecordTrailer::default());
    draft.unwrap().finish(1).to_vec()
}

fn read<A: Aggregate>(record: &[u8]) -> Result<Value, String> {
    let read = schema_of::<A>().decode_all(&RecordView::open(record).unwrap());
    Ok(json!(
        read.map_err(|error| error.to_string())?[0].events()[0]
    ))
}

#[test]
fn an_upcaster_reads_every_layout_of_its_version_wherever_the_variant_has_moved() {
    #[derive(Serialize, Deserialize)]
    struct SoldV1 {
        note: Option<String>,
        cents: u32,
    }
    build!(First, A { Closed, Sold { cents: u32 } });
    build!(Second, B { Sold { cents: u32, note: Option<String> }, Closed { #[serde(default)] days: u8 } });
    build!(
        Third,
        C { Opened {}, Closed { #[serde(default)] days: u8 }, Sold { cents: i64, note: String } },
        Upcasters::default().event("Sold", first::<SoldV1>().now(|old| C::Sold {
            cents: old.cents.into(),
            note: old.note.unwrap_or_default(),
        }))
    );
    let catalog = &mut Catalog::default();
    let _first = start::<First>(catalog).unwrap();
    let closed = store::<First>(&json!("Closed"));
    let plain = store::<First>(&json!({"Sold": {"cents": 30}}));
    let _second = start::<Second>(catalog).unwrap();
    let noted = store::<Second>(&json!({"Sold": {"cents": 31, "note": "x"}}));
    assert_eq!(store::<Second>(&json!({"Sold": {"cents": 30}})), plain);
    assert!(read::<First>(&noted).unwrap_err().contains("a newer build"));

    let _third = start::<Third>(catalog).unwrap();
    let sold = |cents: i64, note: &str| json!({"Sold": {"cents": cents, "note": note}});
    assert_eq!(read::<Third>(&plain), Ok(sold(30, "")));
    assert_eq!(read::<Third>(&noted), Ok(sold(31, "x")));
    assert_eq!(read::<Third>(&closed), Ok(json!({"Closed": {"days": 0}})));
    for event in [sold(-1, "y"), json!({"Opened": {}})] {
        let record = store::<Third>(&event);
        assert_eq!(read::<Third>(&record), Ok(event));
        assert!(read::<First>(&record).is_err() && read::<Second>(&record).is_err());
    }
}

#[test]
fn what_was_recorded_must_stay_readable_unless_the_build_is_a_rollback() {
    build!(First, A { Opened {}, Sold { cents: u32 } });
    build!(Second, B { Opened {}, Sold { cents: u32 }, Muted {} });
    build!(Sibling, C { Opened {}, Sold { cents: u32 }, Banned {} });
    build!(Dropped, D { Sold { cents: u32 } });
    build!(Renamed, E { #[serde(alias = "Opened")] Started {}, Sold { cents: u32 }, Muted {} });
    let catalog = &mut Catalog::default();
    drop(start::<First>(catalog).unwrap());
    drop(start::<Second>(catalog).unwrap());
    let recorded = catalog.clone();
    drop(start::<First>(catalog).unwrap());
    drop(start::<Renamed>(catalog).unwrap());
    assert_eq!(*catalog, recorded);
    assert!(
        refusal::<Sibling>(catalog)
            .contains("`Muted`, version 1: this binary's event enum has no such variant")
    );
    assert!(refusal::<Dropped>(catalog).contains("`Opened`"));
}

#[test]
fn accepting_replaces_the_one_shape_that_it_names() {
    build!(First, A { Sold { cents: u32 } });
    build!(Widened, B { Sold { cents: i64 } });
    build!(Accepted, C { Sold { cents: i64 } }, Upcasters::default().accept("Sold", "d319d198"));
    build!(Later, D { Sold { cents: String } }, Upcasters::default().accept("Sold", "d319d198"));
    let catalog = &mut Catalog::default();
    drop(start::<First>(catalog).unwrap());
    let refused = refusal::<Widened>(catalog);
    assert!(
        refused.contains(r#".accept("Sold", "d319d198")"#),
        "{refused}"
    );
    drop(start::<Accepted>(catalog).unwrap());
    drop(start::<Widened>(catalog).unwrap());
    assert!(refusal::<Later>(catalog).contains("stored as i64"));
    assert!(refusal::<First>(catalog).contains("stored as i64"));
}

#[test]
fn fields_that_are_stored_by_name_are_compared_by_their_schema() {
    macro_rules! payment {
        ($name:ident { $($fields:tt)* }) => {
            #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
            #[serde(tag = "kind")]
            enum $name { Cash { holder: Option<String> }, Card { $($fields)* } }
        };
    }
    payment!(Plain { holder: Option<String> });
    payment!(Longer { brand: Option<String>, holder: Option<String> });
    payment!(Other { owner: Option<String> });
    payment!(Stricter { holder: Option<String>, digits: u16 });
    build!(First, A { Opened {}, Paid { by: Plain } });
    build!(Second, B { Paid { by: Longer }, Opened {} });
    build!(Renamed, C { Opened {}, Paid { by: Other } });
    build!(Required, D { Opened {}, Paid { by: Stricter } });
    let paid = |brand: Option<&str>| json!({"Paid": {"by": {"kind": "Card", "holder": "ada", "brand": brand}}});
    let catalog = &mut Catalog::default();
    let _first = start::<First>(catalog).unwrap();
    assert!(refusal::<Renamed>(catalog).contains("stored events have `by.Card.holder`"));
    assert!(
        refusal::<Required>(catalog).contains("`by.Card.digits` is missing from stored events")
    );

    let _second = start::<Second>(catalog).unwrap();
    assert_eq!(read::<Second>(&store::<First>(&paid(None))), Ok(paid(None)));
    let without = read::<First>(&store::<Second>(&paid(None))).unwrap();
    assert_eq!(without["Paid"]["by"]["holder"], "ada");
    let with = store::<Second>(&paid(Some("visa")));
    assert_eq!(read::<Second>(&with), Ok(paid(Some("visa"))));
    assert!(read::<First>(&with).is_err());
}

#[test]
fn two_nodes_of_one_process_cannot_translate_a_type_differently() {
    build!(First, A { Opened {}, Closed {} });
    build!(Second, B { Closed {}, Opened {} });
    let catalog = &mut Catalog::default();
    drop(start::<First>(catalog).unwrap());
    let running = start::<Second>(catalog).unwrap();
    assert!(refusal::<Second>(&Catalog::default()).contains("another node in this process"));
    drop(running);
    drop(start::<Second>(&mut Catalog::default()).unwrap());
}

#[test]
fn the_test_kit_fails_on_an_edit_that_a_node_would_refuse() {
    build!(First, A { Sold { cents: u32 } });
    build!(Widened, B { Sold { cents: i64 } });
    let file = std::env::temp_dir().join(format!("phalanx-shapes-{}.json", std::process::id()));
    let recorded = r#"{"event":"Sold","version":1,"tag":0,"revision":1,"shape":{"struct":[{"names":["cents"],"shape":"u32"}]}}"#;
    // With a BOM and CRLF, as Windows editors write.
    std::fs::write(
        &file,
        format!("\u{feff}{{\"events\": [\r\n{recorded}\r\n]}}\r\n"),
    )
    .unwrap();
    let results = [testkit::shapes::<First>, testkit::shapes::<Widened>].map(|check| {
        let file = file.clone();
        catch_unwind(move || check(file))
    });
    std::fs::remove_file(&file).unwrap();
    let [Ok(()), Err(panic)] = results else {
        panic!("{results:?}");
    };
    let message = panic.downcast::<String>().unwrap();
    assert!(message.contains("`cents` is stored as u32"), "{message}");
}

#[test]
fn a_type_that_is_encoded_alike_but_holds_other_values_is_refused() {
    use std::collections::{BTreeSet, HashSet};
    use std::num::NonZeroU32;

    use jiff::civil::{Date, DateTime};

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
    #[serde(try_from = "String")]
    struct Filled(String);
    impl TryFrom<String> for Filled {
        type Error = &'static str;

        fn try_from(text: String) -> Result<Self, Self::Error> {
            (!text.is_empty()).then_some(Self(text)).ok_or("empty")
        }
    }
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
    #[serde(tag = "kind")]
    enum Tagged<T> {
        Listed { hubs: T },
    }
    /// Changes a field's type and returns the error, if any. With `schemars(skip)`, only the serde shape is compared.
    macro_rules! edit {
        ($(#[$attribute:meta])? $old:ty => $new:ty) => {{
            build!(Old, A { Set { $(#[$attribute])? it: $old } });
            build!(New, B { Set { $(#[$attribute])? it: $new } });
            let catalog = &mut Catalog::default();
            drop(start::<Old>(catalog).unwrap());
            start::<New>(catalog).err().map(|error| error.to_string())
        }};
    }
    for (refusal, words) in [
        (
            edit!(Vec<String> => BTreeSet<String>),
            "`it` is stored as Vec<String>, but the code now declares Set<String>",
        ),
        (edit!(u32 => NonZeroU32), "declares NonZero<u32>"),
        (
            edit!(#[schemars(skip)] String => Timestamp),
            "declares Timestamp",
        ),
        (
            edit!(#[schemars(skip)] DateTime => Date),
            "stored as DateTime, but the code now declares Date",
        ),
        (
            edit!(Option<String> => Option<Filled>),
            "`it` now has a stricter type",
        ),
        (
            edit!(Tagged<Vec<u8>> => Tagged<BTreeSet<u8>>),
            "`it.Listed.hubs` is stored as array",
        ),
    ] {
        let refusal = refusal.unwrap_or_else(|| panic!("admitted: {words}"));
        assert!(refusal.contains(words), "{refusal}");
    }
    assert_eq!(edit!(HashSet<u8> => BTreeSet<u8>), None);
    assert_eq!(edit!(Filled => String), None);
    assert_eq!(edit!(String => std::path::PathBuf), None);
}

#[test]
fn an_event_that_does_not_decode_is_named_with_the_remedy() {
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
    #[serde(try_from = "u32")]
    struct Lucky(u32);
    impl TryFrom<u32> for Lucky {
        type Error = &'static str;

        fn try_from(number: u32) -> Result<Self, Self::Error> {
            (number != 13).then_some(Self(number)).ok_or("unlucky")
        }
    }
    build!(First, A { Seated { row: u32 } });
    build!(Second, B { Seated { row: Lucky } });
    let error = read::<Second>(&store::<First>(&json!({"Seated": {"row": 13}}))).unwrap_err();
    for words in ["`Seated`, version 1", "unlucky", "undo that edit"] {
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn an_untagged_enum_takes_new_variants_only_at_its_end() {
    macro_rules! reading {
        ($name:ident { $($variants:tt)* }) => {
            #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
            #[serde(untagged)]
            enum $name { $($variants)* }
        };
    }
    reading!(Plain { Whole(i64), Exact(f64) });
    reading!(Before { Celsius(f32), Whole(i64), Exact(f64) });
    reading!(Swapped { Exact(f64), Whole(i64) });
    reading!(After { Whole(i64), Exact(f64), Text(String) });
    build!(First, A { Measured { value: Option<Plain> } });
    build!(Inserted, B { Measured { value: Option<Before> } });
    build!(Moved, C { Measured { value: Option<Swapped> } });
    build!(Appended, D { Measured { value: Option<After> } });
    let catalog = &mut Catalog::default();
    let _first = start::<First>(catalog).unwrap();
    for refused in [refusal::<Inserted>(catalog), refusal::<Moved>(catalog)] {
        let words = "`value.(variant 1)` is stored as int64";
        assert!(refused.contains(words), "{refused}");
    }
    let _appended = start::<Appended>(catalog).unwrap();
    let odd = json!({"Measured": {"value": 9_007_199_254_740_993_i64}});
    assert_eq!(read::<Appended>(&store::<First>(&odd)), Ok(odd.clone()));
    assert_eq!(read::<First>(&store::<Appended>(&odd)), Ok(odd));
}

#[test]
fn a_rollback_reads_the_old_variants_of_an_enum_that_is_stored_by_name() {
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
    #[serde(tag = "kind")]
    enum Old {
        Photo { url: String },
    }
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
    #[serde(tag = "kind")]
    enum New {
        Locker { url: String },
        Photo { url: String },
    }
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
    enum Slow {
        Van,
    }
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
    enum Fast {
        Drone,
        Van,
    }
    build!(First, A { Delivered { proof: Old, by: Slow } });
    build!(Second, B { Delivered { proof: New, by: Fast } });
    let catalog = &mut Catalog::default();
    drop(start::<First>(catalog).unwrap());
    let _second = start::<Second>(catalog).unwrap();
    let _rolled_back = start::<First>(catalog).unwrap();
    let event = |kind, by| json!({"Delivered": {"proof": {"kind": kind, "url": "u"}, "by": by}});
    let old = event("Photo", "Van");
    assert_eq!(read::<First>(&store::<Second>(&old)), Ok(old));
    for new in [event("Locker", "Van"), event("Photo", "Drone")] {
        let error = read::<First>(&store::<Second>(&new)).unwrap_err();
        assert!(error.contains("a newer build"), "{error}");
    }
}

#[test]
fn an_upcaster_cannot_read_through_the_edited_enum_that_it_shares_with_current_events() {
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
    #[serde(tag = "kind")]
    enum Noted {
        Signed { note: Option<String> },
    }
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
    #[serde(tag = "kind")]
    enum Edited {
        Signed { memo: Option<String> },
    }
    #[derive(Serialize, Deserialize)]
    struct V1<P> {
        proof: P,
        extra: Value,
    }
    build!(First, A { Delivered { proof: Noted, extra: Value } });
    build!(
        Shared,
        B { Delivered { by: Edited } },
        Upcasters::default().event("Delivered", first::<V1<Edited>>().now(|old| B::Delivered { by: old.proof }))
    );
    build!(
        Unedited,
        C { Delivered { by: Noted } },
        Upcasters::default().event("Delivered", first::<V1<Noted>>().now(|old| C::Delivered { by: old.proof }))
    );
    build!(
        Copied,
        D { Delivered { by: Edited } },
        Upcasters::default().event("Delivered", first::<V1<Noted>>().now(|old| {
            let Noted::Signed { note } = old.proof;
            D::Delivered { by: Edited::Signed { memo: note } }
        }))
    );
    let catalog = &mut Catalog::default();
    let _first = start::<First>(catalog).unwrap();
    let event = json!({"Delivered": {"proof": {"kind": "Signed", "note": "x"}, "extra": 1}});
    let record = store::<First>(&event);
    let refused = refusal::<Shared>(catalog);
    assert!(
        refused.contains("stored events have `proof.Signed.note`"),
        "{refused}"
    );
    drop(start::<Unedited>(&mut catalog.clone()).unwrap());
    let _copied = start::<Copied>(catalog).unwrap();
    assert_eq!(
        read::<Copied>(&record).unwrap()["Delivered"]["by"]["memo"],
        "x"
    );
}
