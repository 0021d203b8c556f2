//! Splits the input into CloudEvents: JSON objects, one after the other or in batches (arrays), with any
//! whitespace between them. Events are parsed one at a time, so a long batch need not fit in memory.

use std::fmt;
use std::io;

use phalanx_actors::text::Decoder;
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncReadExt as _};

const BOM: &[u8] = "\u{feff}".as_bytes();
const READ_BYTES: usize = 1 << 20;

/// Why the input cannot be split into events.
#[derive(Debug, thiserror::Error)]
pub enum SyntaxError {
    #[error(
        "the event is larger than {0} bytes, which is the limit for replication between members"
    )]
    TooLarge(usize),
    #[error(
        "the value is not a JSON object; the input must be UTF-8, with CloudEvents one after the other or in an array"
    )]
    NotAnObject,
    #[error("the value is not a CloudEvent: {0}")]
    Json(String),
    #[error("an event in a batch must be followed by `,` or `]`")]
    Separator,
    #[error("the batch has no closing `]`, so the input may be cut short")]
    Unclosed,
}

/// Where an event begins.
#[derive(Debug, Clone, Copy)]
pub struct Location {
    line: usize,
    /// The event's number in its batch (a JSON array). The line is not enough, since a batch may be one long line.
    in_batch: Option<u64>,
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}", self.line)?;
        match self.in_batch {
            Some(number) => write!(f, ", event {number} of the batch"),
            None => Ok(()),
        }
    }
}

/// An event, and the text that it was parsed from.
pub(super) type WithJson<'a, T> = (T, &'a [u8]);

pub(super) enum Next<T> {
    Event(T),
    /// Call [`Input::fill`], then retry.
    Incomplete,
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Outside,
    BatchStart,
    AfterComma,
    AfterEvent,
}

pub(super) struct Input<R> {
    reader: R,
    decoder: Decoder,
    max_event_bytes: usize,
    /// In UTF-8.
    buffer: Vec<u8>,
    /// Where the unread part of the buffer begins.
    start: usize,
    has_ended: bool,
    bytes_read: u64,
    state: State,
    /// The line number at `start`.
    line: usize,
    /// Events read from the current batch.
    batch_events: u64,
}

impl<R: AsyncRead + Unpin> Input<R> {
    pub(super) fn new(reader: R, max_event_bytes: usize) -> Self {
        Self {
            reader,
            decoder: Decoder::default(),
            max_event_bytes,
            buffer: Vec::new(),
            start: 0,
            has_ended: false,
            bytes_read: 0,
            state: State::Outside,
            line: 1,
            batch_events: 0,
        }
    }

    pub(super) fn bytes_read(&self) -> u64 {
        self.bytes_read
    }

    /// Reads more input. An incomplete event is parsed again after each call, so the amount of buffered input is
    /// doubled to keep the number of attempts low.
    pub(super) async fn fill(&mut self) -> io::Result<()> {
        self.buffer.drain(..self.start);
        self.start = 0;
        let enough = (2 * self.buffer.len()).min(self.max_event_bytes);
        let mut piece = Vec::with_capacity(READ_BYTES);
        while !self.has_ended && self.buffer.len() <= enough {
            piece.clear();
            let count = self.reader.read_buf(&mut piece).await?;
            self.bytes_read += count as u64;
            self.has_ended = count == 0;
            self.decoder.push(&piece, self.has_ended, &mut self.buffer);
        }
        Ok(())
    }

    /// The next event or error, with its location.
    pub(super) fn next<'a, T: Deserialize<'a>>(
        &'a mut self,
    ) -> (Location, Result<Next<WithJson<'a, T>>, SyntaxError>) {
        let found = self.find_event();
        let location = Location {
            line: self.line,
            in_batch: (self.state != State::Outside).then_some(self.batch_events + 1),
        };
        let next = match found {
            Ok(Next::Event(())) => self.parse(),
            Ok(Next::Incomplete) => Ok(Next::Incomplete),
            Ok(Next::End) => Ok(Next::End),
            Err(error) => Err(error),
        };
        (location, next)
    }

