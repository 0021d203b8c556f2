//! Real brokers on loopback: Debian's `nats-server`, and Kafka from Maven Central.

pub(super) mod proxy;

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use async_nats::ConnectOptions;
use async_nats::jetstream::{self, stream};
use harness::authority::{Authority, CertificateSpec, Files};
use harness::{build, ports, repository, skipped, temp_dir, tools, wait};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::support::SOON;

pub(super) const PASSWORD: &str = "correct-horse";
const KAFKA_PROGRAMS: &str = "tests/clients/kafka";

/// A server process that can be killed and started again on the same files.
pub(crate) struct Server {
    command: Command,
    child: Option<Child>,
    pub(crate) address: SocketAddr,
    pub(crate) directory: TempDir,
}

impl Server {
    /// Returns once the server listens.
    pub(super) fn spawn(command: Command, address: SocketAddr, directory: TempDir) -> Self {
        let mut server = Self {
            command,
            child: None,
            address,
            directory,
        };
        server.start();
        server
    }

    pub(crate) fn start(&mut self) {
        let path = self.directory.path().join("log");
        let log = File::create(&path).unwrap();
        self.command.stdout(log.try_clone().unwrap()).stderr(log);
        self.child = Some(self.command.spawn().unwrap());
        let listens = wait::poll(SOON, || TcpStream::connect(self.address).ok());
        assert!(listens.is_some(), "{}", fs::read_to_string(path).unwrap());
    }

    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            drop(child.kill());
            drop(child.wait());
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A loopback certificate, and the sink settings to trust it and log in.
fn credentials(directory: &Path) -> (Files, String) {
    let files = Authority::new("brokers").issue(directory, &CertificateSpec::name("127.0.0.1"));
    let password = directory.join("password");
    fs::write(&password, format!("{PASSWORD}\n")).unwrap();
    let keys = format!(
        "ca_file = {:?}\nusername = \"phalanx\"\npassword_file = {password:?}\n",
        files.ca
    );
    (files, keys)
}

/// A NATS server whose stream captures `payments` and its child subjects.
pub(crate) struct Nats {
    pub(crate) server: Server,
    /// The section `[sinks.nats]`.
    pub(super) sink: String,
    /// How the test itself logs in.
    login: ConnectOptions,
}

impl Nats {
    /// Starts a server with TLS and a password. `None` skips the test.
    pub(super) fn start(test: &str) -> Option<Self> {
        let directory = temp_dir();
        let (files, keys) = credentials(directory.path());
        let config = format!(
            "tls {{ cert_file: {:?}, key_file: {:?} }}\n\
             authorization {{ user: phalanx, password: \"{PASSWORD}\", timeout: 30 }}\n",
            files.certificate, files.private_key
        );
        let login = ConnectOptions::new()
            .user_and_password("phalanx".to_owned(), PASSWORD.to_owned())
            .add_root_certificates(files.ca);
        let mut nats = Self::start_in(directory, test, &config, login)?;
        nats.sink += &keys;
        Some(nats)
    }

    /// Starts a server without TLS or a login, like `nats-server -js`.
    pub(crate) fn plain(test: &str) -> Option<Self> {
        Self::configured(test, "", ConnectOptions::new())
    }

    pub(super) fn configured(test: &str, config: &str, login: ConnectOptions) -> Option<Self> {
        Self::start_in(temp_dir(), test, config, login)
    }

    fn start_in(
        directory: TempDir,
        test: &str,
        config: &str,
        login: ConnectOptions,
    ) -> Option<Self> {
        if build::lacks_sink(test, "nats") {
            return None;
        }
        let mut programs = ["nats-server", "/usr/sbin/nats-server"].into_iter();
        let Some(program) = programs.find(|it| Command::new(it).arg("-v").output().is_ok()) else {
            skipped(test, "no nats-server");
            return None;
        };
        let address = ports::free_address();
        let mut command = Command::new(program);
        command
            .arg("-c")
            .arg(Self::write_config(directory.path(), address, config));
        let nats = Self {
            server: Server::spawn(command, address, directory),
            sink: format!(
                "[sinks.nats]\nkind = \"nats\"\nservers = [\"nats://{address}\"]\nsubject = \"payments\"\n"
            ),
            login,
        };
        nats.with(async |_, _| {});
        Some(nats)
    }

    fn write_config(directory: &Path, address: SocketAddr, config: &str) -> PathBuf {
        let file = directory.join("nats.conf");
        // Default limits follow the free space, and the server refuses a reload if they change.
        let store = format!("store_dir: {directory:?}, max_mem: 64M, max_file: 2G");
        let text = format!("listen: \"{address}\"\njetstream {{ {store} }}\n{config}");
        fs::write(&file, text).unwrap();
        file
    }

