//! Under the usual umask, the other users of a machine can read nothing that Phalanx writes.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::backup::{file_url, point, restore};
use harness::node::{NodeSetup, binary};
use harness::{client, temp_dir};

fn with_usual_umask(directory: &Path) -> NodeSetup {
    NodeSetup::new(directory).wrapped_by(&["sh", "-c", r#"umask 022 && exec "$@""#, "sh"])
}

/// The files at or below `path` that other users can reach and read.
fn readable(path: &Path) -> Vec<PathBuf> {
    // A running node may have removed it.
    let mode = fs::metadata(path).map_or(0, |it| it.permissions().mode());
    match fs::read_dir(path) {
        Ok(entries) if mode & 0o001 != 0 => entries
            .flatten()
            .flat_map(|it| readable(&it.path()))
            .collect(),
        Err(_) if mode & 0o004 != 0 => vec![path.to_owned()],
        _ => Vec::new(),
    }
}

#[track_caller]
fn assert_private(path: &Path) {
    assert!(path.exists());
    assert_eq!(readable(path), [] as [PathBuf; 0]);
}

#[test]
fn data_and_backup_are_private_also_if_a_release_left_them_readable() {
    let (home, spare) = (temp_dir(), temp_dir());
    let backup = home.path().join("backup");
    let setup = with_usual_umask(home.path()).set("BACKUP__URL", file_url(&backup));
    let mut node = setup.start();
    client::expect_success(&mut node.client(), &client::open("a-1"));
    point(&mut node.client(), "first");
    node.stop();
    assert_private(&setup.data_dir);
    assert_private(&backup);

    let timeline = backup.join("timeline-0");
    let mut opening = Command::new("chmod");
    assert!(
        opening
            .args(["-R", "go+rX"])
            .args([&setup.data_dir, &timeline])
            .status()
            .unwrap()
            .success()
    );
    let node = setup.start();
    point(&mut node.client(), "second");
    assert_private(&setup.data_dir);
    assert_private(&timeline);

    let restored = with_usual_umask(spare.path());
    restore(&restored, &file_url(&backup), &[]).ok();
    assert_private(&restored.data_dir);
}

#[test]
fn an_export_and_a_token_close_the_file_that_they_are_redirected_to() {
    let home = temp_dir();
    let node = NodeSetup::new(home.path()).start();
    client::expect_success(&mut node.client(), &client::open("a-1"));
    let url = format!("http://{}", node.address);

    for arguments in [
        &["export", "--url", &url][..],
        &["token", "new", "--name", "ada", "--role", "reader"],
    ] {
        let path = home.path().join(arguments[0]);
        let file = File::create(&path).unwrap();
        file.set_permissions(Permissions::from_mode(0o644)).unwrap();
        let output = Command::new(binary())
            .args(arguments)
            .stdout(file)
            .output()
            .unwrap();

        assert!(
            output.status.success() && fs::metadata(&path).unwrap().len() > 0,
            "{output:?}"
        );
        assert_private(&path);
    }
}
