//! Parses a request like `JSON.parse`, and freezes the aggregate states in it. The node has already checked that the
//! request is valid JSON.

use rquickjs::{Array, Atom, Object, Value};

use super::descriptor::Descriptor;
use super::seal::add_field;
use super::{
    Attempt, MAX_DEPTH, MAX_SAFE_INTEGER, NeedsFallback, Size, SizedValue, Values, raw,
    string_bytes,
};

/// The prefix of a publish request. Its state is not frozen, because a publication's mapping may mutate it.
const PUBLISH: &str = r#"{"op":"publish""#;
/// The prefix of a fold request, whose events are frozen too.
const FOLD: &str = r#"{"op":"fold""#;

impl<'js> Values<'js> {
    pub(super) fn read(&self, input: rquickjs::String<'js>) -> Option<Value<'js>> {
        self.largest_bytes.set(0);
        let read = || {
            let text = input.to_cstring()?.validate()?;
            let mut reader = Reader {
                values: self,
                text: &text,
                at: 0,
            };
            Ok(reader.value(0, false)?.0)
        };
        self.clear_exception(read())
    }
}

struct Reader<'a, 'js> {
    values: &'a Values<'js>,
    text: &'a str,
    at: usize,
}

impl<'a, 'js> Reader<'a, 'js> {
    /// Returns the first byte of the next token. Skips `,` and `:` like white space, which is safe because
    /// the JSON is known to be valid.
    fn peek(&mut self) -> Attempt<u8> {
        loop {
            match *self.text.as_bytes().get(self.at).ok_or(NeedsFallback)? {
                0..=b' ' | b',' | b':' => self.at += 1,
                byte => return Ok(byte),
            }
        }
    }

    fn value(&mut self, depth: usize, seals: bool) -> Attempt<SizedValue<'js>> {
        match self.peek()? {
            b'{' | b'[' if depth > MAX_DEPTH => Err(NeedsFallback),
            b'{' => self.object(depth, seals),
            b'[' => self.array(depth, seals),
            b'"' => {
                let (string, length) = self.string()?;
                Ok((string, Size::flat(string_bytes(length))))
            }
            _ => Ok((self.literal(seals)?, Size::flat(0))),
        }
    }

    fn object(&mut self, depth: usize, seals: bool) -> Attempt<SizedValue<'js>> {
        let (object, mut size) = (Object::new(self.values.ctx.clone())?, Size::default());
        self.at += 1;
        while self.peek()? != b'}' {
            let start = self.at;
            let key = self.key()?;
            if seals {
                // Fails for a duplicate key.
                add_field(&object, key, self.value(depth + 1, true)?, &mut size)?;
                continue;
            }
            let (item, item_size) = match (depth, &self.text[start..self.at]) {
                (0, r#""state""#) => self.value(1, !self.text.starts_with(PUBLISH))?,
                (0, r#""states""#) => self.value(0, true)?,
                (2, r#""data""#) if self.text.starts_with(FOLD) => self.value(1, true)?,
                _ => self.value(depth + 1, false)?,
            };
            self.values
                .largest_bytes
                .update(|it| it.max(item_size.bytes));
            object.prop(key.0, Descriptor::writable(item))?;
        }
        self.close(object, size, depth, seals)
    }

    fn array(&mut self, depth: usize, seals: bool) -> Attempt<SizedValue<'js>> {
        let ctx = &self.values.ctx;
        let (array, mut size, mut index) = (Array::new(ctx.clone())?, Size::default(), 0);
        self.at += 1;
        while self.peek()? != b']' {
            let (item, item_size) = self.value(depth + 1, seals)?;
            size.add_entry(item_size);
            match seals {
                true => raw::define_item(&array, index, &item)?,
                false => array.set(index as usize, item)?,
            }
            index += 1;
        }
        self.close(array.into_object(), size, depth, seals)
    }

    fn close(
        &mut self,
        object: Object<'js>,
        size: Size,
        depth: usize,
        seals: bool,
    ) -> Attempt<SizedValue<'js>> {
        self.at += 1;
        match seals {
            true => Ok(self.values.finish(object, size, depth)?),
            false => Ok((object.into_value(), Size::flat(0))),
        }
    }

    /// The text between the next quotes, and whether it has escapes.
    fn quoted(&mut self) -> Attempt<(&'a str, bool)> {
        let start = self.at + 1;
        let (mut end, mut has_escapes) = (start, false);
        loop {
            match self.text.as_bytes().get(end).ok_or(NeedsFallback)? {
                b'"' => break,
                b'\\' => (end, has_escapes) = (end + 2, true),
                _ => end += 1,
            }
        }
        self.at = end + 1;
        Ok((self.text.get(start..end).ok_or(NeedsFallback)?, has_escapes))
    }

    /// The next key, and its length.
    fn key(&mut self) -> Attempt<(Atom<'js>, usize)> {
        let (ctx, start) = (self.values.ctx.clone(), self.at);
        // Take this fast path only for ASCII keys. QuickJS would read other UTF-8 bytes as Latin-1 when it
        // looks up the atom, and confuse "é" with "Ã©".
        if let (text, false) = self.quoted()?
            && text.is_ascii()
        {
            return Ok((Atom::from_str(ctx, text)?, text.len()));
        }
        self.at = start;
        let (string, length) = self.string()?;
        Ok((Atom::from_value(ctx, &string)?, length))
    }

    /// The next string, and its length in UTF-16 units.
    fn string(&mut self) -> Attempt<(Value<'js>, usize)> {
        let (ctx, start) = (&self.values.ctx, self.at);
        let string = match self.quoted()? {
            (text, false) => rquickjs::String::from_str(ctx.clone(), text)?.into_value(),
            (_, true) => ctx.json_parse(&self.text[start..self.at])?,
        };
        let length = self.values.checked_length(&string)?;
        Ok((string, length))
    }

    fn literal(&mut self, seals: bool) -> Attempt<Value<'js>> {
        let (ctx, rest) = (self.values.ctx.clone(), &self.text[self.at..]);
        let is_end = |byte| matches!(byte, 0..=b' ' | b',' | b']' | b'}');
        let token = &rest[..rest.bytes().position(is_end).ok_or(NeedsFallback)?];
        self.at += token.len();
        let number = match token {
            "null" => return Ok(Value::new_null(ctx)),
            "true" | "false" => return Ok(Value::new_bool(ctx, token == "true")),
            _ => token.parse::<f64>().map_err(|_| NeedsFallback)?,
        };
        match seals {
            true if number.abs() > MAX_SAFE_INTEGER => Err(NeedsFallback),
            true => Ok(Value::new_number(ctx, number + 0.0)),
            false => Ok(Value::new_number(ctx, number)),
        }
    }
}