    /// Applies another configuration to the running server.
    pub(super) fn reload(&mut self, config: &str) {
        Self::write_config(self.server.directory.path(), self.server.address, config);
        let process = Pid::from_child(self.server.child.as_ref().unwrap());
        kill_process(process, Signal::HUP).unwrap();
    }

    fn with<T>(&self, work: impl AsyncFnOnce(jetstream::Context, stream::Stream) -> T) -> T {
        let session = async {
            let options = self.login.clone().retry_on_initial_connect();
            let client = Box::pin(options.connect(self.server.address.to_string())).await;
            let config = stream::Config {
                name: "payments".to_owned(),
                subjects: vec!["payments".to_owned(), "payments.>".to_owned()],
                ..stream::Config::default()
            };
            let mut jetstream = jetstream::new(client.unwrap());
            jetstream.set_timeout(SOON);
            let stream = jetstream.get_or_create_stream(config).await.unwrap();
            work(jetstream, stream).await
        };
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(Box::pin(session))
    }

    /// Returns once the stream has stored the message.
    pub(crate) fn publish(&self, body: &Value) {
        self.with(async |jetstream, _| {
            let sent = jetstream.publish("payments", body.to_string().into()).await;
            sent.unwrap().await.unwrap();
        });
    }

    /// The `subject`, `headers` and `body` of every stored message.
    pub(super) fn messages(&self) -> Vec<Value> {
        self.with(async |_, stream| {
            let mut messages = Vec::new();
            for sequence in 1..=stream.cached_info().state.last_sequence {
                let message = stream.get_raw_message(sequence).await.unwrap();
                let header = |name: &str| message.headers.get(name).unwrap().to_string();
                let mut headers =
                    json!({"content-type": header("Content-Type"), "id": header("Nats-Msg-Id")});
                if let Some(traceparent) = message.headers.get("traceparent") {
                    headers["traceparent"] = traceparent.to_string().into();
                }
                messages.push(json!({
                    "subject": message.subject.as_str(),
                    "headers": headers,
                    "body": String::from_utf8_lossy(&message.payload),
                }));
            }
            messages
        })
    }
}

/// One broker that creates topics with five partitions. Sinks use SASL over TLS.
pub(super) struct Kafka {
    pub(super) server: Server,
    plaintext: SocketAddr,
    keys: String,
    class_path: String,
}

impl Kafka {
    /// `None` skips the test.
    pub(super) fn start(test: &str, more_properties: &str) -> Option<Self> {
        let class_path = class_path(test)?;
        let directory = temp_dir();
        let [address, plaintext, controller] = [(); 3].map(|()| ports::free_address());
        let (files, keys) = credentials(directory.path());
        let pem = [&files.private_key, &files.certificate].map(|it| fs::read(it).unwrap());
        let home = directory.path().display().to_string();
        fs::write(format!("{home}/store.pem"), pem.concat()).unwrap();
        let login = "org.apache.kafka.common.security";
        let properties = format!(
            "process.roles=broker,controller\nnode.id=1\nlog.dirs={home}/data\nnum.partitions=5\n\
             controller.quorum.voters=1@{controller}\ncontroller.listener.names=CONTROLLER\n\
             listeners=SASL_SSL://{address},PLAINTEXT://{plaintext},CONTROLLER://{controller}\n\
             listener.security.protocol.map=SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
             ssl.keystore.type=PEM\nssl.keystore.location={home}/store.pem\n\
             sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512\nlog.cleaner.dedupe.buffer.size=2000000\n\
             listener.name.sasl_ssl.plain.sasl.jaas.config={login}.plain.PlainLoginModule required user_phalanx=\"{PASSWORD}\";\n\
             listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config={login}.scram.ScramLoginModule required;\n\
             {more_properties}\n"
        );
        let user = format!("SCRAM-SHA-512=[name=phalanx,password={PASSWORD}]");
        let users = ["--add-scram", &user];
        let server = broker(&class_path, directory, address, &properties, &users);
        Some(Self {
            server,
            plaintext,
            keys,
            class_path,
        })
    }

    /// Starts brokers with Kafka's defaults (no TLS or login). The first is also the controller.
    pub(super) fn plain(test: &str, brokers: usize) -> Option<(Self, Vec<Server>)> {
        Self::configured(test, brokers, |_, _, _| String::new())
    }

