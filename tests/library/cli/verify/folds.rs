//! Variants of the sample account with deliberate bugs.

use std::fmt::Debug;
use std::marker::PhantomData;

use phalanx::domain::Account;
use phalanx::domain::account::{AccountCommand, AccountEvent, AccountRejection, AccountState};
use phalanx_actors::evolution::Upcasters;
use phalanx_actors::{Aggregate, Context};

/// Overrides the part of the account that has the bug.
pub(crate) trait Bug: Debug + Send + Sync + 'static {
    const DESCRIPTION: &'static str;

    fn evolve(state: &mut AccountState, event: &AccountEvent) {
        Account::evolve(state, event);
    }

    fn upcasters() -> Upcasters<AccountEvent> {
        Account::upcasters()
    }
}

/// An account with a mistake.
#[derive(Debug)]
pub(crate) struct Broken<M>(PhantomData<M>);

impl<M: Bug> Aggregate for Broken<M> {
    const TYPE: &'static str = "account";
    const DESCRIPTION: &'static str = M::DESCRIPTION;
    type State = AccountState;
    type Command = AccountCommand;
    type Event = AccountEvent;
    type Rejection = AccountRejection;

    fn decide(
        state: &AccountState,
        command: AccountCommand,
        context: &Context<'_>,
    ) -> Result<Vec<AccountEvent>, AccountRejection> {
        Account::decide(state, command, context)
    }

    fn evolve(state: &mut AccountState, event: &AccountEvent) {
        M::evolve(state, event);
    }

    fn upcasters() -> Upcasters<AccountEvent> {
        M::upcasters()
    }
}

/// Counts premiums twice.
#[derive(Debug)]
pub(crate) struct DoubleCounting;

impl Bug for DoubleCounting {
    const DESCRIPTION: &'static str = "Counts premiums twice.";

    fn evolve(state: &mut AccountState, event: &AccountEvent) {
        Account::evolve(state, event);
        if let AccountEvent::PremiumReceived { amount_cents } = event {
            state.balance_cents += amount_cents;
        }
    }
}

/// Lacks the upcaster for the first release's deposits.
#[derive(Debug)]
pub(crate) struct WithoutUpcasters;

impl Bug for WithoutUpcasters {
    const DESCRIPTION: &'static str = "Has no upcasters.";

    fn upcasters() -> Upcasters<AccountEvent> {
        Upcasters::default()
    }
}
