//! `phalanx dev`: redeploying on save, refused changes, its data, and client types.

mod activity;
mod seed;

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use harness::backup::Ran;
use harness::clock::FakeClock;
use harness::http::{Client, Request, Response};
use harness::wait;
use jiff::Timestamp;
use rustix::process::{Pid, Signal, kill_process};

use super::{Project, greeter, greeting, send};

const TIMEOUT: Duration = Duration::from_secs(60);
const RENTALS: &str = include_str!("dev/rentals.js");

struct Dev {
    child: Child,
    output: PathBuf,
    /// Bytes of output that [`Self::says`] has consumed.
    read: usize,
    address: SocketAddr,
}

impl Dev {
    fn start(project: &Project, arguments: &str) -> Self {
        Self::start_with(project, arguments, &[])
    }

    fn start_with(project: &Project, arguments: &str, variables: &[(&str, String)]) -> Self {
        let output = project.path("dev.log");
        let file = File::create(&output).unwrap();
        let mut command = project.command(&format!("dev {arguments} --listen 0"));
        // `phalanx dev` must ignore production settings.
        command.env("PHALANX__NODE__DATA_DIR", project.path("production"));
        command.env("PHALANX_TOKEN_FILE", project.path("absent"));
        command.envs(variables.iter().cloned());
        command.stdin(Stdio::null());
        command.stdout(file.try_clone().unwrap()).stderr(file);
        let mut dev = Self {
            child: command.spawn().unwrap(),
            output,
            read: 0,
            address: ([127, 0, 0, 1], 0).into(),
        };
        dev.says("are at http://");
        dev.address = dev.says("/").parse().unwrap();
        dev
    }

    /// Waits for `words`, and returns the output since the previous match.
    #[track_caller]
    fn says(&mut self, words: &str) -> String {
        let unread = || fs::read_to_string(&self.output).unwrap()[self.read..].to_owned();
        let found = wait::poll(TIMEOUT, || Some(unread().split_once(words)?.0.to_owned()));
        let Some(before) = found else {
            panic!("expected {words:?} in: {}", unread());
        };
        self.read += before.len() + words.len();
        before
    }

    /// The whole output, with single spaces between its columns.
    fn printed(&self) -> String {
        let output = fs::read_to_string(&self.output).unwrap();
        let words = output.split(' ').filter(|it| !it.is_empty());
        words.collect::<Vec<_>>().join(" ")
    }

    /// Waits for `words`, in any line.
    #[track_caller]
    fn prints(&self, words: &str) {
        let found = wait::poll(TIMEOUT, || self.printed().contains(words).then_some(()));
        assert!(found.is_some(), "expected {words:?} in: {}", self.printed());
    }

    fn send(&self, request: &Request) -> Response {
        Client::new(self.address).send(request)
    }