    /// `overrides` maps (broker id, broker address, controller address) to extra properties.
    pub(super) fn configured(
        test: &str,
        brokers: usize,
        mut overrides: impl FnMut(usize, SocketAddr, SocketAddr) -> String,
    ) -> Option<(Self, Vec<Server>)> {
        let (class_path, controller) = (class_path(test)?, ports::free_address());
        let mut start = |id| {
            let (directory, address) = (temp_dir(), ports::free_address());
            let (roles, listener) = match id {
                1 => ("broker,controller", format!(",CONTROLLER://{controller}")),
                _ => ("broker", String::new()),
            };
            let properties = format!(
                "process.roles={roles}\nnode.id={id}\nlog.dirs={}/data\n\
                 controller.quorum.voters=1@{controller}\ncontroller.listener.names=CONTROLLER\n\
                 listeners=PLAINTEXT://{address}{listener}\nlog.cleaner.dedupe.buffer.size=2000000\n",
                directory.path().display()
            );
            let properties = properties + &overrides(id, address, controller);
            broker(&class_path, directory, address, &properties, &[])
        };
        let (server, others) = (start(1), (2..=brokers).map(start).collect());
        let kafka = Self {
            plaintext: server.address,
            server,
            keys: String::new(),
            class_path,
        };
        Some((kafka, others))
    }

    /// Runs a command of `Administer.java`.
    pub(super) fn administer(&self, command: &str) {
        self.administer_at(self.plaintext, command);
    }

    pub(super) fn administer_at(&self, broker: SocketAddr, command: &str) {
        let mut program = java(&self.class_path);
        program.arg(repository().join(KAFKA_PROGRAMS).join("Administer.java"));
        program.arg(broker.to_string());
        tools::run(program.args(command.split(' ')));
    }

    /// The command that runs `Produce.java` against this broker.
    pub(super) fn producer(&self) -> Command {
        let mut program = java(&self.class_path);
        program.arg(repository().join(KAFKA_PROGRAMS).join("Produce.java"));
        program.arg(self.plaintext.to_string());
        program
    }

    /// Settings for a sink that writes to the topic `name`, without TLS or a login.
    pub(super) fn plain_sink(&self, name: &str) -> String {
        let address = self.plaintext;
        format!("[sinks.{name}]\nkind = \"kafka\"\nbrokers = [\"{address}\"]\ntopic = \"{name}\"\n")
    }

    /// The file from which a sink with a login reads its password.
    pub(super) fn password_file(&self) -> PathBuf {
        self.server.directory.path().join("password")
    }

    /// Settings for a sink that writes to the topic `name`.
    pub(super) fn sink(&self, name: &str, mechanism: &str) -> String {
        format!(
            "[sinks.{name}]\nkind = \"kafka\"\nbrokers = [\"{}\"]\ntopic = \"{name}\"\n\
             sasl_mechanism = \"{mechanism}\"\n{}",
            self.server.address, self.keys
        )
    }

    /// Every record as Java's consumer reads it; see `ReadTopic.java`.
    pub(super) fn records(&self, topic: &str) -> Vec<Value> {
        let mut reader = java(&self.class_path);
        reader.arg(repository().join(KAFKA_PROGRAMS).join("ReadTopic.java"));
        let output = reader.arg(self.plaintext.to_string()).arg(topic).output();
        let output = output.unwrap();
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        text.lines().map(|line| line.parse().unwrap()).collect()
    }
}

/// Installs Kafka; `None` skips the test.
pub(super) fn class_path(test: &str) -> Option<String> {
    if build::lacks_sink(test, "kafka") {
        return None;
    }
    let jars = tools::installed(test, "mvn", "kafka/pom.xml", |home| {
        let mut maven = Command::new("mvn");
        let goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies";
        fs::copy(
            repository().join(KAFKA_PROGRAMS).join("pom.xml"),
            home.join("pom.xml"),
        )?;
        maven.args(["-q", "-B", goal, "-DoutputDirectory=jars"]);
        tools::try_run(maven.current_dir(home))
    })?;
    Some(format!("{}/jars/*", jars.display()))
}

/// Formats a broker's storage, and starts it. A line `cluster.id` in `properties` replaces the usual id.
fn broker(
    class_path: &str,
    directory: TempDir,
    address: SocketAddr,
    properties: &str,
    format_arguments: &[&str],
) -> Server {
    let file = directory.path().join("server.properties");
    fs::write(&file, properties).unwrap();
    let mut format = java(class_path);
    format.args(["kafka.tools.StorageTool", "format"]);
    let id = properties
        .lines()
        .find_map(|it| it.strip_prefix("cluster.id="));
    format.args(["-t", id.unwrap_or("cGhhbGFueC10ZXN0cy0xMg"), "-c"]);
    tools::run(format.arg(&file).args(format_arguments));
    let mut command = java(class_path);
    command.arg("kafka.Kafka").arg(file);
    Server::spawn(command, address, directory)
}

pub(super) fn java(class_path: &str) -> Command {
    let mut java = Command::new("java");
    java.args([
        "-Xmx384m",
        "-XX:TieredStopAtLevel=1",
        "-XX:+UseSerialGC",
        "-cp",
        class_path,
    ]);
    java
}
