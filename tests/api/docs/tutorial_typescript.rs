//! `docs/tutorial-typescript.md`: its files, edits and commands, typed into one shell, give what the page shows.

use std::fs;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use harness::ports::free_address;
use harness::tools::run;
use harness::{build, skipped, temp_dir, wait};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::docs::history_page::has_curl_with_json;
use crate::docs::modules_page::{patch, shows};
use crate::tooling::npm::{has_sdk_tools, script};

const PAGE: &str = include_str!("../../../docs/tutorial-typescript.md");
const TEST: &str = "the tutorial in TypeScript";
const WITHIN: Duration = Duration::from_secs(300);

/// A shell that ends with all its background jobs when it is dropped.
pub(super) struct Shell {
    bash: Child,
    home: PathBuf,
    blocks: usize,
}

impl Shell {
    pub(super) fn start(home: &Path) -> Self {
        let mut bash = Command::new("bash");
        bash.current_dir(home)
            .process_group(0)
            .stdin(Stdio::piped())
            .env("PATH", build::search_path())
            .env("npm_config_audit", "false")
            .env("npm_config_prefer_offline", "true");
        let bash = bash.spawn().expect("bash starts");
        let mut shell = Self {
            bash,
            home: home.to_owned(),
            blocks: 0,
        };
        shell.run(
            r#"trap 'failed=1' ERR; curl() { command curl --silent --show-error "$@" && echo; }"#,
        );
        shell
    }

    /// Returns whether all commands succeeded, and what they printed.
    pub(super) fn run(&mut self, block: &str) -> (bool, String) {
        self.blocks += 1;
        let path = self.home.join(format!("output-{}", self.blocks));
        let (input, file) = (self.bash.stdin.as_mut().expect("a pipe"), path.display());
        writeln!(
            input,
            "failed=0; {{ {block}\necho \"failed=$failed\"; }} </dev/null >'{file}' 2>&1"
        )
        .expect("bash reads");
        wait::until(block, WITHIN, || {
            let output = fs::read_to_string(&path).ok()?;
            let (printed, failed) = output.rsplit_once("failed=")?;
            Some((failed.starts_with('0'), printed.to_owned()))
        })
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        let _killed = kill_process_group(Pid::from_child(&self.bash), Signal::KILL);
        let _ended = self.bash.wait();
    }
}

/// The page with free ports, and with the SDK of the test.
fn adapted_page() -> String {
    let mut page = PAGE
        .replace(
            "library --typescript",
            "library --typescript --sdk phalanx-sdk-*.tgz",
        )
        .replace("phalanx dev src", "phalanx dev --listen 127.0.0.1:8080 src");
    for prefix in [":808", ":708"] {
        let ports = [(); 4].map(|()| free_address().port().to_string());
        let members = ports[1..].join(",");
        page = page.replace(&format!("{prefix}{{1,2,3}}"), &format!(":{{{members}}}"));
        page = page.replace(
            &format!("{prefix}$n"),
            &format!(":$(echo {members} | cut -d, -f$n)"),
        );
        for (digit, port) in ports.iter().enumerate() {
            page = page.replace(&format!("{prefix}{digit}"), &format!(":{port}"));
        }
    }
    page
}

#[test]
fn the_tutorial_leads_to_three_nodes_without_findings() {
    if !has_curl_with_json() {
        return skipped(TEST, "no curl of 7.82 or newer");
    }
    if !has_sdk_tools(TEST) {
        return;
    }
    let home = temp_dir();
    run(script("npm").arg(home.path()));
    let mut shell = Shell::start(home.path());
    let file_of = |block: &str| {
        home.path()
            .join("library")
            .join(block.split_whitespace().nth(1).unwrap())
    };

    let page = adapted_page();
    let blocks = page.split("\n```").skip(1).step_by(2);
    let mut blocks = blocks
        .map(|block| block.split_once('\n').unwrap())
        .peekable();
    let mut compared = 0;
    while let Some((language, block)) = blocks.next() {
        match language {
            // Installation has tests of its own.
            "console" => {}
            "ts" | "toml" => fs::write(file_of(block), block).unwrap(),
            "diff" => patch(&file_of(block), block.split_once('\n').unwrap().1),
            "sh" => {
                let shown = blocks.next_if(|(language, _)| *language == "text");
                let shown = shown.map_or("", |(_, text)| text);
                let (mut has_succeeded, mut printed) = shell.run(block);
                // View queries, the log and `phalanx doctor` depend on background work, so poll.
                if shown.starts_with(r#"{"rows""#)
                    || matches!(block, "phalanx doctor" | "cat dev.log")
                {
                    wait::poll(WITHIN, || {
                        (has_succeeded, printed) = shell.run(block);
                        shows(&printed, shown).then_some(())
                    });
                }
                assert_eq!(
                    has_succeeded,
                    !shown.starts_with("phalanx: "),
                    "{block}\n{printed}"
                );
                assert!(shows(&printed, shown), "{shown}\nis not in\n{printed}");
                compared += usize::from(!shown.is_empty());
            }
            other => panic!("a block of {other}"),
        }
    }
    assert_eq!(compared, 9);
}
