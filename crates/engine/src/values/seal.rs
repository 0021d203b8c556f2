//! Implements `visit` of `runtime/json.js`, which returns a checked and deeply frozen copy of a value. Also estimates
//! the copy's size.
//!
//! Properties are defined as read-only, instead of calling `Object.freeze` afterwards. That call would give each object
//! a QuickJS shape (hidden class) of its own, which takes time and heap.

use rquickjs::atom::PredefinedAtom;
use rquickjs::{Array, Atom, Error, Filter, Object, Result, Value};

use super::descriptor::Descriptor;
use super::{
    ENTRY_BYTES, MAX_DEPTH, MAX_SAFE_INTEGER, OBJECT_BYTES, Size, SizedValue, Values, string_bytes,
};

/// Objects nested deeper than this are first copied by JavaScript code, which checks the depth limit. Those copies
/// count against the heap limit, so a cyclic value cannot use unbounded memory.
const MAX_DIRECT_DEPTH: usize = 6;

impl<'js> Values<'js> {
    pub(super) fn seal(&self, value: Value<'js>, is_new: bool) -> Result<Value<'js>> {
        let (sealed, size) = self.seal_value(value, 1, is_new)?;
        self.largest_bytes.update(|largest| largest.max(size.bytes));
        Ok(sealed)
    }

    pub(super) fn largest_bytes(&self) -> usize {
        self.largest_bytes.get()
    }

    fn seal_value(&self, value: Value<'js>, depth: usize, is_new: bool) -> Result<SizedValue<'js>> {
        if value.is_int() || value.is_bool() || value.is_null() {
            return Ok((value, Size::flat(0)));
        }
        if value.is_string() {
            let length: u32 = self.checked_length.call((&value,))?;
            return Ok((value, Size::flat(string_bytes(length as usize))));
        }
        if let Some(number) = value.as_float().filter(|it| it.abs() <= MAX_SAFE_INTEGER) {
            return Ok((
                Value::new_number(self.ctx.clone(), number + 0.0),
                Size::flat(0),
            ));
        }
        if !value.is_object() || value.is_function() {
            return Ok((self.visit.call((value, depth))?, Size::flat(0)));
        }
        let mut source = Object::from_value(value)?;
        let is_ordinary = self.is_ordinary(&source);
        // Reuse an object whose private field shows that it is already sealed. Read that field only on plain objects
        // and arrays, because other objects could inherit it, or leak it to a proxy trap.
        if is_ordinary
            && let Some(mark) = source.get::<_, Value<'js>>(self.mark.clone())?.as_number()
            && let size = Size::from_mark(mark)
            && (!is_new || depth - 1 + usize::from(size.height) <= MAX_DEPTH)
        {
            return Ok((source.into_value(), size));
        }
        if depth > MAX_DIRECT_DEPTH || source.is_array() || !is_ordinary {
            source = self.shallow_copy.call((source, depth))?;
        }
        match source.is_array() {
            true => self.seal_array(&source.into_value().get()?, depth, is_new),
            false => self.seal_object(&source, depth, is_new),
        }
    }

    fn seal_array(
        &self,
        source: &Array<'js>,
        depth: usize,
        is_new: bool,
    ) -> Result<SizedValue<'js>> {
        let (copy, mut size) = (Array::new(self.ctx.clone())?.into_object(), Size::default());
        for (index, item) in (0..).zip(source.iter()) {
            let key = Atom::from_u32(self.ctx.clone(), index)?;
            let sealed = self.seal_value(item?, depth + 1, is_new);
            let sealed = sealed.map_err(|error| self.locate(error, &key))?;
            add_entry(&copy, key, sealed, &mut size)?;
        }
        self.finish(copy, size, depth)
    }

    fn seal_object(
        &self,
        source: &Object<'js>,
        depth: usize,
        is_new: bool,
    ) -> Result<SizedValue<'js>> {
        // Read all properties first, so that every getter runs before any value is checked. The JavaScript
        // implementation does the same with `{ ...object }`.
        let properties = source.own_props::<Atom<'js>, Value<'js>>(Filter::default().symbol());
        let mut entries = Vec::with_capacity(properties.len());
        for entry in properties {
            entries.push(entry?);
        }
        let (copy, mut size) = (Object::new(self.ctx.clone())?, Size::default());
        for (key, item) in entries {
            let locate = |error| self.locate(error, &key);
            let sealed = match self.key_bytes(&key).map_err(locate)? {
                None => (item, Size::flat(0)),
                Some(_) if item.is_undefined() => continue,
                Some(key_bytes) => {
                    size.bytes = size.bytes.saturating_add(key_bytes);
                    self.seal_value(item, depth + 1, is_new).map_err(locate)?
                }
            };
            add_entry(&copy, key, sealed, &mut size)?;
        }
        self.finish(copy, size, depth)
    }

    /// Validates a key and returns its heap size, or 0 if the key is already cached. Returns `None` for a symbol, whose
    /// value is not checked.
    pub(super) fn key_bytes(&self, key: &Atom<'js>) -> Result<Option<usize>> {
        if self.keys.contains(key) {
            return Ok(Some(0));
        }
        if let Some(key) = self.clear_exception(self.keys.get(key)) {
            return Ok(Some(ENTRY_BYTES + string_bytes(key.text.len())));
        }
        let Some(text) = key.to_value()?.into_string() else {
            return Ok(None);
        };
        self.check_key.call::<_, ()>((text.clone(),))?;
        Ok(Some(string_bytes(self.checked_length.call((text,))?)))
    }

    /// Finishes freezing an object whose properties are already read-only.
    pub(super) fn finish(
        &self,
        object: Object<'js>,
        entries: Size,
        depth: usize,
    ) -> Result<SizedValue<'js>> {
        if object.is_array() {
            object.prop(
                PredefinedAtom::Length,
                Descriptor::read_only(self.ctx.clone()),
            )?;
        }
        let size = Size {
            bytes: entries.bytes.saturating_add(OBJECT_BYTES),
            height: entries.height.saturating_add(1),
        };
        // Do not mark the top-level object as sealed, or the next call would reuse it. `json.js` always copies that
        // object, and a module could tell the two implementations apart with `===`.
        if depth > 1 {
            let mark = Value::new_number(self.ctx.clone(), size.to_mark());
            object.prop(self.mark.clone(), Descriptor::frozen(mark))?;
        }
        Ok((self.prevent_extensions.call((object,))?, size))
    }

    /// Adds a key to the path of the pending exception.
    #[cold]
    fn locate(&self, error: Error, key: &Atom<'js>) -> Error {
        if !error.is_exception() {
            return error;
        }
        match self.within.call((self.ctx.catch(), key.to_value())) {
            Ok(thrown) => self.ctx.throw(thrown),
            Err(error) => error,
        }
    }
}

#[inline(always)]
pub(super) fn add_entry<'js>(
    object: &Object<'js>,
    key: Atom<'js>,
    (item, size): SizedValue<'js>,
    sum: &mut Size,
) -> Result<()> {
    // The sum can overflow, so saturate. An object is counted once per reference to it, so a state's
    // estimated size can double with each event.
    sum.bytes = sum
        .bytes
        .saturating_add(size.bytes)
        .saturating_add(ENTRY_BYTES);
    sum.height = sum.height.max(size.height);
    object.prop(key, Descriptor::frozen(item))
}
