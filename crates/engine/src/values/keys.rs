//! Caches property keys, so that common ones are converted only once.

use std::cell::{Ref, RefCell};
use std::hash::{Hash as _, Hasher};

use rquickjs::{Atom, CString, Utf8};

use super::{Attempt, NeedsFallback};

const SLOTS: usize = 512;
/// Longer keys are not cached, so that the cache keeps little of the JavaScript heap alive.
const MAX_KEY_BYTES: usize = 256;

pub(super) struct Key<'js> {
    atom: Atom<'js>,
    pub(super) text: CString<'js, Utf8>,
    pub(super) needs_escapes: bool,
}

/// A direct-mapped cache.
pub(super) struct Keys<'js>(Box<[RefCell<Option<Key<'js>>>; SLOTS]>);

impl<'js> Keys<'js> {
    pub(super) fn new() -> Self {
        Self(Box::new([const { RefCell::new(None) }; SLOTS]))
    }

    fn slot(&self, atom: &Atom<'js>) -> &RefCell<Option<Key<'js>>> {
        let mut number = AtomNumber(0);
        atom.hash(&mut number);
        &self.0[number.0 as usize % SLOTS]
    }

    fn contains(&self, atom: &Atom<'js>) -> bool {
        matches!(&*self.slot(atom).borrow(), Some(key) if key.atom == *atom)
    }

    /// Returns the key's cache entry, and creates it on a miss. Fails for symbols, malformed strings and keys
    /// over `MAX_KEY_BYTES`. Drop the result before calling `get` again, which may replace the entry.
    pub(super) fn get(&self, atom: &Atom<'js>) -> Attempt<Ref<'_, Key<'js>>> {
        let slot = self.slot(atom);
        if !self.contains(atom) {
            let text = atom.to_value()?.into_string().ok_or(NeedsFallback)?;
            let text = text.to_cstring()?.validate()?;
            if text.len() > MAX_KEY_BYTES {
                return Err(NeedsFallback);
            }
            slot.replace(Some(Key {
                atom: atom.clone(),
                needs_escapes: needs_escapes(&text),
                text,
            }));
        }
        Ref::filter_map(slot.borrow(), Option::as_ref).map_err(|_| NeedsFallback)
    }
}

pub(super) fn needs_escapes(text: &str) -> bool {
    text.bytes().any(|it| matches!(it, ..b' ' | b'"' | b'\\'))
}

/// Extracts an atom's number, which only `Hash` exposes.
struct AtomNumber(u32);

impl Hasher for AtomNumber {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.try_into().map_or(0, u32::from_ne_bytes);
    }

    fn finish(&self) -> u64 {
        self.0.into()
    }
}
