//! A real S3 server on loopback: SeaweedFS, with one bucket and one pair of keys.

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::json;

use crate::authority::{Authority, CertificateSpec};
use crate::http::{Client, Request};
use crate::node::NodeSetup;
use crate::{conda, ports, temp_dir, wait};

pub const BUCKET: &str = "backups";
const KEY_ID: &str = "test-key";
const SECRET: &str = "test-secret";
const READY_WITHIN: Duration = Duration::from_secs(120);

/// A running server. In its first 15 s it may stall writes. Dropping it ends the process and removes its data.
pub struct S3 {
    child: Child,
    address: SocketAddr,
    https: SocketAddr,
    directory: tempfile::TempDir,
}

impl S3 {
    /// Starts `weed` from the `PATH`, or installs it below `cache` with micromamba.
    ///
    /// # Errors
    /// When there is neither, which is a reason to skip a test.
    pub fn start(cache: &Path) -> io::Result<Self> {
        let weed = conda::find_or_install(cache, "seaweedfs", "weed")?;
        let directory = temp_dir();
        let home = directory.path();
        let identity = json!({"identities": [{
            "name": "phalanx",
            "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET}],
            "actions": ["Read", "Write", "List"],
        }]});
        fs::write(home.join("s3.json"), identity.to_string())?;
        let (address, filer) = (ports::free_address(), ports::free_address());
        let https = ports::free_address();
        Authority::new("S3").issue(home, &CertificateSpec::name("127.0.0.1"));
        let mut command = Command::new(weed);
        // Its default address is the machine's public one, and its default ports are fixed.
        command.args([
            "-logtostderr",
            "server",
            "-s3",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
        ]);
        command.args([
            "-master.telemetry=false",
            "-s3.port.iceberg=0",
            "-s3.config=s3.json",
        ]);
        command.args(["-dir=.", "-master.volumeSizeLimitMB=256", "-volume.max=32"]);
        command.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        command.arg(format!("-s3.port={}", address.port()));
        command.arg(format!("-s3.port.https={}", https.port()));
        command.args(["-s3.cert.file=node.crt", "-s3.key.file=node.key"]);
        command.arg(format!("-filer.port={}", filer.port()));
        for flag in ["master.port", "volume.port"] {
            command.arg(format!("-{flag}={}", ports::free_address().port()));
        }
        for part in ["master", "volume", "filer", "s3"] {
            command.arg(format!(
                "-{part}.port.grpc={}",
                ports::free_address().port()
            ));
        }
        let log = File::create(home.join("weed.log"))?;
        command.current_dir(home).stdin(Stdio::null());
        let child = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        let server = Self {
            child,
            address,
            https,
            directory,
        };
        server.write_keys(SECRET);
        // A bucket is a folder of the filer.
        let folder = Request::new("POST", &format!("/buckets/{BUCKET}/"));
        let ready = wait::poll(READY_WITHIN, || {
            Client::new(address)
                .try_send(&Request::get("/status"))
                .ok()?;
            let made = Client::new(filer).try_send(&folder).ok()?;
            (made.status == 201).then_some(())
        });
        let log = || fs::read_to_string(server.directory.path().join("weed.log"));
        assert!(ready.is_some(), "SeaweedFS does not start: {:?}", log());
        Ok(server)
    }

    /// Gives a node the server's address and the file with the keys.
    pub fn reached_by(&self, setup: NodeSetup) -> NodeSetup {
        let keys = self.directory.path().join("keys");
        setup
            .set("BACKUP__ENDPOINT", format!("http://{}", self.address))
            .set("BACKUP__CREDENTIALS_FILE", keys.display())
    }

    /// Like [`Self::reached_by`], with the address for HTTPS and its CA.
    pub fn reached_over_https_by(&self, setup: NodeSetup) -> NodeSetup {
        let ca = self.directory.path().join("ca.crt");
        self.reached_by(setup)
            .set("BACKUP__ENDPOINT", format!("https://{}", self.https))
            .set("BACKUP__CA_FILE", ca.display())
    }

    /// Writes valid or invalid credentials to the key file.
    pub fn set_keys_valid(&self, are_valid: bool) {
        self.write_keys(if are_valid { SECRET } else { "wrong-secret" });
    }

    fn write_keys(&self, secret: &str) {
        let keys =
            format!("[default]\naws_access_key_id = {KEY_ID}\naws_secret_access_key = {secret}\n");
        fs::write(self.directory.path().join("keys"), keys).expect("the keys can be written");
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
