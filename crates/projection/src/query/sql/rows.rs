//! The result of an SQL query, and its deserialization into the application's types.
//!
//! The requested Rust type decides how a value is decoded. So the same type works with both databases, although SQLite
//! returns computed booleans and times as integers, and lists and JSON are stored as text.

use std::collections::BTreeSet;

use jiff::Timestamp;
use phalanx_actors::projection::moment;
use serde::de::value::{MapDeserializer, SeqDeserializer, StrDeserializer};
use serde::de::{DeserializeOwned, Error as _, IntoDeserializer, Visitor};
use serde::{Deserialize, Deserializer, Serialize, forward_to_deserialize_any};
use serde_json::Error;

/// A bound parameter, or a value in a result row.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum SqlValue {
    Null,
    Boolean(bool),
    Integer(i64),
    Float(#[serde(with = "bits")] f64),
    Text(String),
    Time(Timestamp),
}

/// Between nodes a float travels as its bits: JSON has no infinity, and its parser may round.
mod bits {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(number: &f64, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u64(number.to_bits())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<f64, D::Error> {
        u64::deserialize(from).map(f64::from_bits)
    }
}

/// All rows of a query. It travels between nodes as JSON.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SqlRows {
    /// Empty if there are no rows.
    pub(crate) columns: Vec<String>,
    pub rows: Vec<Vec<SqlValue>>,
}

impl SqlRows {
    /// Reads each row as a struct or map, a tuple, or the value of its only column.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<Vec<T>, Error> {
        let columns = &self.columns;
        let mut seen = BTreeSet::new();
        let repeated = columns
            .iter()
            .map(String::as_str)
            .find(|name| !seen.insert(*name));
        let rows = self.rows.iter();
        rows.map(|values| {
            T::deserialize(Record {
                columns,
                repeated,
                values,
            })
        })
        .collect()
    }
}

#[derive(Debug, Clone, Copy)]
struct Record<'a> {
    columns: &'a [String],
    /// A column name that occurs more than once, if any. The row can then be read as a tuple, but not as a struct
    /// or map.
    repeated: Option<&'a str>,
    values: &'a [SqlValue],
}

impl<'a> Record<'a> {
    fn cells(self) -> impl Iterator<Item = Cell<'a>> {
        let pairs = self.columns.iter().zip(self.values);
        pairs.map(|(column, value)| Cell { column, value })
    }

    fn only(self) -> Result<Cell<'a>, Error> {
        let count = self.values.len();
        let only = self.cells().next().filter(|_| count == 1);
        only.ok_or_else(|| {
            Error::custom(format!(
                "the requested type needs exactly one column, but the row has {count} columns"
            ))
        })
    }
}

macro_rules! from_only_column {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.only()?.$method(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for Record<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if let Some(name) = self.repeated {
            return Err(Error::custom(format!(
                "several columns are named `{name}`; rename them with AS, or read a tuple"
            )));
        }
        let members = self.cells().map(|cell| (cell.column, cell));
        MapDeserializer::<_, Error>::new(members).deserialize_any(visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        SeqDeserializer::<_, Error>::new(self.cells()).deserialize_any(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.only()?.deserialize_enum(name, variants, visitor)
    }

    from_only_column! {
        deserialize_bool deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_u8
        deserialize_u16 deserialize_u32 deserialize_u64 deserialize_f32 deserialize_f64 deserialize_char
        deserialize_str deserialize_string deserialize_option deserialize_seq
    }

    forward_to_deserialize_any! { bytes byte_buf unit unit_struct map struct identifier ignored_any }
}

/// One value of a row. Its errors name the column.
#[derive(Debug, Clone, Copy)]
struct Cell<'a> {
    column: &'a str,
    value: &'a SqlValue,
}

impl<'de> Cell<'de> {
    fn named(self, error: &Error) -> Error {
        Error::custom(format!("column `{}`: {error}", self.column))
    }

    /// Reads a text as the JSON that it holds.
    fn structured<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let SqlValue::Text(text) = self.value else {
            return self.deserialize_any(visitor);
        };
        let read = serde_json::Deserializer::from_str(text).deserialize_any(visitor);
        read.map_err(|error| self.named(&error))
    }
}

impl<'de> IntoDeserializer<'de, Error> for Cell<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Cell<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let read: Result<V::Value, Error> = match self.value {
            SqlValue::Null => visitor.visit_unit(),
            SqlValue::Boolean(yes) => visitor.visit_bool(*yes),
            SqlValue::Integer(number) => visitor.visit_i64(*number),
            SqlValue::Float(number) => visitor.visit_f64(*number),
            SqlValue::Text(text) => visitor.visit_str(text),
            SqlValue::Time(time) => visitor.visit_string(time.to_string()),
        };
        read.map_err(|error| self.named(&error))
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            SqlValue::Integer(number @ (0 | 1)) => visitor.visit_bool(*number == 1),
            _ => self.deserialize_any(visitor),
        }
    }

    /// Converts an integer to a timestamp string, because timestamp types deserialize through this method. `String`
    /// is unaffected, because it uses `deserialize_string`.
    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if let SqlValue::Integer(us) = self.value
            && let Some(time) = moment(*us)
        {
            let read: Result<V::Value, Error> = visitor.visit_string(time.to_string());
            return read.map_err(|error| self.named(&error));
        }
        self.deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            SqlValue::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.structured(visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.structured(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.structured(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.structured(visitor)
    }

    /// Accepts either a variant's name or JSON.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let read = match self.value {
            SqlValue::Text(text) if text.starts_with(['{', '"']) => {
                serde_json::Deserializer::from_str(text).deserialize_enum(name, variants, visitor)
            }
            SqlValue::Text(text) => visitor.visit_enum(StrDeserializer::<Error>::new(text)),
            _ => return self.deserialize_any(visitor),
        };
        read.map_err(|error| self.named(&error))
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char string bytes byte_buf unit unit_struct tuple_struct
        identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(cells: &[(&str, SqlValue)]) -> SqlRows {
        SqlRows {
            columns: cells.iter().map(|(name, _)| (*name).to_owned()).collect(),
            rows: vec![cells.iter().map(|(_, value)| value.clone()).collect()],
        }
    }

    #[test]
    fn a_value_of_another_type_is_an_error_that_names_its_column() {
        let two = row(&[("n", SqlValue::Integer(2))]);
        assert_eq!(two.decode::<u8>().unwrap(), [2]);
        for error in [
            two.decode::<bool>().unwrap_err(),
            two.decode::<String>().unwrap_err(),
            two.decode::<(Vec<String>,)>().unwrap_err(),
        ] {
            assert!(error.to_string().starts_with("column `n`: "), "{error}");
        }
        let wide = row(&[("a", SqlValue::Integer(1)), ("b", SqlValue::Null)]);
        assert_eq!(
            wide.decode::<(bool, Option<i64>)>().unwrap(),
            [(true, None)]
        );
        assert!(wide.decode::<i64>().is_err() && wide.decode::<(i64,)>().is_err());
    }

    #[test]
    fn floats_travel_unchanged() {
        let floats = [f64::INFINITY, 0.1 + 0.2].map(|number| ("x", SqlValue::Float(number)));
        let sent = serde_json::to_vec(&row(&floats)).unwrap();
        assert_eq!(
            serde_json::from_slice::<SqlRows>(&sent).unwrap(),
            row(&floats)
        );
    }
}
