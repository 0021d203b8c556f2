//! Detects that a field was renamed in the code after a JSON body was written. serde would silently ignore
//! the value under the old name.

use serde::de::value::{Error, StrDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, VariantAccess, Visitor,
};

use super::Members;

/// Returns the old name of a top-level field of the variant `name` that was probably renamed. A rename is
/// assumed if `body` has an unknown field and also lacks a declared one, so a mere removal is not reported.
pub(crate) fn renamed_field<T: DeserializeOwned>(name: &str, body: &[u8]) -> Option<String> {
    let mut declared = None;
    // Fails deliberately after capturing the names.
    let _failed = T::deserialize(serde::de::value::EnumAccessDeserializer::new(FieldsFinder(
        name,
        &mut declared,
    )));
    find_renamed(declared, body)
}

/// Like [`renamed_field`], for a struct.
pub(crate) fn renamed_struct_field<T: DeserializeOwned>(body: &[u8]) -> Option<String> {
    let mut declared = None;
    let _failed = T::deserialize(FieldsFinder("", &mut declared));
    find_renamed(declared, body)
}

fn find_renamed(declared: Option<&[&str]>, body: &[u8]) -> Option<String> {
    let declared = declared.filter(|it| !it.is_empty())?;
    let Members(sent) = serde_json::from_slice(body).ok()?;
    declared
        .iter()
        .find(|field| sent.iter().all(|(name, _)| name != **field))?;
    let lost = sent
        .into_iter()
        .find(|(name, value)| value.get() != "null" && !declared.contains(&name.as_str()));
    lost.map(|(name, _)| name)
}

/// Captures the field names, with their aliases, of a struct or of the variant with this name.
struct FieldsFinder<'a>(&'a str, &'a mut Option<&'static [&'static str]>);

fn stop<T>() -> Result<T, Error> {
    Err(Error::custom(
        "deserialization was stopped deliberately, because only the field names are needed",
    ))
}

impl<'de> Deserializer<'de> for FieldsFinder<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        stop()
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.struct_variant(fields, visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

impl<'de> EnumAccess<'de> for FieldsFinder<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((
            seed.deserialize(StrDeserializer::<Error>::new(self.0))?,
            self,
        ))
    }
}

impl<'de> VariantAccess<'de> for FieldsFinder<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        stop()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, _: S) -> Result<S::Value, Error> {
        stop()
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, _: V) -> Result<V::Value, Error> {
        stop()
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Error> {
        *self.1 = Some(fields);
        stop()
    }
}
