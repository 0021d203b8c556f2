//! Chooses which brokers to ask for the leaders of a topic's partitions.
//!
//! A broker that is cut off from its cluster keeps answering with outdated leaders. The metadata that rskafka reads has
//! no leader epochs, so such an answer cannot be recognized. After a failure, the next lookup therefore prefers
//! other brokers than those involved.
//!
//! Invariant: once a cluster has answered with the topic, no other cluster is read, written to, or made to create it.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use phalanx_base::settings::SinkSettings;
use tokio::time::{Instant, timeout_at};

use super::super::DeliveryError;
use super::broker::{Address, Broker, BrokerError, Topic};
use super::failed;

/// How long to wait before asking again for a missing topic, since auto-creation takes a moment.
const NEW_TOPIC_PAUSE: Duration = Duration::from_millis(300);
/// How long a suspect's answer is held back in favour of another broker's, which may never come.
const SUSPECT_DELAY: Duration = Duration::from_secs(2);
/// What a Redpanda broker reports until its cluster has an id.
const NO_ID_YET: &str = "redpanda.initializing";

#[derive(Debug, Default)]
pub(crate) struct Discovery {
    /// Whether brokers may create the topic if it does not exist.
    may_create: bool,
    pub(super) cluster_id: OnceLock<String>,
    /// The brokers that hold a partition of the topic, according to the last metadata response.
    replicas: Mutex<BTreeSet<Address>>,
    /// The brokers to avoid in lookups: partition leaders that have failed, and the brokers that reported
    /// them as leaders.
    suspects: Mutex<BTreeSet<Address>>,
}

impl Discovery {
    pub(super) fn creating_topic() -> Self {
        Self {
            may_create: true,
            ..Self::default()
        }
    }

    /// Refuses every other cluster from now on. The first id stays.
    pub(super) fn pin_cluster(&self, id: &str) {
        if id != NO_ID_YET {
            self.cluster_id.get_or_init(|| id.to_owned());
        }
    }

    pub(crate) fn suspect<const N: usize>(&self, brokers: [&Address; N]) {
        self.suspects.lock().extend(brokers.into_iter().cloned());
    }

    /// Makes the next lookup prefer any broker but this one, if another is known to hold the topic.
    pub(crate) fn suspect_only(&self, broker: &Address) {
        let has_others = self.replicas.lock().iter().any(|it| it != broker);
        *self.suspects.lock() = has_others.then(|| broker.clone()).into_iter().collect();
    }

    /// Opens a connection, unless the address now belongs to another cluster.
    pub(crate) async fn connect(
        &self,
        address: &Address,
        settings: &SinkSettings,
    ) -> Result<Broker, BrokerError> {
        let broker = Broker::connect(address, settings).await?;
        self.check_cluster(broker.cluster_id().await?)?;
        Ok(broker)
    }

    fn check_cluster(&self, found: Option<String>) -> Result<(), BrokerError> {
        let found = found.filter(|id| id != NO_ID_YET);
        match self.cluster_id.get().cloned().zip(found) {
            Some((expected, found)) if expected != found => {
                Err(BrokerError::OtherCluster { expected, found })
            }
            _ => Ok(()),
        }
    }

    /// Returns the broker that answered, and the topic's metadata. All brokers are asked at once, so that a silent
    /// one causes no delay. An error has the reason of each, so that a silent one hides no refusal.
    pub(crate) async fn read(
        &self,
        settings: &SinkSettings,
    ) -> Result<(Address, Topic), DeliveryError> {
        let mut all = self.replicas.lock().clone();
        all.extend(settings.brokers.iter().filter_map(|it| Address::parse(it)));
        let suspects = self.suspects.lock().clone();
        let mut preferred = &all - &suspects;
        let mut asks = FuturesUnordered::new();
        for address in all {
            asks.push(Box::pin(async move {
                let ask = Box::pin(self.ask(&address, settings));
                let answer = tokio::time::timeout(settings.timeout(), ask).await;
                let answer = answer.unwrap_or(Err(BrokerError::Silent(settings.timeout())));
                (address, answer)
            }));
        }
        let deadline = Instant::now() + SUSPECT_DELAY.min(settings.timeout() / 2);
        let (mut found, mut reasons) = (None, BTreeSet::new());
        loop {
            let next = match found {
                None => asks.next().await,
                Some(_) if preferred.is_empty() => None,
                Some(_) => timeout_at(deadline, asks.next()).await.unwrap_or(None),
            };
            let Some((address, answer)) = next else {
                break;
            };
            let is_preferred = preferred.remove(&address);
            match answer {
                Ok(topic) if is_preferred => return Ok(self.accept(address, topic)),
                Ok(topic) => found = found.or(Some((address, topic))),
                Err(error) => drop(reasons.insert(failed(&address, &error).to_string())),
            }
        }
        self.suspects.lock().clear();
        match found {
            Some((address, topic)) => Ok(self.accept(address, topic)),
            None if reasons.is_empty() => {
                Err(DeliveryError::unavailable("`brokers` has no address"))
            }
            None => Err(DeliveryError::unavailable(
                Vec::from_iter(reasons).join("; "),
            )),
        }
    }

    fn accept(&self, source: Address, topic: Topic) -> (Address, Topic) {
        self.replicas.lock().clone_from(&topic.replicas);
        if let Some(id) = &topic.cluster_id {
            self.pin_cluster(id);
        }
        (source, topic)
    }

    async fn ask(&self, address: &Address, settings: &SinkSettings) -> Result<Topic, BrokerError> {
        let broker = Broker::connect(address, settings).await?;
        let mut answer = broker.topic(&settings.topic, false).await;
        if matches!(answer, Err(BrokerError::Topic(_))) {
            self.check_cluster(broker.cluster_id().await?)?;
            if self.may_create && broker.topic(&settings.topic, true).await.is_err() {
                tokio::time::sleep(NEW_TOPIC_PAUSE).await;
            }
            answer = broker.topic(&settings.topic, self.may_create).await;
        }
        let topic = answer?;
        self.check_cluster(topic.cluster_id.clone())?;
        Ok(topic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redpanda_cluster_that_starts_has_no_id() {
        let discovery = Discovery::default();
        let accepts = |id: &str| discovery.check_cluster(Some(id.to_owned())).is_ok();
        discovery.pin_cluster("redpanda.initializing");
        assert_eq!(discovery.cluster_id.get(), None);
        discovery.pin_cluster("redpanda.a");
        assert!(accepts("redpanda.a") && accepts("redpanda.initializing"));
        assert!(!accepts("redpanda.b"));
    }
}