    /// Skips separators between events.
    fn find_event(&mut self) -> Result<Next<()>, SyntaxError> {
        use State::{AfterComma, AfterEvent, BatchStart, Outside};
        loop {
            let rest = self.buffer.get(self.start..).unwrap_or_default();
            if !self.has_ended && rest.len() < BOM.len() {
                return Ok(Next::Incomplete);
            }
            match (rest.first(), self.state) {
                (None, Outside) => return Ok(Next::End),
                (None, _) => return Err(SyntaxError::Unclosed),
                (Some(b'\n'), _) => self.line += 1,
                (Some(byte), _) if byte.is_ascii_whitespace() => {}
                // Concatenated files may each start with a BOM.
                (_, Outside) if rest.starts_with(BOM) => self.start += BOM.len() - 1,
                (Some(b'['), Outside) => (self.state, self.batch_events) = (BatchStart, 0),
                (Some(b']'), BatchStart | AfterEvent) => self.state = Outside,
                (Some(b','), AfterEvent) => self.state = AfterComma,
                (_, AfterEvent) => return Err(SyntaxError::Separator),
                (Some(b'{'), _) => return Ok(Next::Event(())),
                _ => return Err(SyntaxError::NotAnObject),
            }
            self.start += 1;
        }
    }

    fn parse<'a, T: Deserialize<'a>>(&'a mut self) -> Result<Next<WithJson<'a, T>>, SyntaxError> {
        let rest = self.buffer.get(self.start..).unwrap_or_default();
        let within_limit = rest.get(..self.max_event_bytes).unwrap_or(rest);
        let mut values = serde_json::Deserializer::from_slice(within_limit).into_iter();
        let error = match values.next().ok_or(SyntaxError::NotAnObject)? {
            Ok(event) => {
                let text = rest.get(..values.byte_offset()).unwrap_or_default();
                self.start += text.len();
                if text.contains(&b'\n') {
                    self.line += text.iter().filter(|byte| **byte == b'\n').count();
                }
                if self.state != State::Outside {
                    self.state = State::AfterEvent;
                    self.batch_events += 1;
                }
                return Ok(Next::Event((event, text)));
            }
            Err(error) => error,
        };
        // serde_json reports a number truncated after its sign, point or `e` as invalid, not incomplete.
        let is_in_number = within_limit.last().is_some_and(|it| b"+-.eE".contains(it));
        let is_at_limit = rest.len() > within_limit.len();
        if error.is_eof() && is_at_limit {
            Err(SyntaxError::TooLarge(self.max_event_bytes))
        } else if (error.is_eof() || is_in_number) && !is_at_limit && !self.has_ended {
            Ok(Next::Incomplete)
        } else {
            Err(SyntaxError::Json(describe(&error, self.line)))
        }
    }
}

/// Describes a JSON error. `serde_json` counts lines from the start of the event, so `first_line`, the input line on
/// which the event begins, is used to convert them to lines of the input.
fn describe(error: &serde_json::Error, first_line: usize) -> String {
    let text = error.to_string();
    let reason = text
        .rsplit_once(" at line ")
        .map_or(&*text, |parts| parts.0);
    match (error.line(), error.column()) {
        (0 | 1, column) => format!("{reason} at byte {column} of the event"),
        (line, column) => format!("{reason} at line {} column {column}", first_line + line - 1),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::value::RawValue;

    use super::*;

    /// Reads `text` in two chunks, divided at `split`.
    async fn read(text: &[u8], split: usize, limit: usize) -> Result<Vec<String>, String> {
        let (first, second) = text.split_at(split);
        let mut input = Input::new(first.chain(second), limit);
        let mut events = Vec::new();
        loop {
            match input.next::<&RawValue>() {
                (location, Ok(Next::Event((event, _)))) => {
                    events.push(format!("{location}: {event}"))
                }
                (_, Ok(Next::Incomplete)) => input.fill().await.unwrap(),
                (_, Ok(Next::End)) => return Ok(events),
                (location, Err(error)) => return Err(format!("{location}: {error}")),
            }
        }
    }

    #[tokio::test]
    async fn events_are_found_wherever_a_read_ends() {
        let first = "{\"a\":-1.5e+3,\"\u{eb}\":\"]\\\"\\u00eb\",\"b\":true}";
        let text = format!("\u{feff}{first}\r\n\n\u{feff}[ {{\n}},{{}}\n][]\n{{}}");
        let expected = [
            &format!("line 1: {first}"),
            "line 3, event 1 of the batch: {\n}",
            "line 4, event 2 of the batch: {}",
            "line 6: {}",
        ];
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            for split in 0..=bytes.len() {
                assert_eq!(read(bytes, split, 100).await.unwrap(), expected, "{split}");
            }
        }
    }

    #[tokio::test]
    async fn an_event_may_have_exactly_the_limit() {
        for split in 0..9 {
            assert_eq!(read(b"{\"a\":12}\n", split, 8).await.unwrap().len(), 1);
            let error = read(b"{\"a\":123}\n", split, 8).await.unwrap_err();
            assert!(error.contains("larger than 8 bytes"), "{error}");
        }
    }
}
