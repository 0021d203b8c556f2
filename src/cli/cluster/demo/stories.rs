//! The demo's sample data: short sequences of commands, as a bank, a shop, a pharmacy and a workshop
//! would send them.

use std::collections::VecDeque;

use jiff::{SignedDuration, Timestamp};
use rand::random_range;
use serde_json::{Value, json};

/// The aggregate types that the stories use.
pub(super) const TYPES: [&str; 7] = [
    "account",
    "customer",
    "order",
    "prescription",
    "standing_order",
    "transfer",
    "workshop_day",
];

/// A what-if request that inserts a deposit into the account `ada`, raising its balance from 412.12
/// to 515.15.
pub(super) const LATE_PAYMENT: &str =
    r#"[{"after_sequence":2,"type":"MoneyDeposited","data":{"amount_cents":10000}}]"#;

/// The source of the module `seats`.
pub(super) const MODULE: &str = include_str!("../../../../modules/examples/seats.js");

/// The customers whose accounts get background traffic. `ada` is left out, so that her balance keeps matching the
/// what-if example.
const CUSTOMERS: [&str; 12] = [
    "amara", "bruno", "chen", "dalia", "emil", "farid", "grace", "hana", "ines", "jonas", "kofi",
    "lena",
];
const PRODUCTS: [(&str, i64); 6] = [
    ("espresso beans", 1490),
    ("filter papers", 350),
    ("hand grinder", 5900),
    ("kettle", 7450),
    ("milk jug", 1800),
    ("mug", 1200),
];
const REFERENCES: [&str; 4] = ["invoice", "refund", "expenses", "gift"];

/// One request: a command, a transaction or an erasure.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) path: String,
    pub(super) body: Value,
    pub(super) principal: &'static str,
    pub(super) occurred_at: Option<Timestamp>,
}

impl Step {
    fn new(path: &str, principal: &'static str, body: Value) -> Self {
        Self {
            path: format!("/v1/{path}"),
            body,
            principal,
            occurred_at: None,
        }
    }
}

/// Requests that are sent in order.
pub(super) type Story = VecDeque<Step>;

