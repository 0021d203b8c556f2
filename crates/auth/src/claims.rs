//! Finds a claim in a token's payload.

use serde_json::Value;

/// Looks up a claim by name, treating null as missing. A dot can separate nested keys or be part of a key, as in
/// `https://example.com/roles` and `resource_access.api.shop.roles`.
pub(super) fn find<'v>(claims: &'v Value, name: &str) -> Option<&'v Value> {
    let found = claims.get(name).or_else(|| nested(claims, name));
    found.filter(|value| !value.is_null())
}

/// Resolves a dotted path. Keys may contain dots too, so each split is tried, shortest key first.
fn nested<'v>(object: &'v Value, path: &str) -> Option<&'v Value> {
    let mut dots = path.match_indices('.');
    let deeper = dots.find_map(|(at, _)| nested(object.get(&path[..at])?, &path[at + 1..]));
    deeper.or_else(|| object.get(path))
}
