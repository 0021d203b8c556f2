//! Distinguishes a null field, such as `Value::Null`, from an absent optional field. JSON writes
//! both as `null`; serde sees the first as a unit and the second as none.

use std::collections::HashSet;

use serde::ser::{self, Error as _, Impossible, Serialize, Serializer};
use serde_json::{Error, Value};

/// The names of the fields of a struct, map or enum variant whose value is null.
pub(crate) fn null_fields<T: Serialize + ?Sized>(value: &T) -> Names {
    value.serialize(Fields::default()).unwrap_or_default()
}

#[derive(Default)]
struct Fields {
    nulls: Names,
    /// The key of the map entry whose value comes next.
    key: String,
}

impl Fields {
    fn note<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), Error> {
        if super::is_unit(value) {
            self.nulls.insert(name.to_owned());
        }
        Ok(())
    }
}

macro_rules! without_fields {
    ($($method:ident($($argument:ty),*) -> $output:ty),* $(,)?) => {
        $(fn $method(self, $(_: $argument),*) -> Result<$output, Error> {
            Err(Error::custom("no named fields"))
        })*
    };
}

type Names = HashSet<String>;
type Never = Impossible<Names, Error>;
type Name = &'static str;

impl Serializer for Fields {
    type Ok = Names;
    type Error = Error;
    type SerializeSeq = Never;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    without_fields! {
        serialize_bool(bool) -> Names, serialize_i8(i8) -> Names, serialize_i16(i16) -> Names,
        serialize_i32(i32) -> Names, serialize_i64(i64) -> Names, serialize_u8(u8) -> Names,
        serialize_u16(u16) -> Names, serialize_u32(u32) -> Names, serialize_u64(u64) -> Names,
        serialize_f32(f32) -> Names, serialize_f64(f64) -> Names, serialize_char(char) -> Names,
        serialize_str(&str) -> Names, serialize_bytes(&[u8]) -> Names, serialize_none() -> Names,
        serialize_unit() -> Names, serialize_unit_struct(Name) -> Names,
        serialize_unit_variant(Name, u32, Name) -> Names, serialize_seq(Option<usize>) -> Never,
        serialize_tuple(usize) -> Never, serialize_tuple_struct(Name, usize) -> Never,
        serialize_tuple_variant(Name, u32, Name, usize) -> Never,
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Names, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: Name,
        value: &T,
    ) -> Result<Names, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        _: Name,
        value: &T,
    ) -> Result<Names, Error> {
        value.serialize(self)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_struct(self, _: Name, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_struct_variant(self, _: Name, _: u32, _: Name, _: usize) -> Result<Self, Error> {
        Ok(self)
    }
}

macro_rules! named_fields {
    ($($kind:ident),*) => {
        $(impl ser::$kind for Fields {
            type Ok = Names;
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: Name, value: &T) -> Result<(), Error> {
                self.note(name, value)
            }

            fn end(self) -> Result<Names, Error> {
                Ok(self.nulls)
            }
        })*
    };
}

named_fields!(SerializeStruct, SerializeStructVariant);

impl ser::SerializeMap for Fields {
    type Ok = Names;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = match serde_json::to_value(key)? {
            Value::String(name) => name,
            other => other.to_string(),
        };
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let name = std::mem::take(&mut self.key);
        self.note(&name, value)
    }

    fn end(self) -> Result<Names, Error> {
        Ok(self.nulls)
    }
}
