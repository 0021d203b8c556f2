//! Prints the lines of `phalanx dev` to standard output, on a thread of its own.
//!
//! Invariant: nothing else waits for the reader. While it lags, lines are dropped and counted.

use std::io::{self, Write as _};
use std::mem;
use std::time::Duration;

use jiff::Zoned;
use parking_lot::{Condvar, Mutex};
use phalanx_base::telemetry::activity::{self, Activity};

use crate::cli::output;

/// The waiting text above which the lines of successes are dropped.
const SUCCESS_QUEUE_BYTES: usize = 256 << 10;
/// The waiting text above which all lines are dropped.
const QUEUE_BYTES: usize = 512 << 10;
const MAX_FIELD_CHARS: usize = 1000;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

struct Queue {
    text: String,
    dropped: u64,
    is_writing: bool,
}

static QUEUE: Mutex<Queue> = Mutex::new(Queue {
    text: String::new(),
    dropped: 0,
    is_writing: false,
});
static CHANGED: Condvar = Condvar::new();

/// Starts printing, including the node's activity: all of it, or only the failures.
pub(super) fn start(is_quiet: bool) -> io::Result<()> {
    let thread = std::thread::Builder::new().name("printer".to_owned());
    thread.spawn(write_forever)?;
    activity::observe(if is_quiet { show_failure } else { show });
    Ok(())
}

/// Prints a line of progress.
pub(super) fn say(line: &str) {
    push(line, QUEUE_BYTES);
}

/// Waits briefly for the remaining lines to be written.
pub(super) fn flush() {
    let is_busy = |queue: &mut Queue| queue.is_writing || !queue.text.is_empty();
    CHANGED.wait_while_for(&mut QUEUE.lock(), is_busy, FLUSH_TIMEOUT);
}

fn show_failure(activity: &Activity) {
    if activity.is_failure {
        show(activity);
    }
}

fn show(activity: &Activity) {
    let (time, kind) = (Zoned::now().strftime("%H:%M:%S"), activity.kind);
    let [subject, action, outcome] =
        [&activity.subject, &activity.action, &activity.outcome].map(|it| field(it));
    let (mark, limit) = match activity.is_failure {
        true => ('!', QUEUE_BYTES),
        false => (' ', SUCCESS_QUEUE_BYTES),
    };
    let line = format!("{time} {mark} {kind:<11} {subject:<20} {action:<14} {outcome}");
    push(&line, limit);
}

/// Shortens a user's text, and escapes what could break or reorder the line.
fn field(text: &str) -> String {
    let mut shown = String::new();
    let mut characters = text.chars();
    for character in characters.by_ref().take(MAX_FIELD_CHARS) {
        match character {
            '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                shown.extend(character.escape_unicode());
            }
            _ => shown.push(character),
        }
    }
    shown.extend(characters.next().map(|_| "..."));
    output::printable(&shown)
}

fn push(line: &str, limit_bytes: usize) {
    let mut queue = QUEUE.lock();
    if queue.text.len() < limit_bytes {
        queue.text.extend([line, "\n"]);
        CHANGED.notify_all();
    } else {
        queue.dropped += 1;
    }
}

fn write_forever() {
    loop {
        let mut queue = QUEUE.lock();
        queue.is_writing = false;
        CHANGED.notify_all();
        CHANGED.wait_while(&mut queue, |queue| queue.text.is_empty());
        queue.is_writing = true;
        let (text, dropped) = (mem::take(&mut queue.text), mem::take(&mut queue.dropped));
        drop(queue);
        let notice = (dropped > 0).then(|| {
            format!("{dropped} lines were dropped, because the output was read too slowly\n")
        });
        // Write line by line, since standard error may share the pipe. A closed pipe does not stop the node.
        for line in text.split_inclusive('\n').chain(notice.as_deref()) {
            io::stdout().write_all(line.as_bytes()).ok();
        }
    }
}
