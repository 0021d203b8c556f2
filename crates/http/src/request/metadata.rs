//! Reads `Phalanx-Metadata`, which has the syntax of W3C's `baggage` without properties.

use std::borrow::Cow;

use http::{HeaderMap, HeaderName};
use percent_encoding::percent_decode;
use phalanx_actors::metadata::{InvalidMetadata, MetadataBuf};

use crate::response::problem::Problem;

/// What a client says about its command, as `key=value,key=value`.
pub(super) const METADATA: HeaderName = HeaderName::from_static("phalanx-metadata");
/// The header's name in problems and documents.
pub(crate) const NAME: &str = "Phalanx-Metadata";

/// Reads all of the header's lines as one list.
///
/// # Errors
/// 400 `invalid-header`.
pub(super) fn read(headers: &HeaderMap) -> Result<MetadataBuf, Problem> {
    let lines = headers.get_all(METADATA).iter();
    let members = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let members = members.filter(|it| !it.trim_ascii().is_empty());
    let pairs: Result<Vec<_>, Problem> = members.map(pair).collect();
    MetadataBuf::new(pairs?).map_err(refusal)
}

fn pair(member: &[u8]) -> Result<(Cow<'_, str>, Cow<'_, str>), Problem> {
    // A `;` would begin a property, and dropping that would cut the value short in silence.
    let equals = member.iter().position(|byte| *byte == b'=');
    let Some(at) = equals.filter(|_| !member.contains(&b';')) else {
        let detail = "Phalanx-Metadata must be key=value pairs with commas between them; percent-encode `,`, `;` and \
                      `%` in a value";
        return Err(Problem::header(NAME, detail));
    };
    let key = String::from_utf8_lossy(member[..at].trim_ascii());
    let value = percent_decode(member[at + 1..].trim_ascii()).decode_utf8();
    let detail = "Phalanx-Metadata is not UTF-8 after percent-decoding";
    Ok((key, value.map_err(|_| Problem::header(NAME, detail))?))
}

/// The 400 for metadata that breaks a limit.
pub(crate) fn refusal(error: InvalidMetadata) -> Problem {
    Problem::header(NAME, error.to_string())
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn stored(lines: &[&str]) -> Option<String> {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(METADATA, HeaderValue::from_bytes(line.as_bytes()).unwrap());
        }
        let metadata = read(&headers).ok()?;
        Some(metadata.borrowed().stored().to_owned())
    }

    #[test]
    fn lines_are_joined_and_values_decoded() {
        let lines = ["reason = a%2Cb%3B=c d ,, z=", "device=Zo%C3%AB+1"];
        let expected = "device=Zo\u{eb}+1\nreason=a,b;=c d\nz=\n";
        assert_eq!(stored(&lines).as_deref(), Some(expected));
        assert_eq!(stored(&[""]).as_deref(), Some(""));
    }

    #[test]
    fn nothing_is_dropped_in_silence() {
        for line in ["a", "a=1,b", "a=1;p", "a=%ff", "a=%0a", "A=1", "%61=1"] {
            assert_eq!(stored(&[line]), None, "{line}");
        }
        assert_eq!(stored(&["a=1", "a=2"]), None);
    }
}
