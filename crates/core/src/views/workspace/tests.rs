//! Tests of the cache's bound and of change tracking.

use super::*;
use crate::api::projection::rows::Rows;

fn row(id: &str, n: i64) -> Vec<Value> {
    vec![id.into(), n.into(), "as it was".into()]
}

fn loaded(id: &str, values: Option<Vec<Value>>) -> Loaded {
    Loaded {
        table: 0,
        key: id.into(),
        values,
    }
}

fn workspace() -> Workspace {
    let tables = vec![Table::new("t", "id").text("id").integer("n").text("s")];
    Workspace::new(tables, 100)
}

/// The changed keys, with their differing columns.
fn changed(workspace: &Workspace) -> Vec<(Key, Vec<usize>)> {
    let places = |columns: Columns| (0..3).filter(|at| columns.contains(*at)).collect();
    let changes = workspace.changes();
    changes
        .map(|c| (c.key.clone(), places(c.columns)))
        .collect()
}

#[test]
fn a_change_names_the_columns_that_differ_from_what_is_stored() {
    let mut workspace = workspace();
    let key = || Key::from("a");
    workspace.insert([loaded("a", Some(row("a", 1)))]);
    workspace.change(0, key(), Some(row("a", 2).into()));
    assert_eq!(changed(&workspace), [(key(), vec![1])]);
    workspace.undo.clear();
    workspace.change(0, key(), None);
    workspace.change(0, key(), Some(row("a", 9).into()));
    workspace.undo_event();
    assert_eq!(changed(&workspace), [(key(), vec![1])], "an undone event");
    workspace.change(0, key(), None);
    let removed = workspace.changes().next().unwrap();
    assert_eq!(removed.values, None);
    assert_eq!(removed.stored, Stored::Row(&row("a", 1)));
    workspace.change(0, key(), Some(row("a", 1).into()));
    assert_eq!(changed(&workspace), [], "it is as it was");
    workspace.change(0, key(), Some(row("a", 3).into()));
    workspace.undo.clear();
    workspace.stored();
    assert_eq!(changed(&workspace), []);
    workspace.change(0, key(), Some(row("a", 3).into()));
    assert_eq!(changed(&workspace), [], "put as it is stored");
}

#[test]
fn what_was_compared_is_compared_again_after_another_change() {
    let mut workspace = workspace();
    let key = || Key::from("a");
    workspace.insert([loaded("a", Some(row("a", 1)))]);
    workspace.change(0, key(), Some(row("a", 2).into()));
    workspace.undo.clear();
    assert_eq!(changed(&workspace), [(key(), vec![1])]);
    workspace.change(0, key(), Some(row("a", 1).into()));
    assert_eq!(changed(&workspace), [], "it is as it was");
    workspace.undo_event();
    assert_eq!(changed(&workspace), [(key(), vec![1])], "an undone event");
    workspace.change(0, Key::from("b"), Some(row("b", 1).into()));
    workspace.settle([loaded("b", Some(row("b", 1)))]);
    assert_eq!(
        changed(&workspace),
        [(key(), vec![1])],
        "a no-op blind write"
    );
}

#[test]
fn an_unloaded_row_differs_from_an_absent_one() {
    let mut workspace = workspace();
    workspace.insert([loaded("gone", None)]);
    workspace.change(0, "gone".into(), Some(row("gone", 1).into()));
    workspace.change(0, "new".into(), Some(row("new", 1).into()));
    workspace.change(0, "old".into(), None);
    workspace.undo.clear();
    let stored = |workspace: &Workspace| {
        let stored = workspace.changes().map(|change| match change.stored {
            Stored::Unknown => "unknown",
            Stored::Absent => "absent",
            Stored::Row(_) => "row",
        });
        stored.collect::<Vec<_>>()
    };
    assert_eq!(stored(&workspace), ["absent", "unknown", "unknown"]);
    assert_eq!(workspace.blind(), [(0, "new".into()), (0, "old".into())]);
    workspace.settle([loaded("new", Some(row("new", 0))), loaded("old", None)]);
    assert_eq!(
        stored(&workspace),
        ["absent", "row"],
        "deleted while absent"
    );
    assert_eq!(changed(&workspace)[1], ("new".into(), vec![1]));
    workspace.change(0, "gone".into(), None);
    assert_eq!(stored(&workspace), ["row"], "it never was there");
    workspace.undo_event();
    assert_eq!(stored(&workspace), ["absent", "row"]);
}

