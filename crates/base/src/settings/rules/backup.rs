//! Validates `[backup]` and `[standby]`: the store's address, and that S3 or Azure has a source of credentials.

use super::{Violation, is_name};
use crate::settings::values::backup_url::{BackupUrl, is_point_name};
use crate::settings::{BackupSettings, StandbySettings};

pub(super) fn check(backup: &BackupSettings, found: &mut Vec<Violation>) {
    let mut refuse = |keys: &[&str], rule: &str| found.push(Violation::new(keys, rule.to_owned()));
    let has_keys = !backup.credentials_file.as_os_str().is_empty();
    let has_token = !backup.web_identity_token_file.as_os_str().is_empty();
    if !backup.url.trim().is_empty() {
        match BackupUrl::parse(&backup.url) {
            Err(error) => refuse(&["backup.url"], &format!("`backup.url` {error}")),
            Ok(BackupUrl::S3 { .. } | BackupUrl::Azure(_)) if !has_keys && !has_token => refuse(
                &["backup.url", "backup.credentials_file"],
                "an S3 or Azure `backup.url` needs `backup.credentials_file` or `backup.web_identity_token_file`; \
                 no other source of keys is used",
            ),
            Ok(_) => {}
        }
    }
    if has_keys && has_token {
        refuse(
            &["backup.credentials_file", "backup.web_identity_token_file"],
            "set only one of `backup.credentials_file` and `backup.web_identity_token_file`",
        );
    }
    let has_role = !backup.role_arn.trim().is_empty();
    let azure_ids = [
        ("backup.azure_tenant_id", backup.azure_tenant_id.trim()),
        ("backup.azure_client_id", backup.azure_client_id.trim()),
    ];
    let is_azure = matches!(BackupUrl::parse(&backup.url), Ok(BackupUrl::Azure(_)));
    if (is_azure && has_token) || azure_ids.iter().any(|(_, id)| !id.is_empty()) {
        for (key, id) in azure_ids {
            if !has_token || id.is_empty() {
                refuse(
                    &[key, "backup.web_identity_token_file"],
                    &format!("`backup.web_identity_token_file` and `{key}` must be set together"),
                );
            } else if !is_name(id, |c| c.is_ascii_alphanumeric() || ".-".contains(c)) {
                refuse(
                    &[key],
                    &format!("`{key}` must be 1 to 64 characters of A-Z a-z 0-9 . -"),
                );
            }
        }
        if has_role {
            refuse(
                &["backup.role_arn"],
                "`backup.role_arn` applies only to S3, so remove it for an Azure identity",
            );
        }
    } else if has_token != has_role {
        refuse(
            &["backup.web_identity_token_file", "backup.role_arn"],
            "`backup.web_identity_token_file` and `backup.role_arn` must be set together",
        );
    }
    for (key, endpoint) in [
        ("backup.endpoint", backup.endpoint.trim()),
        ("backup.sts_endpoint", backup.sts_endpoint.trim()),
    ] {
        if !endpoint.is_empty() && !is_endpoint(endpoint) {
            refuse(
                &[key],
                &format!("`{key}` must be an http or https URL without user, query or fragment"),
            );
        }
    }
    if !is_name(&backup.region, |c| {
        c.is_ascii_alphanumeric() || "_-".contains(c)
    }) {
        refuse(
            &["backup.region"],
            "`backup.region` must be 1 to 64 characters of A-Z a-z 0-9 _ -",
        );
    }
}

/// Validates `[standby]`, reusing the `[backup]` rules with renamed keys.
pub(super) fn check_standby(standby: &StandbySettings, found: &mut Vec<Violation>) {
    let mut of_store = Vec::new();
    check(&standby.store(), &mut of_store);
    found.extend(of_store.iter().map(|it| Violation {
        keys: it.keys.iter().map(StandbySettings::rename_keys).collect(),
        rule: StandbySettings::rename_keys(&it.rule),
    }));
    if !is_point_name(&standby.name) {
        let rule = "`standby.name` must be 1 to 100 characters of A-Z a-z 0-9 . _ : -, with a letter or digit first";
        found.push(Violation::new(&["standby.name"], rule.to_owned()));
    }
}

pub(super) fn is_endpoint(text: &str) -> bool {
    let is_url = text.parse::<http::Uri>().is_ok_and(|uri| {
        let has_host = uri.host().is_some_and(|host| !host.is_empty());
        let port = uri.authority().and_then(|a| a.as_str().rsplit_once(':'));
        let has_bad_port = port.is_some_and(|(_, p)| !p.ends_with(']') && uri.port().is_none());
        matches!(uri.scheme_str(), Some("http" | "https")) && has_host && !has_bad_port
    });
    is_url && !text.contains(['@', '?', '#'])
}
