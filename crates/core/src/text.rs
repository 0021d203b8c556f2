//! Decodes the text that people and their tools write: UTF-8, or UTF-16 with a byte order mark, which is what Windows
//! PowerShell's `>` writes. The mark is dropped.

use std::borrow::Cow;
use std::{fmt, io};

use encoding_rs::{DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// Stands for malformed input. UTF-8 never has this byte, so a parser of the output reports the place.
const MALFORMED: u8 = 0xFF;

/// Converts a stream to UTF-8, piece by piece. What is malformed stays malformed.
pub struct Decoder(encoding_rs::Decoder);

impl Default for Decoder {
    fn default() -> Self {
        Self(UTF_8.new_decoder())
    }
}

impl fmt::Debug for Decoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Decoder").field(self.0.encoding()).finish()
    }
}

impl Decoder {
    /// Appends the next piece to `output`. No piece may follow the last.
    pub fn push(&mut self, mut piece: &[u8], is_last: bool, output: &mut Vec<u8>) {
        let mut buffer = [0; 4096];
        loop {
            let (result, read, written) =
                (self.0).decode_to_utf8_without_replacement(piece, &mut buffer, is_last);
            output.extend_from_slice(&buffer[..written]);
            piece = &piece[read..];
            match result {
                DecoderResult::InputEmpty => return,
                DecoderResult::OutputFull => {}
                DecoderResult::Malformed(..) => output.push(MALFORMED),
            }
        }
    }
}

/// Converts `bytes` to UTF-8, for a parser that validates what it reads, such as that of JSON or PEM.
#[must_use]
pub fn as_utf8(bytes: &[u8]) -> Cow<'_, [u8]> {
    // Every command passes here, so the usual case copies nothing.
    if Encoding::for_bom(bytes).is_none() {
        return Cow::Borrowed(bytes);
    }
    let mut output = Vec::with_capacity(bytes.len());
    Decoder::default().push(bytes, true, &mut output);
    Cow::Owned(output)
}

/// The input is in another encoding, or is not text.
#[derive(Debug, thiserror::Error)]
#[error("line {line} is not valid UTF-8: save the file as UTF-8")]
pub struct NotText {
    /// The first malformed line, from 1.
    pub line: usize,
}

impl From<NotText> for io::Error {
    fn from(error: NotText) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// The text of `bytes`.
///
/// # Errors
/// They are malformed.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    String::from_utf8(as_utf8(bytes).into_owned()).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        NotText { line }
    })
}

/// Encodes `text` so that it can be appended to `existing`.
#[must_use]
pub fn encode_like(existing: &[u8], text: &str) -> Vec<u8> {
    let unit = match Encoding::for_bom(existing) {
        Some((encoding, _)) if encoding == UTF_16LE => u16::to_le_bytes,
        Some((encoding, _)) if encoding == UTF_16BE => u16::to_be_bytes,
        _ => return text.into(),
    };
    text.encode_utf16().flat_map(unit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARKS: [&[u8]; 4] = [b"", b"\xEF\xBB\xBF", b"\xFF\xFE", b"\xFE\xFF"];

    #[test]
    fn every_encoding_gives_the_same_text_wherever_a_piece_ends() {
        let text = "Zoë 🎟\r\n".repeat(1000);
        for mark in MARKS {
            let bytes = [mark, &encode_like(mark, &text)].concat();
            assert_eq!(decode(&bytes).unwrap(), text);
            for split in 0..20 {
                let (mut decoder, mut output) = (Decoder::default(), Vec::new());
                decoder.push(&bytes[..split], false, &mut output);
                decoder.push(&bytes[split..], false, &mut output);
                decoder.push(&[], true, &mut output);
                assert_eq!(output, text.as_bytes());
            }
        }
    }

    #[test]
    fn malformed_text_is_refused_with_its_line() {
        for (bytes, line) in [
            (&b"a\nZo\xEB\n"[..], 2),
            (b"\xEF\xBB\xBFa\nZo\xEB\n", 2),
            (b"\xFF\xFE\n\0\n\0\x3C\xD8", 3),
            (b"\xFE\xFF\0ex", 1),
        ] {
            assert_eq!(decode(bytes).unwrap_err().line, line);
        }
    }
}
