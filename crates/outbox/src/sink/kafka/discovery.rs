//! Chooses which brokers to ask for the leaders of a topic's partitions.
//!
//! A broker that is cut off from its cluster keeps answering with outdated leaders. The metadata that rskafka reads has
//! no leader epochs, so such an answer cannot be recognized. After a failure, the next lookup therefore avoids the
//! brokers involved, until no others are left to ask.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::select_ok;
use parking_lot::Mutex;
use phalanx_base::settings::SinkSettings;

use super::super::{DeliveryError, within};
use super::broker::{Address, Broker, BrokerError, Topic};
use super::failed;

/// How long to wait before asking again for a missing topic, since auto-creation takes a moment.
const NEW_TOPIC_PAUSE: Duration = Duration::from_millis(300);

#[derive(Debug, Default)]
pub(crate) struct Discovery {
    /// Whether brokers may create the topic if it does not exist.
    may_create: bool,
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

    pub(crate) fn suspect<const N: usize>(&self, brokers: [&Address; N]) {
        self.suspects.lock().extend(brokers.into_iter().cloned());
    }

    /// Makes the next lookup prefer any broker but this one.
    pub(crate) fn suspect_only(&self, broker: &Address) {
        *self.suspects.lock() = BTreeSet::from([broker.clone()]);
    }

    /// Returns the broker that answered, and the topic's metadata. `suspects` are asked only if no other
    /// broker responds.
    pub(crate) async fn read(
        &self,
        settings: &SinkSettings,
    ) -> Result<(Address, Topic), DeliveryError> {
        let may_create = self.may_create;
        let mut all = self.replicas.lock().clone();
        all.extend(settings.brokers.iter().filter_map(|it| Address::parse(it)));
        let others = &all - &*self.suspects.lock();
        let (source, topic) = if others.len() < all.len()
            && let Ok(answer) = within(
                settings.timeout() / 2,
                ask_any(&others, settings, may_create),
            )
            .await
        {
            answer
        } else {
            self.suspects.lock().clear();
            ask_any(&all, settings, may_create).await?
        };
        self.replicas.lock().clone_from(&topic.replicas);
        Ok((source, topic))
    }
}

/// Asks all brokers concurrently and returns the first success, so that an unresponsive broker causes no delay.
async fn ask_any(
    addresses: &BTreeSet<Address>,
    settings: &SinkSettings,
    may_create: bool,
) -> Result<(Address, Topic), DeliveryError> {
    if addresses.is_empty() {
        return Err(DeliveryError::unavailable("`brokers` has no address"));
    }
    let mut asks = Vec::new();
    for address in addresses {
        asks.push(Box::pin(async move {
            match ask(address, settings, may_create).await {
                Ok(topic) => Ok((address.clone(), topic)),
                Err(error) => Err(failed(address, &error)),
            }
        }));
    }
    Ok(select_ok(asks).await?.0)
}

async fn ask(
    address: &Address,
    settings: &SinkSettings,
    may_create: bool,
) -> Result<Topic, BrokerError> {
    let broker = Broker::connect(address, settings).await?;
    match broker.topic(&settings.topic, may_create).await {
        Err(BrokerError::Topic(_)) if may_create => {
            tokio::time::sleep(NEW_TOPIC_PAUSE).await;
            broker.topic(&settings.topic, may_create).await
        }
        topic => topic,
    }
}
