//! Whatever removes a protection needs `--accept-loss`, in a deployment and in a rollback.

use super::assert_refused;
use crate::modules::runtimes::stored_tally;
use crate::modules::{Modules as _, activate, activate_with_loss, put, serving, tally};

/// An inbox, with `id` and `map` as statements can change them.
const INBOX: &str = "const inbox = {
        id: (body) => body.id,
        map: (body) => [{send: 'tally', id: body.payer, command: 'Add', body: {amount: 1}, retryable: []}],
    };
    m.inboxes = {tally_hook: inbox};";
const HIDING: &str = "t.present = () => ({}); t.presented = {};";

#[test]
fn a_version_without_a_protection_needs_accept_loss() {
    let site = serving(&[]);
    let second_target = "inbox.map = (body) => [
        {send: 'tally', id: body.payer, command: 'Add', body: {amount: 1}, retryable: []},
        {send: 'tally', id: body.payee, command: 'Add', body: {amount: 1}, retryable: []}];";
    let hidden = "view.columns.total = {type: 'integer', hidden: true};";
    // The protected version, the other one, and the words of the refusal.
    let table = [
        (HIDING, "", "removes the `present`"),
        (
            HIDING,
            "t.present = (it) => it; t.presented = {};",
            "newly see `/total`",
        ),
        (hidden, "", "hidden column `total`"),
        (
            "t.unique = {total: (it) => String(it.total)};",
            "",
            "`unique.total`",
        ),
        (
            "",
            "t.commands.Ring.internal = false;",
            "internal command `Ring`",
        ),
        (
            "",
            "inbox.id = (body) => body.delivery;",
            "the `id` function",
        ),
        ("", second_target, "body.payee"),
        ("inbox.decode = () => undefined;", "", "loses its `decode`"),
    ];
    for (index, (protected, exposed, words)) in table.into_iter().enumerate() {
        let name = &format!("case{index}");
        let version = |statements: &str| tally(name, &format!("{INBOX} {statements}"));
        site.deploy(name, &version(exposed));
        site.add(&format!("{name}/a"), 5);
        site.deploy(&format!("{name}?accept_loss=true"), &version(protected));
        let edit = put(name, version(&format!("{exposed} // edited")));
        for request in [edit, activate(name, 1)] {
            assert_refused(&site, &request, "protection-removed", words);
        }
        let warnings = site.ok(&activate_with_loss(name, 1))["warnings"].to_string();
        assert!(warnings.contains(words), "{warnings}");
    }
}

#[test]
fn an_edit_that_keeps_the_protections_needs_no_consent() {
    let site = serving(&[]);
    let version = |unique: &str, statements: &str| {
        let unique = format!("const key = (it) => String(it.total); t.unique = {{{unique}: key}};");
        tally("tally", &format!("{INBOX} {HIDING} {unique} {statements}"))
    };
    site.deploy("tally", &version("total", ""));
    site.add("tally/a", 5);
    let remapped = "inbox.map = (body) =>
        body.isTest ? [] : [{send: \"tally\", id: body.payer, command: 'Add', body: {amount: body.cents}, retryable: []}];";
    site.deploy("tally", &version("sum", remapped));
}

#[test]
fn the_inbox_of_an_older_version_is_compared_too() {
    let version = |statements: &str| tally("tally", &format!("{INBOX} {statements}"));
    let site = stored_tally(&format!("{INBOX} m.api = 2;"));
    let changed = put("tally", version("inbox.id = (body) => body.delivery;"));
    assert_refused(&site, &changed, "protection-removed", "the `id` function");
    site.deploy("tally", &version(""));
}
