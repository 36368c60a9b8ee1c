//! Tickets, which increase monotonically on each server and are ordered across all servers.

/// Number of a server in its mesh, 1 to 1023.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Node(u16);

impl Node {
    pub const MAX: u16 = (1 << NODE_BITS) - 1;

    pub fn new(number: i32) -> Option<Self> {
        u16::try_from(number).ok().filter(|n| (1..=Self::MAX).contains(n)).map(Self)
    }

    pub fn number(self) -> i32 {
        i32::from(self.0)
    }
}

/// A writer's position in the queue for a table. The smallest ticket is served first. From the high bits down, it holds
/// the milliseconds since 2025, a counter and the issuing node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(i64);

const NODE_BITS: u32 = 10;
const COUNTER_BITS: u32 = 12;
/// 2025-01-01 in Unix milliseconds.
const EPOCH_MS: u64 = 1_735_689_600_000;
/// Clock values are capped in 2059. A clock that is far ahead would otherwise exhaust the tickets of every server.
const CLOCK_MAX_MS: u64 = 1 << 40;

impl Ticket {
    pub fn of_number(number: i64) -> Self {
        Self(number)
    }

    pub fn number(self) -> i64 {
        self.0
    }

    /// Returns the issuing node, or `None` if the number is not a valid ticket.
    pub fn node(self) -> Option<Node> {
        Node::new((self.0 & i64::from(Node::MAX)) as i32)
    }

    /// Issues a ticket above `highest`, the largest that this server has seen from any server. If the clock is behind
    /// or was set back, the counter advances instead.
    pub fn next(node: Node, unix_ms: u64, highest: Self) -> Self {
        let clock = unix_ms.saturating_sub(EPOCH_MS).min(CLOCK_MAX_MS) << COUNTER_BITS;
        let position = (clock as i64).max((highest.0 >> NODE_BITS) + 1);
        Self(position << NODE_BITS | i64::from(node.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = EPOCH_MS + 50_000_000_000;

    fn node(number: i32) -> Node {
        Node::new(number).expect("a node's number")
    }

    #[test]
    fn tickets_grow_whatever_the_clock_does() {
        let mut last = Ticket::of_number(0);
        for now in [NOW, NOW, NOW + 1, NOW - 86_400_000, 0, NOW + 5, u64::MAX, NOW] {
            for server in [node(1), node(1023), node(2)] {
                let next = Ticket::next(server, now, last);
                assert!(next > last, "{next:?} after {last:?} at {now}");
                assert_eq!(next.node(), Some(server));
                last = next;
            }
        }
    }

    #[test]
    fn a_ticket_is_above_those_of_servers_whose_clocks_are_ahead() {
        let ahead = Ticket::next(node(9), NOW + 3_600_000, Ticket::of_number(0));
        assert!(Ticket::next(node(1), NOW, ahead) > ahead);
    }

    #[test]
    fn a_burst_within_a_millisecond_has_room() {
        let mut last = Ticket::next(node(7), NOW, Ticket::of_number(0));
        for _ in 0..10_000 {
            let next = Ticket::next(node(7), NOW, last);
            assert!(next > last && next.node() == Some(node(7)));
            last = next;
        }
        assert!(Ticket::next(node(7), NOW + 10, last) > last);
    }

    #[test]
    fn numbers_of_servers() {
        assert_eq!([0, 1024, -1, 1 << 20].map(Node::new), [None; 4]);
        assert_eq!(Node::new(1023).map(Node::number), Some(1023));
        assert_eq!(Ticket::of_number(0).node(), None);
    }
}
