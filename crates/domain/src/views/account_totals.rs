//! `account_totals`: the number of accounts per currency, closed ones included, and their total balance.
//!
//! Accounts of one currency are spread over all shards, so events of every shard update the same row.

use phalanx_actors::projection::{
    EventMeta, Handled, HandlerError, Projection, Row, Rows, Subscriptions, Table,
};

use super::accounts::change_cents;
use super::own_row;
use crate::{Account, AccountEvent};

/// Account totals per currency.
#[derive(Debug)]
pub struct AccountTotals;

const TABLE: &str = "account_totals";
/// A table of each account's currency and balance. The currency is stored because only the account's first event
/// includes it.
const SHARES: &str = "account_shares";

impl Projection for AccountTotals {
    const NAME: &'static str = "account_totals";
    const VERSION: u32 = 2;
    const DESCRIPTION: &'static str =
        "For each currency, the number of accounts, closed ones included, and their balance.";

    fn tables() -> Vec<Table> {
        vec![
            Table::new(TABLE, "currency")
                .text("currency")
                .integer("accounts")
                .integer("balance_cents"),
            Table::new(SHARES, "id")
                .text("id")
                .text("currency")
                .integer("balance_cents"),
        ]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default()
            .on::<Account>(handle)
            .on_erased::<Account>(forget)
    }
}

fn handle(event: &AccountEvent, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
    match event {
        AccountEvent::AccountOpened { currency, .. } => {
            let share = Row::default()
                .with("id", meta.aggregate_id)
                .with("currency", currency)
                .with("balance_cents", 0_i64);
            rows.put(SHARES, share)?;
            add(rows, currency, 1, 0)
        }
        AccountEvent::AccountClosed {} => Ok(()),
        event => {
            let (share, cents) = (own_row(rows, SHARES, meta)?, change_cents(event));
            add(rows, share.text("currency")?, 0, cents)?;
            let balance = share.integer("balance_cents")?.saturating_add(cents);
            rows.put(SHARES, share.with("balance_cents", balance))
        }
    }
}

/// Subtracts an erased account from its currency's total. Although the account is closed, this view may still hold a
/// balance for it: the account may have been erased before the view read its last withdrawal.
fn forget(meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
    let Some(share) = rows.get(SHARES, meta.aggregate_id)? else {
        return Ok(());
    };
    rows.delete(SHARES, meta.aggregate_id)?;
    let cents = share.integer("balance_cents")?.saturating_neg();
    add(rows, share.text("currency")?, -1, cents)
}

/// Adds to a currency's row, or deletes it when no accounts remain.
fn add(rows: &mut Rows<'_>, currency: &str, accounts: i64, cents: i64) -> Handled {
    let row = rows.get(TABLE, currency)?.unwrap_or_else(|| {
        Row::default()
            .with("currency", currency)
            .with("accounts", 0_i64)
            .with("balance_cents", 0_i64)
    });
    let count = row.integer("accounts")?.saturating_add(accounts);
    if count == 0 {
        return rows.delete(TABLE, currency);
    }
    let balance = row.integer("balance_cents")?.checked_add(cents);
    let balance = balance.ok_or_else(|| {
        HandlerError::refused(format!("the total of {currency} does not fit into 64 bits"))
    })?;
    rows.put(
        TABLE,
        row.with("accounts", count).with("balance_cents", balance),
    )
}
