"""Shows on a small crate that the check reports each kind of break, and no compatible change."""

import json
import subprocess
import tempfile
import unittest
from pathlib import Path

from check import HERE, problems, read, write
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
    "exhaustive_enum": ("", "pub enum E { A }", "E: needs #[non_exhaustive]"),
}

COMPATIBLE = {
    "open_struct": (f"{OPEN} pub struct S {{ pub a: u8 }}", f"{OPEN} pub struct S {{ pub a: u8, pub b: u8 }}"),
    "open_enum": (f"{OPEN} pub enum E {{ A }}", f"{OPEN} pub enum E {{ A, B }}"),
    "private_fields": ("pub struct S { a: u8 }", "pub struct S { b: u16, pub c: u8 }"),
    "new_items": ("", f"pub fn f() {{}} pub struct Private(u8); {OPEN} pub struct Open;"),
    "defaults": ("pub trait T { fn f(&self); }", "pub trait T { fn f(&self) {} fn g(&self) {} }"),
    "spelling": ("pub fn f<T: Send + Sync>(a: T) {}", "pub const fn f<T>(b: T) where T: Sync + Send {}"),
    "moved": (
        "pub mod old { pub struct Old; } pub fn f(_: old::Old) {}",
        "pub struct New; pub mod old { pub use super::New as Old; } pub fn f(_: New) {}",
    ),
}


def document(modules: dict[str, str]) -> Json:
    with tempfile.TemporaryDirectory() as directory:
        source = Path(directory, "sample.rs")
        source.write_text("".join(f"pub mod {name} {{ {code} }}\n" for name, code in modules.items()))
        subprocess.run([HERE / "rustdoc", "--edition=2024", "--out-dir", directory, source], check=True)
        doc = json.loads(source.with_suffix(".json").read_bytes())
    if doc["format_version"] != FORMAT_VERSION:
        raise unittest.SkipTest("another version of rustdoc's JSON, which check.py reports")
    return doc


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


if __name__ == "__main__":
    unittest.main()
