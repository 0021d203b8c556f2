//! Validates `[transport.tls]`: all files or none are set, and names are valid in a certificate.
//!
//! The files are not read here; `serve` and `check-config` read them after validation.

use super::Violation;
use crate::settings::Settings;

pub(crate) fn check(settings: &Settings, found: &mut Vec<Violation>) {
    let files = settings.transport.tls.files();
    let (missing, given): (Vec<_>, Vec<_>) = files
        .iter()
        .partition(|(_, file)| file.as_os_str().is_empty());
    for (key, file) in &given {
        if file.to_str().is_none() {
            let rule = format!("`{key}` must be valid UTF-8");
            found.push(Violation::new(&[key], rule));
        }
    }
    let Some((with, _)) = given.first() else {
        return;
    };
    for (key, _) in missing {
        let rule =
            format!("`{key}` must be set as well: TLS needs all three files, and `{with}` is set");
        found.push(Violation::new(&[key, with], rule));
    }
    let name = &settings.cluster.name;
    // The name is the last label of the DNS names in certificates. If it were all digits, such a DNS name would look
    // like an IP address.
    let is_number = name.chars().all(|letter| letter.is_ascii_digit());
    if name.len() > 63 || name.starts_with('-') || name.ends_with('-') || is_number {
        let rule = format!(
            "`cluster.name` = {name:?} must have at most 63 characters, must not begin or end \
             with `-`, and must not be a number, because it is part of the DNS names in \
             certificates (`{with}` is set)"
        );
        found.push(Violation::new(&["cluster.name", with], rule));
    }
}
