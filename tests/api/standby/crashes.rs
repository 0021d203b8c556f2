//! One switch that is interrupted at every crash point in turn.

use std::time::Duration;

use harness::backup::{ended, transfer};
use harness::cluster::SOON;
use harness::http::Request;
use harness::standby::traffic::Traffic;
use harness::standby::{
    Site, crashed_node, is_ready, promote, promote_request, restart_with, seal_request,
    unseal_request,
};
use harness::{build, client, views, wait};
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::{balance, fund};

const PAYEES: u64 = 6;
const FUNDS: i64 = 1_000_000;

/// Restarts the node, and sends `request` until it crashes at `point`. The first `passes` hits are ignored.
fn crash_at(site: &mut Site, point: &str, passes: u64, request: &Request) {
    eprintln!("crashing at {point}");
    restart_with(
        &mut site.cluster,
        1,
        &format!("{point}={passes}*off->return"),
    );
    wait::until(point, SOON, || {
        drop(site.http().try_send(request));
        crashed_node(&mut site.cluster)
    });
}

fn pay_a_cent(key: &str, random: &mut StdRng) -> Request {
    let payee = format!("payee-{}", random.random_range(0..PAYEES));
    transfer(key, "payer", &payee, 1)
}

#[test]
fn a_switch_goes_on_after_a_crash_at_each_step_and_applies_each_effect_once() {
    if build::lacks_failpoints("kills in a switch") {
        return;
    }
    let mut source = Site::source(2);
    let mut accounts: Vec<String> = (0..PAYEES).map(|it| format!("payee-{it}")).collect();
    for payee in &accounts {
        source.ok(&client::open(payee));
    }
    fund(&source, "payer", FUNDS);
    accounts.push("payer".to_owned());
    let mut standby = Site::new(1, 4).standby_of(&source);
    let pause = Duration::from_millis(100);
    let mut traffic = Traffic::start(&source.cluster, &standby.cluster, 2, pause, pay_a_cent);

    for (point, passes) in [
        ("standby::registered", 0),
        ("standby::founded", 0),
        ("standby::after_batch", 0),
        ("standby::before_batch", 6),
    ] {
        crash_at(&mut standby, point, passes, &Request::get("/livez"));
    }
    restart_with(&mut standby.cluster, 1, "");
    standby.status_when(is_ready);

    let seal = seal_request(standby.timeline());
    crash_at(&mut source, "switch::shard_sealed", 0, &seal);
    crash_at(&mut source, "switch::unseal_named", 0, &unseal_request());
    // The restarted source completes the unseal by itself.
    restart_with(&mut source.cluster, 1, "");
    source.status_when(|it| it["seal"].is_null());
    traffic.progress(6);

    assert_eq!(source.seal_for(&standby), 2);
    for point in [
        "switch::drained",
        "switch::successor_named",
        "standby::ending",
        "standby::finished",
        "switch::shard_promoted",
    ] {
        crash_at(&mut standby, point, 0, &promote_request(2));
    }
    // The restarted standby completes the promotion, and `promote` can still be repeated.
    restart_with(&mut standby.cluster, 1, "");
    standby.status_when(|it| it["state"] == "promoted");
    promote(standby.address(), source.address()).ok();
    traffic.progress(6);

    let (transfers, mut http) = (traffic.finish(), standby.http());
    for transfer in &transfers {
        assert_eq!(
            ended(&mut http, &transfer.key).as_deref(),
            Some("completed")
        );
    }
    assert_eq!(balance(&standby, "payer"), FUNDS - transfers.len() as i64);
    let histories = views::histories(&mut http, &accounts);
    assert_eq!(views::check_accounts(&mut http, &histories), FUNDS);
    drop(http);
    standby.stop_and_verify();
}
