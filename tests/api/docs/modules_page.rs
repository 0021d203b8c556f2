//! Follows the module guides step by step against a node, and checks the output that they show.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::cluster::SOON;
use harness::node::binary;
use harness::tools::run;
use harness::{build, repository, skipped, wait};

use crate::cases::Fixture;
use crate::docs::history_page::has_curl_with_json;
use crate::tooling::npm::{has_sdk_tools, script};

/// These pages build on each other in one project.
const PAGES: [&str; 7] = [
    include_str!("../../../docs/modules.md"),
    include_str!("../../../docs/projections.md"),
    include_str!("../../../docs/effects.md"),
    include_str!("../../../docs/modules/publications.md"),
    include_str!("../../../docs/modules/testing.md"),
    include_str!("../../../docs/modules/deploying.md"),
    include_str!("../../../docs/erasure.md"),
];
/// Guides whose first blocks of TypeScript are whole modules, with the number of those. Other tests run them.
const OTHER_MODULES: [(&str, usize); 9] = [
    ("modules/calls.md", 1),
    ("modules/contexts.md", 2),
    ("modules/webhooks.md", 1),
    ("presenting.md", 1),
    ("rules.md", 2),
    ("security/hiding.md", 1),
    ("security/teams.md", 1),
    ("transactions.md", 1),
    ("unique.md", 1),
];
const TEST: &str = "the page about modules";

/// A shell whose directory and variables persist between code blocks.
struct Terminal {
    home: PathBuf,
    directory: PathBuf,
    address: String,
    variables: String,
}

impl Terminal {
    fn beside(fixture: &Fixture) -> Self {
        Self {
            home: fixture.directory().to_owned(),
            directory: fixture.directory().to_owned(),
            address: fixture.setup.address.to_string(),
            variables: String::new(),
        }
    }

    /// Returns whether all commands succeeded, and what they printed.
    fn run(&mut self, block: &str) -> (bool, String) {
        let lines = block.lines();
        let lines: Vec<_> = lines
            .map(|line| line.replace("127.0.0.1:8080", &self.address))
            .collect();
        let script = format!(
            r#"exec 2>&1
            curl() {{ command curl --silent --show-error "$@" && echo; }}
            phalanx() {{
                if [ "$1" = new ]; then "$PHALANX" "$@" --sdk "$HOME_OF_TEST"/phalanx-sdk-*.tgz
                else "$PHALANX" "$@" --url http://{}; fi
            }}
            {}{}"#,
            self.address,
            self.variables,
            lines.join("\n")
        );
        // npm scripts need `phalanx` on the `PATH`.
        let path = build::search_path();
        let output = Command::new("bash")
            .args(["-euo", "pipefail", "-c", &script])
            .current_dir(&self.directory)
            .env("PHALANX", binary())
            .env("HOME_OF_TEST", &self.home)
            .env("PATH", path)
            .envs([
                ("npm_config_audit", "false"),
                ("npm_config_prefer_offline", "true"),
            ])
            .output()
            .expect("bash starts");
        for line in &lines {
            if let Some(directory) = line.strip_prefix("cd ") {
                self.directory.push(directory);
            } else if line.starts_with("V1=") {
                self.variables = format!("{line}\n");
            }
        }
        let printed = String::from_utf8(output.stdout).expect("UTF-8");
        (output.status.success(), printed)
    }

