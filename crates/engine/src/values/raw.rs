//! The steps that sealing takes for each entry, as direct calls into QuickJS. Through rquickjs, most of their time goes
//! into counting references to the context and to temporary values.

#![expect(unsafe_code, reason = "rquickjs has no calls that are this cheap")]

use std::mem::MaybeUninit;
use std::ptr;

use rquickjs::{Atom, Ctx, Error, Function, Object, Result, Value, qjs};

/// A private field, which JavaScript can neither read nor copy.
pub(super) struct PrivateField<'js> {
    pub(super) key: Atom<'js>,
    /// The same key. It is valid as long as `key` lives.
    number: qjs::JSAtom,
}

impl<'js> PrivateField<'js> {
    pub(super) fn new(ctx: &Ctx<'js>) -> Result<Self> {
        let owner: Object<'js> = ctx.eval("new class { #sealed }")?;
        let mut keys = owner.own_keys(rquickjs::Filter::new().private());
        let key: Atom<'js> = keys.next().ok_or(Error::Unknown)??;
        let (symbol, context) = (key.to_value()?, ctx.as_raw().as_ptr());
        // SAFETY: the symbol is alive, and only the reference that its conversion has added is given back.
        let number = unsafe {
            let number = qjs::JS_ValueToAtom(context, symbol.as_raw());
            qjs::JS_FreeAtom(context, number);
            number
        };
        Ok(Self { key, number })
    }

    /// The number in this field, if `value` has the field itself. It runs no JavaScript, not even a proxy's trap.
    #[inline(always)]
    pub(super) fn number_in(&self, value: &Value<'js>) -> Option<f64> {
        if !value.is_object() || value.is_proxy() {
            return None;
        }
        let (context, mut found) = (value.ctx().as_raw().as_ptr(), MaybeUninit::uninit());
        // SAFETY: the object and the key are alive, and a positive result means that QuickJS has filled `found`. The
        // field holds only numbers, so `found` has no reference to give back.
        unsafe {
            if qjs::JS_GetOwnProperty(context, found.as_mut_ptr(), value.as_raw(), self.number) <= 0
            {
                return None;
            }
            let number = found.assume_init().value;
            Some(match qjs::JS_VALUE_GET_TAG(number) {
                qjs::JS_TAG_INT => qjs::JS_VALUE_GET_INT(number).into(),
                _ => qjs::JS_VALUE_GET_FLOAT64(number),
            })
        }
    }
}

/// A string's length in UTF-16 units, and whether it passes `test`, a built-in method that returns a boolean.
#[inline(always)]
pub(super) fn measure<'js>(text: &Value<'js>, test: &Function<'js>) -> Result<(usize, bool)> {
    let (context, mut length) = (text.ctx().as_raw().as_ptr(), 0);
    // SAFETY: both values are alive and only borrowed, and a boolean has no reference to give back.
    unsafe {
        let verdict = qjs::JS_Call(context, test.as_raw(), text.as_raw(), 0, ptr::null_mut());
        if qjs::JS_IsException(verdict)
            || qjs::JS_GetLength(context, text.as_raw(), &raw mut length) < 0
        {
            return Err(Error::Exception);
        }
        Ok((length as usize, qjs::JS_VALUE_GET_BOOL(verdict)))
    }
}

/// Defines an item as a frozen array has it: enumerable, but neither writable nor configurable.
#[inline(always)]
pub(super) fn define_item<'js>(array: &Object<'js>, index: u32, item: &Value<'js>) -> Result<()> {
    let context = array.ctx().as_raw().as_ptr();
    let flags = (qjs::JS_PROP_ENUMERABLE | qjs::JS_PROP_THROW).cast_signed();
    // SAFETY: both values are alive, and the call consumes the reference that is added for it.
    let result = unsafe {
        let item = qjs::JS_DupValue(context, item.as_raw());
        qjs::JS_DefinePropertyValueUint32(context, array.as_raw(), index, item, flags)
    };
    match result {
        ..0 => Err(Error::Exception),
        _ => Ok(()),
    }
}
