//! Tells a stream or a long poll when to end: the node stops, or its cluster is sealed or promoted.

use phalanx_base::timeline::{Mode, Timeline};
use tokio::sync::watch;

#[derive(Debug)]
pub(crate) struct EndSignal {
    stop_signal: watch::Receiver<bool>,
    mode: watch::Receiver<Mode>,
    /// The cluster's mode when the stream opened. `None` if the cluster was already sealed, in which case the stream
    /// ends at once.
    opened_in: Option<Mode>,
}

impl EndSignal {
    pub(crate) fn new(stop_signal: &watch::Sender<bool>, timeline: &Timeline) -> Self {
        let mode = timeline.watch_mode();
        let current = *mode.borrow();
        Self {
            stop_signal: stop_signal.subscribe(),
            mode,
            opened_in: (current != Mode::Sealed).then_some(current),
        }
    }

    pub(crate) fn is_set(&self) -> bool {
        *self.stop_signal.borrow() || Some(*self.mode.borrow()) != self.opened_in
    }

    /// Completes once the signal is set. Safe to cancel.
    pub(crate) async fn wait(&mut self) {
        let opened_in = self.opened_in;
        tokio::select! {
            _ = self.stop_signal.wait_for(|over| *over) => {}
            _ = self.mode.wait_for(|mode| Some(*mode) != opened_in) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use phalanx_base::timeline::ClusterRole;

    use super::*;

    #[tokio::test]
    async fn a_stream_ends_at_a_promotion_and_at_a_seal_however_early() {
        for (before, after, ends) in [
            (Mode::Serving, Mode::Serving, false),
            (Mode::Standby, Mode::Standby, false),
            (Mode::Standby, Mode::Serving, true),
            (Mode::Serving, Mode::Sealed, true),
            (Mode::Sealed, Mode::Sealed, true),
        ] {
            let (stop_signal, timeline) = (watch::Sender::new(false), Timeline::default());
            let role = |mode| ClusterRole {
                mode,
                ..ClusterRole::default()
            };
            timeline.set_role(role(before));
            let mut signal = EndSignal::new(&stop_signal, &timeline);
            timeline.set_role(role(after));
            assert_eq!(signal.is_set(), ends, "{before:?} to {after:?}");
            assert_eq!(signal.wait().now_or_never().is_some(), ends);
        }
    }
}
