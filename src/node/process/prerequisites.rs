//! Waits for the data directory's volume and the listen addresses, which may not exist yet while the machine boots.
//!
//! Nothing is opened or written during the wait, so it can be cancelled at any point.

use std::time::Duration;

use phalanx_base::settings::Settings;
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_base::util::{interfaces, mounts};

use super::notify::Notifier;
use crate::node::members;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits for the volume and addresses without a timeout, because the supervisor would not retry a failed
/// startup.
pub(crate) async fn wait(settings: &Settings, notifier: &Notifier) {
    let throttle = LogThrottle::default();
    while let Some(reason) = missing_volume(settings).or_else(|| missing_address(settings)) {
        if throttle.should_log(&reason) {
            // Logged as an error, because the cause may be a typo that nothing else reports.
            tracing::error!("{reason}");
            notifier.status(&reason);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if let Some(point) = mounts::unmounted_above(&settings.node.data_dir) {
        tracing::warn!(
            mount_point = %point.display(),
            "node.data_dir is under an /etc/fstab mount point that is not mounted; starting anyway, because the \
             directory already holds data"
        );
    }
}

/// Describes the unmounted volume to wait for, if any. Returns `None` if the directory already holds node
/// data, because the fstab entry may be obsolete.
fn missing_volume(settings: &Settings) -> Option<String> {
    let data_dir = &settings.node.data_dir;
    let point =
        mounts::unmounted_above(data_dir).filter(|_| !phalanx_journal::is_data_dir(data_dir))?;
    Some(format!(
        "waiting for {} to be mounted: /etc/fstab lists it, and node.data_dir = {} would start empty without it",
        point.display(),
        data_dir.display()
    ))
}

fn missing_address(settings: &Settings) -> Option<String> {
    let cluster = &settings.cluster;
    let (key, address) = if interfaces::is_missing(settings.http.listen) {
        ("http.listen", settings.http.listen)
    } else if interfaces::is_missing(cluster.listen) && members::will_listen(settings) {
        ("cluster.listen", cluster.listen)
    } else {
        return None;
    };
    Some(format!(
        "waiting for {key} = {address} to become available: no network interface has this IP address"
    ))
}
