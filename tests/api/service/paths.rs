//! A settings file means the same from every working directory.

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::backup::Ran;
use harness::node::{NodeSetup, binary};
use harness::{client, temp_dir};

/// Starts the node in `directory`, and leaves the data directory to its file.
fn started_in(setup: NodeSetup, directory: &Path) -> NodeSetup {
    let directory = directory.to_str().unwrap();
    setup.wrapped_by(&["env", "-u", "PHALANX__NODE__DATA_DIR", "-C", directory])
}

fn check_in(directory: &Path, file: &Path, variables: &[(&str, &str)]) -> Ran {
    let mut command = Command::new(binary());
    command.env_clear().envs(variables.iter().copied());
    command.current_dir(directory).arg("check-config").arg(file);
    Ran::of(command)
}

#[test]
fn the_same_file_finds_its_data_from_another_directory() {
    let (home, elsewhere) = (temp_dir(), temp_dir());
    let setup = NodeSetup::new(home.path());
    let mut node = started_in(setup.clone(), home.path()).start();
    client::expect_success(&mut node.client(), &client::open("a-1"));
    node.stop();

    let node = started_in(setup, elsewhere.path()).start();

    client::expect_success(&mut node.client(), &client::deposit("a-1", 1));
    assert_eq!(fs::read_dir(elsewhere.path()).unwrap().count(), 0);
}

#[test]
fn data_that_only_the_working_directory_has_is_not_left_behind() {
    let (home, former) = (temp_dir(), temp_dir());
    let data = former.path().canonicalize().unwrap().join("data/node-1");
    let setup = NodeSetup::new(home.path()).data_in(&data);
    setup.start().stop();
    let (file, meant) = (
        home.path().join("node.toml"),
        home.path().join("data/node-1"),
    );

    let checked = check_in(former.path(), &file, &[]);
    checked.fails(2, data.to_str().unwrap());
    checked.fails(2, meant.to_str().unwrap());
    Ran::of(started_in(setup, former.path()).command()).fails(2, data.to_str().unwrap());

    assert!(!meant.exists());
    let by_variable = [("PHALANX__NODE__DATA_DIR", "data/node-1")];
    assert!(
        check_in(former.path(), &file, &by_variable)
            .ok()
            .contains("\"data/node-1\"")
    );

    // A start from elsewhere could not see the data, and made a second directory.
    NodeSetup::new(home.path()).data_in(&meant).start().stop();
    check_in(former.path(), &file, &[]).fails(2, "has data too");
}

#[test]
fn the_files_of_every_section_start_at_the_settings_file() {
    let (home, elsewhere) = (temp_dir(), temp_dir());
    let file = home.path().join("node.toml");
    let settings = "[auth]\npolicy_file = 'a'\n\
        [[auth.issuers]]\nurl = 'https://id.invalid'\naudience = 'x'\njwks_file = 'b'\n\
        [sinks.hook]\nkind = 'webhook'\nurl = 'http://localhost'\nsecret_files = ['c']\n\
        [inboxes.hook]\nsecret_files = ['d']\n\
        [endpoints.shop]\nurl = 'http://localhost'\nheaders_file = 'e'\n";
    fs::write(&file, settings).unwrap();
    let names = ["a", "b", "c", "d", "e"];
    for name in names {
        fs::write(elsewhere.path().join(name), "").unwrap();
    }

    let checked = check_in(elsewhere.path(), &file, &[]);

    for name in names {
        checked.fails(2, &format!("means {:?}", home.path().join(name)));
    }
}
