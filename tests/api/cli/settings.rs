//! The command line as a user sees it: the real program, its output and its exit codes.
//!
//! These are black-box tests; the validation rules have their own unit tests.

use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use harness::authority::{Authority, CertificateSpec};
use harness::{build, repository};
use serde_json::Value;

/// The binary, with an empty environment.
fn phalanx(arguments: &[&str]) -> Command {
    let mut command = Command::new(harness::node::binary());
    command.env_clear().args(arguments).stdin(Stdio::null());
    command
}

fn run(arguments: &[&str]) -> Output {
    phalanx(arguments).output().unwrap()
}

fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

/// A settings file in a temporary directory.
struct File {
    directory: tempfile::TempDir,
}

impl File {
    fn with(text: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("node.toml"), text).unwrap();
        Self { directory }
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("node.toml")
    }

    fn check(&self) -> Output {
        run(&["check-config", self.path().to_str().unwrap()])
    }
}

fn shipped() -> PathBuf {
    repository().join("config/node.toml")
}

#[test]
fn the_applications_keys_are_listed_without_their_values() {
    let file = File::with("[app]\nsecret = \"hunter2\"\n");
    let path = file.path();

    for format in [&[][..], &["--json"]] {
        let mut check = phalanx(&["check-config", path.to_str().unwrap()]);
        check.args(format).env("PHALANX__APP__MAIL__KEY", "hunter3");
        let output = check.output().unwrap();

        let report = stdout(&output);
        assert!(output.status.success(), "{}", stderr(&output));
        assert!(report.contains("app.secret") && report.contains("app.mail.key"));
        assert!(!report.contains("hunter"), "{report}");
    }
}

/// Asserts exit code 2, empty stdout, and all `texts` on stderr.
#[track_caller]
fn assert_refused(output: &Output, texts: &[&str]) {
    let complaint = stderr(output);
    assert_eq!(output.status.code(), Some(2), "{complaint}");
    assert_eq!(stdout(output), "");
    for text in texts {
        assert!(
            complaint.contains(text),
            "{text:?} is missing in:\n{complaint}"
        );
    }
}

#[test]
fn the_shipped_file_is_accepted_and_every_line_names_its_place() {
    let path = shipped();

    let output = run(&["check-config", path.to_str().unwrap()]);

    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let text = stdout(&output);
    assert!(text.lines().count() > 40, "{text}");
    let by_flag = run(&["check-config", "--config", path.to_str().unwrap()]);
    assert_eq!(stdout(&by_flag), text);
    for line in text.lines() {
        let (setting, origin) = line.split_once("  # ").unwrap();
        assert!(setting.contains(" = "), "{line}");
        let from_file = origin.starts_with(&format!("{}:", path.display()));
        assert!(from_file || origin == "default", "{line}");
    }
    assert_eq!(stderr(&output), "");
}

#[test]
fn what_check_config_prints_is_accepted_as_a_file_with_the_same_values() {
    let values = |text: &str| -> Vec<String> {
        text.lines()
            .map(|line| line.split("  # ").next().unwrap().trim_end().to_owned())
            .collect()
    };
    let first =
        File::with("[node]\nid = 4\n[[cluster.peers]]\nid = 2\naddress = \"b:1\"\n").check();

    let second = File::with(&stdout(&first)).check();

    assert_eq!(second.status.code(), Some(0), "{}", stderr(&second));
    assert_eq!(values(&stdout(&second)), values(&stdout(&first)));
    let peers = r#"cluster.peers = [{ address = "b:1", id = 2 }]"#;
    assert!(
        values(&stdout(&first)).contains(&peers.to_owned()),
        "{}",
        stdout(&first)
    );
}

