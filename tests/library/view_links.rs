//! Linked rows, totals and groupings obey the grants of both views, also through a node that keeps no views.

use std::fs;
use std::time::Duration;

use harness::{temp_dir, wait};
use phalanx::domain::{Account, AccountEvent};
use phalanx::prelude::*;
use phalanx_base::settings::values::roles::Role;
use serde_json::json;

use crate::members::Members;

const SOON: Duration = Duration::from_secs(60);

/// Roles and their permissions. Each role has a token named after it.
const ROLES: [(&str, &str); 4] = [
    ("admin", r#""*""#),
    ("clerk", r#""view:wallets""#),
    ("ada", r#""view:wallets", "view:owners?id={subject}""#),
    ("bob", r#""view:wallets?id=b*", "view:owners""#),
];

/// The view `wallets` if `IS_WALLET`, else `owners`. Wallets link to owners.
#[derive(Debug)]
struct Opened<const IS_WALLET: bool>;

impl<const IS_WALLET: bool> Projection for Opened<IS_WALLET> {
    const NAME: &'static str = if IS_WALLET { "wallets" } else { "owners" };
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Accounts, or their owners.";

    fn tables() -> Vec<Table> {
        let table = Table::new(Self::NAME, "id").text("id").text("owner");
        match IS_WALLET {
            true => vec![table.link("holder", "owner", "owners")],
            false => vec![table],
        }
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default()
            .keeps_erased::<Account>()
            .on::<Account>(|event, meta, rows| {
                let AccountEvent::AccountOpened { owner, .. } = event else {
                    return Ok(());
                };
                let id = if IS_WALLET {
                    meta.aggregate_id
                } else {
                    owner.as_str()
                };
                rows.put(
                    Self::NAME,
                    Row::default().with("id", id).with("owner", owner),
                )
            })
    }
}

fn token(name: &str) -> String {
    format!("{name}-0f3a9c27d1e84b56a7c2e9d4b8f16053")
}

fn policy() -> String {
    let blocks = ROLES.map(|(name, allow)| {
        let digest = ring::digest::digest(&ring::digest::SHA256, token(name).as_bytes());
        let hash: Vec<String> = digest.as_ref().iter().map(|b| format!("{b:02x}")).collect();
        let hash = hash.concat();
        format!(
            "[roles.{name}]\nallow = [{allow}]\n[[tokens]]\nname = \"{name}\"\nsha256 = \"{hash}\"\nroles = [\"{name}\"]\n"
        )
    });
    blocks.concat()
}

#[test]
fn a_link_shows_only_rows_that_the_caller_may_read() {
    let directory = temp_dir();
    let file = directory.path().join("policy.toml");
    fs::write(&file, policy()).unwrap();
    let members = Members::new(|| {
        let builder = Node::builder().aggregate::<Account>();
        builder
            .projection::<Opened<true>>()
            .projection::<Opened<false>>()
    });
    let nodes = members.start_all_with(|settings| {
        settings.auth.policy_file.clone_from(&file);
        if settings.node.id == 1 {
            settings.node.roles.retain(|role| *role != Role::Query);
        }
    });
    let bearer = |name: &str| format!("Bearer {}", token(name));
    for (id, owner) in [("a1", "ada"), ("b1", "bob")] {
        wait::until("the account is opened", SOON, || {
            let body = json!({"owner": owner, "currency": "EUR"});
            let request = nodes[0].command("account", id, "OpenAccount", body);
            let request = request.header("Authorization", &bearer("admin"));
            (request.header("Idempotency-Key", "k").send().status == 201).then_some(())
        });
    }
    let [ada, bob] = ["ada", "bob"].map(|id| json!({"id": id, "owner": id}));
    let all = json!([{"id": "a1", "holder": ada}, {"id": "b1", "holder": bob}]);
    let send = |node: &TestNode, name: &str, target: &str, media_type: &str| {
        wait::until("the node answers", SOON, || {
            let response = node
                .get(target)
                .header("Accept", media_type)
                .header("Authorization", &bearer(name))
                .send();
            (response.status != 503).then_some(response)
        })
    };
    let get = |node: &TestNode, name: &str| {
        let target = "/v1/views/wallets?page%5Bwith%5D=holder&page[fields]=id&page[count]=true";
        send(node, name, target, "application/json")
    };
    for node in nodes.iter().rev() {
        wait::until("the views have both accounts", SOON, || {
            (get(node, "admin").json()["rows"] == all).then_some(())
        });
    }
    for node in &nodes {
        let page = get(node, "ada").json();
        assert_eq!(
            page["rows"],
            json!([{"id": "a1", "holder": ada}, {"id": "b1", "holder": null}])
        );
        let page = get(node, "bob").json();
        assert_eq!(page["rows"], json!([{"id": "b1", "holder": bob}]));
        assert_eq!(page["total"], 1);
        let refused = get(node, "clerk");
        assert_eq!(refused.status, 403, "{}", refused.body);
        assert!(refused.body.contains("view:owners"), "{}", refused.body);

        for (query, of_ada, of_bob) in [
            (
                "group[by]=holder.owner",
                "holder.owner,count|,1|ada,1|",
                "holder.owner,count|bob,1|",
            ),
            (
                "group[select]=distinct:holder.id",
                "distinct:holder.id|1|",
                "distinct:holder.id|1|",
            ),
            (
                "group[by]=id&and1.holder%2Eowner=bob",
                "id,count|",
                "id,count|b1,1|",
            ),
            (
                "group[by]=id&holder.id[is]=null",
                "id,count|b1,1|",
                "id,count|",
            ),
            (
                "group[by]=id&group[having]=max:holder.id:eq:bob",
                "id,count|",
                "id,count|b1,1|",
            ),
        ] {
            let target = format!("/v1/views/wallets?{query}");
            let csv = |name: &str| send(node, name, &target, "text/csv");
            assert_eq!(csv("ada").body.replace("\r\n", "|"), of_ada, "{query}");
            assert_eq!(csv("bob").body.replace("\r\n", "|"), of_bob, "{query}");
            assert_eq!(csv("clerk").status, 403, "{query}");
        }
    }
}
