//! Detects failed peers by their heartbeats. Only a change of the value matters, so no clocks are compared.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use crate::Node;

/// The latest heartbeat of each peer, and when it was first seen.
#[derive(Debug, Default)]
pub struct FailureDetector {
    seen: BTreeMap<Node, (i64, Instant)>,
}

impl FailureDetector {
    /// Records the current heartbeats, and returns the peers whose heartbeat has not changed for `window`. The caller
    /// must keep sending them messages to respond to.
    pub fn silent(&mut self, heartbeats: &[(Node, i64)], now: Instant, window: Duration) -> BTreeSet<Node> {
        self.seen.retain(|node, _| heartbeats.iter().any(|(known, _)| known == node));
        let mut silent = BTreeSet::new();
        for &(node, heartbeat) in heartbeats {
            let last = self.seen.entry(node).or_insert((heartbeat, now));
            if last.0 != heartbeat {
                *last = (heartbeat, now);
            }
            if now.saturating_duration_since(last.1) >= window {
                silent.insert(node);
            }
        }
        silent
    }

    /// Resets the detector. After an idle period, an unchanged heartbeat does not indicate a failure.
    pub fn begin(&mut self) {
        self.seen.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_lasts_from_the_last_new_heartbeat() {
        let node = |number| Node::new(number).expect("a node's number");
        let (start, window) = (Instant::now(), Duration::from_secs(5));
        let after = |seconds| start + Duration::from_secs(seconds);
        let mut detector = FailureDetector::default();
        assert!(detector.silent(&[(node(2), 7), (node(3), 7)], start, window).is_empty());
        assert!(detector.silent(&[(node(2), 7), (node(3), 8)], after(4), window).is_empty());
        assert_eq!(detector.silent(&[(node(2), 7), (node(3), 8)], after(5), window), BTreeSet::from([node(2)]));
        // A lower value also counts as a change, because the peer's clock may have been set back.
        assert!(detector.silent(&[(node(2), 6)], after(6), window).is_empty());
        detector.begin();
        assert!(detector.silent(&[(node(2), 6)], after(60), window).is_empty());
    }
}