#[test]
fn the_json_report_names_key_value_and_origin() {
    let file = File::with("[node]\n\nid = 4\n");
    let path = file.path();

    let output = phalanx(&["check-config", "--json", path.to_str().unwrap()])
        .env("PHALANX__HTTP__LISTEN", "127.0.0.1:9")
        .output()
        .unwrap();

    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let entry = |key: &str| -> Value {
        let keys = report["keys"].as_array().unwrap();
        keys.iter()
            .find(|entry| entry["key"] == key)
            .unwrap()
            .clone()
    };
    assert_eq!(report["file"], path.to_str().unwrap());
    assert_eq!(entry("node.id")["value"], 4);
    assert_eq!(entry("node.id")["origin"]["line"], 3);
    assert_eq!(entry("http.listen")["value"], "127.0.0.1:9");
    assert_eq!(
        entry("http.listen")["origin"]["variable"],
        "PHALANX__HTTP__LISTEN"
    );
    assert_eq!(
        entry("raft.max_batch_commands")["origin"]["kind"],
        "default"
    );
}

#[test]
fn a_variable_overrides_the_file_and_is_named_as_the_origin() {
    let path = shipped();

    let output = phalanx(&["check-config", path.to_str().unwrap()])
        .env("PHALANX__HTTP__LISTEN", "127.0.0.1:9090")
        .output()
        .unwrap();

    let text = stdout(&output);
    let line = text
        .lines()
        .find(|line| line.starts_with("http.listen = "))
        .unwrap();
    assert!(line.contains("\"127.0.0.1:9090\""), "{line}");
    assert!(
        line.ends_with("# environment variable PHALANX__HTTP__LISTEN"),
        "{line}"
    );
}

#[test]
fn a_database_parameter_that_is_not_enforced_is_named() {
    let url = "postgres://u:p@127.0.0.1/db?channel_binding=require";
    let mut check = phalanx(&["check-config"]);
    let output = check
        .env("PHALANX__PROJECTIONS__STORE", url)
        .output()
        .expect("it runs");
    assert!(
        output.status.success() && stderr(&output).contains("channel_binding"),
        "{output:?}"
    );
}

#[test]
fn without_a_file_the_defaults_are_shown() {
    let output = run(&["check-config"]);

    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert!(
        stdout(&output)
            .lines()
            .all(|line| line.ends_with("# default")),
        "{}",
        stdout(&output)
    );
}

#[test]
fn unknown_keys_and_bad_values_are_all_reported_with_key_line_and_nearest_key() {
    let output =
        File::with("[http]\nlistn = \"127.0.0.1:1\"\n[cluster]\nshards = \"many\"\n").check();

    assert_refused(
        &output,
        &[
            "2 problems",
            "node.toml:2: unknown key `http.listn`; the nearest known key is `http.listen`",
            "node.toml:4: bad value \"many\" for `cluster.shards`",
        ],
    );
}

#[test]
fn rules_over_several_keys_are_reported_at_the_line_that_broke_them() {
    let output = File::with("[raft]\n\nelection_timeout_max_ms = 300\n").check();

    assert_refused(
        &output,
        &[
            "node.toml:3: `raft.election_timeout_max_ms` = 300 must be more than \
             `raft.election_timeout_min_ms` = 400",
        ],
    );
}

#[test]
fn named_stores_are_checked_and_their_passwords_hidden() {
    let url = "postgres://u:s3cret@127.0.0.1:1/d";
    let check = |variables: &[(&str, &str)]| {
        let variables = variables
            .iter()
            .map(|(name, value)| (format!("PHALANX__{name}"), value));
        let output = phalanx(&["check-config"]).envs(variables).output().unwrap();
        let all = format!("{}{}", stdout(&output), stderr(&output));
        assert!(!all.contains("s3cret"), "{all}");
        output
    };
    let good = check(&[
        ("STORES__MY_SUMS__URL", url),
        ("STORES__MY_SUMS__NODES", "4,5"),
    ]);
    for line in [
        "stores.my_sums.url = \"postgres://u:***@",
        "stores.my_sums.nodes = [4, 5]",
    ] {
        assert!(stdout(&good).contains(line), "{}", stderr(&good));
    }
    for (variable, cause) in [
        (("STORES__A__URL", url), "the same database"),
        (
            ("STORES__A__URL", "mysql://u:s3cret@h/d"),
            "`stores.a.url` cannot be used",
        ),
        (("STORES__A__URI", url), "PHALANX__STORES__A__URL"),
        (("STORES__A__NODES", "0"), "start at 1"),
        (("STORES__A__NODES", "four"), "four"),
        (("STORES__1A__URL", "sqlite"), "must be a letter"),
        (("STORES__DEFAULT__URL", "sqlite"), "`projections.store`"),
    ] {
        assert_refused(&check(&[("PROJECTIONS__STORE", url), variable]), &[cause]);
    }
}

