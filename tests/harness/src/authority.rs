//! Certificates for tests: a CA, and what it signs.
//!
//! Depends only on the DNS names that Phalanx expects, so unit tests use it too.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// A CA with its key.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
}

/// The contents of a certificate to issue.
#[derive(Debug, Clone)]
pub struct CertificateSpec {
    /// Its DNS names.
    pub names: Vec<String>,
    /// The common name, which verifiers must ignore.
    pub common_name: String,
    /// How long it has been valid.
    pub since: Duration,
    /// Delays the start of its validity.
    pub begins_in: Duration,
    /// The expiry, as Unix time.
    pub until: Duration,
    /// Whether it is also valid for client authentication.
    pub for_clients: bool,
}

impl CertificateSpec {
    /// A valid certificate for one DNS name.
    pub fn name(name: impl Into<String>) -> Self {
        Self {
            names: vec![name.into()],
            common_name: "a node".to_owned(),
            since: DAY,
            begins_in: Duration::ZERO,
            until: now() + 90 * DAY,
            for_clients: true,
        }
    }

    /// A valid certificate for a member of a test cluster.
    pub fn node(node: u64) -> Self {
        Self::name(format!("node-{node}.phalanx"))
    }

    /// Sets the expiry to a minute ago.
    pub fn expired(mut self) -> Self {
        self.until = now() - Duration::from_secs(60);
        self
    }
}

/// The time since 1970.
pub fn now() -> Duration {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.expect("it is after 1970")
}

/// The three files of a node.
#[derive(Debug, Clone)]
pub struct Files {
    pub certificate: PathBuf,
    pub private_key: PathBuf,
    pub ca: PathBuf,
}

impl Files {
    /// The files in a directory, whether they are there or not.
    pub fn within(directory: &Path) -> Self {
        Self {
            certificate: directory.join("node.crt"),
            private_key: directory.join("node.key"),
            ca: directory.join("ca.crt"),
        }
    }
}

impl Authority {
    pub fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        // Python's strict verification requires this, and the authority's key identifier in `sign`.
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("a key can be made");
        let certificate = params.self_signed(&key).expect("a CA signs itself").pem();
        Self {
            issuer: Issuer::new(params, key),
            certificate,
        }
    }

    /// Its own certificate in PEM.
    pub fn pem(&self) -> &str {
        &self.certificate
    }

    /// A certificate and its key, in PEM.
    pub fn sign(&self, spec: &CertificateSpec) -> (String, String) {
        let mut params = CertificateParams::new(spec.names.clone()).expect("names that can be");
        let name = spec.common_name.as_str();
        params.distinguished_name.push(DnType::CommonName, name);
        let epoch = date_time_ymd(1970, 1, 1);
        params.not_before = epoch + (now() - spec.since) + spec.begins_in;
        params.not_after = epoch + spec.until;
        params.use_authority_key_identifier_extension = true;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        if spec.for_clients {
            let clients = ExtendedKeyUsagePurpose::ClientAuth;
            params.extended_key_usages.push(clients);
        }
        let key = KeyPair::generate().expect("a key can be made");
        let signed = params.signed_by(&key, &self.issuer);
        let signed = signed.expect("the CA signs");
        (signed.pem(), key.serialize_pem())
    }

    /// Signs, and writes the three files of a node into a directory.
    pub fn issue(&self, directory: &Path, spec: &CertificateSpec) -> Files {
        fs::create_dir_all(directory).expect("a directory can be made");
        let files = Files::within(directory);
        let (certificate, key) = self.sign(spec);
        fs::write(&files.certificate, certificate).expect("a file can be written");
        fs::write(&files.private_key, key).expect("a file can be written");
        fs::write(&files.ca, self.pem()).expect("a file can be written");
        files
    }
}
