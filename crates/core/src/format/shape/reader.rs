//! Decodes bincode using the `Shape` (recorded schema) with which it was written. Fields and variants are passed to
//! serde by name, as in a self-describing format, so reordering, aliases and defaults work.

use serde::Deserialize;
use serde::de::value::{Error, StrDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, IgnoredAny,
    IntoDeserializer, MapAccess, SeqAccess, VariantAccess, Visitor,
};

use super::{Member, Node, Shape};
use crate::format::codec;

/// By how much a list's element count may exceed the number of remaining bytes. A valid list exceeds it only
/// if its elements are zero-sized.
const MAX_EMPTY_ELEMENTS: usize = 1 << 16;

/// Reads a whole value.
pub(crate) fn read<T: DeserializeOwned>(shape: &Shape, mut bytes: &[u8]) -> Result<T, Error> {
    let (node, rest) = (Node::root(shape), &mut bytes);
    let value = T::deserialize(Reader { node, rest })?;
    finish(bytes).map(|()| value)
}

/// Decodes `bytes` as the fields of the variant of the enum `T` that has this index.
pub(crate) fn read_variant<T: DeserializeOwned>(
    index: u32,
    shape: &Shape,
    mut bytes: &[u8],
) -> Result<T, Error> {
    let (node, rest) = (Node::root(shape), &mut bytes);
    let variant = Variant(index.into_deserializer(), Reader { node, rest });
    let value = T::deserialize(serde::de::value::EnumAccessDeserializer::new(variant))?;
    finish(bytes).map(|()| value)
}

pub(super) fn finish(rest: &[u8]) -> Result<(), Error> {
    match rest {
        [] => Ok(()),
        _ => Err(Error::custom("bytes left over after the value")),
    }
}

/// Takes the bytes of one value.
pub(super) fn take_value<'de>(node: Node<'_>, rest: &mut &'de [u8]) -> Result<&'de [u8], Error> {
    let all = *rest;
    IgnoredAny::deserialize(Reader { node, rest })?;
    Ok(all.split_at(all.len() - rest.len()).0)
}

pub(super) fn take<'de, T: Deserialize<'de>>(rest: &mut &'de [u8]) -> Result<T, Error> {
    let (value, after) = codec::take_borrowed(rest).map_err(Error::custom)?;
    *rest = after;
    Ok(value)
}

pub(super) fn take_length(rest: &mut &[u8]) -> Result<usize, Error> {
    let length: usize = take(rest)?;
    if length > rest.len() + MAX_EMPTY_ELEMENTS {
        return Err(Error::custom("a list's length exceeds the remaining bytes"));
    }
    Ok(length)
}

pub(super) fn take_variant<'a>(
    variants: &'a [Member],
    rest: &mut &[u8],
) -> Result<&'a Member, Error> {
    let index = usize::try_from(take::<u32>(rest)?).ok();
    let variant = index.and_then(|index| variants.get(index));
    variant.ok_or_else(|| {
        Error::custom("the stored enum variant is not in the type's recorded schema")
    })
}

/// Returns the first recorded name of a field or variant. Any alias would do, because a compatible type accepts all of
/// them.
fn name(member: &Member) -> StrDeserializer<'_, Error> {
    StrDeserializer::new(member.names.first().map_or("", String::as_str))
}

struct Reader<'a, 'de> {
    node: Node<'a>,
    rest: &'a mut &'de [u8],
}