#[test]
fn the_password_of_the_store_is_shown_nowhere() {
    let secret = "s3cret";
    let shown = |text: &str| {
        let file = File::with(&format!("[projections]\nstore = {text}\n"));
        let path = file.path();
        let plain = file.check();
        let json = run(&["check-config", "--json", path.to_str().unwrap()]);
        let all = [&plain, &json].map(|o| format!("{}{}", stdout(o), stderr(o)));
        assert!(!all.concat().contains(secret), "{text}: {all:?}");
        plain
    };
    let good = shown("\"postgres://u:s3cret@127.0.0.1:1/d?sslmode=disable\"");
    let line = "projections.store = \"postgres://u:***@127.0.0.1:1/d?sslmode=disable\"";
    assert!(stdout(&good).contains(line), "{}", stdout(&good));
    for bad in [
        "\"postgres://u:s3cret@127.0.0.1:x/d\"",
        "\"postgres://u:s3cret@h/d?pasword=s3cret\"",
        "\"mysql://u:s3cret@h/d\"",
        "[\"postgres://u:s3cret@h/d\"]",
        "{url = \"postgres://u:s3cret@h/d\"}",
    ] {
        assert_refused(&shown(bad), &["projections.store"]);
    }
    let output = phalanx(&["check-config"])
        .env("PHALANX__PROJECTIONS__STORE", "postgres://u:s3cret@h:x/d")
        .output()
        .unwrap();
    assert_refused(&output, &["PHALANX__PROJECTIONS__STORE"]);
    assert!(!stderr(&output).contains(secret));
}

#[test]
fn certificates_are_all_named_and_looked_at() {
    let output = File::with("[transport.tls]\nca_file = \"ca.crt\"\n").check();

    assert_refused(
        &output,
        &[
            "node.toml:2: `transport.tls.certificate_file` must be set as well",
            "node.toml:2: `transport.tls.private_key_file` must be set as well",
        ],
    );
}

#[test]
fn every_file_of_a_certificate_that_cannot_be_used_is_named_where_it_was_set() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("node.key"), "no key").unwrap();
    let text = "[transport.tls]\nca_file = \"/no/ca.crt\"\n\
                private_key_file = \"node.key\"\ncertificate_file = \"/no/node.crt\"\n";
    std::fs::write(directory.path().join("node.toml"), text).unwrap();
    let named = [
        "3 problems",
        "node.toml:2: `transport.tls.ca_file`: failed to read /no/ca.crt",
        "node.toml:3: `transport.tls.private_key_file`: node.key holds no private key",
        "node.toml:4: `transport.tls.certificate_file`: failed to read /no/node.crt",
    ];

    for arguments in [&["check-config"][..], &["serve", "--config"]] {
        let output = phalanx(arguments)
            .arg("node.toml")
            .current_dir(directory.path())
            .output()
            .unwrap();

        assert_refused(&output, &named);
    }
    let output = phalanx(&["serve", "--config", "node.toml"])
        .env("PHALANX__TRANSPORT__TLS__CA_FILE", "/no/other.crt")
        .current_dir(directory.path())
        .output()
        .unwrap();
    let variable = "environment variable PHALANX__TRANSPORT__TLS__CA_FILE: \
                    `transport.tls.ca_file`: failed to read /no/other.crt";
    assert_refused(&output, &[variable]);
    let left = std::fs::read_dir(directory.path()).unwrap().count();
    assert_eq!(left, 2, "no data directory was made");
}

#[test]
fn a_certificate_that_others_would_refuse_is_a_mistake_of_its_line() {
    let directory = tempfile::tempdir().unwrap();
    let files =
        Authority::new("ca").issue(directory.path(), &CertificateSpec::name("node-9.phalanx"));
    let file = directory.path().join("node.toml");
    let text = format!(
        "[transport.tls]\ncertificate_file = {:?}\nprivate_key_file = {:?}\nca_file = {:?}\n",
        files.certificate, files.private_key, files.ca
    );
    std::fs::write(&file, text).unwrap();

    let output = run(&["check-config", file.to_str().unwrap()]);

    assert_refused(
        &output,
        &["node.toml:2: `transport.tls.certificate_file`: the certificate in "],
    );
}

