//! Implements `visit` of `runtime/json.js`, which returns a checked and deeply frozen copy of a value. Also estimates
//! the copy's size.
//!
//! Properties are defined as read-only, instead of calling `Object.freeze` afterwards. That call would give each object
//! a QuickJS shape (hidden class) of its own, which takes time and heap.

use rquickjs::atom::PredefinedAtom;
use rquickjs::{Array, Atom, Error, Filter, Object, Result, Value};

use super::descriptor::Descriptor;
use super::{
    MAX_DEPTH, MAX_SAFE_INTEGER, OBJECT_BYTES, Size, SizedValue, Values, key_bytes, raw,
    string_bytes,
};

/// Objects nested deeper than this are first copied by JavaScript code, which checks the depth limit. Those copies
/// count against the heap limit, so a cyclic value cannot use unbounded memory.
const MAX_DIRECT_DEPTH: usize = 6;
/// So are longer arrays, because one that consists of holes takes no heap.
const MAX_DIRECT_ITEMS: usize = 1 << 18;

impl<'js> Values<'js> {
    pub(super) fn seal(&self, value: Value<'js>, is_new: bool) -> Result<Value<'js>> {
        let (sealed, size) = self.seal_value(value, 1, is_new)?;
        self.largest_bytes.update(|largest| largest.max(size.bytes));
        Ok(sealed)
    }

    pub(super) fn largest_bytes(&self) -> usize {
        self.largest_bytes.get()
    }

    /// The size of a value that `seal` has returned.
    pub(super) fn weigh(&self, value: Value<'js>) -> Result<f64> {
        Ok(self.seal_value(value, 1, false)?.1.bytes as f64)
    }

    /// A string's length. Throws for one that JSON cannot hold.
    #[inline(always)]
    pub(super) fn checked_length(&self, text: &Value<'js>) -> Result<usize> {
        let (length, is_well_formed) = raw::measure(text, &self.is_well_formed)?;
        if !is_well_formed {
            self.visit.call::<_, ()>((text, 0))?;
        }
        Ok(length)
    }

    /// The size of a value that is kept as it is. That holds for most entries of a changed array or object.
    #[inline(always)]
    fn kept_size(&self, value: &Value<'js>, depth: usize, is_new: bool) -> Result<Option<Size>> {
        if let Some(mark) = self.mark.number_in(value) {
            let size = Size::from_mark(mark);
            let fits = !is_new || depth - 1 + usize::from(size.height) <= MAX_DEPTH;
            return Ok(fits.then_some(size));
        }
        if value.is_string() {
            return Ok(Some(Size::flat(string_bytes(self.checked_length(value)?))));
        }
        Ok((value.is_int() || value.is_bool() || value.is_null()).then_some(Size::flat(0)))
    }

    #[inline(always)]
    fn seal_value(&self, value: Value<'js>, depth: usize, is_new: bool) -> Result<SizedValue<'js>> {
        match self.kept_size(&value, depth, is_new)? {
            Some(size) => Ok((value, size)),
            None => self.seal_copy(value, depth, is_new),
        }
    }

    fn seal_copy(&self, value: Value<'js>, depth: usize, is_new: bool) -> Result<SizedValue<'js>> {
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
        if depth > MAX_DIRECT_DEPTH || !self.can_read_directly(&source)? {
            source = self.shallow_copy.call((source, depth))?;
        }
        match source.is_array() {
            true => self.seal_array(&source.into_value().get()?, depth, is_new),
            false => self.seal_object(&source, depth, is_new),
        }
    }

    /// Whether reading an object's entries gives the same as spreading it.
    fn can_read_directly(&self, source: &Object<'js>) -> Result<bool> {
        if !self.is_ordinary(source) {
            return Ok(false);
        }
        let Some(array) = source.as_array() else {
            return Ok(true);
        };
        let iterator: Value<'js> = source.get(PredefinedAtom::SymbolIterator)?;
        Ok(iterator == self.array_iterator && array.len() <= MAX_DIRECT_ITEMS)
    }

    fn seal_array(
        &self,
        source: &Array<'js>,
        depth: usize,
        is_new: bool,
    ) -> Result<SizedValue<'js>> {
        // Read all items first, as `[...array]` does, because a getter in one of them may change the array.
        let mut items = Vec::with_capacity(source.len());
        for item in source.iter() {
            items.push(item?);
        }
        let (copy, mut size) = (Array::new(self.ctx.clone())?.into_object(), Size::default());
        for (index, item) in (0..).zip(items) {
            let (item, item_size) = match self.seal_value(item, depth + 1, is_new) {
                Ok(sealed) => sealed,
                Err(error) => {
                    return Err(self.locate(error, &Atom::from_u32(self.ctx.clone(), index)?));
                }
            };
            size.add_entry(item_size);
            raw::define_item(&copy, index, &item)?;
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
            let name = key.to_value()?;
            // JSON leaves out a symbol's entry, so that is neither checked nor counted.
            if !name.is_string() {
                copy.prop(key, Descriptor::frozen(item))?;
                continue;
            }
            let (length, is_well_formed) = raw::measure(&name, &self.is_well_formed)?;
            if !is_well_formed {
                self.check_key.call::<_, ()>((name,)).map_err(locate)?;
            }
            if !item.is_undefined() {
                let sealed = self.seal_value(item, depth + 1, is_new).map_err(locate)?;
                add_field(&copy, (key, length), sealed, &mut size)?;
            }
        }
        self.finish(copy, size, depth)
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
            object.prop(self.mark.key.clone(), Descriptor::frozen(mark))?;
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
pub(super) fn add_field<'js>(
    object: &Object<'js>,
    (key, key_length): (Atom<'js>, usize),
    (item, size): SizedValue<'js>,
    sum: &mut Size,
) -> Result<()> {
    sum.add_entry(size);
    sum.bytes = sum.bytes.saturating_add(key_bytes(key_length));
    object.prop(key, Descriptor::frozen(item))
}