    /// Takes the steps of these pages, and returns how many outputs it has compared.
    fn follow(&mut self, pages: &str) -> usize {
        let blocks = pages.split("\n```").skip(1).step_by(2);
        let mut blocks = blocks
            .map(|block| block.split_once('\n').expect("a language"))
            .peekable();
        let mut compared = 0;
        while let Some((language, block)) = blocks.next() {
            match language {
                "ts" => {
                    let (path, text) = self.file(block);
                    fs::write(path, text).unwrap();
                }
                "diff" => {
                    let (path, diff) = self.file(block);
                    patch(&path, diff);
                }
                "sh" => {
                    let shown = blocks.next_if(|(language, _)| *language == "text");
                    let shown = shown.map_or("", |(_, text)| text);
                    if block.starts_with(r#"curl "$V1/views/"#) {
                        wait::poll(SOON, || shows(&self.run(block).1, shown).then_some(()));
                    }
                    let (has_succeeded, printed) = self.run(block);
                    assert_eq!(
                        has_succeeded,
                        !shown.starts_with("phalanx: "),
                        "{block}\n{printed}"
                    );
                    assert!(shows(&printed, shown), "{shown}\nis not in\n{printed}");
                    compared += usize::from(!shown.is_empty());
                }
                // An illustration, which no command of the page prints.
                "log" => {}
                other => panic!("a block of {other}"),
            }
        }
        compared
    }

    /// The file that a block names in its first line, and the rest of the block.
    fn file<'a>(&self, block: &'a str) -> (PathBuf, &'a str) {
        let (first, rest) = block.split_once('\n').expect("several lines");
        let name = first.trim_start().strip_prefix("// ").expect("a file name");
        (self.directory.join(name), rest)
    }
}

pub(super) fn patch(path: &Path, diff: &str) {
    let mut text = fs::read_to_string(path).expect("the file is there");
    for hunk in diff.split("\n@@\n") {
        let without = |sign: char| {
            let lines = hunk.lines().filter(|line| !line.starts_with(sign));
            lines.map(|line| &line[1..]).collect::<Vec<_>>().join("\n")
        };
        assert_eq!(text.matches(&without('+')).count(), 1, "{hunk}");
        text = text.replace(&without('+'), &without('-'));
    }
    fs::write(path, text).expect("the file can be written");
}

/// Whether the lines of `shown` occur in `printed`, in order. `...` matches any text.
pub(super) fn shows(printed: &str, shown: &str) -> bool {
    let mut lines = printed.lines();
    shown.lines().all(|wanted| {
        lines.any(|line| {
            let mut parts = wanted.split("...");
            let rest = parts.try_fold(line, |rest, part| Some(rest.split_once(part)?.1));
            rest.is_some()
        })
    })
}

#[test]
fn the_steps_of_the_page_give_what_it_shows() {
    if !has_curl_with_json() {
        skipped(TEST, "no curl of 7.82 or newer");
        return;
    }
    if !has_sdk_tools(TEST) {
        return;
    }
    let fixture = Fixture::new();
    let home = fixture.directory();
    run(script("npm").arg(home));
    let mut terminal = Terminal::beside(&fixture);

    assert_eq!(terminal.follow(&PAGES.concat()), 9);

    check_types(&mut terminal);
    follow_readme(&mut terminal);
    check_citations(&terminal.directory);
}

/// Checks the edited modules, and those of the other guides that need no further library.
fn check_types(terminal: &mut Terminal) {
    for (page, count) in OTHER_MODULES {
        let page = fs::read_to_string(repository().join("docs").join(page)).unwrap();
        let blocks: Vec<_> = page.split("\n```ts\n").skip(1).collect();
        for block in &blocks[..count] {
            let (path, text) = terminal.file(block.split_once("```").unwrap().0);
            assert!(!path.exists(), "two guides write {}", path.display());
            fs::write(path, text).unwrap();
        }
    }
    let example = repository().join("examples/from-sql/billing.ts");
    fs::copy(example, terminal.directory.join("src/from-sql.ts")).unwrap();
    let (has_succeeded, printed) = terminal.run(
        "phalanx modules contract rust > src/rust.contract.ts
        phalanx modules contract src/warehouse.ts > src/warehouse.contract.ts
        npm run check",
    );
    assert!(has_succeeded, "{printed}");
}

