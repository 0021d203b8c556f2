//! Handles the equivalent spellings of a JSON request body that clients send in practice.
//!
//! Numbers are handled as decimal text, so none is rounded.

use std::ops::Range;

/// The deepest nesting that [`canonical`] follows; `serde_json` parses no deeper.
const MAX_DEPTH: usize = 128;

/// Digits of the largest Rust integer.
const MAX_INTEGER_DIGITS: usize = 39;

/// Rewrites numbers such as `100.0` and `1e2`, which JSON Schema counts as integers, to `100`. Returns `None`
/// if `text` has no such number.
pub(crate) fn with_integers(text: &[u8]) -> Option<Vec<u8>> {
    let mut scanner = Scanner(text);
    let mut out = Vec::with_capacity(text.len());
    while let Some(token) = scanner.token() {
        match Number::parse(token).and_then(|number| number.integer()) {
            Some(integer) => {
                // Padded, so that an error message still names the right column.
                let end = out.len() + token.len().max(integer.len());
                out.extend_from_slice(&integer);
                out.resize(end, b' ');
            }
            None => out.extend_from_slice(token),
        }
    }
    (out != text).then_some(out)
}

/// Whether `serde_json` reads a number in `text` as another float than the nearest.
pub(super) fn has_misread_float(text: &[u8]) -> bool {
    let mut scanner = Scanner(text);
    let tokens = std::iter::from_fn(|| scanner.token());
    let numbers = tokens.filter(|token| matches!(token, [b'-' | b'0'..=b'9', ..]));
    // It reads the others with one division of two exact floats, which rounds correctly.
    let numbers = numbers
        .filter(|it| it.len() > f64::DIGITS as usize || it.contains(&b'e') || it.contains(&b'E'));
    let mut numbers = numbers.filter_map(|token| str::from_utf8(token).ok());
    numbers.any(|number| serde_json::from_str::<f64>(number).ok() != number.parse::<f64>().ok())
}

/// Removes the white space between the tokens of `text`, which must be valid JSON.
pub fn compact(text: &[u8]) -> Vec<u8> {
    let mut scanner = Scanner(text);
    let tokens = std::iter::from_fn(|| scanner.token());
    tokens.flat_map(<[u8]>::trim_ascii).copied().collect()
}

/// The canonical form of `text`, which must be valid JSON: no white space, members sorted by name, only the
/// necessary escapes, and one form for each number. Returns `None` if `text` is nested too deeply.
///
/// Hashes of the result are stored, so the canonical form must never change.
pub fn canonical(text: &[u8]) -> Option<Vec<u8>> {
    let mut scanner = Scanner(text);
    let mut out = Vec::with_capacity(text.len());
    let first = scanner.significant()?;
    scanner.append_value(first, &mut out, 0)?;
    Some(out)
}

/// The unread part of a JSON text.
struct Scanner<'a>(&'a [u8]);

impl<'a> Scanner<'a> {
    /// A string, a number, a word, or any other single byte.
    fn token(&mut self) -> Option<&'a [u8]> {
        let in_word = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
        let (first, rest) = self.0.split_first()?;
        let more = if *first == b'"' {
            let mut escaped = false;
            let closing = rest.iter().position(|byte| {
                let closes = *byte == b'"' && !escaped;
                escaped = *byte == b'\\' && !escaped;
                closes
            });
            closing.map_or(rest.len(), |at| at + 1)
        } else if in_word(first) {
            rest.iter().take_while(|byte| in_word(byte)).count()
        } else {
            0
        };
        let token;
        (token, self.0) = self.0.split_at_checked(1 + more)?;
        Some(token)
    }

    /// The next token that is neither white space nor a separator.
    fn significant(&mut self) -> Option<&'a [u8]> {
        std::iter::from_fn(|| self.token())
            .find(|token| !matches!(token, [b' ' | b'\t' | b'\r' | b'\n' | b',' | b':']))
    }

    fn append_value(&mut self, first: &[u8], out: &mut Vec<u8>, depth: usize) -> Option<()> {
        match first {
            b"{" | b"[" if depth == MAX_DEPTH => return None,
            b"{" => self.append_object(out, depth + 1)?,
            b"[" => self.append_array(out, depth + 1)?,
            [b'"', ..] if first.contains(&b'\\') => {
                let text: String = serde_json::from_slice(first).ok()?;
                serde_json::to_writer(out, &text).ok()?;
            }
            _ => match Number::parse(first) {
                Some(number) => out.extend(number.canonical()),
                None => out.extend_from_slice(first),
            },
        }
        Some(())
    }

    fn append_array(&mut self, out: &mut Vec<u8>, depth: usize) -> Option<()> {
        out.push(b'[');
        let start = out.len();
        while let Some(first) = Some(self.significant()?).filter(|token| *token != b"]") {
            if out.len() > start {
                out.push(b',');
            }
            self.append_value(first, out, depth)?;
        }
        out.push(b']');
        Some(())
    }

    fn append_object(&mut self, out: &mut Vec<u8>, depth: usize) -> Option<()> {
        let mut text = Vec::with_capacity(64);
        // For each member: the range of its name in `text`, and the range of the whole `name:value`.
        let mut members: Vec<(Range<usize>, Range<usize>)> = Vec::new();
        while let Some(name) = Some(self.significant()?).filter(|token| *token != b"}") {
            let start = text.len();
            self.append_value(name, &mut text, depth)?;
            let name = start..text.len();
            text.push(b':');
            let first = self.significant()?;
            self.append_value(first, &mut text, depth)?;
            members.push((name, start..text.len()));
        }
        members.sort_by_key(|(name, _)| text.get(name.clone()));
        out.push(b'{');
        for (at, (_, member)) in members.into_iter().enumerate() {
            if at > 0 {
                out.push(b',');
            }
            out.extend_from_slice(text.get(member)?);
        }
        out.push(b'}');
        Some(())
    }
}

