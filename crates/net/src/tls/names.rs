//! Reads the names of a certificate, which the handshake compares with the node id.

use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};

/// A certificate's DNS names, without its common name. Wildcards are returned verbatim, so they match
/// no node.
pub(crate) fn names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok(parsed) = webpki::EndEntityCert::try_from(certificate) else {
        return Vec::new();
    };
    let mut names: Vec<String> = parsed.valid_dns_names().map(str::to_owned).collect();
    for wildcard in wildcards(&parsed) {
        if !names.contains(&wildcard) {
            names.push(wildcard);
        }
    }
    names
}

/// The certificate's wildcard names. `valid_dns_names` omits those with fewer than three labels, such as
/// `*.phalanx`, so this provokes a name-mismatch error, which lists them all.
fn wildcards(certificate: &webpki::EndEntityCert<'_>) -> Vec<String> {
    let Ok(nobody) = ServerName::try_from("nobody.invalid") else {
        return Vec::new();
    };
    match certificate.verify_is_valid_for_subject_name(&nobody) {
        Err(webpki::Error::CertNotValidForName(context)) => {
            let shown = context.presented.iter();
            let name = |text: &String| {
                let name = text.strip_prefix("DnsName(\"")?.strip_suffix("\")")?;
                Some(name.to_owned())
            };
            let is_wildcard = |name: &String| {
                name.starts_with('*') && name.bytes().all(|byte| byte.is_ascii_graphic())
            };
            shown.filter_map(name).filter(is_wildcard).collect()
        }
        Ok(()) | Err(_) => Vec::new(),
    }
}