#[test]
fn memory_is_bounded_and_rows_in_use_stay() {
    let tables = vec![Table::new("t", "id").text("id")];
    let mut workspace = Workspace::new(tables, 100);
    let mut kept = 0;
    for n in 0..2_000 {
        if workspace.look_up(0, &"hot".into()).is_some() {
            kept += 1;
        }
        workspace.wanted.clear();
        let loaded = |key: Key| Loaded {
            table: 0,
            key,
            values: None,
        };
        workspace.insert([loaded("hot".into()), loaded(format!("cold {n}").into())]);
        workspace.stored();
        assert!(workspace.known() <= 101, "{}", workspace.known());
    }
    assert!(kept > 1_900, "a row in use stays: {kept}");
}

/// A change stream's reader may have seen the later shard's events but not the earlier one's.
#[test]
fn a_row_changed_by_two_shards_is_reported_for_each() {
    let mut workspace = workspace();
    let at = |shard, number| Position { shard, number };
    let mut change = |position, n| {
        workspace.event = position;
        workspace.change(0, Key::from("a"), Some(row("a", n).into()));
    };
    change(at(1, 7), 1);
    change(at(1, 9), 2);
    change(at(2, 5), 3);
    workspace.undo.clear();
    let positions = |workspace: &Workspace| {
        let changes = workspace.changes_by_shard();
        changes.map(|change| change.position).collect::<Vec<_>>()
    };
    assert_eq!(positions(&workspace), [at(2, 5), at(1, 9)]);
    workspace.event = at(3, 1);
    workspace.change(0, Key::from("a"), None);
    assert_eq!(positions(&workspace), [at(3, 1), at(1, 9), at(2, 5)]);
    workspace.undo_event();
    assert_eq!(
        positions(&workspace),
        [at(2, 5), at(1, 9)],
        "an undone event"
    );
    assert_eq!(workspace.changes().count(), 1);
    workspace.stored();
    assert_eq!(positions(&workspace), []);
}

#[test]
fn get_many_asks_for_all_missing_rows_at_once_and_keeps_the_order_of_its_keys() {
    let mut workspace = workspace();
    workspace.change(0, "b".into(), Some(row("b", 2).into()));
    let keys = ["c", "b", "a", "c"];
    assert!(Rows::new(&mut workspace, None).get_many("t", keys).is_err());
    let Some(Halt::Wants(wanted)) = workspace.take_misses() else {
        panic!("two rows are not in memory");
    };
    assert_eq!(wanted, [(0, Key::from("a")), (0, Key::from("c"))]);
    workspace.insert([loaded("a", None), loaded("c", Some(row("c", 3)))]);
    let found = Rows::new(&mut workspace, None).get_many("t", keys).unwrap();
    let numbers = found.into_iter().map(|it| it?.integer("n").ok());
    assert_eq!(Vec::from_iter(numbers), [Some(3), Some(2), None, Some(3)]);
}

#[test]
fn get_many_refuses_before_it_asks_for_any_row() {
    let mut workspace = workspace();
    let mut rows = Rows::new(&mut workspace, Some("a"));
    let refusals = [
        (rows.get_many("t", ["a/1", "b"]), "does not belong"),
        (rows.get_many("t", [1_i64]), "is not a valid value"),
        (rows.get_many("t", std::iter::repeat("a")), "at most 10000"),
    ];
    for (refused, words) in refusals {
        let reason = refused.unwrap_err().to_string();
        assert!(reason.contains(words), "{reason}");
    }
    assert_eq!(workspace.misses(), 0);
}
