//! Interns names from modules, because the public types require `&'static str`.

use std::collections::BTreeSet;

use parking_lot::RwLock;

/// Each distinct name or description is kept until the process ends.
pub(super) fn intern(text: &str) -> &'static str {
    static KEPT: RwLock<BTreeSet<&'static str>> = RwLock::new(BTreeSet::new());
    if let Some(kept) = KEPT.read().get(text) {
        return kept;
    }
    let mut all = KEPT.write();
    let kept = (all.get(text).copied()).unwrap_or_else(|| Box::leak(text.into()));
    all.insert(kept);
    kept
}
