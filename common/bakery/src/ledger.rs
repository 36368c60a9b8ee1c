//! One server's protocol state for one Iceberg table, and the changes to it.

use std::collections::BTreeSet;

use crate::{Node, Ticket};

/// Rows of `coldfront.claims`, `claim_acks` and `deferred_acks` about one Iceberg table, as one server has them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Ledger {
    /// The claims of all servers that have been replicated here so far.
    pub claims: BTreeSet<Ticket>,
    /// Local claims that proceeded without the ack of an unresponsive peer.
    pub ahead: BTreeSet<Ticket>,
    /// Acks received for local claims, and acks sent for remote ones.
    pub acks: BTreeSet<(Ticket, Node)>,
    /// Acks that have been revoked. Revocation is permanent.
    pub taken_back: BTreeSet<(Ticket, Node)>,
    /// Remote claims whose ack is deferred until the preceding local claim is withdrawn.
    pub deferred: BTreeSet<Ticket>,
}

/// A change to the ledger. All except `Defer` are replicated to the other servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Change {
    /// A new claim.
    Claim(Ticket),
    /// Withdraws a local claim, together with the acks for it and for older ones.
    Withdraw(Ticket),
    /// Acknowledges a remote claim.
    Ack(Ticket),
    /// Defers the ack for a remote claim.
    Defer(Ticket),
    /// Revokes the ack for an unresponsive peer's claim. The transaction that holds the claim fails at COMMIT.
    Revoke(Ticket),
    /// Lets a local claim overtake an unresponsive peer, including any claims that the peer makes before it learns of
    /// this one.
    Overtake(Ticket),
}

impl Ledger {
    /// Applies a local change to the ledger of server `me`.
    pub fn apply(&mut self, me: Node, change: Change) {
        match change {
            Change::Claim(ticket) => drop(self.claims.insert(ticket)),
            Change::Withdraw(ticket) => {
                self.claims.remove(&ticket);
                self.ahead.remove(&ticket);
                let is_over = |own: Ticket| own.node() == Some(me) && own <= ticket;
                self.acks.retain(|(own, _)| !is_over(*own));
                self.taken_back.retain(|(own, _)| !is_over(*own));
            }
            Change::Ack(ticket) => {
                self.deferred.remove(&ticket);
                self.acks.insert((ticket, me));
            }
            Change::Defer(ticket) => drop(self.deferred.insert(ticket)),
            Change::Revoke(ticket) => drop(self.taken_back.insert((ticket, me))),
            Change::Overtake(ticket) => drop(self.ahead.insert(ticket)),
        }
    }

    /// Removes a withdrawn remote claim and this server's acks for it.
    pub fn forget(&mut self, ticket: Ticket) {
        self.claims.remove(&ticket);
        self.deferred.remove(&ticket);
        self.acks.retain(|(of, _)| *of != ticket);
        self.taken_back.retain(|(of, _)| *of != ticket);
    }

    /// The claims of one server.
    pub fn claims_of(&self, node: Node) -> impl Iterator<Item = Ticket> {
        self.claims.iter().copied().filter(move |ticket| ticket.node() == Some(node))
    }

    /// Whether a local claim has priority over a remote one.
    pub fn precedes(&self, own: Ticket, other: Ticket) -> bool {
        own < other || self.ahead.contains(&own)
    }
}
