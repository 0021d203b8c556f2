//! The loads for the TypeScript module in `benches/peers/typescript`.

/// What each request makes the module do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    Deposit,
    /// A body with an e-mail address and ten lines, which the state keeps.
    Nested,
    /// A command whose event sends one command and sets a timer.
    Saga,
    /// A transaction over two accounts.
    Transaction,
}

impl Work {
    /// The options of `phalanx bench` that replace its deposits with this work. Empty for work on the accounts.
    pub(super) fn command(self) -> Vec<String> {
        let (kind, name, body) = match self {
            Self::Deposit | Self::Transaction => return Vec::new(),
            Self::Nested => ("cart", "Fill", cart()),
            Self::Saga => ("payment", "Pay", r#"{"amount_cents":{amount}}"#.to_owned()),
        };
        let options = ["--type", kind, "--command", name, "--body", &body];
        options.map(str::to_owned).into()
    }
}

/// Only the first quantity varies, because a request's template has one amount.
fn cart() -> String {
    let line = |number: u8| {
        let quantity = if number == 0 { "{amount}" } else { "2" };
        format!(r#"{{"product":"product-{number}","quantity":{quantity},"unit_price_cents":1250}}"#)
    };
    let lines = Vec::from_iter((0..10).map(line)).join(",");
    format!(r#"{{"email":"ada@example.com","lines":[{lines}]}}"#)
}
