//! Validates the arguments once, before anything is sent, and turns them into a plan.
//!
//! Rejects contradictory arguments and values that cannot be sent verbatim (control characters in
//! an id). The rest of the generator does not validate them again.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::time::Duration;

use super::args::{Args, KeyMode, Mode};
use super::builtin::{self, Builtin};
use super::choice::{Choice, Pairs};
use super::run::BenchError;
use super::target::Target;
use super::template::{Shape, Template};

/// This limit and the next two reflect what one load generator process can handle.
const MAX_CLIENTS: usize = 20_000;
const MAX_AGGREGATES: u64 = 50_000_000;
const MAX_URLS: usize = 100;

/// A validated benchmark configuration.
#[derive(Debug)]
pub struct Plan {
    /// The arguments as given.
    pub(super) args: Args,
    /// One per URL.
    pub(super) targets: Vec<Target>,
    /// Chooses the next aggregate.
    pub(super) choice: Choice,
    /// The prefix of idempotency keys; differs between runs.
    key_prefix: Option<String>,
    /// The type's built-in workload, if it has one.
    builtin: Option<Builtin>,
}

/// A command and how often it is chosen.
#[derive(Debug, Clone)]
pub(crate) struct WeightedCommand {
    pub(super) template: Template,
    /// The share of the commands, 0 to 1; the shares of a workload add up to 1.
    pub(super) share: f64,
    /// The smallest and largest amount.
    pub(super) amounts: (u64, u64),
}

impl Plan {
    /// Checks the arguments and resolves the URL.
    pub fn new(args: Args) -> Result<Self, BenchError> {
        check(&args)?;
        let targets = args.urls.iter().map(|url| Target::parse(url, &args.client));
        let targets = targets.collect::<Result<_, _>>()?;
        let builtin = builtin_of(&args)?;
        let aggregates = u32::try_from(args.aggregates).map_err(|_| too_many_aggregates())?;
        let choice = Choice::new(args.distribution, aggregates, args.exponent);
        let key_prefix = (args.keys == KeyMode::Client).then(|| {
            format!(
                "bench-{:08x}-",
                RandomState::new().build_hasher().finish() >> 32
            )
        });
        Ok(Self {
            args,
            targets,
            choice,
            key_prefix,
            builtin,
        })
    }

    /// Plans transfers between the accounts of one partition.
    pub fn transfers(mut args: Args, pairs: Pairs) -> Result<Self, BenchError> {
        if args.aggregates < 2 {
            let why = "--transfers needs at least 2 --aggregates";
            return Err(BenchError::Arguments(why.to_owned()));
        }
        if !args.prefix.contains('!') {
            args.prefix.push('!');
        }
        Ok(Self {
            builtin: Some(Builtin::Transfers(pairs)),
            ..Self::new(args)?
        })
    }

    /// How the accounts of a transfer are chosen, if the run sends transfers.
    pub(super) fn pairs(&self) -> Option<Pairs> {
        match self.builtin {
            Some(Builtin::Transfers(pairs)) => Some(pairs),
            _ => None,
        }
    }

    /// The request rate of an open-loop run. `None` in a closed-loop run.
    pub(super) fn rate_per_second(&self) -> Option<f64> {
        if self.args.mode == Mode::Open {
            self.args.rate
        } else {
            None
        }
    }

    /// Warm-up plus measurement time.
    pub(super) fn run_time(&self) -> Duration {
        self.args.warmup + self.args.duration
    }

    /// The commands to measure against `target`.
    pub(super) fn commands(&self, target: &Target) -> Vec<WeightedCommand> {
        let shape = self.shape(target);
        match (&self.args.command, self.builtin) {
            (Some(command), _) => vec![WeightedCommand {
                template: Template::command(shape, command, &self.args.body),
                share: 1.0,
                amounts: (100, 999),
            }],
            (None, Some(builtin)) => builtin.commands(shape),
            (None, None) => Vec::new(),
        }
    }

    /// The read request to measure against `target`.
    pub(super) fn read(&self, target: &Target) -> Template {
        let shape = self.shape(target);
        match &self.args.view {
            Some(view) => Template::row(shape, view),
            None => Template::read(shape, &self.args.justification),
        }
    }

    /// The setup commands for each aggregate. If the domain rejects the first, an earlier run prepared the aggregate,
    /// and the rest are skipped.
    pub(super) fn setup(&self, target: &Target) -> Vec<Template> {
        // Omit idempotency keys: setup commands are safe to repeat, and keys would need another counter.
        let shape = Shape {
            key_prefix: None,
            ..self.shape(target)
        };
        match (&self.args.setup_command, &self.args.command, self.builtin) {
            (Some(command), _, _) => {
                vec![Template::command(shape, command, &self.args.setup_body)]
            }
            (None, None, Some(builtin)) => builtin.setup(shape),
            (None, _, _) => Vec::new(),
        }
    }

    /// The node that client number `client` is assigned to. Clients are spread round-robin over the targets.
    pub(super) fn target_of(&self, client: usize) -> Option<&Target> {
        self.targets.get(client % self.targets.len().max(1))
    }

    /// The stored size of each measured event, if known.
    pub(super) fn event_bytes(&self) -> Option<usize> {
        let is_order = matches!(self.builtin, Some(Builtin::Order { .. }));
        let own = is_order && self.args.command.is_none();
        own.then(|| self.args.event_bytes.unwrap_or(builtin::EVENT_BYTES))
    }

