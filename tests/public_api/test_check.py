"""Tests check.py on a small crate: breaking changes, compatible changes, and which items are recorded."""

import json
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

from check import HERE, additions, problems, read, write
from listing import FORMAT_VERSION, Api, Json

OPEN = "#[non_exhaustive]"
HIDDEN = "#[doc(hidden)]"

# The released code, the changed code, and the one thing that is reported.
BREAKS = {
    "new_field": ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, pub b: u8 }", "S: gained `field b: u8`"),
    "private_field": ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, b: u8 }", "S: lost `exhaustive`"),
    "field_type": ("pub struct S { pub a: u8 }", "pub struct S { pub a: u16 }", "S: lost `field a: u8`"),
    "new_variant": ("pub enum E { A }", "pub enum E { A, B }", "E: gained `variant B`"),
    "variant_field": (f"{OPEN} pub enum E {{ A(u8) }}", f"{OPEN} pub enum E {{ A(u8, u8) }}", "`variant A (0: u8)`"),
    "parameter_type": ("pub fn f(_: Vec<u8>) {}", "pub fn f(_: Vec<u16>) {}", "f: lost `fn(Vec<u8>)`"),
    "return_type": (
        "pub struct S; impl S { pub fn f(&self) -> u8 { 0 } }",
        "pub struct S; impl S { pub fn f(&self) -> u16 { 0 } }",
        "S: lost `fn f(&self) -> u8`",
    ),
    "new_bound": ("pub fn f<T>(_: T) {}", "pub fn f<T: Send>(_: T) {}", "f: lost `fn<T>(T)`"),
    "removed_item": ("pub fn f() {}", "", "f: removed"),
    "hidden_item": (f"{HIDDEN} pub mod m {{ pub fn f() {{}} }}", f"{HIDDEN} pub mod m {{}}", "m::f: removed"),
    "removed_alias": (f"pub fn f() {{}} {HIDDEN} pub use self::f as g;", "pub fn f() {}", "removed_alias::g`"),
    "required_method": ("pub trait T {}", "pub trait T { fn f(&self); }", "T: gained `required f`"),
    "lost_default": ("pub trait T { fn f(&self) {} }", "pub trait T { fn f(&self); }", "T: gained `required f`"),
    "supertrait": ("pub trait T {}", "pub trait T: Send {}", "T: lost `supertraits none`"),
    "lost_impl": ("#[derive(Clone)] pub struct S;", "pub struct S;", "S: lost `impl Clone`"),
    "lost_sync": ("pub struct S(u8);", "pub struct S(std::cell::Cell<u8>);", "S: lost `impl Sync`"),
    "unnameable_type": (
        "mod m { pub struct Unnamed(pub u8); } pub fn f(_: m::Unnamed) {}",
        "mod m { pub struct Unnamed(pub u16); } pub fn f(_: m::Unnamed) {}",
        "Unnamed: lost `field 0: u8`",
    ),
    "exhaustive_struct": ("", "pub struct S { pub a: u8 }", "S: needs #[non_exhaustive]"),
    "hidden_variant": ("pub enum E { A }", f"pub enum E {{ A, {HIDDEN} B }}", "E: gained `variant B`"),
    "exhaustive_enum": ("", "pub enum E { A }", "E: needs #[non_exhaustive]"),
}

COMPATIBLE = {
    "open_struct": (f"{OPEN} pub struct S {{ pub a: u8 }}", f"{OPEN} pub struct S {{ pub a: u8, pub b: u8 }}"),
    "open_enum": (f"{OPEN} pub enum E {{ A }}", f"{OPEN} pub enum E {{ A, B }}"),
    "private_fields": ("pub struct S { a: u8 }", "pub struct S { b: u16, pub c: u8 }"),
    "new_items": ("", f"pub fn f() {{}} pub struct Private(u8); {OPEN} pub struct Open;"),
    "never_offered": ("", f"{HIDDEN} pub enum E {{ A }} {HIDDEN} pub mod m {{ pub struct S; }}"),
    "defaults": ("pub trait T { fn f(&self); }", "pub trait T { fn f(&self) {} fn g(&self) {} }"),
    "spelling": ("pub fn f<T: Send + Sync>(a: T) {}", "pub const fn f<T>(b: T) where T: Sync + Send {}"),
    "moved": (
        "pub mod old { pub struct Old; } pub fn f(_: old::Old) {}",
        "pub struct New; pub mod old { pub use super::New as Old; } pub fn f(_: New) {}",
    ),
}

