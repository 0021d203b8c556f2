//! The data directory's identity and lock.

use std::fs;
use std::sync::Arc;

use phalanx_actors::format::codec::{self, ValueType};
use phalanx_actors::layout::Boundaries;
use phalanx_actors::replay::ports::{Journal as _, SystemClock};

use super::super::{Identity, Journal, JournalOptions, OpenError, Storage};
use super::kit::{self, Bench, SHARDS, append, history};

fn with(bench: &Bench, change: impl FnOnce(&mut Identity)) -> OpenError {
    let mut options = kit::options(&bench.path());
    change(&mut options.identity);
    bench.try_open(&options).unwrap_err()
}

#[test]
fn another_owner_is_refused_by_the_name_of_the_setting() {
    for bench in Bench::all() {
        let journal = bench.open();
        append(&journal, 0, history(3, 1));
        journal.shutdown();
        drop(journal);
        let name = with(&bench, |identity| identity.cluster_name = "prod".to_owned());
        let node = with(&bench, |identity| identity.node_id = 2);
        let shards = with(&bench, |identity| identity.shards = 8);
        let path = bench.path();
        let path = path.display();
        let mend = "; change it back, or set `node.data_dir` to an empty directory";
        assert_eq!(
            name.to_string(),
            format!("`cluster.name` is \"prod\", but {path} was formatted with \"test\"{mend}")
        );
        assert_eq!(
            node.to_string(),
            format!("`node.id` is 2, but {path} was formatted with 1{mend}")
        );
        assert_eq!(
            shards.to_string(),
            format!("`cluster.shards` is 8, but {path} was formatted with {SHARDS}{mend}")
        );
        assert_eq!(bench.open().last_position(0).unwrap(), 2);
    }
}

#[test]
fn a_second_user_is_refused() {
    for bench in Bench::all() {
        let journal = bench.open();
        let refused = bench.try_open(&kit::options(&bench.path())).unwrap_err();
        assert!(matches!(refused, OpenError::Locked { .. }), "{refused}");
        drop(journal);
        drop(bench.open());
    }
}

#[test]
fn the_refusal_names_the_process() {
    let bench = Bench::rocks();
    let _journal = bench.open();
    let refused = bench
        .try_open(&kit::options(&bench.path()))
        .unwrap_err()
        .to_string();
    let holder = format!("process {}", std::process::id());
    assert!(refused.contains(&holder), "{refused}");
}

#[test]
fn the_incarnation_stays_until_the_directory_is_wiped() {
    let bench = Bench::rocks();
    let journal = bench.open();
    let first = journal.incarnation();
    let journal = bench.reopen(journal);
    assert_eq!(journal.incarnation(), first);
    drop(journal);
    fs::remove_dir_all(bench.path()).unwrap();
    assert_ne!(bench.open().incarnation(), first);
}

#[test]
fn a_directory_with_data_but_without_a_format_file_is_not_formatted() {
    let bench = Bench::rocks();
    drop(bench.open());
    fs::remove_file(bench.path().join("format")).unwrap();
    let refused = bench.try_open(&kit::options(&bench.path())).unwrap_err();
    assert!(matches!(refused, OpenError::Foreign { .. }), "{refused}");
    let foreign = Bench::rocks();
    fs::create_dir_all(foreign.path()).unwrap();
    fs::write(foreign.path().join("thesis.txt"), "years of work").unwrap();
    let refused = foreign
        .try_open(&kit::options(&foreign.path()))
        .unwrap_err()
        .to_string();
    assert!(refused.contains("thesis.txt"), "{refused}");
}

#[test]
fn an_interrupted_formatting_is_done_again() {
    let bench = Bench::rocks();
    fs::create_dir_all(bench.path()).unwrap();
    fs::write(bench.path().join("lock"), "").unwrap();
    fs::write(bench.path().join("mark"), "half").unwrap();
    fs::write(bench.path().join("format.new"), "half").unwrap();
    append(&bench.open(), 0, history(3, 1));
}

#[test]
fn a_lost_database_is_noticed() {
    let bench = Bench::rocks();
    let journal = bench.open();
    append(&journal, 0, history(3, 1));
    journal.shutdown();
    drop(journal);
    fs::remove_dir_all(bench.path().join("db")).unwrap();
    let journal = bench.open();
    journal.shard_health(0).unwrap_err();
    journal.shard_health(1).unwrap();
}

#[test]
fn a_format_file_that_is_damaged_together_with_its_spare_is_reported() {
    let bench = Bench::rocks();
    drop(bench.open());
    phalanx_base::util::files::replace_with_backup(&bench.path().join("format"), b"rubbish")
        .unwrap();
    let refused = bench.try_open(&kit::options(&bench.path())).unwrap_err();
    assert!(matches!(refused, OpenError::Damaged { .. }), "{refused}");
}

#[test]
fn a_newer_format_is_refused() {
    let bench = Bench::rocks();
    drop(bench.open());
    let options: JournalOptions = kit::options(&bench.path());
    let file = bench.path().join("format");
    let mut format = crate::open::directory::Format::open(&fs::read(&file).unwrap()).unwrap();
    format.set_version(8);
    fs::write(&file, format.seal().unwrap()).unwrap();
    let refused = bench.try_open(&options).unwrap_err();
    assert!(
        matches!(refused, OpenError::Newer { found: 8, .. }),
        "{refused}"
    );
}

#[test]
fn a_directory_keeps_its_boundaries_in_the_released_form() {
    let bench = Bench::rocks();
    let open = |boundaries: &Boundaries| {
        let (options, clock) = (
            kit::options(&bench.path()),
            Arc::new(SystemClock::default()),
        );
        Journal::open_with(&options, Some(boundaries), Storage::RocksDb, clock)
    };
    let boundaries = Boundaries::from([("b".to_owned(), ["course".to_owned()].into())]);
    drop(open(&boundaries).unwrap());
    let refused = open(&Boundaries::new()).unwrap_err().to_string();
    assert!(refused.contains(r#"with {b = ["course"]}"#), "{refused}");
    assert_eq!(bench.open().layout().boundaries(), &boundaries);

    let bytes = fs::read(bench.path().join("format")).unwrap();
    let released: (u32, String, u64, u32, [u8; 16]) =
        codec::unseal(ValueType::Format, &bytes).unwrap();
    assert_eq!(released.0, 6);
}

#[test]
fn an_old_directory_is_raised_by_its_first_record_and_not_by_opening_it() {
    let bench = Bench::rocks();
    assert_eq!(bench.open().format_version(), 6);
    let file = bench.path().join("format");
    let mut format = crate::open::directory::Format::open(&fs::read(&file).unwrap()).unwrap();
    format.set_version(1);
    fs::write(&file, format.seal().unwrap()).unwrap();

    let (read_only, _) = Journal::open_read_only(&bench.path()).unwrap();
    assert_eq!(read_only.format_version(), 1);
    drop(read_only);
    let journal = bench.open();
    journal.gate_formats();
    assert_eq!(
        (journal.format_version(), journal.accepted_format()),
        (1, 6)
    );
    append(&journal, 0, history(3, 1));
    assert_eq!(bench.reopen(journal).format_version(), 6);
}
