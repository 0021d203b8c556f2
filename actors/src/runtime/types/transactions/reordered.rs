//! Detects a retried transaction whose command list was reordered.
//!
//! A transaction header stores the list's fingerprint and each item's aggregate. The retry's items are sorted to match
//! the stored order of aggregates, hashed, and compared with that fingerprint.

use super::list::{ListBody, list_items};
use crate::api::names::StreamName;
use crate::format::idempotency::Fingerprint;
use crate::format::variant::{self, json_text};

/// The most orderings to try for items that target the same aggregate. Past this limit, two lists count as equal if
/// they target the same aggregates.
const MAX_ORDERS: u32 = 120;

/// An item's aggregate, and its canonical JSON.
type Item = (StreamName, Vec<u8>);

/// Whether `body` has the same items, in any order, as a stored command list. `name`, `streams` and `fingerprint` come
/// from the stored transaction's header.
pub(crate) fn is_reordered(
    name: &str,
    body: &[u8],
    streams: &[&StreamName],
    fingerprint: &Fingerprint,
) -> bool {
    let Some(mut items) = items_in_order(body, streams) else {
        return false;
    };
    let mut orders = 0;
    any_order(&mut items, 0, &mut |items| {
        let texts: Vec<&[u8]> = items.iter().map(|(_, text)| text.as_slice()).collect();
        let list = [&b"{\"commands\":["[..], &texts.join(&b','), b"]}"].concat();
        orders += 1;
        orders > MAX_ORDERS || fingerprint.matches(&Fingerprint::of_bytes(name, &list))
    })
}

/// Returns the items of the list in `body`, sorted to match the order of `streams`. Returns `None` unless the list has
/// exactly one item for each entry of `streams`.
fn items_in_order(body: &[u8], streams: &[&StreamName]) -> Option<Vec<Item>> {
    let ListBody { commands } = variant::parse_object(body).ok()?;
    let mut rest: Vec<_> = list_items(body).ok()?.into_iter().zip(commands).collect();
    let mut items = Vec::with_capacity(streams.len());
    for &stream in streams {
        let index = rest.iter().position(|(item, _)| item.stream == *stream)?;
        let (item, text) = rest.remove(index);
        items.push((item.stream, json_text::canonical(text.get().as_bytes())?));
    }
    rest.is_empty().then_some(items)
}

/// Tries each ordering of `items[from..]` that only swaps items of the same aggregate. Returns true as soon as
/// `accepts` does.
fn any_order(items: &mut [Item], from: usize, accepts: &mut dyn FnMut(&[Item]) -> bool) -> bool {
    if from == items.len() {
        return accepts(items);
    }
    for other in from..items.len() {
        if items[other].0 == items[from].0 {
            items.swap(from, other);
            if any_order(items, from + 1, accepts) {
                return true;
            }
            items.swap(from, other);
        }
    }
    false
}
