//! Property descriptors whose construction the compiler can inline. That of rquickjs's own descriptors is not inlined,
//! and costs more than defining the property.

use rquickjs::object::{AsProperty, PropertyFlags};
use rquickjs::{Ctx, Result, Value, qjs};

/// Flags that specify the value and all three attributes.
const COMPLETE: u32 = qjs::JS_PROP_HAS_VALUE
    | qjs::JS_PROP_HAS_CONFIGURABLE
    | qjs::JS_PROP_HAS_WRITABLE
    | qjs::JS_PROP_HAS_ENUMERABLE;

pub(super) struct Descriptor<'js>(u32, Value<'js>);

impl<'js> Descriptor<'js> {
    /// Defines a property as an object literal does. Assignment would run the `__proto__` setter.
    pub(super) fn writable(value: Value<'js>) -> Self {
        Self(COMPLETE | qjs::JS_PROP_C_W_E, value)
    }

    /// Defines a property as a frozen object has it: enumerable, but neither writable nor configurable.
    pub(super) fn frozen(value: Value<'js>) -> Self {
        Self(COMPLETE | qjs::JS_PROP_ENUMERABLE, value)
    }

    /// Makes an existing property read-only.
    pub(super) fn read_only(ctx: Ctx<'js>) -> Self {
        Self(qjs::JS_PROP_HAS_WRITABLE, Value::new_undefined(ctx))
    }
}

impl<'js> AsProperty<'js, ()> for Descriptor<'js> {
    #[inline(always)]
    fn config(self, ctx: &Ctx<'js>) -> Result<(PropertyFlags, Value<'js>, Value<'js>, Value<'js>)> {
        let none = || Value::new_undefined(ctx.clone());
        Ok((self.0.cast_signed(), self.1, none(), none()))
    }
}