impl<'de> Deserializer<'de> for Reader<'_, 'de> {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let (parent, rest) = (&self.node, self.rest);
        match parent.shape {
            Shape::Unit => visitor.visit_unit(),
            Shape::Bool => visitor.visit_bool(take(rest)?),
            Shape::I8 => visitor.visit_i8(take(rest)?),
            Shape::I16 => visitor.visit_i16(take(rest)?),
            Shape::I32 => visitor.visit_i32(take(rest)?),
            Shape::I64 => visitor.visit_i64(take(rest)?),
            Shape::I128 => visitor.visit_i128(take(rest)?),
            Shape::U8 => visitor.visit_u8(take(rest)?),
            Shape::U16 => visitor.visit_u16(take(rest)?),
            Shape::U32 => visitor.visit_u32(take(rest)?),
            Shape::U64 => visitor.visit_u64(take(rest)?),
            Shape::U128 => visitor.visit_u128(take(rest)?),
            Shape::F32 => visitor.visit_f32(take(rest)?),
            Shape::F64 => visitor.visit_f64(take(rest)?),
            Shape::Char => visitor.visit_char(take(rest)?),
            Shape::String => visitor.visit_borrowed_str(take(rest)?),
            Shape::Bytes => visitor.visit_borrowed_bytes(take(rest)?),
            Shape::Option(inner) => match take(rest)? {
                false => visitor.visit_none(),
                true => {
                    let node = parent.child(inner)?;
                    visitor.visit_some(Reader { node, rest })
                }
            },
            Shape::List(_) => visitor.visit_seq(Parts::new(parent, take_length(rest)?, rest)),
            Shape::Tuple(elements) => visitor.visit_seq(Parts::new(parent, elements.len(), rest)),
            Shape::Map(..) => visitor.visit_map(Parts::new(parent, take_length(rest)?, rest)),
            Shape::Struct(fields) => visitor.visit_map(Parts::new(parent, fields.len(), rest)),
            Shape::Enum(variants) => {
                let variant = take_variant(variants, rest)?;
                let node = parent.child(&variant.shape)?;
                visitor.visit_enum(Variant(name(variant), Reader { node, rest }))
            }
            Shape::Any
            | Shape::Tagged(_)
            | Shape::Unknown
            | Shape::Recursive(_)
            | Shape::Restricted(_) => Err(Error::custom(format_args!(
                "{} cannot be read from bincode",
                parent.shape
            ))),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

/// The elements of a list or a tuple, or the entries of a map or a struct.
struct Parts<'a, 'de> {
    parent: &'a Node<'a>,
    unread: std::ops::Range<usize>,
    rest: &'a mut &'de [u8],
}

impl<'a, 'de> Parts<'a, 'de> {
    fn new(parent: &'a Node<'a>, len: usize, rest: &'a mut &'de [u8]) -> Self {
        Self {
            parent,
            unread: 0..len,
            rest,
        }
    }

    fn read<S: DeserializeSeed<'de>>(
        &mut self,
        shape: &'a Shape,
        seed: S,
    ) -> Result<S::Value, Error> {
        let node = self.parent.child(shape)?;
        seed.deserialize(Reader {
            node,
            rest: self.rest,
        })
    }
}

impl<'de> SeqAccess<'de> for Parts<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let shape = self
            .unread
            .next()
            .and_then(|index| match self.parent.shape {
                Shape::List(shape) | Shape::Map(_, shape) => Some(&**shape),
                Shape::Tuple(elements) => elements.get(index),
                Shape::Struct(fields) => fields.get(index).map(|field| &field.shape),
                _ => None,
            });
        shape.map(|shape| self.read(shape, seed)).transpose()
    }
}

impl<'de> MapAccess<'de> for Parts<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        match self.parent.shape {
            Shape::Map(key, _) if !self.unread.is_empty() => self.read(key, seed).map(Some),
            Shape::Struct(fields) => {
                let field = fields.get(self.unread.start);
                field.map(|field| seed.deserialize(name(field))).transpose()
            }
            _ => Ok(None),
        }
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let value = self.next_element_seed(seed)?;
        value.ok_or_else(|| Error::custom("a map value was requested before its key"))
    }
}

/// A variant's name or index, and its fields.
struct Variant<'a, 'de, D>(D, Reader<'a, 'de>);

impl<'a, 'de, D: Deserializer<'de, Error = Error>> EnumAccess<'de> for Variant<'a, 'de, D> {
    type Error = Error;
    type Variant = Reader<'a, 'de>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), Error> {
        Ok((seed.deserialize(self.0)?, self.1))
    }
}

impl<'de> VariantAccess<'de> for Reader<'_, 'de> {
    type Error = Error;

    /// Reads nothing: the compatibility check guarantees that the variant was stored without data.
    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }
}
