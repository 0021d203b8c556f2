//! Sends the demo's sample command sequences to the cluster, and consumes the demo's two subscriptions.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use http::Method;
use rand::seq::IndexedRandom as _;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use uuid::Uuid;

use super::stories::{self, Step, Story};
use crate::cli::ask::{Answer, Failure, Node};
use crate::cli::cluster::REQUEST_TIMEOUT;

/// The header that names the caller, so that an aggregate's history shows who sent each command.
pub(super) const PRINCIPAL_HEADER: &str = "X-Demo-User";

/// How long to retry a request that stores the initial data.
const SEED_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const CONCURRENT_STORIES: usize = 24;
/// Each subscription with its publication.
const SUBSCRIPTIONS: [(&str, &str); 2] = [("billing", "payments"), ("warehouse", "shipping")];
const PULL_INTERVAL: Duration = Duration::from_secs(2);
/// The most pulls per subscription and interval. It equals the demo's shard count, because each pull returns events
/// from only one shard.
const MAX_PULLS: usize = 8;
/// The demo's consumer refuses a payment of at least this amount on its first delivery. This lets the user create a
/// dead letter and then retry it successfully.
const REFUSED_FROM_CENTS: i64 = 1_000_000;
const MAX_REFUSED: usize = 100;

#[derive(Debug, Deserialize)]
struct Batch {
    events: Vec<Message>,
    ack_token: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Message {
    id: String,
    data: Value,
}

#[derive(Debug)]
pub(super) struct Traffic {
    /// The unsent commands of each sample command sequence that is in progress.
    stories: Vec<Story>,
    stories_begun: u64,
    pulled_at: Instant,
    /// Ids of the messages that were refused, oldest first.
    refused: VecDeque<String>,
}

impl Traffic {
    /// Creates the subscriptions and stores the initial data.
    pub(super) fn seed(url: &str) -> Result<Self, Failure> {
        for (name, publication) in SUBSCRIPTIONS {
            let path = format!("/v1/subscriptions/{name}");
            let body = json!({"publication": publication, "start": "start"});
            retry(|| node(url).put(&path, &body))?;
        }
        for step in stories::initial() {
            let key = Uuid::new_v4().to_string();
            retry(|| send(url, &step, &key))?;
        }
        Ok(Self {
            stories: Vec::new(),
            stories_begun: 0,
            pulled_at: Instant::now(),
            refused: VecDeque::new(),
        })
    }

    /// Sends the next command of one of the sample sequences to one of the nodes.
    pub(super) fn step(&mut self, urls: &[String]) {
        let Some(url) = urls.choose(&mut rand::rng()) else {
            return;
        };
        while self.stories.len() < CONCURRENT_STORIES {
            self.stories_begun += 1;
            self.stories.push(stories::random(self.stories_begun));
        }
        let mut story = self
            .stories
            .swap_remove(rand::random_range(0..CONCURRENT_STORIES));
        let key = Uuid::new_v4().to_string();
        let outcome = story.pop_front().map(|step| send(url, &step, &key));
        // If a command is rejected or fails, drop the rest of its sequence.
        if matches!(outcome, Some(Ok(_))) && !story.is_empty() {
            self.stories.push(story);
        }
        if self.pulled_at.elapsed() >= PULL_INTERVAL {
            for (name, _) in SUBSCRIPTIONS {
                (0..MAX_PULLS).try_for_each(|_| self.consume(url, name));
            }
            self.pulled_at = Instant::now();
        }
    }

    /// Pulls and acknowledges one batch of subscription `name`. Returns `None` if there are no messages or a request
    /// fails. An unacknowledged batch is delivered again later.
    fn consume(&mut self, url: &str, name: &str) -> Option<()> {
        let path = format!("/v1/subscriptions/{name}/pull?lease=5s");
        let Batch { events, ack_token } = node(url).post(&path, "").ok()?.value;
        let refused: Vec<String> = events
            .into_iter()
            .filter(|message| message.data["amount_cents"].as_i64() >= Some(REFUSED_FROM_CENTS))
            .map(|message| message.id)
            .filter(|id| !self.refused.contains(id))
            .take(1)
            .collect();
        let ack = json!({"ack_token": ack_token?, "refused": refused});
        let path = format!("/v1/subscriptions/{name}/ack");
        node(url).send(Method::POST, &path, Some(&ack)).ok()?;
        self.refused.extend(refused);
        if self.refused.len() > MAX_REFUSED {
            self.refused.pop_front();
        }
        Some(())
    }
}

/// Deploys the sample module.
pub(super) fn deploy(url: &str) -> Result<(), Failure> {
    let node = Node {
        headers: &[("content-type", "text/javascript")],
        ..Node::new(url, false)
    };
    retry(|| node.put("/v1/modules/seats", stories::MODULE))
}

fn node(url: &str) -> Node<'_> {
    Node {
        timeout: REQUEST_TIMEOUT,
        ..Node::new(url, false)
    }
}

fn send(url: &str, step: &Step, key: &str) -> Result<Answer<IgnoredAny>, Failure> {
    let occurred_at = step.occurred_at.map(|time| format!("{time:.0}"));
    let mut headers = vec![("Idempotency-Key", key), (PRINCIPAL_HEADER, step.principal)];
    if let Some(time) = &occurred_at {
        headers.push(("Phalanx-Occurred-At", time.as_str()));
    }
    let node = Node {
        headers: &headers,
        ..node(url)
    };
    node.post(&step.path, &step.body)
}

fn retry(request: impl Fn() -> Result<Answer<IgnoredAny>, Failure>) -> Result<(), Failure> {
    let started = Instant::now();
    while let Err(error) = request() {
        if started.elapsed() > SEED_TIMEOUT {
            return Err(error);
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
    Ok(())
}
