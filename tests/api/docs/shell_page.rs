//! Types the commands of a guide into one shell, and compares their output with what the guide shows.

use std::path::Path;
use std::time::Duration;

use harness::ports::free_address;
use harness::{skipped, wait};

use crate::docs::history_page::has_curl_with_json;
use crate::docs::modules_page::shows;
use crate::docs::tutorial_typescript::Shell;

const WITHIN: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Runs the page in `home`. A block that starts with one of `repeated` is retried until its output matches.
/// `outputs` is the number of outputs that the page shows.
pub(super) fn follow(page: &str, home: &Path, repeated: &[&str], outputs: usize) {
    if !has_curl_with_json() {
        return skipped("a guide's shell commands", "no curl of 7.82 or newer");
    }
    let mut page = page.to_owned();
    for port in [8081, 8082, 7081, 7082] {
        page = page.replace(&format!("127.0.0.1:{port}"), &free_address().to_string());
    }
    let mut shell = Shell::start(home);
    let blocks = page.split("\n```").skip(1).step_by(2);
    let mut blocks = blocks
        .map(|block| block.split_once('\n').unwrap())
        .peekable();
    let mut compared = 0;
    while let Some((language, block)) = blocks.next() {
        assert_eq!(language, "sh", "{block}");
        let shown = blocks.next_if(|(language, _)| *language == "text");
        let shown = shown.map_or("", |(_, text)| text);
        // The shell's trap misses a failure before `&&`.
        let script = format!("{block}\n[ $? = 0 ]");
        let mut printed = String::new();
        let mut attempt = || {
            let (has_succeeded, output) = shell.run(&script);
            printed = output;
            has_succeeded && shows(&printed, shown) && !printed.contains("not ready for a switch")
        };
        let is_done = if repeated.iter().any(|start| block.starts_with(start)) {
            let done = wait::poll(WITHIN, || {
                wait::let_pass(RETRY_PAUSE);
                attempt().then_some(())
            });
            done.is_some()
        } else {
            attempt()
        };
        assert!(
            is_done,
            "{block}\nshould show\n{shown}\nbut gave\n{printed}\n{}",
            shell.run("tail -n 30 *.log").1
        );
        compared += usize::from(!shown.is_empty());
    }
    assert_eq!(compared, outputs);
}
