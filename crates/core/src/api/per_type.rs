//! Values that are derived from a Rust type once, and kept for the life of the process.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;

use parking_lot::RwLock;

type Cached = &'static (dyn Any + Send + Sync);

static VALUES: RwLock<BTreeMap<(TypeId, TypeId), Cached>> = RwLock::new(BTreeMap::new());

/// The one `V` that belongs to the type `T`. The first call makes it.
pub fn cached<T: 'static, V: Any + Send + Sync>(make: impl FnOnce() -> V) -> &'static V {
    let key = (TypeId::of::<T>(), TypeId::of::<V>());
    let known = VALUES.read().get(&key).copied();
    let value = known.unwrap_or_else(|| {
        // `make` runs without the lock, since it may ask for other values. If two threads race, one value goes unused.
        let made: Cached = Box::leak(Box::new(make()));
        *VALUES.write().entry(key).or_insert(made)
    });
    value
        .downcast_ref()
        .expect("the key names the value's type")
}