/// The commands that one principal sends to one aggregate.
fn story(
    aggregate: &str,
    principal: &'static str,
    commands: impl IntoIterator<Item = (&'static str, Value)>,
) -> Story {
    let step = |(name, body)| {
        let path = format!("aggregates/{aggregate}/commands/{name}");
        Step::new(&path, principal, body)
    };
    commands.into_iter().map(step).collect()
}

fn any<T: Copy>(choices: &[T]) -> T {
    choices[random_range(0..choices.len())]
}

fn amount(cents: i64) -> Value {
    json!({"amount_cents": cents})
}

/// The seed data, sent before the console's address is printed. None of it is rejected.
pub(super) fn initial() -> Story {
    let mut all = late_payment();
    for id in CUSTOMERS {
        all.extend(customer(id));
    }
    let open = ("OpenAccount", json!({"owner": "Otto", "currency": "EUR"}));
    let close = ("CloseAccount", json!({}));
    all.extend(story("account/otto", "branch", [open, close]));
    // Otto's account is closed, so the transfer to it is refunded.
    all.extend(transfer("refunded", "grace", "otto", 7500));
    all.extend(transfer("birthday", "bruno", "hana", 2500));
    for (id, from, to, cents, every_s) in [
        ("pocket-money", "chen", "emil", 500, 20),
        ("savings", "dalia", "lena", 2000, 300),
        ("rent", "jonas", "ines", 85_000, 30 * 86_400),
    ] {
        let body = json!({"from": from, "to": to, "amount_cents": cents, "every_s": every_s});
        let start = ("StartStandingOrder", body);
        all.extend(story(&format!("standing_order/{id}"), from, [start]));
    }
    all.extend(order(0));
    all.extend(prescription(0));
    all.extend(workshop_day());
    all.extend(transaction());
    all.extend(erasure());
    all
}

/// Moves money between two accounts of one partition.
fn transaction() -> Story {
    let open = ("OpenAccount", json!({"owner": "Acme", "currency": "EUR"}));
    let mut steps = story("account/acme!savings", "branch", [open.clone()]);
    let deposit = ("Deposit", amount(500_000));
    steps.extend(story("account/acme!current", "branch", [open, deposit]));
    let body = json!({"from": "acme!current", "to": "acme!savings", "amount_cents": 120_000});
    steps.push_back(Step::new("transactions/MoveMoney", "treasury", body));
    steps
}

/// Registers and erases a customer. The erasure is refused while the claim on the email address is still pending, so
/// it relies on the seeding's retries.
fn erasure() -> Story {
    let body = json!({"name": "Otto", "email": "otto@example.com"});
    let mut steps = story("customer/otto", "branch", [("RegisterCustomer", body)]);
    let path = "aggregates/customer/otto/erase";
    steps.push_back(Step::new(path, "privacy-desk", json!({})));
    steps
}

/// Holds a random seat, using the aggregate that [`MODULE`] defines.
fn seat() -> Story {
    let (row, letter) = (random_range(1..=20), any(&['a', 'b', 'c', 'd']));
    let guest = any(&CUSTOMERS);
    let hold = ("Hold", json!({"guest": guest}));
    story(&format!("seat/{row}{letter}"), guest, [hold])
}

/// Opens the account `ada` with 400.00, and credits three months of interest. See [`LATE_PAYMENT`].
fn late_payment() -> Story {
    let open = ("OpenAccount", json!({"owner": "Ada", "currency": "EUR"}));
    let interest = std::iter::repeat_n(("CreditInterest", json!({"rate_percent": "1"})), 3);
    let mut steps = story("account/ada", "branch", [open, ("Deposit", amount(40_000))]);
    steps.extend(story("account/ada", "month-end-job", interest));
    for (step, days_ago) in steps.iter_mut().zip([92, 91, 61, 31, 1]) {
        step.occurred_at = Some(Timestamp::now() - SignedDuration::from_hours(24 * days_ago));
    }
    steps
}

fn customer(id: &'static str) -> Story {
    let (initial, rest) = id.split_at(1);
    let name = initial.to_uppercase() + rest;
    let register = json!({"name": name, "email": format!("{id}@example.com")});
    let open = ("OpenAccount", json!({"owner": name, "currency": "EUR"}));
    let salary = json!({"amount_cents": random_range(180_i64..420) * 1000, "reference": "salary"});
    let account = format!("account/{id}");
    let register = ("RegisterCustomer", register);
    let mut steps = story(&format!("customer/{id}"), id, [register]);
    steps.extend(story(&account, "branch", [open]));
    steps.extend(story(&account, "payroll", [("Deposit", salary)]));
    steps
}

/// A random command sequence for background traffic. `number` makes its ids unique.
pub(super) fn random(number: u64) -> Story {
    let at = random_range(0..CUSTOMERS.len());
    let id = CUSTOMERS[at];
    let other = CUSTOMERS[(at + random_range(1..CUSTOMERS.len())) % CUSTOMERS.len()];
    let account = format!("account/{id}");
    let cents = random_range(500..12_000);
    match random_range(0..100) {
        0..30 => {
            let body = json!({"amount_cents": cents, "reference": any(&REFERENCES)});
            story(&account, "clearing", [("Deposit", body)])
        }
        30..58 => story(&account, "card-terminal", [("Withdraw", amount(cents))]),
        // Rejected: the account lacks the funds.
        58..65 => story(&account, id, [("Withdraw", amount(cents * 100_000))]),
        65..70 => seat(),
        70..85 => transfer(&format!("t-{number:05}"), id, other, cents),
        85..87 => transfer(&format!("t-{number:05}"), id, "otto", cents),
        87..98 => order(number),
        _ => prescription(number),
    }
}

fn transfer(id: &str, from: &'static str, to: &str, cents: i64) -> Story {
    let body = json!({"from": from, "to": to, "amount_cents": cents});
    story(&format!("transfer/{id}"), from, [("StartTransfer", body)])
}

fn order(number: u64) -> Story {
    let (aggregate, customer) = (format!("order/o-{number:05}"), any(&CUSTOMERS));
    let mut commands = vec![("CreateOrder", json!({"customer": customer}))];
    for _ in 0..random_range(1..=3) {
        let ((product, cents), quantity) = (any(&PRODUCTS), random_range(1..=3));
        let line = json!({"product": product, "quantity": quantity, "unit_price_cents": cents});
        commands.push(("AddItem", line));
    }
    if rand::random_bool(0.3) {
        commands.push(("ApplyCoupon", json!({"code": "WELCOME", "percent": 10})));
    }
    if rand::random_bool(0.15) {
        commands.push(("Cancel", json!({"reason": "ordered by mistake"})));
        return story(&aggregate, customer, commands);
    }
    commands.push(("Pay", json!({})));
    let mut steps = story(&aggregate, customer, commands);
    steps.extend(story(&aggregate, "warehouse", [("Ship", json!({}))]));
    steps.extend(story(&aggregate, "courier", [("Deliver", json!({}))]));
    steps
}

fn prescription(number: u64) -> Story {
    let aggregate = format!("prescription/rx-{number:05}");
    let draft = json!({
        "patient": any(&CUSTOMERS),
        "prescriber": "practice",
        "medication": any(&["cetirizine 10 mg", "loratadine 10 mg", "vitamin D 1000 IU"]),
        "dosage": "one a day",
        "quantity": 30,
        "refills_allowed": 2,
    });
    let written = [
        ("DraftPrescription", draft),
        ("SignPrescription", json!({})),
        ("TransmitPrescription", json!({"pharmacy": "Market Square"})),
    ];
    let mut steps = story(&aggregate, "practice", written);
    let dispense = ("DispensePrescription", json!({}));
    steps.extend(story(&aggregate, "pharmacy", [dispense]));
    steps
}

fn workshop_day() -> Story {
    let day = Timestamp::now().strftime("%F").to_string();
    let jobs = [
        ("j-1", "van-12", "08", "10", "oil change"),
        ("j-2", "truck-3", "09", "12", "brake pads"),
        ("j-3", "van-7", "13", "14", "winter tyres"),
    ];
    let plans = jobs.map(|(id, vehicle, start, end, description)| {
        let body = json!({
            "job_id": id,
            "vehicle": vehicle,
            "start": format!("{day}T{start}:00:00Z"),
            "end": format!("{day}T{end}:00:00Z"),
            "description": description,
        });
        ("PlanMaintenanceJob", body)
    });
    story(&format!("workshop_day/{day}"), "front-desk", plans)
}
