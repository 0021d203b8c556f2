//! Commands that root runs on the data directory of a service's user.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown, symlink};
use std::path::{Path, PathBuf};

use harness::backup::{Ran, balance, restore};
use harness::cluster::Cluster;
use harness::{is_root, skipped, temp_dir};

use super::super::files;
use super::{BackupSite, backed_up, fund};

const SERVICE: (u32, u32) = (10_001, 10_002);

fn owner(path: &Path) -> (u32, u32) {
    let metadata = fs::symlink_metadata(path).unwrap();
    (metadata.uid(), metadata.gid())
}

/// A path and all below it.
fn tree(path: &Path) -> Vec<PathBuf> {
    let mut all = vec![path.to_owned()];
    if path.is_dir() {
        all.extend(files(path).iter().flat_map(|below| tree(below)));
    }
    all
}

fn give_to_service(path: &Path) {
    fs::create_dir_all(path).unwrap();
    for each in tree(path) {
        chown(each, Some(SERVICE.0), Some(SERVICE.1)).unwrap();
    }
}

/// Paths not owned by the service's user.
fn foreign(path: &Path) -> Vec<PathBuf> {
    let mut all = tree(path);
    all.retain(|each| owner(each) != SERVICE);
    all
}

#[test]
fn restore_gives_its_files_to_the_owner_of_the_directory() {
    if !is_root() {
        return skipped("sudo restore", "only root may change owners");
    }
    let site = backed_up();
    let setup = site.plain("b");
    give_to_service(&setup.data_dir);
    let roots = setup.data_dir.join("lost+found");
    fs::create_dir(&roots).unwrap();
    restore(&setup, &site.url, &[]).ok();
    assert_eq!(foreign(&setup.data_dir), [roots]);
    assert_eq!(balance(&mut setup.start().client(), "a-1"), 5);
}

#[test]
fn import_gives_new_directories_to_the_owner_of_the_one_above() {
    if !is_root() {
        return skipped("sudo import", "only root may change owners");
    }
    let site = BackupSite::new();
    let (home, file) = ["home", "events"]
        .map(|name| site.directory.path().join(name))
        .into();
    give_to_service(&home);
    let event = r#"{"specversion":"1.0","id":"1","source":"/account/a-1","type":"AccountOpened","data":{"owner":"ada","currency":"EUR"}}"#;
    fs::write(&file, event).unwrap();
    let setup = site.plain("a").data_in(&home.join("nodes/1"));
    Ran::of(setup.subcommand(&["import", file.to_str().unwrap()])).ok();
    assert!(setup.data_dir.join("format").exists());
    assert_eq!(foreign(&home), [] as [PathBuf; 0]);
}

#[test]
fn recover_leaves_no_file_to_root_even_when_it_only_plans() {
    if !is_root() {
        return skipped("sudo recover", "only root may change owners");
    }
    let directory = temp_dir();
    let mut cluster = Cluster::started(directory.path());
    fund(&mut cluster.anywhere(), "a-1", 5);
    for node in 1..=3 {
        cluster.kill(node);
    }
    let setup = &cluster.setups[0];
    give_to_service(&setup.data_dir);
    let outside = directory.path().join("outside");
    fs::write(&outside, "").unwrap();
    symlink(&outside, setup.data_dir.join("link")).unwrap();
    Ran::of(setup.subcommand(&["recover"])).fails(1, "repeat with --yes");
    assert_eq!(foreign(&setup.data_dir), [] as [PathBuf; 0]);
    Ran::of(setup.subcommand(&["recover", "--yes"])).ok();
    assert_eq!(foreign(&setup.data_dir), [] as [PathBuf; 0]);
    assert_eq!(owner(&outside).0, 0);
}