# Names with "kept" must be recorded, and names with "secret" must not. The last release had only RELEASED_HIDDEN.
RELEASED_HIDDEN = "#[doc(hidden)] pub mod old { pub struct KeptOld; impl KeptOld { pub fn kept_old() {} } }"
PARTLY_HIDDEN = """
    impl old::KeptOld { pub fn secret_of_old() {} }
    #[doc(hidden)] pub fn secret_function() {}
    #[doc(hidden)] pub use self::KeptStruct as SecretAlias;
    #[doc(hidden)] pub use self::private::*;
    pub use self::{inner::KeptExport, secret_function as secret_export};
    mod private { pub struct SecretGlobbed; }
    #[doc(hidden)] pub mod inner {
        pub struct SecretType;
        pub trait SecretTrait {}
        pub struct KeptExport;
        pub struct KeptResult { pub kept_in_result: u8 }
    }
    pub enum KeptEnum { KeptVariant, #[doc(hidden)] SecretVariant }
    pub trait KeptTrait { fn kept_required(); #[doc(hidden)] fn secret_provided() {} }
    pub struct KeptStruct { pub kept_field: u8, #[doc(hidden)] pub secret_field: inner::SecretType }
    impl KeptStruct {
        pub fn kept_method() -> inner::KeptResult { todo!() }
        #[doc(hidden)] pub fn secret_method(_: inner::SecretType) {}
    }
    #[doc(hidden)] impl KeptStruct { pub fn secret_in_impl() {} }
    impl inner::SecretTrait for KeptStruct {}
    impl KeptTrait for inner::SecretType { fn kept_required() {} }
"""

# `layer` is a private module at first, and then a crate.
LAYER = """
    mod private { pub struct Unnamed(pub u8); }
    pub struct Lower(pub private::Unnamed);
    pub trait Port {}
    pub struct Internal;
    impl Port for Internal {}
"""
FACADE = """
    pub use layer::{Lower, Port};
    pub struct Upper;
    pub trait Extension {}
    impl Port for Upper {}
    impl Extension for Lower {}
    impl From<&Lower> for Upper { fn from(_: &Lower) -> Self { Self } }
"""


def document_file(source: Path, code: str, *flags: str) -> Json:
    source.write_text(code)
    subprocess.run([HERE / "rustdoc", "--edition=2024", "--out-dir", source.parent, source, *flags], check=True)
    doc = json.loads(source.with_suffix(".json").read_bytes())
    if doc["format_version"] != FORMAT_VERSION:
        raise unittest.SkipTest("another version of rustdoc's JSON, which check.py reports")
    return doc


def document(modules: dict[str, str]) -> Json:
    with tempfile.TemporaryDirectory() as directory:
        crate = "".join(f"pub mod {name} {{ {code} }}\n" for name, code in modules.items())
        return document_file(Path(directory, "sample.rs"), crate)


def compare(cases: dict[str, tuple[str, str]], accepted: set[str]) -> list[str]:
    released = Api([document({name: case[0] for name, case in cases.items()})])
    changed = Api([document({name: case[1] for name, case in cases.items()})])
    return problems({"1.0.0": read(write(released.listing()))}, changed, accepted)


class Check(unittest.TestCase):
    def test_each_break_is_reported(self) -> None:
        found = compare({name: case[:2] for name, case in BREAKS.items()}, set())
        for name, (_, _, expected) in BREAKS.items():
            with self.subTest(name):
                place = "_" if name == "unnameable_type" else name
                lines = [line for line in found if f" sample::{place}::" in line]
                self.assertEqual([line[-len(expected) :] for line in lines], [expected], lines)

    def test_compatible_changes_pass(self) -> None:
        self.assertEqual(compare(COMPATIBLE, set()), [])

    def test_an_accepted_break_passes_and_a_stale_one_fails(self) -> None:
        accepted = {"1.0.0 sample::m::f: removed", "1.0.0 sample::m::g: removed"}
        found = compare({"m": ("pub fn f() {} pub fn g() {}", "pub fn g() {}")}, accepted)
        self.assertEqual(found, ["accepted, but no longer found: 1.0.0 sample::m::g: removed"])

    def test_a_record_leaves_out_only_what_was_always_hidden(self) -> None:
        released = Api([document({"m": RELEASED_HIDDEN})]).listing()
        code = RELEASED_HIDDEN + PARTLY_HIDDEN
        api = Api([document({"m": code})])
        record = api.offered(released)
        self.assertEqual(
            set(re.findall(r"(?i)(?:kept|secret)\w+", write(record))), set(re.findall(r"(?i)kept\w+", code))
        )
        self.assertEqual(problems({"1.0.0": released, "2.0.0": record}, api, set()), [])

    def test_additions_are_the_new_items_and_members_that_are_offered(self) -> None:
        released = Api([document({"m": "pub struct S;"})]).offered({})
        api = Api([document({"m": f"pub struct S; impl S {{ pub fn f() {{}} {HIDDEN} pub fn g() {{}} }}", "n": ""})])
        self.assertEqual(additions(released, api), {"sample::m::S": {"fn f()"}, "sample::n": {"module"}})

    def test_moving_a_private_module_into_a_layer_changes_no_record(self) -> None:
        with tempfile.TemporaryDirectory() as directory:
            facade, layer, compiled = (Path(directory, name) for name in ("sample.rs", "layer.rs", "liblayer.rmeta"))
            whole = Api([document_file(facade, f"mod layer {{ {LAYER} }} {FACADE}")])
            layers = [document_file(layer, LAYER)]
            subprocess.run(["rustc", "--crate-type=lib", f"--emit=metadata={compiled}", layer], check=True)
            split = Api([document_file(facade, FACADE, f"--extern=layer={compiled}")], layers)
        self.assertIn("sample::_::Unnamed", split.offered({}))
        self.assertEqual(write(split.offered({})), write(whole.offered({})))


if __name__ == "__main__":
    unittest.main()
