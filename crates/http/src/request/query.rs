//! Parses query strings: a fixed set of parameters per route, each at most once.
//!
//! An unknown parameter is an error, so that a request with a misspelt `dry_run` does not store events.
//!
//! `+` is literal, as in RFC 3986, so that a timestamp's offset needs no escaping. The exception is view filters, whose
//! values are arbitrary text. There `+` means a space, because nearly every client library encodes spaces that way.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use phalanx_actors::names::ShardId;

use crate::response::problem::Problem;

/// The result of `parse`: one optional value for each name in its `known` argument, in the same order.
pub(crate) type Values<'a, const N: usize> = [Option<Cow<'a, str>>; N];

/// Parses a query string that may contain only the parameters in `known`.
///
/// # Errors
/// 400 `invalid-query` for an unknown or repeated parameter and for broken percent-encoding.
pub(crate) fn parse<'a, const N: usize>(
    query: Option<&'a str>,
    known: [&'static str; N],
) -> Result<Values<'a, N>, Problem> {
    let mut values = [const { None }; N];
    let Some(query) = query else {
        return Ok(values);
    };
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let name = decode(name, name)?;
        let value = decode(value, &name)?;
        let slot = known.iter().position(|k| *k == name);
        let Some(slot) = slot.and_then(|at| values.get_mut(at)) else {
            let detail = format!("unknown query parameter `{name}`");
            return Err(Problem::query(&name, detail));
        };
        if slot.replace(value).is_some() {
            let detail = format!("query parameter `{name}` appears twice");
            return Err(Problem::query(&name, detail));
        }
    }
    Ok(values)
}

/// A decoded name and its value.
pub(crate) type Pair<'a> = (Cow<'a, str>, Cow<'a, str>);

/// Decoded names and values in order, for routes without a fixed set of parameters. `+` is a space, as in forms.
///
/// # Errors
/// 400 `invalid-query` for broken percent-encoding.
pub(crate) fn pairs(query: Option<&str>) -> Result<Vec<Pair<'_>>, Problem> {
    let pairs = query.unwrap_or_default().split('&');
    pairs
        .filter(|pair| !pair.is_empty())
        .map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = decode_form(name, name)?;
            let value = decode_form(value, &name)?;
            Ok((name, value))
        })
        .collect()
}

fn decode_form<'a>(text: &'a str, parameter: &str) -> Result<Cow<'a, str>, Problem> {
    if !text.contains('+') {
        return decode(text, parameter);
    }
    let spaced = text.replace('+', " ");
    Ok(Cow::Owned(decode(&spaced, parameter)?.into_owned()))
}

fn decode<'a>(text: &'a str, parameter: &str) -> Result<Cow<'a, str>, Problem> {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded.map_err(|_| Problem::query(parameter, "the query is not UTF-8 after percent-decoding"))
}

/// Parses an integer that must be within a range.
///
/// # Errors
/// 400 `invalid-query` naming the parameter and the range.
pub(crate) fn number(
    name: &'static str,
    value: &str,
    range: std::ops::RangeInclusive<u64>,
) -> Result<u64, Problem> {
    let digits = !value.is_empty() && value.bytes().all(|b| b.is_ascii_digit());
    let parsed = value.parse().ok().filter(|n| digits && range.contains(n));
    parsed.ok_or_else(|| {
        let top = if *range.end() == u64::MAX {
            String::new()
        } else {
            format!(" and at most {}", range.end())
        };
        let detail = format!(
            "`{name}` must be a whole number of at least {}{top}",
            range.start()
        );
        Problem::query(name, detail)
    })
}

/// Parses a comma-separated list of per-shard positions with `read`. `None` if an item is invalid or a shard
/// appears twice, which would be ambiguous.
pub(crate) fn by_shard<T>(
    list: &str,
    read: impl Fn(&str) -> Option<(ShardId, T)>,
) -> Option<BTreeMap<ShardId, T>> {
    let mut places = BTreeMap::new();
    for place in list.split(',') {
        let (shard, place) = read(place)?;
        if places.insert(shard, place).is_some() {
            return None;
        }
    }
    Some(places)
}

/// `true` or `false`.
///
/// # Errors
/// 400 `invalid-query` naming the parameter.
pub(crate) fn boolean(name: &'static str, value: &str) -> Result<bool, Problem> {
    match value {
        "true" => Ok(true),
        "false" => Ok(false),
        _ => Err(Problem::query(
            name,
            format!("`{name}` must be true or false"),
        )),
    }
}

/// Parses a parameter as a duration.
pub(crate) fn duration(name: &'static str, value: &str) -> Result<Duration, Problem> {
    let detail = || format!("`{name}` must be a duration such as 2s or 250ms");
    phalanx_base::util::duration::parse(value).ok_or_else(|| Problem::query(name, detail()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::response::code::Code;

    #[test]
    fn known_parameters_are_read_once_each() {
        let [a, b] = parse(Some("b=x%20y&a=1"), ["a", "b"]).unwrap();
        assert_eq!((a.as_deref(), b.as_deref()), (Some("1"), Some("x y")));
        let [a] = parse(Some("a=10:00:00+02:00&&"), ["a"]).unwrap();
        assert_eq!(a.as_deref(), Some("10:00:00+02:00"));
        assert_eq!(parse(None, ["a"]).unwrap(), [None]);
    }

    #[test]
    fn anything_else_is_refused() {
        for bad in ["c=1", "a=1&a=1", "a=%ff", "%ff=1", "=1", "A=1"] {
            let problem = parse(Some(bad), ["a", "b"]).unwrap_err();
            assert_eq!(problem.code(), Code::InvalidQuery, "{bad}");
        }
    }

    #[test]
    fn a_plus_is_a_space_where_values_are_any_text() {
        let read = pairs(Some("owner=Ada+Lovelace&note=1%2B1&a=b")).unwrap();
        let values: Vec<&str> = read.iter().map(|(_, value)| value.as_ref()).collect();
        assert_eq!(values, ["Ada Lovelace", "1+1", "b"]);
        assert!(pairs(Some("a=+%ff")).is_err());
    }

    #[test]
    fn numbers_have_plain_digits_and_a_range() {
        assert_eq!(number("limit", "1000", 1..=1000).unwrap(), 1000);
        for bad in [
            "",
            "0",
            "1001",
            "+5",
            "-1",
            "1.0",
            " 1",
            "1e2",
            "99999999999999999999",
        ] {
            assert!(number("limit", bad, 1..=1000).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_shard_stands_once_in_a_list_of_places() {
        let read = |text: &str| Some((text.parse().ok()?, ()));
        let shards = |list| by_shard(list, read).map(|places| places.into_keys().collect());
        assert_eq!(shards("3,0"), Some(vec![0, 3]));
        for bad in ["", "0,", ",0", "0,x", "0,1,0"] {
            assert_eq!(shards(bad), None, "{bad}");
        }
    }

    #[test]
    fn booleans_are_words() {
        assert!(boolean("dry_run", "true").unwrap());
        for bad in ["", "1", "True", "yes"] {
            assert!(boolean("dry_run", bad).is_err());
        }
    }
}
