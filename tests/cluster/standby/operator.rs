//! The operator's model: a seed draws what an operator does to a source, its standby and their backup. After each
//! action it checks that:
//!
//! 1. at most one cluster acknowledges commands, unless the backup was out of reach or an objection was waived. A
//!    drill acknowledges only those that ask for it, and leaves the source alone;
//! 2. a promoted standby holds a prefix of one history, and after a planned switch all of it;
//! 3. without a waiver, nothing is lost but what the backup of a lost source lacked;
//! 4. the standby's lag is never less than the true one.
//!
//! `PHALANX_OPERATOR_SEEDS` (default 20) says how many seeds run, and `PHALANX_SEED` where they begin.

mod world;

use harness::{number_from_env, report};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use self::world::{Action, World};

/// Some are listed twice, because others need them first.
const BEFORE_PROMOTION: &[Action] = &[
    Action::Kill,
    Action::Start,
    Action::KillStandby,
    Action::StartStandby,
    Action::BackUp,
    Action::RollBack,
    Action::RollBack,
    Action::RollBackData,
    Action::Restore,
    Action::Refound,
    Action::DeleteBackup,
    Action::ChangeUrl,
    Action::Forget,
    Action::Seal,
    Action::Unseal,
];
const PROMOTIONS: &[&[Action]] = &[
    &[Action::Switch],
    &[Action::TakeOver],
    &[Action::Drill],
    &[Action::Kill, Action::TakeOver],
    &[Action::Kill, Action::TakeOverAnyway],
];
/// A source that is restored, founded again or rolled back with its backup is left out: nothing tells it of a successor.
const AFTER_PROMOTION: &[Action] = &[
    Action::Start,
    Action::Start,
    Action::Kill,
    Action::StartStandby,
    Action::DeleteBackup,
    Action::ChangeUrl,
    Action::Unseal,
];

fn run(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut world = World::start(seed);
    for _ in 0..3 {
        if world.is_promoted() {
            break;
        }
        for _ in 0..random.random_range(0..=3_u32) {
            world.act(*BEFORE_PROMOTION.choose(&mut random).expect("an action"));
        }
        for action in *PROMOTIONS.choose(&mut random).expect("a promotion") {
            world.act(*action);
        }
    }
    if world.is_promoted() {
        for _ in 0..4 {
            world.act(*AFTER_PROMOTION.choose(&mut random).expect("an action"));
        }
        world.act(Action::Start);
        world.act(Action::Unseal);
    }
}

#[test]
fn no_operator_loses_commands_or_makes_two_clusters_serve() {
    let first = number_from_env("PHALANX_SEED", number_from_env("PHALANX_FIRST_SEED", 1));
    for seed in first..first + number_from_env("PHALANX_OPERATOR_SEEDS", 20) {
        report(&format!(
            "SEED: the operator's model: PHALANX_SEED={seed} PHALANX_OPERATOR_SEEDS=1"
        ));
        run(seed);
    }
}