#[test]
fn a_file_that_is_not_toml_is_refused_with_line_and_column() {
    let output = File::with("[node]\nid = \n").check();

    assert_refused(&output, &["node.toml:2:6: not valid TOML"]);
}

#[test]
fn a_missing_file_is_named_and_the_way_out_told() {
    let output = run(&["check-config", "no/such/node.toml"]);

    assert_refused(
        &output,
        &[
            "no/such/node.toml: there is no such file",
            "embedded defaults",
        ],
    );
}

#[test]
fn an_unknown_variable_is_refused_with_the_nearest_one() {
    let output = phalanx(&["check-config"])
        .env("PHALANX__HTP__LISTEN", "x")
        .output()
        .unwrap();

    assert_refused(
        &output,
        &[
            "PHALANX__HTP__LISTEN: does not match any setting",
            "PHALANX__HTTP__LISTEN",
        ],
    );
}

#[test]
fn a_bad_value_in_a_variable_is_refused_by_its_name() {
    let output = phalanx(&["check-config"])
        .env("PHALANX__NODE__ID", "0")
        .output()
        .unwrap();

    assert_refused(
        &output,
        &["environment variable PHALANX__NODE__ID: `node.id` = 0 must be from 1"],
    );
}

#[test]
fn serve_refuses_bad_settings_before_it_starts_anything() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("node.toml"), "[node]\nidd = 1\n").unwrap();

    let output = phalanx(&["serve", "--config", "node.toml"])
        .current_dir(directory.path())
        .output()
        .unwrap();

    assert_refused(
        &output,
        &["node.toml:2: unknown key `node.idd`", "`node.id`"],
    );
    let left = std::fs::read_dir(directory.path()).unwrap().count();
    assert_eq!(left, 1, "no data directory was made");
}

#[test]
fn version_and_help_go_to_standard_output() {
    let version = run(&["--version"]);
    let help = run(&["--help"]);

    assert_eq!(version.status.code(), Some(0));
    // The test of `phalanx_build_info` checks the number.
    let start = format!("phalanx {} (", build::version());
    assert!(stdout(&version).starts_with(&start), "{}", stdout(&version));
    assert_eq!(help.status.code(), Some(0));
    for word in [
        "serve",
        "check-config",
        "completions",
        "PHALANX__HTTP__LISTEN",
    ] {
        assert!(stdout(&help).contains(word), "{word}");
    }
    let cluster = stdout(&run(&["cluster", "--help"]));
    assert!(cluster.contains("status"), "{cluster}");
}

#[test]
fn wrong_arguments_exit_with_two_and_a_hint() {
    assert_refused(&run(&["serv"]), &["serve"]);
    assert_refused(&run(&[]), &["Usage: phalanx"]);
    assert_refused(&run(&["serve", "--confg", "x"]), &["--config"]);
    assert_refused(&run(&["completions", "cobol"]), &["bash"]);
}

#[test]
fn completions_know_the_commands() {
    for shell in ["bash", "zsh", "fish"] {
        let output = run(&["completions", shell]);

        assert_eq!(output.status.code(), Some(0));
        assert!(stdout(&output).contains("check-config"), "{shell}");
    }
}

#[test]
fn a_reader_that_went_away_is_no_error() {
    for arguments in [
        &["check-config"][..],
        &["completions", "bash"],
        &["--help"],
        &["--version"],
    ] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);

        let output = phalanx(arguments).stdout(writer).output().unwrap();

        assert_eq!(output.status.code(), Some(0), "{arguments:?}");
        assert_eq!(stderr(&output), "", "{arguments:?}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn an_output_that_cannot_be_written_is_a_failure() {
    let full = OpenOptions::new().write(true).open("/dev/full").unwrap();

    let output = phalanx(&["check-config"]).stdout(full).output().unwrap();

    assert_eq!(output.status.code(), Some(1));
    assert!(
        stderr(&output).contains("standard output cannot be written"),
        "{}",
        stderr(&output)
    );
}

