//! Traces the types that domains use, and reads each through its shape.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::Date;
use proptest::prelude::*;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Shape, compare, reader, trace, writer};
use crate::format::codec;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String")]
struct Email(String);

impl TryFrom<String> for Email {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.contains('@').then_some(Self(text)).ok_or("no @")
    }
}

/// Rejects every sample value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
struct Iban(String);

impl TryFrom<String> for Iban {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.starts_with("DE")
            .then_some(Self(text))
            .ok_or("no IBAN")
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Tree {
    Branch { children: Vec<Tree> },
    Pair(Box<Tree>, Option<Box<Tree>>),
    Leaf(i128),
    Empty,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "value")]
enum Payment {
    Cash(u32),
    Card((String, u8)),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Everything {
    at: Timestamp,
    id: Uuid,
    email: Email,
    span: (Date, NonZeroU32, Timestamp, f64),
    limits: BTreeMap<Iban, Option<Option<char>>>,
    tree: Tree,
    wait: Duration,
    payment: Option<Payment>,
    #[serde(default, alias = "remark")]
    note: String,
}

fn everything() -> Everything {
    let pair = Tree::Pair(Tree::Leaf(-1).into(), Some(Tree::Empty.into()));
    Everything {
        at: Timestamp::UNIX_EPOCH,
        id: Uuid::from_u128(7),
        email: Email("ada@example.com".to_owned()),
        span: (Date::MAX, NonZeroU32::MAX, Timestamp::MAX, 0.5),
        limits: [(Iban("DE1".to_owned()), Some(None))].into(),
        tree: Tree::Branch {
            children: vec![pair],
        },
        wait: Duration::from_millis(1500),
        // bincode cannot read a `Payment`.
        payment: None,
        note: "ü".to_owned(),
    }
}

/// Reads an `Old` as a `New`, which must be compatible.
fn read_as<Old, New>(old: &Old) -> New
where
    Old: DeserializeOwned + Serialize,
    New: DeserializeOwned,
{
    let stored = trace::of::<Old>();
    compare::check(&stored, &trace::of::<New>()).unwrap();
    reader::read(&stored, &codec::to_bytes(old).unwrap()).unwrap()
}

fn refusal<Old: DeserializeOwned, New: DeserializeOwned>() -> String {
    let mismatch = compare::check(&trace::of::<Old>(), &trace::of::<New>());
    mismatch.unwrap_err().to_string()
}

#[test]
fn types_that_validate_or_recurse_are_traced_whole() {
    let shape = trace::of::<Everything>();
    assert_eq!(
        shape.to_string(),
        "{ at: Timestamp, id: Uuid, email: String, span: (Date, NonZero<u32>, Timestamp, f64), \
         limits: Map<String, Option<Option<char>>>, tree: an enum, wait: { secs: u64, nanos: u32 }, \
         payment: Option<an adjacently tagged enum>, note|remark: String }"
    );
    assert!(!shape.is_opaque());
    let Shape::Struct(fields) = &shape else {
        unreachable!()
    };
    let defaults = fields.iter().filter(|field| field.has_default);
    assert_eq!(
        defaults.map(|f| f.name()).collect::<Vec<_>>(),
        ["payment", "note|remark"]
    );
    assert_eq!(read_as::<_, Everything>(&everything()), everything());
    let (bytes, mut again) = (codec::to_bytes(&everything()).unwrap(), Vec::new());
    writer::rewrite(&shape, &shape, &bytes, &mut again).unwrap();
    assert_eq!(again, bytes);
    let json = serde_json::to_string(&shape).unwrap();
    assert_eq!(serde_json::from_str::<Shape>(&json).unwrap(), shape);
}

#[test]
fn a_default_is_found_beside_an_adjacently_tagged_enum() {
    #![expect(dead_code, reason = "only their shapes matter")]
    #[derive(Deserialize)]
    struct Old {
        payment: Payment,
    }
    #[derive(Deserialize)]
    struct New {
        payment: Payment,
        #[serde(default)]
        tip: u32,
    }
    compare::check(&trace::of::<Old>(), &trace::of::<New>()).unwrap();
}

#[test]
fn what_hides_its_fields_is_opaque() {
    #[derive(Deserialize)]
    #[expect(dead_code, reason = "only its shape matters")]
    struct Flat {
        #[serde(flatten)]
        rest: Everything,
    }
    assert_eq!(trace::of::<Flat>(), Shape::Any);
    assert_eq!(trace::of::<serde_json::Value>(), Shape::Any);
    let after_a_refused_sample = Shape::Tuple(vec![trace::of::<Iban>(), Shape::Unknown]);
    assert_eq!(trace::of::<(Iban, u8)>(), after_a_refused_sample);
}

mod old {
    use super::*;

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub(super) enum Unit {
        Piece,
        Box { of: u16 },
    }

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub(super) struct Line {
        pub(super) sku: String,
        pub(super) name: String,
        pub(super) unit: Unit,
    }
}

mod new {
    use super::*;

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub(super) enum Unit {
        Box {
            of: u16,
        },
        Litre,
        #[serde(alias = "Piece")]
        Each,
    }

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub(super) struct Sku(pub(super) String);

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub(super) struct Line {
        pub(super) unit: Unit,
        #[serde(default)]
        pub(super) discount: u8,
        #[serde(alias = "name")]
        pub(super) label: String,
        pub(super) sku: Sku,
    }
}

fn as_old(lines: &Vec<new::Line>) -> Option<Vec<old::Line>> {
    let (own, stored) = (trace::of::<Vec<new::Line>>(), trace::of::<Vec<old::Line>>());
    let mut out = Vec::new();
    writer::rewrite(&own, &stored, &codec::to_bytes(lines).unwrap(), &mut out).ok()?;
    Some(codec::from_bytes(&out).unwrap())
}

proptest! {
    #[test]
    fn order_aliases_newtypes_and_defaults_lose_nothing_in_either_direction(
        parts in prop::collection::vec((".*", ".*", prop::option::of(any::<u16>())), 0..4),
    ) {
        let old = parts.iter().map(|(sku, name, of)| old::Line {
            sku: sku.clone(),
            name: name.clone(),
            unit: of.map_or(old::Unit::Piece, |of| old::Unit::Box { of }),
        });
        let new = parts.iter().map(|(sku, name, of)| new::Line {
            unit: of.map_or(new::Unit::Each, |of| new::Unit::Box { of }),
            discount: 0,
            label: name.clone(),
            sku: new::Sku(sku.clone()),
        });
        let (old, new): (Vec<_>, Vec<_>) = (old.collect(), new.collect());
        prop_assert_eq!(&read_as::<_, Vec<new::Line>>(&old), &new);
        prop_assert_eq!(as_old(&new), Some(old));
    }

    #[test]
    fn damaged_bytes_are_an_error_or_a_value_but_no_panic(at in 0..200_usize, byte: u8) {
        let mut bytes = codec::to_bytes(&everything()).unwrap();
        let at = at % bytes.len();
        bytes[at] = byte;
        let shape = trace::of::<Everything>();
        let read = reader::read::<Everything>(&shape, &bytes);
        let native = codec::from_bytes::<Everything>(&bytes);
        prop_assert_eq!(format!("{:?}", read.ok()), format!("{:?}", native.ok()));
    }
}

#[test]
fn a_value_that_uses_what_is_new_does_not_fit_the_old_shape() {
    let line = |unit, discount| new::Line {
        unit,
        discount,
        label: String::new(),
        sku: new::Sku(String::new()),
    };
    assert_eq!(as_old(&vec![line(new::Unit::Litre, 0)]), None);
    assert_eq!(as_old(&vec![line(new::Unit::Each, 5)]), None);
}

#[test]
fn a_refusal_names_the_field() {
    #![expect(dead_code, reason = "only their shapes matter")]
    #[derive(Deserialize)]
    struct Order<L> {
        lines: Vec<L>,
    }
    #[derive(Deserialize)]
    struct Priced<P> {
        price: P,
    }
    #[derive(Deserialize)]
    struct Renamed {
        cost: Option<u32>,
    }
    #[derive(Deserialize)]
    struct Taxed {
        price: u32,
        tax: u32,
    }
    type Old = Order<Priced<u32>>;
    for (refusal, words) in [
        (
            refusal::<Old, Order<Priced<i64>>>(),
            "`lines[].price` is stored as u32, but the code now declares i64",
        ),
        (
            refusal::<Old, Order<Priced<Option<u32>>>>(),
            "declares Option<u32>",
        ),
        (
            refusal::<Old, Order<Renamed>>(),
            "stored events have `lines[].price`, but the code no longer declares it",
        ),
        (
            refusal::<Old, Order<Taxed>>(),
            "`lines[].tax` is missing from stored events",
        ),
        (
            refusal::<new::Unit, old::Unit>(),
            "stored events have `Litre`",
        ),
        (
            refusal::<(old::Line, Iban, u8), (new::Line, Iban, u8)>(),
            "compatibility cannot be checked",
        ),
    ] {
        assert!(refusal.contains(words), "{refusal}");
    }
}
