//! Compares states, which have no `PartialEq`, and whose hash maps and sets list their entries in any order.

use std::fmt::Debug;
use std::mem;

use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Encoding, debug_eq, decode};
use crate::format::state_hash::encode;

/// How many copies of a state must have its encoding. A `HashMap` of two entries passes each probe with a probability of
/// one half.
const ORDER_PROBES: usize = 64;

/// Whether two states are equal, apart from the order within their maps and sets.
pub fn is_same<S: Debug + Serialize>(one: &S, other: &S) -> bool {
    if encode(one, 0).is_ok_and(|one| encode(other, 0).is_ok_and(|other| one == other)) {
        return true;
    }
    // Only `Debug` tells a list from a set, and only the JSON has the fields that `Debug` leaves out.
    let json = |state: &S| serde_json::to_value(state).ok();
    let digest = |state: &S| digest(&format!("{state:?}"));
    debug_eq(&json(one), &json(other)) && digest(one) == digest(other)
}

/// Whether copies of the state list their entries in the same order, so that they have the same hash.
pub(crate) fn has_stable_order<S: DeserializeOwned + Serialize>(state: &S) -> bool {
    let (original, mut stored) = (encode(state, 0).ok(), Vec::new());
    if Encoding::MessagePack.append(&mut stored, state).is_err() {
        return true;
    }
    let mut copies = std::iter::from_fn(|| decode::<S>(&stored).ok()).take(ORDER_PROBES);
    copies.all(|copy| encode(&copy, 0).ok() == original)
}

/// The items between a pair of brackets.
#[derive(Default)]
struct Group {
    is_ordered: bool,
    item: Vec<u8>,
    digest: u64,
}

impl Group {
    fn end_item(&mut self) -> u64 {
        let item = mem::take(&mut self.item);
        self.digest = match self.is_ordered {
            true => xxh3_64_with_seed(&item, self.digest),
            false => self.digest.wrapping_add(xxh3_64_with_seed(&item, 0)),
        };
        self.digest
    }
}

/// A digest of `Debug` output in which the order of items counts, except between braces.
fn digest(text: &str) -> u64 {
    let (mut group, mut enclosing) = (Group::default(), Vec::new());
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        let is_in_word = group.item.last().is_some_and(u8::is_ascii_alphanumeric);
        match byte {
            b'"' | b'\'' if byte == b'"' || !is_in_word => {
                while let Some(quoted) = bytes.next().filter(|it| *it != byte) {
                    group.item.push(quoted);
                    if quoted == b'\\' {
                        group.item.extend(bytes.next());
                    }
                }
                group.item.push(byte);
            }
            b'{' | b'[' | b'(' => {
                enclosing.push(mem::take(&mut group));
                group.is_ordered = byte != b'{';
            }
            b'}' | b']' | b')' if let Some(parent) = enclosing.pop() => {
                let inner = mem::replace(&mut group, parent).end_item();
                group.item.extend(inner.to_le_bytes());
                group.item.push(byte);
            }
            b',' => {
                group.end_item();
            }
            b' ' => {}
            _ => group.item.push(byte),
        }
    }
    group.end_item()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_order_between_braces_is_ignored() {
        for (one, other, is_same) in [
            (
                r#"S { a: {"x": [1], "y": [2]} }"#,
                r#"S { a: {"y": [2], "x": [1]} }"#,
                true,
            ),
            (
                r#"{"\"[", "}", '"', ','}"#,
                r#"{',', '"', "}", "\"["}"#,
                true,
            ),
            (r#"{"x": [1], "y": [2]}"#, r#"{"x": [2], "y": [1]}"#, false),
            ("{[1, 2]}", "{[2, 1]}", false),
            ("{(1, 2)}", "{(2, 1)}", false),
            (r#"{"a, b"}"#, r#"{"b, a"}"#, false),
        ] {
            assert_eq!(digest(one) == digest(other), is_same, "{one}");
        }
    }
}
