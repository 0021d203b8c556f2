use proptest::prelude::*;

use super::*;

fn bound(text: &str, subject: &str) -> Grant<Scope> {
    let grant = Grant::parse(text).unwrap();
    grant.bind(subject, &Claims::new()).unwrap()
}

#[test]
fn a_grant_is_shown_as_it_was_written() {
    for text in [
        "command:transfer/{subject}:*/StartTransfer?from={claim:accounts}&to=eu-*",
        "command:*/*/*?owner=Ada King-Noël",
        "read:account/{claim:https://example.com/a?b=c&d}:*",
        "transaction:*",
        "transaction:MoveMoney?from={claim:tenant}!*&to={claim:tenant}!*",
        "erase:customer/{subject}",
        "events:account",
        "events:*/{claim:custom:tenant}:*",
        "view:accounts?owner={claim:https://example.com/a?b=c&d}",
        "view:orders?status=a=b",
        "subscription:{claim:tenant}-*",
    ] {
        assert_eq!(Grant::parse(text).unwrap().to_string(), text);
    }
}

#[test]
fn a_condition_that_would_not_be_checked_is_refused() {
    for (text, error) in [
        ("read:account/*?owner=ada", GrantError::NoConditions),
        ("events:account?owner=ada", GrantError::NoConditions),
        ("erase:account/*?owner=ada", GrantError::NoConditions),
        ("erase:account", GrantError::Form("erase:TYPE/ID")),
        ("transaction:T?from", GrantError::Conditions),
        ("transaction:a/T", GrantError::Form("transaction:NAME")),
        ("command:a/*/B?", GrantError::Conditions),
        ("command:a/*/B?from", GrantError::Conditions),
        ("command:a/*/B?from=a&", GrantError::Conditions),
        ("command:a/*/B?from=a&from=b", GrantError::Conditions),
        ("command:a/*/B?from!=a", GrantError::Conditions),
        ("command:a/*/B?payer.id=a", GrantError::Conditions),
        ("command:a/*/B?from=*", PatternError::Value.into()),
        ("command:a/*/B?a=b?c=d", GrantError::Form("at most one `?`")),
        ("view:a?owner=ada&status=open", GrantError::RowFilter),
        ("view:a?owner[ne]=ada", GrantError::RowFilter),
        ("view:a?limit=1", GrantError::RowFilter),
    ] {
        assert_eq!(Grant::parse(text), Err(error), "{text}");
    }
}

#[test]
fn a_narrowed_grant_does_not_allow_the_whole() {
    let command = bound("command:a/*/B?from={subject}", "ada");
    assert!(command.allows(Need::SomeCommand("a", "1", "B")));
    assert!(!command.allows(Need::Command("a", "1", "B")));
    assert!(!bound("events:a/x*", "ada").allows(Need::Events(Some("a"))));
    assert!(!bound("events:*/x*", "ada").allows(Need::Events(None)));
    assert!(!bound("history:a/x*", "ada").allows(Need::History("a", None)));
    assert!(!bound("view:a?b=x*", "ada").allows(Need::View("a")));
}

#[test]
fn commands_and_transactions_do_not_allow_each_other() {
    let narrowed = bound("transaction:T?from={subject}", "ada");
    assert!(narrowed.allows(Need::SomeTransaction("T")));
    assert!(!narrowed.allows(Need::Transaction("T")));
    assert!(!narrowed.allows(Need::SomeTransaction("U")));
    let all = bound("transaction:*", "ada");
    assert!(all.allows(Need::Transaction("T")));
    assert!(!all.allows(Need::AnyCommand) && !all.allows(Need::SomeCommand("a", "1", "T")));
    assert!(!bound("command:*/*/*", "ada").allows(Need::SomeTransaction("T")));
}

#[test]
fn only_its_own_permission_allows_an_erasure() {
    let own = bound("erase:customer/{subject}", "ada");
    assert!(own.allows(Need::Erase("customer", "ada")));
    for need in [
        Need::Erase("customer", "bob"),
        Need::Erase("account", "ada"),
        Need::Read("customer", "ada"),
        Need::AnyCommand,
    ] {
        assert!(!own.allows(need), "{need}");
    }
    for other in ["command:*/*/*", "read:*/*", "history:*/*", "operate"] {
        assert!(
            !bound(other, "ada").allows(Need::Erase("customer", "ada")),
            "{other}"
        );
    }
}

