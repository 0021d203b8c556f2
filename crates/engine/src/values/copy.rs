//! Implements `copyRow` of `runtime/rows.js`. Every row was parsed from JSON or returned by `seal`, so it holds only
//! JSON values.

use rquickjs::{Array, Atom, Object, Value};

use super::descriptor::Descriptor;
use super::{Attempt, MAX_DEPTH, NeedsFallback, Values};

impl<'js> Values<'js> {
    pub(super) fn copy_row(
        &self,
        row: Object<'js>,
        columns: Option<Array<'js>>,
        sorts: bool,
    ) -> Option<Value<'js>> {
        let atom = |column| Atom::from_value(self.ctx.clone(), &column);
        self.clear_exception(match columns {
            Some(columns) => self.copy_keys(&row, columns.iter().map(|it| atom(it?)), sorts, 0),
            None => self.copy_keys(&row, row.keys(), sorts, 0),
        })
    }

    fn copy_keys(
        &self,
        source: &Object<'js>,
        keys: impl Iterator<Item = rquickjs::Result<Atom<'js>>>,
        sorts: bool,
        depth: usize,
    ) -> Attempt<Value<'js>> {
        let copy = Object::new(self.ctx.clone())?;
        for key in keys {
            let key = key?;
            let item = self.copy_value(source.get(key.clone())?, sorts, depth + 1)?;
            copy.prop(key, Descriptor::writable(item))?;
        }
        Ok(copy.into_value())
    }

    fn copy_value(&self, value: Value<'js>, sorts: bool, depth: usize) -> Attempt<Value<'js>> {
        // The value can be a function: reading a missing column named `constructor` yields the inherited one.
        if !value.is_object() || value.is_function() {
            return Ok(value);
        }
        if depth > MAX_DEPTH {
            return Err(NeedsFallback);
        }
        if let Some(array) = value.as_array() {
            let copy = Array::new(self.ctx.clone())?;
            for (index, item) in array.iter().enumerate() {
                copy.set(index, self.copy_value(item?, sorts, depth + 1)?)?;
            }
            return Ok(copy.into_value());
        }
        let source = Object::from_value(value)?;
        if !sorts {
            return self.copy_keys(&source, source.keys(), sorts, depth);
        }
        let mut keys = Vec::new();
        for key in source.keys::<Atom<'js>>() {
            let key = key?;
            keys.push((key.to_js_string()?.to_cstring()?.validate()?, key));
        }
        keys.sort_unstable_by(|(a, _), (b, _)| a.bytes().cmp(b.bytes()));
        self.copy_keys(&source, keys.into_iter().map(|it| Ok(it.1)), sorts, depth)
    }
}