#[test]
fn a_node_without_the_crash_points_that_are_set_does_not_start() {
    let file = File::with("[node]\nid = 0\n");
    let mut serve = phalanx(&["serve", "--config", file.path().to_str().unwrap()]);
    let output = serve
        .env("FAILPOINTS", "journal::before_write=return")
        .output()
        .unwrap();
    if build::has_failpoints() {
        // The node accepts `FAILPOINTS`, and then fails on its settings.
        assert_refused(&output, &["node.id"]);
    } else {
        assert_refused(&output, &["FAILPOINTS", "--features phalanx/failpoints"]);
    }
}

/// Runs `check-config` in an empty directory with `HOME` and these variables.
fn check_in(directory: &Path, variables: &[(&str, &str)]) -> Output {
    let mut command = phalanx(&["check-config", "--json"]);
    command.current_dir(directory).env("HOME", "/home/ada");
    command.envs(variables.iter().copied()).output().unwrap()
}

#[track_caller]
fn value_of(output: &Output, key: &str) -> Value {
    assert_eq!(output.status.code(), Some(0), "{}", stderr(output));
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let mut entries = report["keys"].as_array().unwrap().iter();
    entries.find(|entry| entry["key"] == key).unwrap()["value"].clone()
}

const DATA_DIR: &str = "PHALANX__NODE__DATA_DIR";

#[test]
fn a_path_with_shell_syntax_is_read_as_meant_or_refused() {
    let directory = tempfile::tempdir().unwrap();
    let check = |written| check_in(directory.path(), &[(DATA_DIR, written)]);
    for (written, meant) in [
        ("\"/srv/volume\"", "/srv/volume"),
        ("'/srv/volume'", "/srv/volume"),
        (" /srv/volume\r", "/srv/volume"),
        ("~/volume", "/home/ada/volume"),
        ("\"~/volume\"", "/home/ada/volume"),
    ] {
        let output = check(written);
        assert_eq!(value_of(&output, "node.data_dir"), meant);
        assert!(stderr(&output).contains(DATA_DIR), "{written}");
    }
    for plain in ["/srv/ada's volume~", "data/a$b/"] {
        let output = check(plain);
        assert_eq!(value_of(&output, "node.data_dir"), plain);
        assert_eq!(stderr(&output), "");
    }
    for (written, reason) in [
        ("\"/srv/volume", "stray quote"),
        ("\u{201c}/srv/volume\u{201d}", "stray quote"),
        ("$HOME/volume", "not expanded"),
        ("/srv/${POD_NAME}", "not expanded"),
        ("~ada/volume", "not expanded"),
        ("\"\"", "must not be empty"),
    ] {
        assert_refused(&check(written), &[DATA_DIR, reason]);
    }
    let without_home = File::with("[transport.tls]\nca_file = \"~/ca.pem\"\n").check();
    assert_refused(&without_home, &["node.toml:2", "HOME is not set"]);
}

#[test]
fn a_directory_that_exists_under_the_literal_name_stays_in_use() {
    let directory = tempfile::tempdir().unwrap();
    for written in ["~/volume", "\"/srv/volume\"", "$HOME/volume"] {
        std::fs::create_dir_all(directory.path().join(written)).unwrap();
        let output = check_in(directory.path(), &[(DATA_DIR, written)]);
        assert_eq!(value_of(&output, "node.data_dir"), written);
        assert!(stderr(&output).contains("is taken literally"), "{written}");
    }
}