/// The rule of 0.2.0: each part is `*`, `{subject}` or a name, and is compared whole.
fn allowed_in_0_2(kind: &str, parts: &[String], subject: &str, need: Need<'_>) -> bool {
    let (needed, values) = match need {
        Need::AnyCommand => return kind == "command",
        Need::Command(a, b, c) | Need::SomeCommand(a, b, c) => {
            ("command", vec![Some(a), Some(b), Some(c)])
        }
        Need::Read(a, b) => ("read", vec![Some(a), Some(b)]),
        Need::History(a, b) => ("history", vec![Some(a), b]),
        Need::View(a) => ("view", vec![Some(a)]),
        Need::Events(a) => ("events", vec![a]),
        Need::Subscription(a) => ("subscription", vec![Some(a)]),
        Need::Transaction(_)
        | Need::SomeTransaction(_)
        | Need::Erase(..)
        | Need::Inbox(_)
        | Need::Deploy(_)
        | Need::Route(_)
        | Need::Metrics
        | Need::Operate => return false,
    };
    let mut pairs = parts.iter().zip(values);
    kind == needed
        && pairs.all(|(part, value)| match part.as_str() {
            "*" => true,
            "{subject}" => value == Some(subject),
            name => value == Some(name),
        })
}

fn released_part() -> impl Strategy<Value = String> {
    prop_oneof![
        2 => Just("*".to_owned()),
        2 => Just("{subject}".to_owned()),
        2 => "[a:=]{1,2}",
        1 => "[.]?[A-Za-z0-9_~:@+|=-][.]?",
        1 => Just("a".repeat(200)),
    ]
}

fn any_text() -> impl Strategy<Value = String> {
    prop_oneof![
        3 => "[a:=]{1,2}",
        1 => "[a*/?& ]{1,3}",
        1 => Just("{subject}".to_owned()),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 5000,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_grant_of_0_2_means_what_it_meant(
        (kind, count) in prop::sample::select(vec![
            ("command", 3_usize), ("read", 2), ("history", 2), ("view", 1), ("events", 1), ("subscription", 1),
        ]),
        parts in prop::array::uniform3(released_part()),
        subject in any_text(),
        others in prop::array::uniform3(any_text()),
        choices in prop::array::uniform3(0..4_u8),
    ) {
        let written = format!("{kind}:{}", parts[..count].join("/"));
        prop_assert_eq!(Grant::parse(&written).unwrap().to_string(), written.as_str());
        let values = [0_usize, 1, 2].map(|n| match choices[n] {
            0 => subject.clone(),
            1 => parts[n].clone(),
            2 => format!("{}{}", parts[n], others[n]),
            _ => others[n].clone(),
        });
        let [a, b, c] = values.each_ref().map(String::as_str);
        let grant = bound(&format!(" {written} "), &subject);
        for need in [
            Need::Command(a, b, c),
            Need::SomeCommand(a, b, c),
            Need::AnyCommand,
            Need::Read(a, b),
            Need::History(a, Some(b)),
            Need::History(a, None),
            Need::View(a),
            Need::Events(Some(a)),
            Need::Events(None),
            Need::Subscription(a),
            Need::Inbox(a),
            Need::Metrics,
            Need::Operate,
        ] {
            let expected = allowed_in_0_2(kind, &parts[..count], &subject, need);
            prop_assert_eq!(grant.allows(need), expected, "{:?}", need);
        }

        let rows = bound(&format!("view:{}?Own_1={{subject}}", parts[0]), &subject);
        let is_of_view = allowed_in_0_2("view", &parts[..1], &subject, Need::View(a));
        let filter = rows.row_filter(a).map(|it| (it.name.as_str(), it.value.contains(b)));
        prop_assert_eq!(filter, is_of_view.then_some(("Own_1", b == subject)));
        prop_assert!(!rows.allows(Need::View(a)));
    }
}
