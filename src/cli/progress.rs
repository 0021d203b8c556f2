//! A progress line on standard error.
//!
//! Write errors are ignored: the exit code still tells the outcome.

use std::fmt::Display;
use std::io::{self, IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

/// Returns to the start of the line and clears it.
const CLEAR_LINE: &str = "\r\x1b[K";
/// The progress bar's width in characters.
const BAR_WIDTH: usize = 30;

/// What is printed when standard error is a file or a pipe.
#[derive(Debug, Clone, Copy)]
pub(crate) enum WithoutTerminal {
    Nothing,
    /// A line whenever the text changes.
    EachChange,
    /// The first line, and then one per interval.
    Every(Duration),
}

/// One line that a terminal redraws in place.
#[derive(Debug)]
pub(crate) struct ProgressLine {
    /// How to print progress if standard error is not a terminal; `None` if it is one.
    fallback: Option<WithoutTerminal>,
    shown: Option<(String, Instant)>,
}

impl ProgressLine {
    pub(crate) fn new(without_terminal: WithoutTerminal) -> Self {
        Self {
            fallback: (!io::stderr().is_terminal()).then_some(without_terminal),
            shown: None,
        }
    }

    /// Whether the line is redrawn in place, so that a bar makes sense.
    pub(crate) fn is_terminal(&self) -> bool {
        self.fallback.is_none()
    }

    pub(crate) fn show(&mut self, text: &str) {
        if let Some(output) = self.update(text, Instant::now()) {
            write(&output);
        }
    }

    /// Leaves the last text standing and moves to the next line.
    pub(crate) fn finish(self) {
        if self.is_terminal() && self.shown.is_some() {
            write("\n");
        }
    }

    /// Removes the line from a terminal.
    pub(crate) fn erase(self) {
        if self.is_terminal() && self.shown.is_some() {
            write(CLEAR_LINE);
        }
    }

    /// Returns the output that displays `text`, or `None` if no update is due.
    fn update(&mut self, text: &str, now: Instant) -> Option<String> {
        let shown = self.shown.as_ref();
        let is_due = match self.fallback {
            None | Some(WithoutTerminal::EachChange) => shown.is_none_or(|(last, _)| last != text),
            Some(WithoutTerminal::Every(interval)) => {
                shown.is_none_or(|(_, at)| now.duration_since(*at) >= interval)
            }
            Some(WithoutTerminal::Nothing) => false,
        };
        if !is_due {
            return None;
        }
        self.shown = Some((text.to_owned(), now));
        Some(if self.is_terminal() {
            format!("{CLEAR_LINE}{text}")
        } else {
            format!("{text}\n")
        })
    }
}

/// Replaces the progress line with a permanent message. The next update draws the progress line again below it.
pub(crate) fn notice(text: &dyn Display) {
    let is_terminal = io::stderr().is_terminal();
    let clear = if is_terminal { CLEAR_LINE } else { "" };
    write(&format!("{clear}phalanx: {text}\n"));
}

pub(crate) fn bar(percent: f64) -> String {
    #[expect(clippy::cast_precision_loss, reason = "the number of cells is small")]
    let cells = BAR_WIDTH as f64;
    let filled = (1..=BAR_WIDTH)
        .zip(1_u8..)
        .take_while(|(_, cell)| f64::from(*cell) * 100.0 <= percent * cells)
        .count();
    format!("[{}{}]", "#".repeat(filled), "-".repeat(BAR_WIDTH - filled))
}

fn write(text: &str) {
    io::stderr().write_all(text.as_bytes()).ok();
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The output for four texts, a second apart.
    fn output(fallback: Option<WithoutTerminal>) -> String {
        let mut line = ProgressLine {
            fallback,
            shown: None,
        };
        let start = Instant::now();
        let texts = ["a", "a", "b", "c"].into_iter().zip(0..);
        texts
            .filter_map(|(text, second)| line.update(text, start + Duration::from_secs(second)))
            .collect()
    }

    #[test]
    fn a_bar_is_full_at_the_end_and_not_before() {
        assert_eq!(bar(0.0), format!("[{}]", "-".repeat(30)));
        assert_eq!(bar(100.0), format!("[{}]", "#".repeat(30)));
        assert_eq!(bar(99.9), format!("[{}-]", "#".repeat(29)));
        assert_eq!(bar(50.0), format!("[{}{}]", "#".repeat(15), "-".repeat(15)));
    }

    #[test]
    fn a_terminal_redraws_one_line_and_a_pipe_gets_whole_lines() {
        assert_eq!(output(None), "\r\x1b[Ka\r\x1b[Kb\r\x1b[Kc");
        assert_eq!(output(Some(WithoutTerminal::Nothing)), "");
        assert_eq!(output(Some(WithoutTerminal::EachChange)), "a\nb\nc\n");
        let every = WithoutTerminal::Every(Duration::from_secs(3));
        assert_eq!(output(Some(every)), "a\nc\n");
    }
}
