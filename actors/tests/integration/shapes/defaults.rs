//! Versions of an event that differ in a field's default.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};

use super::*;

macro_rules! types {
    ($($item:item)*) => {$(
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
        $item
    )*};
}

/// Starts one version per field list, twice each. Returns the last version's error, or "".
macro_rules! deploy {
    ($($fields:tt $(with $upcasters:expr)?),+ $(,)?) => {{
        let catalog = &mut Catalog::default();
        let [earlier @ .., last] = [$({
            build!(Build, Event { Sold $fields } $(, $upcasters)?);
            outcome::<Build>(catalog)
        }),+];
        assert_eq!(earlier.concat(), "");
        last
    }};
}

fn outcome<A: Aggregate>(catalog: &mut Catalog) -> String {
    if let Err(error) = start::<A>(catalog) {
        return error.to_string();
    }
    let recorded = catalog.clone();
    drop(start::<A>(catalog).unwrap());
    assert_eq!(*catalog, recorded);
    String::new()
}

#[track_caller]
fn assert_says(refusal: &str, words: &str) {
    assert!(refusal.contains(words), "{refusal:?}");
}

fn number<const N: u32>() -> u32 {
    N
}

fn is<const N: u32>(value: &u32) -> bool {
    *value == N
}

types! {
    struct Plain { cents: u32 }
    struct Fee<const N: u32> { cents: u32, #[serde(default = "number::<N>")] fee: u32 }
}

/// The catalog as release 0.3.0 writes it.
fn without_defaults(catalog: &Catalog) -> Value {
    let mut json = json!(catalog);
    for layout in json["shop"]["events"].as_array_mut().unwrap() {
        layout.as_object_mut().unwrap().remove("defaults");
    }
    json
}

#[test]
fn an_explicit_zero_is_not_read_as_a_later_default_unless_that_is_accepted() {
    build!(First, A { Sold(Plain) });
    build!(Free, B { Sold(Fee<0>) });
    build!(Dear, C { Sold(Fee<50>) });
    build!(Accepted, D { Sold(Fee<50>) }, Upcasters::default().accept("Sold", "854c402b"));
    build!(Later, E { Sold(Fee<60>) }, Upcasters::default().accept("Sold", "854c402b"));
    let sold = |fee: u32| json!({"Sold": {"cents": 3, "fee": fee}});
    let catalog = &mut Catalog::default();
    let _first = start::<First>(catalog).unwrap();
    let _free = start::<Free>(catalog).unwrap();
    let record = store::<Free>(&sold(0));
    assert!(read::<First>(&record).is_ok());
    let refused = outcome::<Dear>(catalog);
    assert_says(&refused, "`fee` was 0, but in this binary it is 50");
    assert_says(&refused, r#".accept("Sold", "854c402b")"#);

    let stale = catalog.clone();
    let _accepted = start::<Accepted>(catalog).unwrap();
    assert_eq!(read::<Accepted>(&record), Ok(sold(50)));
    catalog.extend(&stale);
    assert_eq!(outcome::<Dear>(catalog), "");
    assert_says(&outcome::<Later>(catalog), "`fee` was 50");
}

#[test]
fn a_default_that_no_event_needs_may_change() {
    assert_eq!(deploy!((Fee<0>), (Fee<50>)), "");
    assert_eq!(
        deploy!({}, { it: Option<Fee<0>> }, { it: Option<Fee<50>> }),
        ""
    );
}

#[test]
fn a_changed_default_is_refused_in_nested_types() {
    types! {
        enum External<T> { Other, One(u8, T) }
        #[serde(tag = "kind")]
        enum Internal<T> { Other, One { of: T } }
        #[serde(tag = "kind", content = "value")]
        enum Adjacent<T> { Other, One(T) }
        #[serde(untagged)]
        enum Untagged<T> { Other(u8), One(T) }
        struct Flat<T> { #[serde(flatten)] rest: T }
        struct Tree<T> { children: Vec<Tree<T>>, leaf: T }
        struct Unsampled<T> { by: Internal<u8>, of: BTreeMap<u8, T> }
    }
    macro_rules! within {
        ($($outer:ident)*) => {$(
            let refused = deploy!({ it: $outer<Plain> }, { it: $outer<Fee<0>> }, { it: $outer<Fee<50>> });
            assert!(refused.contains(".fee` was 0"), "{}: {refused}", stringify!($outer));
        )*};
    }
    within!(Option Vec External Internal Adjacent Untagged Flat Tree Unsampled);
}

#[test]
fn the_defaults_of_options_containers_and_enums_are_compared() {
    fn some() -> Option<u32> {
        Some(0)
    }
    types! {
        #[serde(default)]
        #[derive(Default)]
        struct Free { cents: u32, fee: u32 }
        #[serde(default)]
        struct Dear { cents: u32, fee: u32 }
        #[derive(Default)]
        enum Slow { #[default] Van, Drone }
        #[derive(Default)]
        enum Fast { #[default] Drone, Van }
    }
    impl Default for Dear {
        fn default() -> Self {
            Self { cents: 0, fee: 50 }
        }
    }
    let refused =
        deploy!({}, { fee: Option<u32> }, { #[serde(default = "some")] fee: Option<u32> });
    assert_says(&refused, "`fee` was null");
    assert_says(&deploy!((Plain), (Free), (Dear)), "`fee` was 0");
    let refused = deploy!({}, { #[serde(default)] by: Slow }, { #[serde(default)] by: Fast });
    assert_says(&refused, r#"`by` was "Van""#);
}

#[test]
fn a_default_is_followed_through_renames_new_fields_and_rollbacks() {
    types! {
        #[derive(Default)]
        enum Old { #[default] Van }
        #[derive(Default)]
        enum New { Drone, #[default] #[serde(alias = "Van")] Truck }
        #[derive(Default)]
        struct Short { by: Old }
        struct Long<const N: u32> { #[serde(alias = "by")] with: New, #[serde(default)] fee: u32 }
    }
    impl<const N: u32> Default for Long<N> {
        fn default() -> Self {
            Self {
                with: New::Truck,
                fee: N,
            }
        }
    }
    let refused = deploy!(
        {},
        { #[serde(default)] terms: Short },
        { #[serde(default, alias = "terms")] deal: Long<0> },
        { #[serde(default)] terms: Short },
        { #[serde(default, alias = "terms")] deal: Long<50> },
    );
    assert_says(&refused, "`terms` was {");
}

#[test]
fn a_field_that_is_omitted_when_written_keeps_its_default() {
    types! {
        struct Sparse<const N: u32> {
            cents: u32,
            #[serde(default = "number::<N>", skip_serializing_if = "is::<N>")]
            fee: u32,
        }
        struct Flat<T> { #[serde(flatten)] rest: T }
    }
    assert_says(&deploy!((Sparse<0>), (Fee<0>), (Fee<50>)), "`fee` was 0");
    assert_says(&deploy!((Sparse<7>), (Sparse<50>)), "`fee` was 7");
    assert_says(
        &deploy!((Sparse<0>), { cents: u32, fee: u32 }),
        "it is missing",
    );
    assert_says(&deploy!((Flat<Sparse<0>>), (Flat<Fee<50>>)), "`fee` was");
    assert_eq!(
        deploy!((Flat<Sparse<0>>), (Flat<Fee<0>>), (Flat<Sparse<0>>)),
        ""
    );
}

#[test]
fn a_new_version_may_have_another_default_but_its_upcaster_may_not() {
    type Lines<T> = (BTreeMap<String, Vec<T>>, Timestamp);
    fn from<const N: u32, E: 'static>() -> Upcasters<E> {
        let history = first::<Lines<Fee<N>>>().now(|_| Upcast::<E>::Dropped("unused"));
        Upcasters::default().event("Sold", history)
    }
    let refused = deploy!(
        (Lines<Plain>),
        (Lines<Fee<0>>),
        (Lines<Fee<50>>) with from::<0, _>(),
        (Lines<Fee<50>>) with from::<50, _>(),
    );
    assert_says(&refused, "version 1: the default of `0[][].fee` was 0");
}

#[test]
fn defaults_from_a_clock_refuse_no_restart() {
    static DAYS: AtomicI64 = AtomicI64::new(0);
    fn seconds() -> i64 {
        Timestamp::now().as_second() + DAYS.load(Ordering::Relaxed) * 86_400
    }
    fn today() -> String {
        Timestamp::from_second(seconds())
            .unwrap()
            .strftime("%F")
            .to_string()
    }
    build!(First, A { Sold {} });
    build!(Second, B { Sold {
        #[serde(default = "Timestamp::now")] at: Timestamp,
        #[serde(default = "seconds")] second: i64,
        #[serde(default = "today")] day: String,
    } });
    let catalog = &mut Catalog::default();
    assert_eq!(outcome::<First>(catalog) + &outcome::<Second>(catalog), "");
    DAYS.store(1, Ordering::Relaxed);
    assert_eq!(outcome::<Second>(catalog), "");
}

#[test]
fn a_value_is_never_left_to_an_unstable_default() {
    static CALLS: AtomicI64 = AtomicI64::new(0);
    fn coin() -> bool {
        CALLS.fetch_add(1, Ordering::Relaxed) % 5 == 0
    }
    build!(First, A { Sold {} });
    build!(Second, B { Sold { #[serde(default = "coin")] won: bool } });
    let catalog = &mut Catalog::default();
    assert_eq!(outcome::<First>(catalog) + &outcome::<Second>(catalog), "");
    let _second = start::<Second>(catalog).unwrap();
    let lost = json!({"Sold": {"won": false}});
    for record in [store::<Second>(&lost), store::<Second>(&lost)] {
        for _ in 0..5 {
            assert_eq!(read::<Second>(&record), Ok(lost.clone()));
        }
    }
    let refused =
        deploy!({}, { #[serde(default)] won: bool }, { #[serde(default = "coin")] won: bool });
    assert_says(&refused, "`won` was false");
}

#[test]
fn a_catalog_without_defaults_gets_those_of_the_next_build_or_of_a_copy() {
    build!(First, A { Sold(Plain) });
    build!(Free, B { Sold(Fee<0>) });
    build!(Dear, C { Sold(Fee<50>) });
    let copy = &mut Catalog::default();
    assert_eq!(outcome::<First>(copy) + &outcome::<Free>(copy), "");
    let mut released: Catalog = serde_json::from_value(without_defaults(copy)).unwrap();
    let upgraded = &mut released.clone();
    assert_eq!(outcome::<Free>(upgraded), "");
    assert_eq!(upgraded, copy);
    released.extend(copy);
    assert_says(&outcome::<Dear>(&mut released), "`fee` was 0");
}

#[test]
fn the_test_kit_adds_defaults_to_a_file_but_does_not_demand_them() {
    build!(First, A { Sold(Plain) });
    build!(Free, B { Sold(Fee<0>) });
    build!(Dear, C { Sold(Fee<50>) });
    // The test runs itself in a child process to set `CI`.
    if let Some(file) = std::env::var_os("SHAPES_FILE") {
        return testkit::shapes::<Free>(file);
    }
    let catalog = &mut Catalog::default();
    assert_eq!(outcome::<First>(catalog) + &outcome::<Free>(catalog), "");
    let file = std::env::temp_dir().join(format!("phalanx-defaults-{}.json", std::process::id()));
    let released = json!({"events": without_defaults(catalog)["shop"]["events"]}).to_string();
    std::fs::write(&file, &released).unwrap();
    let run = |ci| {
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        child.arg("the_test_kit_adds_defaults");
        let output = child
            .env("SHAPES_FILE", &file)
            .env("CI", ci)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        std::fs::read_to_string(&file).unwrap()
    };
    assert_eq!(run("1"), released);
    let written = run("");
    let refused = catch_unwind(|| testkit::shapes::<Dear>(&file));
    std::fs::remove_file(&file).unwrap();
    assert_says(&written, r#""defaults":{"fee":{"value":0}}"#);
    assert_says(
        &refused.unwrap_err().downcast::<String>().unwrap(),
        "`fee` was 0",
    );
}
