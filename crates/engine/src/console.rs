//! Collects what a module prints during one call.

use std::cell::{Cell, RefCell};
use std::io::{self, Write as _};

use crate::location::SourceFile;
use crate::protocol::{MAX_MESSAGE_CHARS, Printed};

/// The output limit per call. It also bounds formatting time, which counts against the CPU limit.
const MAX_CALL_BYTES: usize = 64 << 10;
/// The bytes that each line counts against `MAX_CALL_BYTES`, in addition to its text.
const LINE_BYTES: usize = 128;

/// Collects a module's console output. Output from loading the module is dropped, because engines
/// reload modules repeatedly and would print it each time.
#[derive(Debug, Default)]
pub(crate) struct Console {
    /// Levels, texts and stack traces.
    lines: RefCell<Vec<(String, String, String)>>,
    bytes_left: Cell<usize>,
    last_trace: RefCell<String>,
}

/// Prints a module's text under `phalanx dev`. The text may quote a client, so control characters are escaped, and
/// lines after the first are indented.
pub(crate) fn show(text: &str) {
    let mut shown = String::new();
    for character in text.chars() {
        match character {
            '\n' => shown.push_str("\n  "),
            '\t' => shown.push(character),
            '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                shown.extend(character.escape_default())
            }
            _ if character.is_control() => shown.extend(character.escape_default()),
            _ => shown.push(character),
        }
    }
    shown.push('\n');
    // A closed pipe must not end the engine.
    io::stderr().write_all(shown.as_bytes()).ok();
}

impl Console {
    pub(crate) fn begin_call(&self) {
        self.bytes_left.set(MAX_CALL_BYTES);
    }

    pub(crate) fn is_muted(&self) -> bool {
        self.bytes_left.get() == 0
    }

    pub(crate) fn print(&self, text: &str, level: String, stack: String) {
        if self.is_muted() {
            return;
        }
        (self.bytes_left).update(|left| left.saturating_sub(text.len() + LINE_BYTES));
        let mut kept: String = text.chars().take(MAX_MESSAGE_CHARS).collect();
        if self.is_muted() {
            kept.push_str("... (further output of this call is dropped)");
        } else if kept.len() < text.len() {
            kept.push_str("...");
        }
        self.lines.borrow_mut().push((level, kept, stack));
    }

    /// Prints a stack trace unless it repeats the last one, as at each attempt of an effect.
    pub(crate) fn show_trace(&self, trace: String) {
        if *self.last_trace.borrow() != trace {
            show(&trace);
            self.last_trace.replace(trace);
        }
    }

    pub(crate) fn take(&self, file: &SourceFile) -> Vec<Printed> {
        let located = |(level, text, stack): (_, _, String)| Printed {
            level,
            location: file.frames(&stack).first().unwrap_or(&file.name).clone(),
            text,
        };
        self.lines.take().into_iter().map(located).collect()
    }
}
