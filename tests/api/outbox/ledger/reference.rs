//! The broker's own client, which is `Ledger.java` or `ledger_nats.py`. All seeds share one process.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::{Arc, Mutex};

use harness::temp_dir;
use serde_json::{Value, json};
use tempfile::TempDir;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Kafka,
    Nats,
}

/// What the client finds in a partition.
pub(super) struct Reading {
    pub(super) first: u64,
    pub(super) end: u64,
    /// Those of the committed records, in ascending order.
    pub(super) offsets: Vec<u64>,
}

struct Process {
    child: Child,
    answers: BufReader<ChildStdout>,
    directory: TempDir,
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

#[derive(Clone)]
pub(super) struct Reference {
    pub(super) kind: Kind,
    process: Arc<Mutex<Process>>,
}

impl Reference {
    pub(super) fn spawn(kind: Kind, mut command: Command) -> Self {
        let directory = temp_dir();
        let log = File::create(directory.path().join("log")).unwrap();
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.stderr(log).spawn().unwrap();
        let process = Process {
            answers: BufReader::new(child.stdout.take().unwrap()),
            child,
            directory,
        };
        Self {
            kind,
            process: Arc::new(Mutex::new(process)),
        }
    }

    /// Returns once the broker has acknowledged the request. The client enforces the timeouts.
    pub(super) fn request(&self, action: &str, topic: &str, mut arguments: Value) -> Value {
        arguments["action"] = action.into();
        arguments["topic"] = topic.into();
        let (line, mut answer) = (format!("{arguments}\n"), String::new());
        let mut process = self.process.lock().expect("the client has not failed");
        let input = process.child.stdin.as_mut().unwrap();
        let written = input.write_all(line.as_bytes());
        process.answers.read_line(&mut answer).unwrap();
        assert!(
            written.is_ok() && !answer.is_empty(),
            "the client failed at `{action}` of `{topic}`: {}",
            fs::read_to_string(process.directory.path().join("log")).unwrap()
        );
        answer.parse().unwrap()
    }

    pub(super) fn read(&self, topic: &str, partition: usize, from: u64) -> Reading {
        let answer = self.request("read", topic, json!({"partition": partition, "from": from}));
        Reading {
            first: answer["first"].as_u64().unwrap(),
            end: answer["end"].as_u64().unwrap(),
            offsets: serde_json::from_value(answer["offsets"].clone()).unwrap(),
        }
    }
}
