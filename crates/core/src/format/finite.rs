//! Detects NaN and infinities. `serde_json` writes them as `null`, which reads back as `None`.

use std::fmt::Display;

use serde::ser::{self, Error as _, Serialize, Serializer};
use serde_json::Error;

/// Checks that every float in `value` is finite.
///
/// # Errors
/// Names the first non-finite float and its field.
pub fn check<T: Serialize + ?Sized>(value: &T) -> Result<(), Error> {
    // Tracking the path is slower, so it is done only to name the field.
    if value.serialize(Floats).is_ok() {
        return Ok(());
    }
    serde_path_to_error::serialize(value, Floats).map_err(|error| {
        if error.path().iter().next().is_none() {
            return error.into_inner();
        }
        Error::custom(format_args!("in `{}`, {}", error.path(), error.inner()))
    })
}

struct Floats;

type Name = &'static str;

macro_rules! accept {
    ($output:ty = $value:expr; $($method:ident($($argument:ty),*)),* $(,)?) => {
        $(fn $method(self, $(_: $argument),*) -> Result<$output, Error> {
            Ok($value)
        })*
    };
}

macro_rules! descend {
    ($($method:ident($($argument:ty),*)),* $(,)?) => {
        $(fn $method<T: Serialize + ?Sized>(self, $(_: $argument,)* value: &T) -> Result<(), Error> {
            value.serialize(self)
        })*
    };
}

impl Serializer for Floats {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    accept! {
        () = ();
        serialize_bool(bool), serialize_i8(i8), serialize_i16(i16), serialize_i32(i32),
        serialize_i64(i64), serialize_i128(i128), serialize_u8(u8), serialize_u16(u16),
        serialize_u32(u32), serialize_u64(u64), serialize_u128(u128), serialize_char(char),
        serialize_str(&str), serialize_bytes(&[u8]), serialize_none(), serialize_unit(),
        serialize_unit_struct(Name), serialize_unit_variant(Name, u32, Name),
    }

    accept! {
        Self = Floats;
        serialize_seq(Option<usize>), serialize_tuple(usize), serialize_tuple_struct(Name, usize),
        serialize_tuple_variant(Name, u32, Name, usize), serialize_map(Option<usize>),
        serialize_struct(Name, usize), serialize_struct_variant(Name, u32, Name, usize),
    }

    descend! {
        serialize_some(), serialize_newtype_struct(Name), serialize_newtype_variant(Name, u32, Name),
    }

    fn collect_str<T: Display + ?Sized>(self, _: &T) -> Result<(), Error> {
        Ok(())
    }

    fn serialize_f32(self, number: f32) -> Result<(), Error> {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result<(), Error> {
        if number.is_finite() {
            return Ok(());
        }
        Err(Error::custom(format_args!(
            "{number} is not a finite number"
        )))
    }
}

macro_rules! compounds {
    ($($kind:ident { $($method:ident($($argument:ty),*)),* }),* $(,)?) => {
        $(impl ser::$kind for Floats {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $argument,)* value: &T) -> Result<(), Error> {
                value.serialize(Self)
            })*

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        })*
    };
}

compounds! {
    SerializeSeq { serialize_element() },
    SerializeTuple { serialize_element() },
    SerializeTupleStruct { serialize_field() },
    SerializeTupleVariant { serialize_field() },
    SerializeMap { serialize_key(), serialize_value() },
    SerializeStruct { serialize_field(Name) },
    SerializeStructVariant { serialize_field(Name) },
}
