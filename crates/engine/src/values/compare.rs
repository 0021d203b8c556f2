//! Skips the entries that two sealed values share, for `runtime/changes.js`. That file compares the others again, so
//! these functions may miss a shared entry, such as an equal string in another allocation.

use rquickjs::{Array, Atom, Object, Result, String, Value};

/// The keys of `value` under which `other` may hold something else.
pub(super) fn changed_keys<'js>(
    value: Object<'js>,
    other: Object<'js>,
) -> Result<Vec<String<'js>>> {
    let mut changed = Vec::new();
    for key in value.keys::<Atom<'js>>() {
        let key = key?;
        if value.get::<_, Value<'js>>(key.clone())? != other.get::<_, Value<'js>>(key.clone())? {
            changed.push(key.to_js_string()?);
        }
    }
    Ok(changed)
}

/// The start and the end of the items of `value` that lie between the prefix and the suffix which it shares with `other`.
pub(super) fn changed_range<'js>(value: Array<'js>, other: Array<'js>) -> Result<Vec<usize>> {
    let is_shared = |ours: usize, theirs: usize| {
        Result::Ok(value.get::<Value<'js>>(ours)? == other.get::<Value<'js>>(theirs)?)
    };
    let (mut start, mut end, mut other_end) = (0, value.len(), other.len());
    while start < end.min(other_end) && is_shared(start, start)? {
        start += 1;
    }
    while start < end.min(other_end) && is_shared(end - 1, other_end - 1)? {
        (end, other_end) = (end - 1, other_end - 1);
    }
    Ok(vec![start, end])
}
