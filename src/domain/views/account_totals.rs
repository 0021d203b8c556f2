//! `account_totals`: the number of accounts per currency, closed ones included, and their total balance.
//!
//! Accounts of one currency are spread over all shards, so events of every shard update the same row.

use phalanx_actors::projection::{
    EventMeta, Handled, HandlerError, Projection, Row, Rows, Subscriptions, Table,
};

use super::accounts::change_cents;
use super::own_row;
use crate::domain::{Account, AccountEvent};

/// Account totals per currency.
#[derive(Debug)]
pub struct AccountTotals;

const TABLE: &str = "account_totals";
/// Which currency an account has: its later events do not say it.
const CURRENCIES: &str = "account_currencies";

impl Projection for AccountTotals {
    const NAME: &'static str = "account_totals";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str =
        "For each currency, the number of accounts, closed ones included, and their balance.";

    fn tables() -> Vec<Table> {
        vec![
            Table::new(TABLE, "currency")
                .text("currency")
                .integer("accounts")
                .integer("balance_cents"),
            Table::new(CURRENCIES, "id").text("id").text("currency"),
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
            let of_account = Row::default()
                .with("id", meta.aggregate_id)
                .with("currency", currency);
            rows.put(CURRENCIES, of_account)?;
            add(rows, currency, 1, 0)
        }
        AccountEvent::AccountClosed {} => Ok(()),
        event => {
            let of_account = own_row(rows, CURRENCIES, meta)?;
            add(rows, of_account.text("currency")?, 0, change_cents(event))
        }
    }
}

/// Counts one account fewer. Only a closed account can be erased, so it has no balance. If its last withdrawal was
/// hidden before this view read it, the total keeps that amount until the purge.
fn forget(meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
    let Some(of_account) = rows.get(CURRENCIES, meta.aggregate_id)? else {
        return Ok(());
    };
    rows.delete(CURRENCIES, meta.aggregate_id)?;
    add(rows, of_account.text("currency")?, -1, 0)
}

/// Adds to a currency's row, which goes with its last account.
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
