//! Writes a reply as `JSON.stringify` does.

use std::fmt::Write as _;

use rquickjs::atom::PredefinedAtom;
use rquickjs::{Array, Atom, Object, Value};

use super::keys::needs_escapes;
use super::{Attempt, MAX_DEPTH, NeedsFallback, Values};

/// Longer output falls back to QuickJS, where the heap limit applies.
const MAX_BYTES: usize = 2 << 20;

impl<'js> Values<'js> {
    pub(super) fn write(&self, reply: Value<'js>) -> Option<String> {
        let mut out = String::with_capacity(1024);
        self.clear_exception(self.write_value(reply, 0, &mut out))?;
        Some(out)
    }

    fn write_value(&self, value: Value<'js>, depth: usize, out: &mut String) -> Attempt<()> {
        if depth > MAX_DEPTH || out.len() > MAX_BYTES {
            return Err(NeedsFallback);
        }
        if let Some(number) = value.as_int() {
            write!(out, "{number}").map_err(|_| NeedsFallback)?;
        } else if let Some(truth) = value.as_bool() {
            out.push_str(if truth { "true" } else { "false" });
        } else if value.is_null() {
            out.push_str("null");
        } else if value.is_object() {
            let object = Object::from_value(value)?;
            if !self.is_ordinary(&object) || object.contains_key(PredefinedAtom::ToJSON)? {
                return Err(NeedsFallback);
            }
            match object.is_array() {
                true => self.write_array(object.as_array().ok_or(NeedsFallback)?, depth, out)?,
                false => self.write_object(&object, depth, out)?,
            }
        } else if let Some(string) = value.as_string()
            && let text = string.clone().to_cstring()?.validate()?
            && !needs_escapes(&text)
        {
            write_quoted(&text, out);
        } else {
            let json = self.ctx.json_stringify(value)?.ok_or(NeedsFallback)?;
            out.push_str(&json.to_cstring()?.validate()?);
        }
        Ok(())
    }

    fn write_array(&self, array: &Array<'js>, depth: usize, out: &mut String) -> Attempt<()> {
        out.push('[');
        for (index, item) in array.iter().enumerate() {
            if index > 0 {
                out.push(',');
            }
            self.write_value(item?, depth + 1, out)?;
        }
        out.push(']');
        Ok(())
    }

    fn write_object(&self, object: &Object<'js>, depth: usize, out: &mut String) -> Attempt<()> {
        out.push('{');
        let start = out.len();
        for entry in object.props::<Atom<'js>, Value<'js>>() {
            let (atom, item) = entry?;
            if item.is_undefined() {
                continue;
            }
            if out.len() > start {
                out.push(',');
            }
            match self.keys.get(&atom) {
                Ok(key) if !key.needs_escapes => write_quoted(&key.text, out),
                _ => self.write_value(atom.to_value()?, depth, out)?,
            }
            out.push(':');
            self.write_value(item, depth + 1, out)?;
        }
        out.push('}');
        Ok(())
    }
}

fn write_quoted(text: &str, out: &mut String) {
    out.push('"');
    out.push_str(text);
    out.push('"');
}
