//! Validates `[tracing]`. The files that it names are read later, by `serve` and `check-config`.

use super::Violation;
use super::backup::is_endpoint;
use crate::settings::Settings;

pub(super) fn check(settings: &Settings, found: &mut Vec<Violation>) {
    let endpoint = settings.tracing.endpoint.trim();
    if !endpoint.is_empty() && !is_endpoint(endpoint) {
        let rule = "`tracing.endpoint` must be an http or https URL without user, query or \
                    fragment, such as \"http://localhost:4318\"";
        found.push(Violation::new(&["tracing.endpoint"], rule.to_owned()));
    }
}
