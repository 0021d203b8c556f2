//! Views in Rust that name a store.

use harness::wait;
use phalanx::prelude::*;
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_actors::views::ProjectionRegistry;

use super::cart::{Cart, Carts, program};
use super::{SOON, open};
use crate::members::Members;

const VALID: u8 = 0;
const LINKED: u8 = 1;
const MISNAMED: u8 = 2;

/// A copy of the view `carts` in another store.
#[derive(Debug)]
struct Baskets<const CASE: u8>;

impl<const CASE: u8> Projection for Baskets<CASE> {
    const NAME: &'static str = "baskets";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Every open cart.";

    fn tables() -> Vec<Table> {
        match CASE {
            LINKED => vec![Carts::tables().remove(0).link("cart", "id", "carts")],
            _ => Carts::tables(),
        }
    }

    fn subscriptions() -> Subscriptions {
        Carts::subscriptions().in_store(if CASE == MISNAMED { "../x" } else { "reports" })
    }
}

#[test]
fn sql_finds_the_store_of_its_views_and_refuses_two() {
    let members = Members::new(|| program().projection::<Baskets<VALID>>());
    let nodes = members.start_all_with(|settings| {
        if settings.node.id == 3 {
            settings.node.roles.retain(|role| role.name() != "query");
        }
    });
    for node in &nodes {
        let client = node.client();
        let owner = wait::until("the store answers", SOON, || {
            node.block_on(async {
                let sent = client.send::<Cart>("c", open("Ada")).key("k").await.ok()?;
                let sql = client.sql::<String>("select owner as carts_owner from baskets");
                sql.after(&sent).first().await.ok()?
            })
        });
        assert_eq!(owner, "Ada");
        let join = client.sql::<String>("select id from baskets join carts using (id)");
        let refused = node.block_on(join.first()).unwrap_err().to_string();
        assert!(refused.contains("are in different stores"), "{refused}");
    }
}

#[test]
fn a_bad_name_and_a_link_to_another_store_are_refused() {
    let mut registry = ProjectionRegistry::default();
    let refused = registry.register::<Baskets<MISNAMED>>().unwrap_err();
    assert!(
        refused.to_string().contains("must be a letter"),
        "{refused}"
    );
    registry.register::<Carts>().unwrap();
    registry.register::<Baskets<LINKED>>().unwrap();
    let refused = TypeRegistry::default().check_views(&registry).unwrap_err();
    assert!(
        refused.to_string().contains("in another store"),
        "{refused}"
    );
}
