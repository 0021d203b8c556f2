//! Reports whether each variant's performance is stable over time, summarized per minute of load.
//!
//! The first variant is the control. The variants are measured in turns, so a change in the machine's speed affects all
//! of them, and cancels out in their ratios to the control.

use serde::Serialize;

use super::{Results, Turn};
use crate::compare::{Args, CompareError};

/// One minute of a variant's load.
#[derive(Debug, Clone, Copy, Serialize)]
struct Minute {
    /// Counted from 1.
    minute: usize,
    per_second: f64,
    /// CPU time per request.
    processor_us: f64,
}

/// A variant's per-minute results at one client count.
#[derive(Debug, Serialize)]
pub(super) struct Soak<'a> {
    name: &'a str,
    clients: u16,
    minutes: Vec<Minute>,
}

/// Adjusts `args` so that each variant gets `minutes` of load, without warm-up.
pub(super) fn schedule(args: &Args, minutes: u16) -> Result<Args, CompareError> {
    if !60_u32.is_multiple_of(args.seconds) {
        let why = "--soak-minutes requires --seconds to be a divisor of 60";
        return Err(CompareError::Measure(why.to_owned()));
    }
    Ok(Args {
        rounds: usize::from(minutes) * (60 / args.seconds) as usize,
        warmup_seconds: 0,
        ..args.clone()
    })
}

impl<'a> Soak<'a> {
    /// Groups measurements of `seconds` each by minute, omitting minutes in which all failed.
    pub(super) fn new(results: &Results<'a>, clients: u16, seconds: u32) -> Self {
        let minute_of = |turn: &Turn| (turn.round - 1) * seconds as usize / 60 + 1;
        let turns: Vec<&Turn> = results.with(clients).collect();
        let minutes = turns.chunk_by(|a, b| minute_of(a) == minute_of(b));
        let minutes = minutes.filter_map(|turns| {
            let rates: f64 = turns.iter().map(|turn| turn.sample.per_second).sum();
            let busy = turns.iter().map(|t| t.processor_us * t.sample.per_second);
            Some(Minute {
                minute: minute_of(turns.first()?),
                per_second: rates / turns.len() as f64,
                processor_us: busy.sum::<f64>() / rates,
            })
        });
        Self {
            name: results.name,
            clients,
            minutes: minutes.collect(),
        }
    }

    /// One line per minute, then the ratio of the last minute to the first.
    pub(super) fn table(&self, control: &Self) -> String {
        let mut text = format!(
            "\n{}, {} clients\n{:<10}{:>12}{:>12}{:>16}{:>16}\n",
            self.name,
            self.clients,
            "minute",
            "per second",
            "cpu us",
            "rate/control",
            "cpu/control"
        );
        let mut rows = Vec::new();
        for own in &self.minutes {
            let other = control.minutes.iter().find(|it| it.minute == own.minute);
            let (rate, cpu) = (own.per_second, own.processor_us);
            let rate_ratio = other.map_or(f64::NAN, |other| rate / other.per_second);
            let cpu_ratio = other.map_or(f64::NAN, |other| cpu / other.processor_us);
            text += &format!(
                "{:<10}{rate:>12.0}{cpu:>12.1}{rate_ratio:>16.2}{cpu_ratio:>16.2}\n",
                own.minute
            );
            rows.push([rate, cpu, rate_ratio, cpu_ratio]);
        }
        if let [first, .., last] = rows.as_slice() {
            let [rate, cpu, rate_ratio, cpu_ratio] =
                [0, 1, 2, 3].map(|at: usize| last[at] / first[at]);
            text +=
                &format!("last/first{rate:>12.2}{cpu:>12.2}{rate_ratio:>16.2}{cpu_ratio:>16.2}\n");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::results;
    use super::*;

    #[test]
    fn a_drift_that_the_control_shares_cancels() {
        let control = results(&[(1, 90.0), (2, 110.0), (3, 50.0), (4, 50.0)]);
        // The variant's third round failed.
        let variant = results(&[(1, 80.0), (2, 80.0), (4, 30.0)]);
        let text = Soak::new(&variant, 64, 30).table(&Soak::new(&control, 64, 30));
        let rows = text.lines().skip(3);
        let rows: Vec<Vec<&str>> = rows.map(|row| row.split_whitespace().collect()).collect();
        let expected = [
            ["1", "80", "3.0", "0.80", "1.00"],
            ["2", "30", "3.0", "0.60", "1.00"],
            ["last/first", "0.38", "1.00", "0.75", "1.00"],
        ];
        assert_eq!(rows, expected);
    }
}