/// Deploys the project's own module, and runs the requests of its README.
fn follow_readme(terminal: &mut Terminal) {
    let readme = fs::read_to_string(terminal.directory.join("README.md")).unwrap();
    let requests = readme
        .split("\n```")
        .nth(3)
        .unwrap()
        .strip_prefix("sh\n")
        .unwrap();
    let block = format!("npm run deploy -- --url http://127.0.0.1:8080\n{requests}");
    let (has_succeeded, printed) = terminal.run(&block);
    assert!(has_succeeded, "{printed}");
    let shown = "shop version 1 is active\nHeld\nseat-taken\nSold";
    assert!(shows(&printed, shown), "{shown}\nis not in\n{printed}");
    let reads = &requests[requests.find("curl $V1/views").unwrap()..];
    let shown = "{\"id\":\"a-1\"...\"sold\"\n{\"rows\":[{\"id\":\"a-1\"";
    wait::until("the view has the sale", SOON, || {
        shows(&terminal.run(reads).1, shown).then_some(())
    });
}

/// Asserts that an installed project has every path that its two pages cite, and every file that they lead to.
fn check_citations(project: &Path) {
    let mut pending = vec![project.join("README.md"), project.join("AGENTS.md")];
    for page in &pending {
        let text = prose(page);
        let quoted = text.split('`').skip(1).step_by(2);
        let is_file = |it: &&str| !it.contains(' ') && Path::new(it).extension().is_some();
        let paths = quoted
            .filter(is_file)
            .filter(|it| !it.starts_with("context."));
        for path in paths {
            assert!(project.join(path).exists(), "{}: {path}", page.display());
        }
    }
    let mut seen = BTreeSet::new();
    while let Some(page) = pending.pop() {
        for link in prose(&page).split("](").skip(1) {
            let link = link.split([')', '#']).next().unwrap();
            if link.is_empty() || link.contains("://") {
                continue;
            }
            let path = page.with_file_name(link).canonicalize();
            let path = path.unwrap_or_else(|error| panic!("{}: {link}: {error}", page.display()));
            if path.extension() == Some("md".as_ref()) && seen.insert(path.clone()) {
                pending.push(path);
            }
        }
    }
    assert!(seen.iter().any(|it| it.ends_with("docs/runbook.md")));
}

/// A page without its code blocks.
fn prose(page: &Path) -> String {
    let text = fs::read_to_string(page).unwrap();
    text.split("```").step_by(2).collect()
}

#[test]
fn the_guide_on_rules_gives_what_it_shows() {
    if !has_curl_with_json() {
        return skipped("the guide on rules", "no curl of 7.82 or newer");
    }
    let fixture = Fixture::with(|setup| setup.set("CLUSTER__SHARDS", 1));
    let mut terminal = Terminal::beside(&fixture);
    if harness::sdk::link_packages("the guide on rules", fixture.directory()).is_none() {
        return;
    }
    fs::create_dir(fixture.directory().join("src")).unwrap();
    let page = include_str!("../../../docs/rules.md");
    let (mut printed, mut compared) = (String::new(), 0);
    for block in page.split("\n```").skip(1).step_by(2) {
        match block.split_once('\n').unwrap() {
            ("ts", source) => {
                let (path, text) = terminal.file(source);
                fs::write(path, text).unwrap();
            }
            ("sh", commands) => printed = terminal.run(commands).1,
            (_, shown) => {
                assert!(shows(&printed, shown), "{shown}\nis not in\n{printed}");
                compared += 1;
            }
        }
    }
    assert_eq!(compared, 2);
}

#[test]
fn the_guide_on_contexts_gives_what_it_shows() {
    const TEST: &str = "the guide on contexts";
    if !has_curl_with_json() {
        return skipped(TEST, "no curl of 7.82 or newer");
    }
    let fixture = Fixture::with(|setup| setup.set("MODULES__SAMPLES", false));
    if harness::sdk::link_packages(TEST, fixture.directory()).is_none() {
        return;
    }
    fs::create_dir(fixture.directory().join("src")).unwrap();
    let page = include_str!("../../../docs/modules/contexts.md");
    assert_eq!(Terminal::beside(&fixture).follow(page), 3);
}
