//! Collects what a module prints during one call.

use std::cell::{Cell, RefCell};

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

    pub(crate) fn take(&self, file: &SourceFile) -> Vec<Printed> {
        let located = |(level, text, stack): (_, _, String)| Printed {
            level,
            location: file.frames(&stack).first().unwrap_or(&file.name).clone(),
            text,
        };
        self.lines.take().into_iter().map(located).collect()
    }
}
