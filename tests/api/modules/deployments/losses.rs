//! No deployment silently drops a field that other modules, pending commands or stored events rely on.

use serde_json::{Value, json};

use super::{assert_refused, wait_for_total, without_sample};
use crate::modules::{Modules as _, activate, activate_with_loss, post, put, serving, tally};

/// `Added` has an optional field that only the view reads.
const DISCOUNT: &str = "for (const it of [t.commands.Add, t.events.Added]) it.schema.properties.discount = integer;
    view.on.tally.Added = (data, {id}, rows) => rows.put({id, total: data.amount - (data.discount ?? 0)});";

#[track_caller]
fn assert_warns(reply: &Value, words: &str) {
    assert!(reply["warnings"].to_string().contains(words), "{reply}");
}

#[test]
fn new_code_may_not_give_a_stored_aggregate_an_invalid_state() {
    let site = serving(&["tally"]);
    site.add("tally/a", 5);
    let with_fees = |step: &str| {
        let statements = format!(
            "t.initial.fees = 0; t.state = object({{total: {{...integer, maximum: 3}}, fees: integer}});
            t.events.Added.evolve = (it, data) => ({{total: it.total + data.amount, fees: it.fees + {step}}});"
        );
        tally("tally", &statements)
    };
    let halves = put("tally", with_fees("data.amount / 2"));
    assert_refused(&site, &halves, "replay-diverged", "its schema at `/fees`");
    // The stricter `total` refuses nothing, because the new code does not change it.
    site.deploy("tally", &with_fees("1"));
}

fn upcasting(result: &str) -> String {
    tally(
        "tally",
        &format!(
            "{DISCOUNT} Object.assign(t.events.Added, {{version: 2, upcast: {{1: it => ({result})}}}});"
        ),
    )
}

#[test]
fn a_field_of_a_state_stays_while_another_module_reads_it() {
    let site = serving(&[]);
    let course = |field: &str| {
        tally(
            "course",
            &format!(
                "t.events.Added.evolve = (it, data) => ({{...it, {field}: data.amount}});
                m.exports = {{aggregates: {{course: {{state: ['total', '{field}']}}}}}};"
            ),
        )
    };
    let school = |field: &str| {
        format!(
            "const state = {{module: 'course', kind: 'state', subject: 'course', fields: ['total', '{field}'], forms: [{{schema: {{}}}}]}};
            export default {{api: 3, imports: [state], transactions: {{Enrol: {{
          rejections: {{full: {{}}}},
          participants: () => [{{type: 'course', id: 'a'}}],
          decide: ([it]) => it.total >= it.{field} ? {{rejection: 'full'}} : [],
        }}}}}};"
        )
    };
    site.deploy("course", &course("seats"));
    site.deploy("school", &school("seats"));
    site.add("course/a", 1);
    let renamed = course("capacity");
    let alone = put("course?refold=true&accept_loss=true", &*renamed);
    assert_refused(&site, &alone, "in-use", "the field `seats`");
    let both = json!({"modules": {"course": renamed, "school": school("capacity")}});
    site.ok(&post("/v1/modules?refold=true", both));
}

#[test]
fn a_field_of_a_command_stays_while_a_pending_body_has_it() {
    let site = serving(&[]);
    for (name, command, field, request, body) in [
        ("timed", "Ring", "times", "Remind", json!({})),
        (
            "scheduled",
            "Add",
            "amount",
            "Add?delay=1h",
            json!({"amount": 5}),
        ),
    ] {
        let version = |field: &str| {
            tally(
                name,
                &format!(
                    "t.commands.{command}.schema = {{type: 'object', properties: {{{field}: integer}}}};"
                ),
            )
        };
        site.deploy(name, &version(field));
        let (renamed, path) = (version("other"), format!("`/{field}`"));
        // Only `Add` gets a warning, since clients cannot send `Ring`.
        let tried = site.deploy(&format!("{name}?dry_run=true"), &renamed);
        assert_eq!(
            tried["warnings"].to_string().contains(&path),
            command == "Add",
            "{tried}"
        );

        for id in ["a", "b"] {
            site.run(&format!("{name}/{id}"), request, body.clone());
        }
        assert_refused(&site, &put(name, &*renamed), "pending-command", &path);
        assert_eq!(
            site.deploy(&format!("{name}?accept_loss=true"), &renamed)["plan"]["pending"],
            json!([{"aggregate_type": name, "name": command, "count": 2, "losing": 2}])
        );
    }
}

#[test]
fn an_upcaster_that_forgets_a_stored_field_needs_accept_loss() {
    let site = without_sample();
    site.deploy("tally", &tally("tally", DISCOUNT));
    site.add("tally/plain", 1);
    let forgetful = upcasting("{amount: it.amount}");
    site.deploy("tally?dry_run=true", &forgetful);

    site.run("tally/a", "Add", json!({"amount": 100, "discount": 30}));
    let renamed = |result: &str| upcasting(result).replace(".discount", ".rebate");
    for source in [forgetful.clone(), renamed("it")] {
        assert_refused(
            &site,
            &put("tally", source),
            "schema-changed",
            "`/discount`",
        );
    }
    assert_warns(
        &site.deploy("tally?dry_run=true&accept_loss=true", &forgetful),
        "`/discount`",
    );
    site.deploy("tally", &renamed("{...it, rebate: it['discount']}"));
    wait_for_total(&site, "tally_totals/a", 70);
}