/// `digits * 10^exponent`, where the digits neither begin nor end with a zero.
struct Number {
    negative: bool,
    digits: Vec<u8>,
    exponent: i64,
}

impl Number {
    /// Parses a JSON number that has a fraction or an exponent, or is `-0`. Returns `None` for plain integers, which
    /// are already in canonical form.
    fn parse(token: &[u8]) -> Option<Self> {
        let is_number = matches!(token.first()?, b'-' | b'0'..=b'9');
        if !is_number || (token != b"-0" && !token.iter().any(|byte| b".eE".contains(byte))) {
            return None;
        }
        serde_json::from_slice::<serde::de::IgnoredAny>(token).ok()?;
        let text = std::str::from_utf8(token).ok()?;
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = [whole, fraction].concat();
        let all = all.trim_start_matches(['-', '0']);
        let digits = all.trim_end_matches('0');
        let zeros = i64::try_from(all.len() - digits.len()).ok()?;
        let shift = zeros - i64::try_from(fraction.len()).ok()?;
        Some(Self {
            negative: text.starts_with('-'),
            digits: digits.into(),
            exponent: i64::from(exponent.parse::<i32>().ok()?) + shift,
        })
    }

    /// The integer form, if the number is whole and has at most `MAX_INTEGER_DIGITS` digits.
    fn integer(&self) -> Option<Vec<u8>> {
        if self.digits.is_empty() {
            return Some(vec![b'0']);
        }
        let zeros = usize::try_from(self.exponent).ok()?;
        let fits = self.digits.len() + zeros <= MAX_INTEGER_DIGITS;
        fits.then(|| self.followed_by(&"0".repeat(zeros)))
    }

    fn canonical(&self) -> Vec<u8> {
        self.integer()
            .unwrap_or_else(|| self.followed_by(&format!("e{}", self.exponent)))
    }

    fn followed_by(&self, end: &str) -> Vec<u8> {
        let sign: &[u8] = if self.negative { b"-" } else { b"" };
        [sign, &self.digits, end.as_bytes()].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(bytes: Option<Vec<u8>>) -> Option<String> {
        bytes.map(|bytes| String::from_utf8(bytes).unwrap())
    }

    #[test]
    fn the_canonical_form_is_pinned() {
        for (spelling, expected) in [
            (
                r#" { "b" : [ 1 , {"z":null, "y":true} ], "a" : "" }"#,
                r#"{"a":"","b":[1,{"y":true,"z":null}]}"#,
            ),
            (
                r#"{"\u0062":"\u00e9\/\ud83d\ude00\u000a\\","a":"\""}"#,
                r#"{"a":"\"","b":"é/😀\n\\"}"#,
            ),
            (
                "[100.0,1e2,1.00E+2,1000e-1,-0,-0.0,0e5]",
                "[100,100,100,100,0,0,0]",
            ),
            ("[1.50,0.015e2,-0.001,1e400]", "[15e-1,15e-1,-1e-3,1e400]"),
            (
                "[18446744073709551617,9007199254740993.0]",
                "[18446744073709551617,9007199254740993]",
            ),
            (r#"{"a":2,"a":1,"":[[],{}]}"#, r#"{"":[[],{}],"a":2,"a":1}"#),
            (r#"["1.0, ]"]"#, r#"["1.0, ]"]"#),
        ] {
            assert_eq!(
                text(canonical(spelling.as_bytes())).as_deref(),
                Some(expected)
            );
        }
    }

    #[test]
    fn deep_nesting_has_no_canonical_form() {
        let nested = |depth: usize| ["[".repeat(depth), "]".repeat(depth)].concat();
        assert!(canonical(nested(MAX_DEPTH).as_bytes()).is_some());
        assert_eq!(canonical(nested(500_000).as_bytes()), None);
    }

    #[test]
    fn only_valid_whole_numbers_become_integers() {
        let rewritten = text(with_integers(
            br#"{"a":100.0,"b":[-1e3,1.5],"1.0":"\" 2.0"}"#,
        ));
        let expected = r#"{"a":100  ,"b":[-1000,1.5],"1.0":"\" 2.0"}"#;
        assert_eq!(rewritten.as_deref(), Some(expected));
        for unchanged in [
            "[1,1.5]", "01.0", "1.", ".0", "1e", "+1.0", "1.0.0", "1.0x", "1e999999",
        ] {
            assert_eq!(with_integers(unchanged.as_bytes()), None, "{unchanged}");
        }
    }
}
