//! Races and repeats on a directory store.

use phalanx_actors::layout::Layout;
use phalanx_base::settings::BackupSettings;
use tempfile::TempDir;

use super::*;
use crate::history::{Survey, survey};
use crate::manifest::Manifest;

fn folder() -> (TempDir, SourceFolder) {
    let directory = tempfile::tempdir().unwrap();
    let mut settings = BackupSettings::default();
    settings.url = format!("file://{}", directory.path().display());
    let folder = SourceFolder::new(&Store::open(&settings).unwrap(), 0);
    (directory, folder)
}

fn successor(instance: u64) -> Successor {
    Successor {
        name: "a".to_owned(),
        timeline: 7,
        instance,
    }
}

fn registration(timeline: u64) -> Registration {
    let time = Timestamp::UNIX_EPOCH;
    Registration { timeline, time }
}

#[tokio::test]
async fn an_unseal_and_two_standbys_agree_on_who_won() {
    let (one, other) = (successor(1), successor(2));
    for _ in 0..5 {
        let (_directory, folder) = folder();
        let outcomes = tokio::join!(
            folder.succeed(1, &one),
            folder.unseal(1),
            folder.succeed(1, &other)
        );
        let current = folder.current_seal().await.unwrap();
        for outcome in [outcomes.0, outcomes.1, outcomes.2] {
            assert_eq!(outcome.unwrap(), current);
        }
    }
}

#[tokio::test]
async fn an_undone_seal_gets_no_successor_and_a_successor_is_final() {
    let (_directory, folder) = folder();
    folder.unseal(2).await.unwrap();
    let late = folder.succeed(1, &successor(1)).await.unwrap();
    assert_eq!((late.number, late.successor), (3, None));

    let won = folder.take_over(&successor(1)).await.unwrap();
    assert_eq!((won.number, &won.successor), (3, &Some(successor(1))));
    assert_eq!(folder.take_over(&successor(2)).await.unwrap(), won);
    assert_eq!(folder.succeed(4, &successor(2)).await.unwrap(), won);
    for seal in 2..=4 {
        assert_eq!(folder.unseal(seal).await.unwrap(), won);
    }
}

#[tokio::test]
async fn a_name_has_one_owner_and_a_forgotten_standby_confirms_no_purge() {
    let (_directory, folder) = folder();
    for timeline in [7, 8] {
        let stored = folder.register("a:1", registration(timeline)).await;
        assert_eq!(stored.unwrap(), registration(7));
    }
    for (instance, owns) in [(1, true), (2, false), (1, true)] {
        assert_eq!(folder.claim("a:1", instance).await.unwrap(), owns);
    }
    let report = Report {
        timeline: 7,
        state: StandbyState::Following,
        cause: None,
        time: Timestamp::UNIX_EPOCH,
        current_as_of_us: None,
        purged: vec![5],
        findings: Vec::new(),
    };
    folder.report("a:1", &report).await.unwrap();
    assert_eq!(folder.standbys().await.unwrap()[0].purged(0), 5);

    assert!(folder.forget("a:1").await.unwrap());
    assert!(!folder.forget("a:1").await.unwrap());
    folder.report("a:1", &report).await.unwrap();
    assert!(folder.standbys().await.unwrap().is_empty());
    folder.register("a:1", registration(8)).await.unwrap();
    assert!(folder.claim("a:1", 2).await.unwrap());
    assert_eq!(folder.standbys().await.unwrap()[0].purged(0), 0);
}

#[tokio::test]
async fn no_new_cluster_replaces_a_backup_that_a_standby_follows() {
    let (_directory, folder) = folder();
    let (store, name) = (&folder.store, Manifest::name(0));
    let manifest = objects::seal(&Manifest::new("c", &Layout::new(1), 0));
    store.replace(&name, manifest).await.unwrap();
    assert!(matches!(
        Box::pin(survey(store)).await,
        Ok(Survey::Unused(_))
    ));
    folder.register("a", registration(7)).await.unwrap();
    assert!(matches!(Box::pin(survey(store)).await, Ok(Survey::History)));
}

#[test]
fn the_objects_keep_their_bytes() {
    let json = concat!(
        r#"[{"timeline":7,"time":"1970-01-01T00:00:00Z"},{"instance":1},"#,
        r#"{"timeline":7,"state":"failing","cause":"c","time":"1970-01-01T00:00:00Z","current_as_of_us":2,"purged":[3]},"#,
        r#"{"position":4,"time_us":5},["unsealed",{"successor":{"name":"a","timeline":7,"instance":1}}]]"#,
    );
    let read: (Registration, Owner, Report, Shipped, Vec<Decision>) =
        serde_json::from_str(json).unwrap();
    assert_eq!(serde_json::to_string(&read).unwrap(), json);
}
