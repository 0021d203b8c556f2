//! Parses, seals (checks and freezes), compares, copies and serializes JSON in Rust. In JavaScript, this would dominate
//! a call's time.
//!
//! Invariant: each result equals that of the JavaScript implementation, which the SDK runs. Unusual values and
//! all errors fall back to that implementation.

mod compare;
mod copy;
mod descriptor;
mod keys;
mod raw;
mod read;
mod seal;
#[cfg(test)]
mod tests;
mod write;

use std::cell::Cell;
use std::rc::Rc;

use rquickjs::{Array, Ctx, Error, Function, Object, Result, Value};

use self::keys::Keys;
use self::raw::PrivateField;

/// `Number.MAX_SAFE_INTEGER`.
const MAX_SAFE_INTEGER: f64 = 9_007_199_254_740_991.0;
/// The maximum nesting depth of a value, which also bounds the recursion here. Must match `MAX_DEPTH` in
/// `runtime/json.js`.
const MAX_DEPTH: usize = 100;

/// The heap size of an empty sealed object. All these weights must match `runtime/weight.js`.
const OBJECT_BYTES: usize = 128;
/// The heap per property or element.
const ENTRY_BYTES: usize = 32;

/// An upper bound on a string's heap size.
fn string_bytes(length: usize) -> usize {
    32 + 2 * length
}

/// Less than a string's size, because objects often share their keys.
fn key_bytes(length: usize) -> usize {
    16 + 2 * length
}

/// A value's size. It is stored on each sealed (checked and frozen) object, so that the object need not
/// be traversed again.
#[derive(Clone, Copy, Default)]
struct Size {
    /// Estimated heap usage.
    bytes: usize,
    /// The nesting depth.
    height: u8,
}

impl Size {
    fn flat(bytes: usize) -> Self {
        Self { bytes, height: 0 }
    }

    #[inline(always)]
    fn add_entry(&mut self, entry: Self) {
        // The sum can overflow, so saturate. An object is counted once per reference to it, so a state's
        // estimated size can double with each event.
        self.bytes = (self.bytes.saturating_add(entry.bytes)).saturating_add(ENTRY_BYTES);
        self.height = self.height.max(entry.height);
    }

    /// Packs `bytes` and `height` into one integer that an `f64` holds exactly. Storing them in two fields
    /// would enlarge every JavaScript object that is sealed.
    fn to_mark(self) -> f64 {
        let bytes = (self.bytes as u64).min(MAX_SAFE_INTEGER as u64 >> u8::BITS);
        ((bytes << u8::BITS) | u64::from(self.height)) as f64
    }

    fn from_mark(mark: f64) -> Self {
        let mark = mark as u64;
        Self {
            bytes: (mark >> u8::BITS) as usize,
            height: mark as u8,
        }
    }
}

type SizedValue<'js> = (Value<'js>, Size);

/// The Rust implementation cannot handle a value. The caller falls back to JavaScript, which also reproduces any error.
struct NeedsFallback;

impl From<Error> for NeedsFallback {
    fn from(_: Error) -> Self {
        Self
    }
}

type Attempt<T> = std::result::Result<T, NeedsFallback>;

/// The state shared by the Rust implementations of `read`, `seal`, `copyRow` and `write`. The `Function`
/// fields are JavaScript helpers from `runtime/native.js`.
struct Values<'js> {
    ctx: Ctx<'js>,
    keys: Keys<'js>,
    object_prototype: Option<Object<'js>>,
    array_prototype: Option<Object<'js>>,
    array_iterator: Value<'js>,
    is_well_formed: Function<'js>,
    check_key: Function<'js>,
    visit: Function<'js>,
    shallow_copy: Function<'js>,
    within: Function<'js>,
    prevent_extensions: Function<'js>,
    /// The private field, invisible to JavaScript, that stores a sealed object's `Size`.
    mark: PrivateField<'js>,
    /// The heap size of the largest value that has been sealed (checked and frozen) during the current call.
    largest_bytes: Cell<usize>,
}

impl<'js> Values<'js> {
    /// Whether `object` is a plain object or array. Proxies are ruled out first, because reading a proxy's
    /// prototype would run its trap.
    fn is_ordinary(&self, object: &Object<'js>) -> bool {
        let prototype = match object.is_array() {
            true => &self.array_prototype,
            false => &self.object_prototype,
        };
        !object.is_proxy() && object.get_prototype() == *prototype
    }

    /// Clears the exception that a failed attempt may have left.
    fn clear_exception<T>(&self, attempt: Attempt<T>) -> Option<T> {
        attempt.map_err(|NeedsFallback| self.ctx.catch()).ok()
    }
}

/// Registers the Rust implementations in `runtime/native.js`. They work as long as the returned value lives.
///
/// The garbage collector cannot see what a Rust closure holds. The returned function must therefore stay unreachable
/// from JavaScript, or the context could never be freed.
pub(crate) fn install<'js>(ctx: &Ctx<'js>, exports: &Object<'js>) -> Result<Function<'js>> {
    let values = Rc::new(Values {
        ctx: ctx.clone(),
        keys: Keys::new(),
        object_prototype: Object::new(ctx.clone())?.get_prototype(),
        array_prototype: Array::new(ctx.clone())?.get_prototype(),
        array_iterator: exports.get("arrayIterator")?,
        is_well_formed: exports.get("isWellFormed")?,
        check_key: exports.get("checkKey")?,
        visit: exports.get("visit")?,
        shallow_copy: exports.get("shallowCopy")?,
        within: exports.get("within")?,
        prevent_extensions: exports.get("preventExtensions")?,
        mark: PrivateField::new(ctx)?,
        largest_bytes: Cell::new(0),
    });
    let native: Object<'js> = exports.get("native")?;
    macro_rules! export {
        ($name:literal, $method:ident($($argument:ident),*)) => {
            let values = Rc::downgrade(&values);
            let call = move |$($argument),*| values.upgrade().map(|it| it.$method($($argument),*));
            native.set($name, Function::new(ctx.clone(), call)?)?;
        };
    }
    export!("read", read(input));
    export!("seal", seal(value, is_new));
    export!("largestBytes", largest_bytes());
    export!("weigh", weigh(value));
    export!("copyRow", copy_row(row, columns, sorts));
    export!("write", write(reply));
    let changed_keys = Function::new(ctx.clone(), compare::changed_keys)?;
    native.set("changedKeys", changed_keys)?;
    let changed_range = Function::new(ctx.clone(), compare::changed_range)?;
    native.set("changedRange", changed_range)?;
    Function::new(ctx.clone(), move || drop(Rc::clone(&values)))
}
