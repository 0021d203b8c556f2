//! Interleaved rounds of a scenario, and their medians and ratios.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::compare::CompareError;
use crate::compare::table::median_of;
use crate::compare::variant::Variant;

/// A variant's measurements.
#[derive(Debug, Serialize)]
pub(super) struct Results<T> {
    pub(super) name: String,
    pub(super) nodes: usize,
    /// Results by round, starting at 1. Failed rounds are missing.
    pub(super) turns: BTreeMap<usize, T>,
}

impl<T> Results<T> {
    pub(super) fn median(&self, figure: impl Fn(&T) -> f64) -> Option<f64> {
        median_of(self.turns.values().map(figure))
    }

    /// Formats the median, over the rounds, of this variant's `figure` divided by that of the baseline `first`.
    /// Returns `-` if no round has a ratio.
    pub(super) fn ratio(&self, first: &Self, figure: impl Fn(&T) -> f64) -> String {
        let ratios = self.turns.iter().filter_map(|(round, turn)| {
            let ratio = figure(turn) / figure(first.turns.get(round)?);
            ratio.is_finite().then_some(ratio)
        });
        median_of(ratios).map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}"))
    }
}

/// Runs every variant once per round, rotating which goes first.
pub(super) async fn interleaved<T>(
    scenario: &str,
    rounds: usize,
    variants: &[Variant],
    failures: &mut Vec<String>,
    turn: impl AsyncFn(&Variant, usize) -> Result<T, CompareError>,
) -> Vec<Results<T>> {
    let empty = |variant: &Variant| Results {
        name: variant.name.clone(),
        nodes: variant.nodes,
        turns: BTreeMap::new(),
    };
    let mut results: Vec<Results<T>> = variants.iter().map(empty).collect();
    for round in 1..=rounds {
        let mut order: Vec<_> = variants.iter().zip(&mut results).collect();
        order.rotate_left((round - 1) % variants.len().max(1));
        for (variant, of_variant) in order {
            let (name, nodes) = (&variant.name, variant.nodes);
            let title = format!("{scenario}, round {round} of {rounds}, {name}, nodes: {nodes}");
            eprintln!("compare: {title}");
            match Box::pin(turn(variant, round)).await {
                Ok(measured) => {
                    of_variant.turns.insert(round, measured);
                }
                Err(error) => {
                    eprintln!("compare: FAILED {title}: {error}");
                    failures.push(format!("{title}: {error}"));
                }
            }
        }
    }
    results
}

#[cfg(test)]
impl<T> Results<T> {
    /// Builds results from one measurement per round.
    pub(super) fn of(name: &str, nodes: usize, turns: impl IntoIterator<Item = T>) -> Self {
        Self {
            name: name.to_owned(),
            nodes,
            turns: (1_usize..).zip(turns).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test]
    async fn rounds_rotate_and_a_failed_turn_is_in_no_ratio() {
        let variants = ["phalanx", "phalanx-3"].map(|text| text.parse::<Variant>().unwrap());
        let (order, mut failures) = (RefCell::new(Vec::new()), Vec::new());
        let turn = async |variant: &Variant, round: usize| {
            order.borrow_mut().push(variant.nodes);
            match (variant.nodes, round) {
                (1, 2) => Err(CompareError::Measure("lost".to_owned())),
                (nodes, _) => Ok((nodes * round) as f64),
            }
        };
        let results = interleaved("x", 2, &variants, &mut failures, turn).await;
        assert_eq!(*order.borrow(), [1, 3, 3, 1]);
        assert_eq!(failures.len(), 1);
        assert_eq!(results[1].median(|turn| *turn), Some(4.5));
        assert_eq!(results[1].ratio(&results[0], |turn| *turn), "3.00");
        assert_eq!(results[1].ratio(&results[0], |_| 0.0), "-");
    }
}