    fn stop(mut self) {
        kill_process(Pid::from_child(&self.child), Signal::INT).unwrap();
        let status = wait::until("it stops", TIMEOUT, || self.child.try_wait().unwrap());
        assert!(status.success(), "{status}");
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

#[test]
fn a_save_is_served_and_a_refused_one_keeps_the_old_code() {
    let project = Project::new();
    project.write("doors.js", greeter("'hello'"));
    let mut dev = Dev::start(&project, "doors.js");
    dev.says("doors version 1 is active (took ");
    assert_eq!(greeting(dev.address), "hello");

    let logging = greeter("(console.log('knock'), 'welcome')");
    project.write("doors.js", &logging);
    dev.says("version 2 is active");
    assert_eq!(greeting(dev.address), "welcome");
    dev.says("knock");

    project.write("doors.js", greeter("'hello' 'world'"));
    dev.says("doors.js:7");
    assert!(!dev.says("version 2 stays active").contains("--reset"));
    project.write("doors.js", logging.replace("Greeted", "Welcomed"));
    dev.says("event-unreadable");
    dev.says("--reset");
    assert_eq!(greeting(dev.address), "welcome");

    // Some editors move the old file away, and then rename a new one.
    fs::rename(project.path("doors.js"), project.path("doors.js~")).unwrap();
    project.write("draft", greeter("'come in'"));
    fs::rename(project.path("draft"), project.path("doors.js")).unwrap();
    dev.says("version 3 is active");
    assert_eq!(greeting(dev.address), "come in");

    let from = |origin: &str| {
        let request = Request::command("door", "back", "Greet", "{}").header("Origin", origin);
        Client::new(dev.address).send(&request).status
    };
    assert_eq!(from("http://localhost:5173"), 201);
    assert_eq!(from("https://example.com"), 403);
}

#[test]
fn the_data_outlasts_a_restart_and_only_a_reset_deletes_it() {
    let project = Project::new();
    project.write("doors.js", greeter("'hello'"));
    project.write(".phalanx/notes.txt", "mine");
    let start = |arguments: &str, sequence_number: u64| {
        let mut dev = Dev::start(&project, arguments);
        dev.says("version 1 is active");
        let reply = send(dev.address, "Greet", "{}").json();
        assert_eq!(reply["sequence_number"], sequence_number);
        dev
    };
    let refused = |line: &str| Ran::of(project.command(line));

    let dev = start("doors.js", 1);
    refused("dev doors.js --listen 0 --reset").fails(1, ".phalanx/dev");
    refused(&format!("dev doors.js --listen {}", dev.address)).fails(1, "--listen");
    dev.stop();
    refused("dev dors.js --listen 0 --reset").fails(2, "failed to read dors.js");
    refused("dev doors.js --listen 0 --types doors.js").fails(2, "would overwrite doors.js");
    start("doors.js", 2).stop();

    project.write("doors.js", greeter("'hi'").replace("Greeted", "Welcomed"));
    start("doors.js --reset", 1).stop();
    assert!(project.path(".phalanx/notes.txt").exists());
    assert!(!project.path("production").exists());
}

#[test]
fn a_policy_holds_for_clients_and_saves_are_still_deployed() {
    let project = Project::new();
    project.write("doors.js", greeter("'hello'"));
    let role = "[roles.guest]\nallow = ['command:door/{subject}/Greet', 'command:gate/*/Greet']\n";
    project.write("policy.toml", role);
    let mut dev = Dev::start(&project, "doors.js --policy policy.toml");
    dev.says("version 1 is active");
    assert_eq!(send(dev.address, "Greet", "{}").status, 401);
    let printed = wait::until("the unknown type is named", TIMEOUT, || {
        fs::read_to_string(&dev.output)
            .ok()
            .filter(|it| it.contains("`gate`"))
    });
    assert!(!printed.contains("`door`"), "{printed}");

    let mut new = project.command("token new --name ada --role guest --policy policy.toml");
    let token = String::from_utf8(new.output().unwrap().stdout).unwrap();
    let bearer = format!("Bearer {}", token.trim());
    let greet = |id: &str| {
        let request = Request::command("door", id, "Greet", "{}").header("Authorization", &bearer);
        Client::new(dev.address).send(&request).status
    };
    wait::until("the policy is reloaded", TIMEOUT, || {
        (greet("ada") / 100 == 2).then_some(())
    });
    assert_eq!(greet("grace"), 403);

    project.write("doors.js", greeter("'welcome'"));
    dev.says("version 2 is active");
}

#[test]
fn wrong_settings_are_refused_before_the_data_is_touched() {
    let project = Project::new();
    project.write("doors.js", greeter("'hello'"));
    project.write("node.toml", "[node]\ndata_dir = 'production'\n");
    project.write("broken.toml", "[inboxes.a]\nsecret_files = \n");
    for (flag, words) in [
        ("--config node.toml", "node.toml has `node`"),
        ("--config broken.toml", "broken.toml:2"),
        ("--config absent.toml", "absent.toml"),
        ("--policy node.toml", "node.toml:1: unknown key"),
    ] {
        Ran::of(project.command(&format!("dev doors.js --listen 0 {flag}"))).fails(2, words);
    }
    assert!(!project.path(".phalanx").exists());
}

#[test]
fn imported_files_are_watched_and_client_types_follow() {
    let Some(project) = Project::with_packages("phalanx dev with TypeScript") else {
        return;
    };
    let module = format!("import {{ text }} from './lib';\n{}", greeter("text"));
    project.write("doors.ts", &module);
    let mut dev = Dev::start(&project, "doors.ts --types web/api.ts");
    dev.says("Could not resolve");

    // `lib/index.ts` only re-exports, so it leaves no trace in the bundle.
    project.write("lib/english.ts", "export const text: string = 'hello';");
    project.write("lib/french.ts", "export const text: string = 'salut';");
    project.write("lib/index.ts", "export * from './english';");
    dev.says("version 1 is active");
    dev.says("wrote the types to web/api.ts");
    project.write("lib/index.ts", "export * from './french';");
    dev.says("version 2 is active");
    project.write("lib/french.ts", "export const text: string = 'bonjour';");
    dev.says("version 3 is active");
    assert_eq!(greeting(dev.address), "bonjour");

    let types = || fs::read_to_string(project.path("web/api.ts")).unwrap();
    assert!(types().contains("/commands/Greet"));
    project.write("doors.ts", module.replace("{Greet:", "{Wave:"));
    wait::until("the types have the new command", TIMEOUT, || {
        types().contains("/commands/Wave").then_some(())
    });
    dev.stop();
}

#[test]
#[ignore = "a measurement, for an optimised build on a quiet machine"]
fn measure_the_time_from_a_save_to_its_first_reply() {
    let Some(project) = Project::with_packages("the time of a save") else {
        return;
    };
    let zod = "import * as z from 'zod';\n";
    for (file, head, text) in [
        ("plain.js", "", "String"),
        ("zod.ts", zod, "z.string().parse"),
    ] {
        let save = |count: u32| {
            project.write(
                file,
                format!("{head}{}", greeter(&format!("{text}('{count}')"))),
            )
        };
        save(0);
        let mut dev = Dev::start(&project, &format!("{file} --reset"));
        dev.says("version 1 is active");
        let mut times = Vec::new();
        for count in 1..=11 {
            let saved_at = Instant::now();
            save(count);
            dev.says(&format!("version {} is active", count + 1));
            assert_eq!(greeting(dev.address), count.to_string());
            times.push(saved_at.elapsed());
        }
        times.sort();
        harness::measured(
            &format!("{file}: median and slowest"),
            format!("{:?}, {:?}", times[5], times[10]),
        );
        dev.stop();
    }
}

#[test]
fn all_mistakes_of_a_module_are_printed_on_lines_of_their_own() {
    let project = Project::new();
    let source = RENTALS.replace("required:", "requried:");
    project.write("rentals.js", source.replace("rejections:", "rejectons:"));
    let mut dev = Dev::start(&project, "rentals.js");
    let printed = dev.says("Nothing was deployed");
    let line_of = |word: &str| printed.lines().position(|it| it.contains(word));
    let lines = ["`requried`", "`rejectons`"].map(line_of);
    assert!(lines[0].is_some() && lines[1].is_some(), "{printed}");
    assert_ne!(lines[0], lines[1], "{printed}");
}

#[test]
fn after_a_sleep_timers_fire_and_events_have_the_new_time() {
    let Some(clock) = FakeClock::create("phalanx dev after a sleep") else {
        return;
    };
    let project = Project::new();
    project.write("rentals.js", RENTALS);
    let mut dev = Dev::start_with(&project, "rentals.js", &clock.variables());
    clock.clean_up_after_process(dev.child.id());
    dev.says("version 1 is active");
    let remind = r#"{"after": 7200000, "command": "Close"}"#;
    let reply = dev.send(&Request::command("rental", "r", "Remind", remind));
    assert_eq!(reply.status, 201);

    clock.set(8 * 3600);
    let time: Timestamp = wait::until("the timer fires", TIMEOUT, || {
        let events = dev.send(&Request::get("/v1/aggregates/rental/r/events"));
        events.json()[1]["time"].as_str()?.parse().ok()
    });
    let ahead = time.duration_since(Timestamp::now());
    assert!((475..=480).contains(&ahead.as_mins()), "{ahead:#}");
    assert!(!dev.printed().contains("clock"), "{}", dev.printed());
    dev.stop();
}

#[test]
fn several_files_get_their_contracts_and_an_importer_then_runs_alone() {
    const PORCH: &str = "import { doors } from './doors.contract.js';
        const Greeted = (_data, {id}, rows) => rows.put({id});
        const visits = {key: 'id', columns: {id: 'text'}, on: {door: {Greeted}}};
        export default {api: 3, views: {visits}, imports: [doors]};";
    let Some(project) = Project::with_packages("phalanx dev with several files") else {
        return;
    };
    let doors = greeter("'hello'").replace("api: 3,", "api: 3, exports: 'all',");
    project.write("doors.js", &doors);
    project.write("porch.ts", PORCH);
    let visits = |dev: &Dev, wanted: serde_json::Value| {
        wait::until("the view has its rows", TIMEOUT, || {
            (dev.send(&Request::get("/v1/views/visits")).json()["rows"] == wanted).then_some(())
        });
    };
    let mut dev = Dev::start(&project, "porch.ts doors.js");
    dev.says("porch version 1 is active");
    send(dev.address, "Greet", "{}");
    visits(&dev, serde_json::json!([{"id": "front"}]));

    let knock = "commands: {Knock: {decide: () => []}, ";
    project.write("doors.js", doors.replace("commands: {", knock));
    dev.says("porch version 2 is active");
    let contract = fs::read_to_string(project.path("doors.contract.ts")).unwrap();
    assert!(contract.contains("Knock"), "{contract}");
    dev.stop();

    fs::remove_file(project.path("doors.js")).unwrap();
    let mut alone = Dev::start(&project, "porch.ts --reset");
    alone.says("porch version 1 is active");
    visits(&alone, serde_json::json!([]));
}
