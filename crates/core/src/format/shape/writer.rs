//! Rewrites a value's bincode in an earlier shape of its type, so that older binaries can read it.

use serde::de::Error as _;
use serde::de::value::Error;

use super::reader::{finish, take, take_length, take_value, take_variant};
use super::{Member, Node, Shape};
use crate::format::codec;

/// Converts `bytes` from this binary's shape `own` to the earlier shape `stored`, and appends the result to
/// `out`. `own` must be able to [read](super::compare::check) `stored`.
///
/// # Errors
/// When `stored` lacks the value's variant, or lacks a field that is non-empty or is marked `must_be_stored`.
pub(crate) fn rewrite(
    own: &Shape,
    stored: &Shape,
    mut bytes: &[u8],
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    write(Node::root(own), Node::root(stored), &mut bytes, out)?;
    finish(bytes)
}

fn write(
    own: Node<'_>,
    stored: Node<'_>,
    rest: &mut &[u8],
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    let part = |from, to, rest: &mut &[u8], out: &mut Vec<u8>| {
        write(own.child(from)?, stored.child(to)?, rest, out)
    };
    match (own.shape, stored.shape) {
        (Shape::Option(from), Shape::Option(to)) => {
            let is_some: bool = take(rest)?;
            out.push(u8::from(is_some));
            if is_some {
                part(from, to, rest, out)?;
            }
        }
        (Shape::List(from), Shape::List(to)) => {
            for _ in 0..copy_length(rest, out)? {
                part(from, to, rest, out)?;
            }
        }
        (Shape::Map(from_key, from), Shape::Map(to_key, to)) => {
            for _ in 0..copy_length(rest, out)? {
                part(from_key, to_key, rest, out)?;
                part(from, to, rest, out)?;
            }
        }
        (Shape::Tuple(from), Shape::Tuple(to)) => {
            for (from, to) in from.iter().zip(to) {
                part(from, to, rest, out)?;
            }
        }
        (Shape::Struct(from), Shape::Struct(to)) => {
            let mut fields: Vec<(&Member, &[u8])> = Vec::with_capacity(from.len());
            for field in from {
                fields.push((field, take_value(own.child(&field.shape)?, rest)?));
            }
            for target in to {
                let found = fields.iter().position(|(field, _)| field.covers(target));
                let (field, mut bytes) = fields.swap_remove(found.ok_or_else(does_not_fit)?);
                part(&field.shape, &target.shape, &mut bytes, out)?;
            }
            // A field may be dropped only if it encodes as all zeros, as `None` does. The caller checks that this value
            // is the field's default, and the catalog keeps that default from changing.
            if fields
                .iter()
                .any(|(field, bytes)| field.must_be_stored || bytes.iter().any(|byte| *byte != 0))
            {
                return Err(does_not_fit());
            }
        }
        (Shape::Enum(from), Shape::Enum(to)) => {
            let variant = take_variant(from, rest)?;
            let found = (0_u32..).zip(to).find(|(_, target)| variant.covers(target));
            let (index, target) = found.ok_or_else(does_not_fit)?;
            codec::append(out, &index).map_err(Error::custom)?;
            part(&variant.shape, &target.shape, rest, out)?;
        }
        _ => out.extend_from_slice(take_value(own, rest)?),
    }
    Ok(())
}

fn copy_length(rest: &mut &[u8], out: &mut Vec<u8>) -> Result<usize, Error> {
    let length = take_length(rest)?;
    codec::append(out, &length).map_err(Error::custom)?;
    Ok(length)
}

fn does_not_fit() -> Error {
    Error::custom("the value cannot be written in the format that was recorded for its type")
}
