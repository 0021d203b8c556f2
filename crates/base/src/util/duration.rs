//! Parses the durations that users write, in query parameters and on the command line.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

/// Each unit's suffix and its length in milliseconds. The first match wins, so `ms` must precede `s`.
const UNITS: [(&str, u32); 5] = [
    ("ms", 1),
    ("s", 1000),
    ("m", 60_000),
    ("h", 3_600_000),
    ("d", 86_400_000),
];

/// Command-line durations are capped at a hundred years, so that no deadline overflows.
const MAX_ARGUMENT: Duration = Duration::from_hours(36_500 * 24);

/// Parses a number with a unit (`250ms`, `1.5s`, `30d`), a combination of units (`1d12h`), or ISO 8601
/// (`PT90S`, `P1D`). A day has 24 hours. `None` for other text, months, years, a negative duration or an overflow.
///
/// Every number but `0` needs a unit, because `delay=5000` could mean seconds or milliseconds.
pub fn parse(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let combined = || {
        let span: Span = text.parse().ok()?;
        let signed = span.to_duration(SpanRelativeTo::days_are_24_hours());
        signed.ok()?.try_into().ok()
    };
    number_with_unit(text).or_else(combined)
}

/// [`parse`] as the `value_parser` of a command-line option, where a bare number is seconds.
pub fn parse_argument(text: &str) -> Result<Duration, &'static str> {
    let seconds = || Duration::try_from_secs_f64(text.parse().ok()?).ok();
    parse(text)
        .or_else(seconds)
        .map(|duration| duration.min(MAX_ARGUMENT))
        .ok_or("expected a duration such as 500ms, 10s or 2m")
}

fn number_with_unit(text: &str) -> Option<Duration> {
    let split = |(suffix, unit_ms): (&str, u32)| Some((text.strip_suffix(suffix)?, unit_ms));
    let (number, unit_ms) = UNITS.into_iter().find_map(split)?;
    // Try an integer first: large floats lose precision.
    if let Ok(count) = number.parse() {
        return Duration::from_millis(count).checked_mul(unit_ms);
    }
    let count: f64 = number.parse().ok()?;
    Duration::try_from_secs_f64(count * f64::from(unit_ms) / 1000.0).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_is_accepted() {
        for (text, millis) in [
            ("0", 0),
            ("0s", 0),
            ("250ms", 250),
            ("2s", 2000),
            ("+2s", 2000),
            ("0.1s", 100),
            (".5s", 500),
            ("1e3ms", 1000),
            ("2m", 120_000),
            ("2h", 7_200_000),
            ("30d", 2_592_000_000),
            ("1h30m", 5_400_000),
            ("1m 30s", 90_000),
            ("2 seconds", 2000),
            ("5000us", 5),
            ("PT90S", 90_000),
            ("P1D", 86_400_000),
            ("P1DT1H", 90_000_000),
            ("1d12h", 129_600_000),
            ("P1W", 604_800_000),
            ("18446744073709551615ms", u64::MAX),
        ] {
            assert_eq!(parse(text), Some(Duration::from_millis(millis)), "{text}");
        }
        let longest = Duration::from_secs(u64::MAX);
        assert_eq!(parse("18446744073709551615s"), Some(longest));
    }

    #[test]
    fn only_an_option_takes_a_bare_number() {
        for (text, millis) in [("10", 10_000), ("1.5", 1500)] {
            assert_eq!(parse(text), None);
            assert_eq!(parse_argument(text), Ok(Duration::from_millis(millis)));
        }
        assert!(parse_argument("-1").is_err());
        assert_eq!(parse_argument("10000000000000000000s"), Ok(MAX_ARGUMENT));
    }

    #[test]
    fn other_text_negative_durations_and_overflows_are_refused() {
        for bad in [
            "",
            "s",
            "ms",
            "soon",
            "2x",
            "-1",
            "-1s",
            "-PT1S",
            "P1M",
            "P1Y",
            "1s ago",
            "inf",
            "NaNs",
            "99999999999999999999s",
            "18446744073709551615d",
        ] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
