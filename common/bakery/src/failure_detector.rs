//! Whether a peer lives: by signs of life whose meaning does not matter, only that they change. No two clocks are compared.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use crate::Node;

/// The last sign of each peer, and since when it has been the last.
#[derive(Debug, Default)]
pub struct Patience {
    seen: BTreeMap<Node, (i64, Instant)>,
}

impl Patience {
    /// Takes in what is known of the peers now, and returns those that have given no new sign for `window`. Whoever asks keeps
    /// them busy meanwhile, so that they have something to answer.
    pub fn silent(&mut self, signs: &[(Node, i64)], now: Instant, window: Duration) -> BTreeSet<Node> {
        self.seen.retain(|node, _| signs.iter().any(|(known, _)| known == node));
        let mut silent = BTreeSet::new();
        for &(node, sign) in signs {
            let last = self.seen.entry(node).or_insert((sign, now));
            if last.0 != sign {
                *last = (sign, now);
            }
            if now.saturating_duration_since(last.1) >= window {
                silent.insert(node);
            }
        }
        silent
    }

    /// Begins to watch anew: whoever did not ask for a while cannot tell silence from nothing to say.
    pub fn begin(&mut self) {
        self.seen.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_lasts_from_the_last_new_sign() {
        let node = |number| Node::new(number).expect("a node's number");
        let (start, window) = (Instant::now(), Duration::from_secs(5));
        let after = |seconds| start + Duration::from_secs(seconds);
        let mut patience = Patience::default();
        assert!(patience.silent(&[(node(2), 7), (node(3), 7)], start, window).is_empty());
        assert!(patience.silent(&[(node(2), 7), (node(3), 8)], after(4), window).is_empty());
        assert_eq!(patience.silent(&[(node(2), 7), (node(3), 8)], after(5), window), BTreeSet::from([node(2)]));
        // An older sign is a new one too: the peer's clock was set back.
        assert!(patience.silent(&[(node(2), 6)], after(6), window).is_empty());
        patience.begin();
        assert!(patience.silent(&[(node(2), 6)], after(60), window).is_empty());
    }
}
