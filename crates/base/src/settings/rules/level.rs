//! Validates `log.level`.
//!
//! Rejects a bare word that is not a level. `EnvFilter` would treat it as a module name and hide the logs of all other
//! modules. For example, `warning` instead of `warn` would silence the node.
//!
//! Invariant: an accepted value gives a level for every module that it names.

use tracing_subscriber::EnvFilter;

use super::Violation;

/// The levels, and the numbers that stand for them.
const LEVELS: [&str; 12] = [
    "off", "error", "warn", "info", "debug", "trace", "0", "1", "2", "3", "4", "5",
];

pub(crate) fn check(level: &str, found: &mut Vec<Violation>) {
    let reason = match level.split(',').find(|directive| !names_a_level(directive)) {
        Some("") => "it has an empty directive".to_owned(),
        Some(word) => format!(
            "{word:?} is not one of off, error, warn, info, debug, trace; for a module, write module=level"
        ),
        None => match EnvFilter::try_new(level) {
            Ok(_) => return,
            Err(error) => error.to_string(),
        },
    };
    let rule = format!(
        "`log.level` = {level:?} is not a level or a list of directives such as \
         `info,phalanx::journal=debug`: {reason}"
    );
    found.push(Violation::new(&["log.level"], rule));
}

fn names_a_level(directive: &str) -> bool {
    directive.contains('=')
        || LEVELS
            .iter()
            .any(|level| level.eq_ignore_ascii_case(directive))
}
