//! The deployments that are accepted, but may not do what their author expects.

use super::{Modules as _, tally, text};
use crate::cases::Fixture;

#[test]
fn a_change_that_no_check_can_judge_gets_a_warning() {
    let site = Fixture::with(|setup| {
        setup
            .set("CLUSTER__SHARDS", 1)
            .set("MODULES__VERIFY_SAMPLE", 2)
    });
    let field =
        |name: &str, schema: &str| format!("t.events.Added.schema.properties.{name} = {schema};");
    let kinds = |values: &str| field("kind", &format!("{{enum: [{values}]}}"));
    let scaled = |factor: u32| {
        format!(
            "const scale = it => it * {factor};
             view.on.tally.Added = (data, {{id}}, rows) => rows.put({{id, total: scale(data.amount)}});"
        )
    };
    let rare = "t.events.ReminderSet.evolve = it => ({total: it.total + 1});";
    // The active version, the candidate, the aggregate count, and the expected warning (empty for none).
    let table = [
        (field("note", "integer"), field("remark", "integer"), 1, ""),
        (kinds("'a', 'b'"), kinds("'a', 'c'"), 1, ""),
        (
            kinds("'a'"),
            kinds("'a', 'c'") + &field("note", "integer"),
            1,
            "",
        ),
        (
            String::new(),
            "delete t.commands.Remind;".into(),
            1,
            "removes the command `Remind`",
        ),
        (
            String::new(),
            "delete m.views;".into(),
            1,
            "removes the view",
        ),
        (scaled(1), scaled(2), 1, ""),
        (String::new(), rare.into(), 3, ""),
    ];
    let mut failures = Vec::new();
    for (index, (active, candidate, aggregates, words)) in table.into_iter().enumerate() {
        let name = format!("case{index}");
        site.deploy(&name, &tally(&name, &active));
        for id in 0..aggregates {
            site.add(&format!("{name}/{id}"), 5);
        }
        let warnings = site.deploy(&name, &tally(&name, &candidate))["warnings"].take();
        let is_expected = match warnings.as_array().unwrap().as_slice() {
            [] => words.is_empty(),
            [warning] => !words.is_empty() && text(warning).contains(words),
            _ => false,
        };
        if !is_expected {
            failures.push(format!("{candidate:?}, expected {words:?}: {warnings}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
