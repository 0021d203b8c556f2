//! Parses and evaluates `group[having]`, which filters groups by their measures.

use std::cmp::Ordering;

use phalanx_actors::projection::Value;

use super::measure::{Function, Measure, Total};
use crate::query::selection::{parse_typed, refused};
use crate::state::error::ViewError;

pub(super) const HAVING: &str = "group[having]";

/// Each operator, with the results of a comparison that satisfy it.
const OPERATORS: [(&str, &[Ordering]); 6] = [
    ("eq", &[Ordering::Equal]),
    ("ne", NOT_EQUAL),
    ("gt", &[Ordering::Greater]),
    ("gte", &[Ordering::Greater, Ordering::Equal]),
    ("lt", &[Ordering::Less]),
    ("lte", &[Ordering::Less, Ordering::Equal]),
];
const NOT_EQUAL: &[Ordering] = &[Ordering::Less, Ordering::Greater];

/// What a measure is compared with.
enum Threshold {
    Integer(i64),
    Float(f64),
    /// A value in the stored form of its column, for a minimum or a maximum.
    Stored(Value),
}

impl Threshold {
    /// `measure` is `None` for the row count.
    fn parse(measure: Option<&Measure>, text: &str) -> Result<Self, ViewError> {
        let allows_fraction = match measure.map(|it| (it.function, &it.field)) {
            Some((Function::Min | Function::Max, field)) => {
                return parse_typed(field.column_type, field.is_float(), text)
                    .map(Self::Stored)
                    .map_err(|expected| wrong_type(text, expected));
            }
            Some((Function::Sum, field)) => field.is_float(),
            Some((Function::Avg, _)) => true,
            Some((Function::Distinct, _)) | None => false,
        };
        match (text.parse::<i64>(), text.parse::<f64>()) {
            (Ok(number), _) => Ok(Self::Integer(number)),
            _ if !allows_fraction => Err(wrong_type(text, "a 64-bit integer")),
            (_, Ok(number)) if number.is_finite() => Ok(Self::Float(number)),
            _ => Err(wrong_type(text, "a finite number")),
        }
    }
}

fn wrong_type(text: &str, expected: &str) -> ViewError {
    refused(
        HAVING,
        format!("the value `{text}` in `{HAVING}` must be {expected}"),
    )
}

/// One `group[having]` parameter.
pub(super) struct Condition {
    /// The index of the measure, or `None` for the row count.
    measure: Option<usize>,
    is_average: bool,
    accepted: &'static [Ordering],
    threshold: Threshold,
}

impl Condition {
    /// Splits a condition into its measure, operator and value. The value may contain colons and commas.
    pub(super) fn split(text: &str) -> Result<[&str; 3], ViewError> {
        let colons_in_measure = usize::from(!text.starts_with("count:"));
        let parts = text
            .match_indices(':')
            .nth(colons_in_measure)
            .and_then(|(at, _)| {
                let (operator, value) = text[at + 1..].split_once(':')?;
                Some([&text[..at], operator, value])
            });
        parts.ok_or_else(|| {
            let reason = format!(
                "`{text}` must have the form MEASURE:OPERATOR:VALUE, as in count:gte:22 or sum:cents:lt:0"
            );
            refused(HAVING, reason)
        })
    }

    /// `at` is an index into `measures`, or `None` for the row count.
    pub(super) fn parse(
        measures: &[Measure],
        at: Option<usize>,
        operator: &str,
        value: &str,
    ) -> Result<Self, ViewError> {
        let Some((_, accepted)) = OPERATORS.into_iter().find(|(name, _)| *name == operator) else {
            let known = OPERATORS.map(|(name, _)| name).join(", ");
            return Err(refused(
                HAVING,
                format!("`{operator}` is not one of {known}"),
            ));
        };
        let measure = at.and_then(|at| measures.get(at));
        Ok(Self {
            measure: at,
            is_average: measure.is_some_and(|it| it.function == Function::Avg),
            accepted,
            threshold: Threshold::parse(measure, value)?,
        })
    }

    /// Whether a complete group meets the condition. As in a row filter, null satisfies only `ne`.
    pub(super) fn holds(&self, count: u64, totals: &[Total]) -> bool {
        let order = match self.measure {
            Some(at) => totals.get(at).and_then(|total| self.compare(total)),
            None => self.compare(&Total::Integer(i128::from(count), 0)),
        };
        order.map_or(self.accepted == NOT_EQUAL, |it| self.accepted.contains(&it))
    }

    /// Returns `None` if the total is null.
    fn compare(&self, total: &Total) -> Option<Ordering> {
        let divisor = |count: i64| if self.is_average { count } else { 1 };
        let (sum, count, threshold) = match (total, &self.threshold) {
            (Total::Extreme(value), Threshold::Stored(other)) => return Some(value.cmp(other)),
            // Multiplying the threshold instead of dividing the sum keeps the comparison exact.
            (&Total::Integer(sum, count), &Threshold::Integer(number)) => {
                let scaled = i128::from(number) * i128::from(divisor(count));
                return Some(sum.cmp(&scaled));
            }
            (&Total::Integer(sum, count), &Threshold::Float(number)) => (sum as f64, count, number),
            (&Total::Float(sum, count), &Threshold::Integer(number)) => (sum, count, number as f64),
            (&Total::Float(sum, count), &Threshold::Float(number)) => (sum, count, number),
            _ => return None,
        };
        (sum / divisor(count) as f64).partial_cmp(&threshold)
    }
}
