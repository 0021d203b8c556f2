//! `--url` and `PHALANX_URL`: every command that talks to a node finds it in the same way.

use std::process::Command;

use harness::node::binary;

use crate::cases::Fixture;

/// An invalid URL. The error quotes it, and nothing is sent.
const NO_ADDRESS: &str = "ftp://127.0.0.1";

/// The exit code, and standard output followed by standard error.
fn run(line: &str, variable: &str) -> (i32, String) {
    let mut command = Command::new(binary());
    command.args(line.split(' ')).env("PHALANX_URL", variable);
    let output = command.output().expect("the binary starts");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
    (output.status.code().expect("an exit code"), text)
}

#[test]
fn the_option_goes_before_or_after_a_subcommand_and_overrides_the_variable() {
    let fixture = Fixture::new();
    let url = format!("http://{}", fixture.node.address);
    for (command, rest, code, answer) in [
        ("cluster", "status", 0, "as node 1 sees it"),
        ("cluster", "undrain 1", 0, "node 1 may lead"),
        ("cluster", "leave --id 9", 1, "Next:"),
        ("projections", "list", 0, "account_totals"),
        ("projections", "pause orders", 0, "orders is paused"),
        ("subscriptions", "list", 0, "no subscriptions"),
        ("sources", "list", 0, "no sources"),
        ("sources", "retry bank --all", 1, "phalanx sources list"),
        ("modules", "list", 0, "no modules"),
        ("effects", "list", 0, "pending: 0 commands"),
        ("entity", "history account/nobody", 3, "has no events"),
        ("erase", "account/a --status", 1, "not-erased"),
        ("purge", "--status", 0, "no purge is running"),
        ("backup", "status", 1, "the backup is off"),
        ("standby", "status", 0, "not a standby"),
        ("standby", "promote --source-lost", 1, "switch-refused"),
        ("cluster", "unseal", 0, "is unsealed"),
        ("export", "--type account", 0, ""),
        (
            "bench",
            "--clients 1 --aggregates 1 --warmup 0 --duration PT0.5S --json",
            0,
            url.as_str(),
        ),
    ] {
        for (line, variable) in [
            (format!("{command} --url {url} {rest}"), NO_ADDRESS),
            (format!("{command} {rest} --url {url}"), NO_ADDRESS),
            (format!("{command} {rest}"), url.as_str()),
        ] {
            let (found, text) = run(&line, variable);
            assert!(found == code && text.contains(answer), "{line}: {text}");
        }
        let (found, text) = run(&format!("{command} {rest}"), NO_ADDRESS);
        assert!(found == 2 && text.contains(NO_ADDRESS), "{command}: {text}");
    }
}

#[test]
fn an_empty_variable_leaves_the_default() {
    let (_, help) = run("cluster status --help", "");
    assert!(help.contains("PHALANX_URL"), "{help}");
    assert!(help.contains("[default: http://127.0.0.1:8080]"), "{help}");
}

#[test]
fn the_load_generator_needs_one_explicit_target() {
    let (_, help) = run("bench --help", "");
    assert!(help.contains("--url"), "{help}");
    // `--clients 0` sends nothing, even if the arguments are wrongly accepted.
    let (code, text) = run("bench --clients 0", "");
    assert!(code == 2 && text.contains("required"), "{text}");
    let (code, text) = run(&format!("bench {NO_ADDRESS} --url {NO_ADDRESS}"), "");
    assert!(code == 2 && text.contains("cannot be used with"), "{text}");
    let (code, text) = run("bench gopher://127.0.0.1", NO_ADDRESS);
    assert!(code == 2 && text.contains("gopher:"), "{text}");
}

#[test]
fn offline_commands_ignore_the_variable_and_refuse_the_option() {
    let mut fixture = Fixture::new();
    fixture.node.stop();
    let export = format!("export --data-dir {}", fixture.setup.data_dir.display());
    assert_eq!(run(&export, NO_ADDRESS), (0, String::new()));
    for command in [export.as_str(), "restore", "backup verify"] {
        let (code, text) = run(&format!("{command} --url {NO_ADDRESS}"), "");
        assert!(code == 2 && text.contains("--url"), "{command}: {text}");
    }
}