#[test]
fn an_edit_of_an_upcaster_keeps_the_fields_that_it_passed_on() {
    let site = serving(&[]);
    site.deploy("tally", &tally("tally", DISCOUNT));
    site.run("tally/a", "Add", json!({"amount": 100, "discount": 30}));
    site.deploy("tally", &upcasting("it"));
    assert_refused(
        &site,
        &put("tally", upcasting("{amount: it.amount}")),
        "schema-changed",
        "`/discount`",
    );
    let mistyped = upcasting("{...it, discount: it.discuont ?? 0}");
    assert_refused(
        &site,
        &put("tally", mistyped),
        "schema-changed",
        "`/discount`",
    );
    assert_warns(
        &site.deploy("tally", &upcasting("{...it, discount: 2 * it.discount}")),
        "30 -> 60",
    );
}

#[test]
fn a_rollback_that_cannot_read_a_stored_field_needs_accept_loss() {
    let site = serving(&["tally"]);
    site.deploy("tally", &tally("tally", DISCOUNT));
    site.run("tally/a", "Add", json!({"amount": 100, "discount": 30}));
    assert_refused(
        &site,
        &activate("tally", 1),
        "schema-changed",
        "--accept-loss",
    );
    assert_warns(
        &site.ok(&activate_with_loss("tally", 1)),
        "cannot read the field `/discount` in the event `Added`",
    );
}

#[test]
fn a_rollback_that_cannot_read_a_field_of_a_pending_command_needs_accept_loss() {
    let site = serving(&[]);
    let schema = |fields: &str| {
        tally(
            "tally",
            &format!("t.commands.Add.schema = {{properties: {{{fields}}}}};"),
        )
    };
    site.deploy("tally", &schema("amount: integer"));
    site.deploy("tally", &schema("amount: integer, fee: integer"));
    site.run("tally/a", "Add?delay=1h", json!({"amount": 5, "fee": 1}));
    assert_refused(&site, &activate("tally", 1), "pending-command", "`/fee`");
    site.ok(&activate_with_loss("tally", 1));
}

#[test]
fn a_listed_value_stays_while_a_stored_event_has_it() {
    let site = without_sample();
    let cases = [
        ("{enum: ['open', LOCKED]}", json!("open"), json!("locked")),
        (
            "{anyOf: [{const: 'open'}, {const: LOCKED}, {type: 'null'}]}",
            json!(null),
            json!("locked"),
        ),
        (
            "{type: 'array', items: {type: 'string', enum: ['open', LOCKED]}}",
            json!(["open"]),
            json!(["open", "locked"]),
        ),
        (
            "{type: 'object', propertyNames: {enum: ['open', LOCKED]}, additionalProperties: integer}",
            json!({"open": 1}),
            json!({"locked": 1}),
        ),
    ];
    for (index, (schema, kept, renamed)) in cases.into_iter().enumerate() {
        let name = &format!("door{index}");
        let version = |word: &str| {
            let schema = schema.replace("LOCKED", word);
            let both = "for (const it of [t.commands.Add, t.events.Added])";
            tally(
                name,
                &format!("{both} it.schema.properties.mode = {schema};"),
            )
        };
        let store = |mode| {
            site.run(
                &format!("{name}/a"),
                "Add",
                json!({"amount": 1, "mode": mode}),
            )
        };
        site.deploy(name, &version("'locked'"));
        store(kept);
        site.deploy(&format!("{name}?dry_run=true"), &version("'shut'"));

        store(renamed);
        assert_refused(
            &site,
            &put(name, version("'shut'")),
            "schema-changed",
            "locked",
        );
        site.deploy(&format!("{name}?accept_loss=true"), &version("'shut'"));
    }
}

/// From one of its releases to another, zod begins to list the keys of `z.record(z.enum(...))` as required.
#[test]
fn a_field_may_become_required_if_the_stored_events_have_it() {
    let site = without_sample();
    let version = |required: &str| {
        let sizes =
            format!("{{type: 'object', additionalProperties: integer, required: [{required}]}}");
        let both = "for (const it of [t.commands.Add, t.events.Added])";
        tally(
            "tally",
            &format!("{both} it.schema.properties.sizes = {sizes};"),
        )
    };
    site.deploy("tally", &version(""));
    site.run(
        "tally/a",
        "Add",
        json!({"amount": 1, "sizes": {"s": 1, "m": 2}}),
    );
    for query in ["", "?accept_loss=true"] {
        let wider = put(&format!("tally{query}"), version("'s', 'm', 'l'"));
        assert_refused(&site, &wider, "schema-changed", "`/sizes/l` is missing");
    }
    site.deploy("tally", &version("'s', 'm'"));
}