#[test]
fn a_variable_that_is_almost_an_override_gets_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    for name in [
        "PHALANX_NODE__DATA_DIR",
        "PHALANX_NODE_DATA_DIR",
        "PHALANX_NODE__DATA_DRI",
        "PHALANX_DATA_DIR",
        "phalanx__node__data_dir",
    ] {
        let output = check_in(directory.path(), &[(name, "/srv/volume")]);
        assert_eq!(value_of(&output, "node.data_dir"), "data/node-1");
        let warning = format!("{name} is ignored; did you mean {DATA_DIR}?");
        assert!(stderr(&output).contains(&warning), "{}", stderr(&output));
    }
    let others = [
        "PHALANX_PORT",
        "PHALANX_SERVICE_HOST",
        "PHALANX_SERVICE_PORT_HTTP",
        "PHALANX_NODE_1_PORT_8080_TCP",
        "PHALANX_CLUSTER_PORT_7080_TCP_ADDR",
        "PHALANX_NAME",
        "PHALANX_LOG",
        "PHALANX_SEED",
        "PHALANX_URL",
        // No warning, since the correctly named variable is set too.
        "PHALANX_DATA_DIR",
        DATA_DIR,
    ];
    let output = check_in(directory.path(), &others.map(|name| (name, "x")));
    assert_eq!(value_of(&output, "node.data_dir"), "x");
    assert_eq!(stderr(&output), "");
}

#[test]
fn serve_shows_warnings_whatever_the_log_level() {
    // The data directory cannot be made, so the node ends right after its warnings.
    let file = File::with("[node]\ndata_dir = \"node.toml/data\"\n");
    for level in ["info", "off"] {
        let output = phalanx(&["serve", "--config", "node.toml"])
            .current_dir(file.directory.path())
            .env("PHALANX__LOG__LEVEL", level)
            .env("PHALANX_NODE__DATA_DIR", "volume")
            .output()
            .unwrap();
        let log = stderr(&output);
        assert!(log.contains("PHALANX_NODE__DATA_DIR is ignored"), "{log}");
    }
}

#[test]
fn variables_may_keep_their_quotes_and_lists_need_no_brackets() {
    let directory = tempfile::tempdir().unwrap();
    let value = |key: &str, text| {
        let name = format!("PHALANX__{}", key.to_uppercase().replace('.', "__"));
        value_of(&check_in(directory.path(), &[(&name, text)]), key)
    };
    assert_eq!(value("http.listen", "\"127.0.0.1:1\"\r"), "127.0.0.1:1");
    assert_eq!(value("cluster.shards", "'16'"), 16);
    for list in [
        "a,b",
        "a, b,",
        "[a, b]",
        "\"a,b\"",
        "\"a\",\"b\"",
        "[\"a\", \"b\"]",
        "'[\"a\", \"b\"]'",
    ] {
        let hosts = value("http.allowed_hosts", list);
        assert_eq!(hosts, serde_json::json!(["a", "b"]), "{list}");
    }
    assert_eq!(value("http.allowed_origins", ""), serde_json::json!([]));
}

#[test]
fn origins_and_hosts_that_could_never_match_are_refused() {
    let output = File::with(
        "[http]\nallowed_origins = [\"*\", \"null\", \"https://a.test/app\", \"https://a.test:x\"]\n\
         allowed_hosts = [\".a.test\", \"\", \"m\u{fc}ller.test\"]\n",
    )
    .check();
    let texts = [
        "7 problems",
        "node.toml:2: \"*\" in `http.allowed_origins` has a wildcard",
        "must start with a scheme",
        "must not have a path",
        "has a port that is not a number",
        "node.toml:3: \".a.test\" in `http.allowed_hosts` has a wildcard",
        "has no valid host name",
        "xn--",
    ];
    assert_refused(&output, &texts);
}

#[test]
fn a_character_that_only_looks_like_a_space_or_a_quote_is_named() {
    for (line, code) in [
        ("id =\u{a0}1", "U+00A0"),
        ("zone = \u{201c}a\u{201d}", "U+201C"),
    ] {
        let output = File::with(&format!("[node]\n{line}\n")).check();
        assert_refused(&output, &["node.toml:2", code]);
    }
}

#[test]
fn a_standbys_missing_credentials_are_refused_under_its_own_keys() {
    let file = File::with(
        "[standby]\nfrom = \"s3://bucket/source\"\nendpoint = \"http://127.0.0.1:1\"\ncredentials_file = \"backup.keys\"\n",
    );
    let texts = ["failed to read standby.credentials_file", "backup.keys"];
    assert_refused(&file.check(), &texts);
}
