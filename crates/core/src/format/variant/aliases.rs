//! Groups the names of an enum by variant. serde lists aliases among the names, so a name's place
//! in that list is not its variant's index.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde::de::value::Error;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, IntoDeserializer,
    Visitor,
};

/// The names of each variant, by variant index; empty when the type is not an enum.
pub(crate) fn names_by_variant<T: DeserializeOwned>() -> Vec<&'static [&'static str]> {
    let names = super::variant_names::<T>().unwrap_or_default();
    let indexes = 0..names.len() as u64;
    let count = indexes.filter_map(identify::<T, _>).count();
    let is_same = |a: &&str, b: &&str| identify::<T, _>(*a) == identify::<T, _>(*b);
    let groups: Vec<_> = names.chunk_by(is_same).collect();
    // Grouping may fail with a hand-written `Deserialize`. In that case, treat each name as a separate variant.
    if groups.len() == count {
        groups
    } else {
        names.chunks(1).collect()
    }
}

/// Returns a number that identifies the variant with this name, alias or index. All keys of one variant give
/// the same number. `None` if `T` has no such variant.
fn identify<T: DeserializeOwned, K: IntoDeserializer<'static, Error>>(key: K) -> Option<u64> {
    let mut found = None;
    // Fails deliberately before reading the variant's fields.
    let _failed = T::deserialize(Probe(key, &mut found));
    found
}

struct Probe<'a, K>(K, &'a mut Option<u64>);

impl<'de, K: IntoDeserializer<'de, Error>> Deserializer<'de> for Probe<'_, K> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_enum(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

impl<'de, K: IntoDeserializer<'de, Error>> EnumAccess<'de> for Probe<'_, K> {
    type Error = Error;
    // A placeholder type: `variant_seed` always fails, so no value of it is constructed.
    type Variant = <serde::de::value::U32Deserializer<Error> as EnumAccess<'de>>::Variant;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), Error> {
        // serde's derived code parses the key into a private enum with one variant for each of the type's
        // variants, so that enum's discriminant identifies the variant.
        let identifier = seed.deserialize(self.0.into_deserializer())?;
        let mut hasher = DefaultHasher::new();
        std::mem::discriminant(&identifier).hash(&mut hasher);
        *self.1 = Some(hasher.finish());
        Err(Error::custom(
            "stopped on purpose after identifying the variant",
        ))
    }
}