    fn shape<'a>(&'a self, target: &'a Target) -> Shape<'a> {
        Shape {
            host: &target.host,
            common_headers: &target.common_headers,
            aggregate_type: &self.args.aggregate_type,
            prefix: &self.args.prefix,
            key_prefix: self.key_prefix.as_deref(),
            payload_bytes: self.args.payload_bytes,
        }
    }
}

fn builtin_of(args: &Args) -> Result<Option<Builtin>, BenchError> {
    match args.aggregate_type.as_str() {
        "account" => Ok(Some(Builtin::Account {
            withdrawals: args.withdrawals,
        })),
        "order" => {
            let event_bytes = args.event_bytes.unwrap_or(builtin::EVENT_BYTES);
            let product_bytes = builtin::product_bytes(event_bytes)?;
            Ok(Some(Builtin::Order { product_bytes }))
        }
        _ => Ok(None),
    }
}

fn too_many_aggregates() -> BenchError {
    BenchError::Arguments(format!("--aggregates must be from 1 to {MAX_AGGREGATES}"))
}

fn check(args: &Args) -> Result<(), BenchError> {
    let refuse = |message: &str| Err(BenchError::Arguments(message.to_owned()));
    if !(1..=MAX_CLIENTS).contains(&args.clients) {
        return refuse("--clients must be from 1 to 20000");
    }
    if !(1..=args.clients).contains(&args.threads) {
        return refuse("--threads must be from 1 to the number of clients");
    }
    if !(1..=MAX_AGGREGATES).contains(&args.aggregates) {
        return Err(too_many_aggregates());
    }
    if args.duration.is_zero() || args.timeout.is_zero() {
        return refuse("--duration and --timeout must be greater than zero");
    }
    if ![args.reads, args.withdrawals]
        .iter()
        .all(|share| (0.0..=1.0).contains(share))
    {
        return refuse("--reads and --withdrawals must be from 0 to 1");
    }
    if !(args.exponent > 0.0 && args.exponent <= 10.0) {
        return refuse("--exponent must be above 0 and at most 10");
    }
    match (args.mode, args.rate) {
        (Mode::Open, Some(rate)) if (0.1..=10_000_000.0).contains(&rate) => {}
        (Mode::Open, Some(_)) => return refuse("--rate must be from 0.1 to 10000000"),
        (Mode::Open, None) => return refuse("--mode open needs --rate"),
        (Mode::Closed, Some(_)) => return refuse("--rate needs --mode open"),
        (Mode::Closed, None) => {}
    }
    let is_known = matches!(args.aggregate_type.as_str(), "account" | "order");
    if !is_known && args.command.is_none() && args.reads < 1.0 {
        return refuse("a --type other than account and order needs --command and --body");
    }
    if args.event_bytes.is_some() && (args.aggregate_type != "order" || args.command.is_some()) {
        return refuse(
            "--event-bytes needs --type order without --command: events are padded through the product name, \
             which other workloads do not have",
        );
    }
    if args.urls.len() > MAX_URLS {
        return refuse("more than 100 URLs");
    }
    check_texts(args)
}

/// Rejects arguments that could break a header line or URL path, since they are sent unescaped.
fn check_texts(args: &Args) -> Result<(), BenchError> {
    let is_path_part = |text: &str| {
        text.bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._~:@-!".contains(&byte))
    };
    let optional = args.command.iter().chain(&args.setup_command);
    let optional = optional.chain(&args.view);
    for text in optional.chain([&args.aggregate_type, &args.prefix, &args.justification]) {
        if !is_path_part(text) || text.len() > 180 {
            return Err(BenchError::Arguments(format!(
                "`{text}` must be at most 180 characters long, and contain only letters, digits and . _ ~ : @ - !"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    fn plan(extra: &[&str]) -> Result<Plan, BenchError> {
        let args = ["bench", "http://127.0.0.1:1"].iter().chain(extra);
        Plan::new(Args::try_parse_from(args).unwrap())
    }

    #[test]
    fn contradictions_are_refused() {
        assert!(plan(&[]).is_ok());
        for bad in [
            &["--mode", "open"][..],
            &["--rate", "5"],
            &["--clients", "0"],
            &["--threads", "65"],
            &["--reads", "1.5"],
            &["--view", "a/b"],
            &["--type", "prescription"],
            &["--event-bytes", "100"],
            &["--type", "order", "--event-bytes", "3"],
            &[
                "--type",
                "order",
                "--command",
                "Pay",
                "--event-bytes",
                "100",
            ],
            &["--prefix", "a b"],
            &["--prefix", "a\r\nb"],
            &["--duration", "0"],
        ] {
            assert!(plan(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn transfers_need_two_accounts_and_get_one_partition() {
        let prefix = |extra: &[&str]| {
            let plan = Plan::transfers(plan(extra).unwrap().args, Pairs::Any);
            plan.ok().map(|plan| plan.args.prefix)
        };
        assert_eq!(prefix(&[]).unwrap(), "bench-!");
        assert_eq!(prefix(&["--prefix", "acme!a-"]).unwrap(), "acme!a-");
        assert_eq!(prefix(&["--aggregates", "1"]), None);
    }

    #[test]
    fn the_shares_of_the_account_add_up() {
        let plan = plan(&["--withdrawals", "0.4"]).unwrap();
        let commands = plan.commands(&plan.targets[0]);
        let sum: f64 = commands.iter().map(|command| command.share).sum();
        assert!((sum - 1.0).abs() < 1e-12);
    }
}
