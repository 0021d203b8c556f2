//! Azurite, Microsoft's emulator of Azure Blob Storage, on loopback, with one account and one container.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::Ran;
use crate::authority::{Authority, CertificateSpec};
use crate::node::NodeSetup;
use crate::{ports, repository, temp_dir, tools, wait};

/// The container's URL. Nodes reach it through `endpoint`, and its host could not lead off this machine.
pub const CONTAINER: &str = "https://phalanx.blob.localhost/backups";
pub const KEY: &str = "dGVzdC1zZWNyZXQ=";
pub const WRONG_KEY: &str = "d3Jvbmctc2VjcmV0";
const PROGRAMS: &str = "tests/clients/azurite";
const READY_WITHIN: Duration = Duration::from_secs(120);

/// A running server. Dropping it ends the process, which holds the data in memory.
pub struct Azurite {
    child: Child,
    scheme: &'static str,
    pub(super) address: SocketAddr,
    modules: PathBuf,
    directory: tempfile::TempDir,
}

/// Node.js without this process's environment, which may name a proxy or a database for Azurite.
fn node_in(directory: &Path) -> Command {
    let mut command = Command::new("node");
    command.current_dir(directory).env_clear();
    command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command
}

/// Installs Azurite on first use, and returns its `node_modules`. `None` skips the test.
pub(super) fn install(test: &str) -> Option<PathBuf> {
    let installed = tools::installed(test, "node", "azurite/package-lock.json", |home| {
        for file in ["package.json", "package-lock.json"] {
            fs::copy(repository().join(PROGRAMS).join(file), home.join(file))?;
        }
        let mut npm = Command::new("npm");
        npm.args(["ci", "--ignore-scripts", "--no-audit", "--fetch-retries=1"]);
        tools::try_run(npm.current_dir(home))
    })?;
    Some(installed.join("node_modules"))
}

impl Azurite {
    /// Starts a server that speaks HTTPS. `None` skips the test.
    pub fn start(test: &str) -> Option<Self> {
        Self::start_with_scheme(test, "https")
    }

    pub(super) fn start_with_scheme(test: &str, scheme: &'static str) -> Option<Self> {
        let modules = install(test)?;
        let (directory, address) = (temp_dir(), ports::free_address());
        Authority::new("Azurite").issue(directory.path(), &CertificateSpec::name("127.0.0.1"));
        let log_file = directory.path().join("azurite.log");
        let log = File::create(&log_file).expect("a log file");
        let mut command = node_in(directory.path());
        command.arg(modules.join("azurite/dist/src/blob/main.js"));
        command.args(["--blobHost", "127.0.0.1", "--blobPort"]);
        command.arg(address.port().to_string());
        command.args(["--disableTelemetry", "--inMemoryPersistence", "--silent"]);
        if scheme == "https" {
            command.args([
                "--oauth", "basic", "--cert", "node.crt", "--key", "node.key",
            ]);
        }
        command.env("AZURITE_ACCOUNTS", format!("phalanx:{KEY}"));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        let server = Self {
            child: command.spawn().expect("Node.js starts"),
            scheme,
            address,
            modules,
            directory,
        };
        let ready = wait::poll(READY_WITHIN, || TcpStream::connect(address).ok().map(drop));
        assert!(
            ready.is_some(),
            "Azurite does not start: {:?}",
            fs::read_to_string(log_file)
        );
        server.administer(&["create"]);
        server.set_keys_valid(true);
        Some(server)
    }

    /// Runs a command of `administer.cjs`, and returns what it printed.
    pub fn administer(&self, arguments: &[&str]) -> String {
        let mut command = node_in(self.directory.path());
        command.arg(repository().join(PROGRAMS).join("administer.cjs"));
        command.args(arguments).env("NODE_PATH", &self.modules);
        command.env("NODE_EXTRA_CA_CERTS", "ca.crt");
        command.env("CONNECTION", self.connection_string());
        Ran::of(command).ok()
    }

    pub fn connection_string(&self) -> String {
        format!(
            "DefaultEndpointsProtocol=https;AccountName=phalanx;AccountKey={KEY};BlobEndpoint={};",
            self.endpoint()
        )
    }

    fn endpoint(&self) -> String {
        format!("{}://{}/phalanx", self.scheme, self.address)
    }

    /// Gives a node the server's address, its CA and the credentials file.
    pub fn reached_by(&self, setup: NodeSetup) -> NodeSetup {
        self.configure(setup, "BACKUP")
    }

    /// Makes a node a standby of the backup at [`CONTAINER`].
    pub fn followed_by(&self, setup: NodeSetup) -> NodeSetup {
        self.configure(crate::standby::follow(setup, CONTAINER), "STANDBY")
    }

    fn configure(&self, setup: NodeSetup, section: &str) -> NodeSetup {
        let file = |name: &str| self.directory.path().join(name).display().to_string();
        setup
            .set(&format!("{section}__ENDPOINT"), self.endpoint())
            .set(&format!("{section}__CA_FILE"), file("ca.crt"))
            .set(&format!("{section}__CREDENTIALS_FILE"), file("keys"))
    }

    pub fn set_keys_valid(&self, are_valid: bool) {
        self.write_credentials(if are_valid { KEY } else { WRONG_KEY });
    }

    /// Replaces the credentials file atomically.
    pub fn write_credentials(&self, text: &str) {
        let draft = self.directory.path().join("keys.new");
        fs::write(&draft, text).expect("the keys can be written");
        fs::rename(&draft, draft.with_extension("")).expect("the keys can be replaced");
    }
}

impl Drop for Azurite {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
