//! The rules of the protocol. Each rule runs in one transaction, which excludes all other rules on the same server and
//! commits its changes atomically.
//!
//! The writers of a server first queue on a local lock, so at most one of its claims on a table has an owner. A session
//! that holds that lock, or could take it, knows that all other local claims are stale.

use std::collections::BTreeSet;

use crate::{Change, Ledger, Node, Ticket};

/// Creates a claim for the writer that holds the table's local lock, and withdraws the server's stale claims.
pub fn claim(me: Node, ledger: &Ledger, ticket: Ticket) -> Vec<Change> {
    let mut changes = withdraw(me, ledger, ledger.claims_of(me).collect());
    changes.push(Change::Claim(ticket));
    changes
}

/// Responds to a new or repeated remote claim. `has_owner` says whether a session holds the table's local lock.
pub fn respond(me: Node, ledger: &Ledger, ticket: Ticket, has_owner: bool) -> Vec<Change> {
    // A repeated claim means that the peer missed our response, so send it again.
    if ledger.taken_back.contains(&(ticket, me)) {
        return vec![Change::Revoke(ticket)];
    }
    if ledger.acks.contains(&(ticket, me)) {
        return vec![Change::Ack(ticket)];
    }
    if !ledger.claims_of(me).any(|own| ledger.precedes(own, ticket)) {
        return vec![Change::Ack(ticket)];
    }
    if has_owner {
        let is_new = !ledger.deferred.contains(&ticket);
        return is_new.then_some(Change::Defer(ticket)).into_iter().collect();
    }
    let mut changes = withdraw(me, ledger, ledger.claims_of(me).collect());
    if !changes.contains(&Change::Ack(ticket)) {
        changes.push(Change::Ack(ticket));
    }
    changes
}

/// Releases a claim when its transaction ends or stops waiting.
pub fn release(me: Node, ledger: &Ledger, ticket: Ticket) -> Vec<Change> {
    if ledger.claims.contains(&ticket) { withdraw(me, ledger, BTreeSet::from([ticket])) } else { Vec::new() }
}

/// Withdraws local claims, and sends the acks that they had deferred.
fn withdraw(me: Node, ledger: &Ledger, gone: BTreeSet<Ticket>) -> Vec<Change> {
    let left: Vec<Ticket> = ledger.claims_of(me).filter(|own| !gone.contains(own)).collect();
    let is_free = |ticket: &Ticket| !left.iter().any(|own| ledger.precedes(*own, *ticket));
    let acks = ledger.deferred.iter().copied().filter(is_free).map(Change::Ack);
    gone.iter().copied().map(Change::Withdraw).chain(acks).collect()
}

/// The status of a claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LockStatus {
    /// The writer may commit, once these changes are made.
    Granted(Vec<Change>),
    /// These peers have not acknowledged the claim yet.
    Wait(BTreeSet<Node>),
    /// Peers considered this server dead and overtook it. A waiting writer claims again, and one that has written
    /// fails.
    Lost,
}

/// Returns the status of a claim. `peers` are the servers that receive this server's claims, and `silent` are those
/// without a recent heartbeat.
pub fn lock_status(
    me: Node,
    ledger: &Ledger,
    ticket: Ticket,
    peers: &BTreeSet<Node>,
    silent: &BTreeSet<Node>,
) -> LockStatus {
    if !is_claim_valid(ledger, ticket) {
        return LockStatus::Lost;
    }
    let owing: BTreeSet<Node> = peers.iter().copied().filter(|peer| !ledger.acks.contains(&(ticket, *peer))).collect();
    if !owing.is_subset(silent) {
        return LockStatus::Wait(owing.difference(silent).copied().collect());
    }
    if owing.is_empty() {
        return LockStatus::Granted(Vec::new());
    }
    let is_passed = |other: Ticket| other.node().is_some_and(|node| owing.contains(&node));
    let void = ledger.acks.difference(&ledger.taken_back).filter(|(other, by)| *by == me && is_passed(*other));
    let take_back = void.map(|(other, _)| Change::Revoke(*other));
    LockStatus::Granted(std::iter::once(Change::Overtake(ticket)).chain(take_back).collect())
}

/// Whether a claim exists and, as far as this server knows, has not been overtaken.
pub fn is_claim_valid(ledger: &Ledger, ticket: Ticket) -> bool {
    ledger.claims.contains(&ticket) && !ledger.taken_back.iter().any(|(of, _)| *of == ticket)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a ticket from a queue position and a node number.
    fn t(place: i64, node: i32) -> Ticket {
        Ticket::of_number(place << 10 | i64::from(node))
    }

    fn node(number: i32) -> Node {
        Node::new(number).expect("a node's number")
    }

    /// Returns the ledger of server 1 with the given remote claims and local changes.
    fn ledger(others: &[Ticket], changes: &[Change]) -> Ledger {
        let mut ledger = Ledger { claims: others.iter().copied().collect(), ..Ledger::default() };
        changes.iter().for_each(|change| ledger.apply(node(1), *change));
        ledger
    }

    #[test]
    fn a_claim_is_acked_unless_an_own_one_comes_first() {
        let (me, early, own, late) = (node(1), t(1, 2), t(2, 1), t(3, 2));
        let tables = ledger(&[early, late], &[Change::Claim(own)]);
        assert_eq!(respond(me, &tables, early, true), [Change::Ack(early)]);
        assert_eq!(respond(me, &tables, late, true), [Change::Defer(late)]);
    }

    #[test]
    fn a_repeated_claim_is_acknowledged_again() {
        let (own, late, other) = (t(2, 1), t(3, 2), t(1, 3));
        let tables = ledger(&[late, other], &[Change::Claim(own), Change::Defer(late), Change::Ack(other)]);
        assert_eq!(respond(node(1), &tables, late, true), []);
        assert_eq!(respond(node(1), &tables, other, true), [Change::Ack(other)]);
        let tables = ledger(&[other], &[Change::Ack(other), Change::Revoke(other)]);
        assert_eq!(respond(node(1), &tables, other, true), [Change::Revoke(other)]);
    }

    #[test]
    fn release_sends_the_acks_that_were_put_off() {
        let (own, second, third) = (t(1, 1), t(2, 2), t(3, 3));
        let tables = ledger(&[second, third], &[Change::Claim(own), Change::Defer(second), Change::Defer(third)]);
        let expected = [Change::Withdraw(own), Change::Ack(second), Change::Ack(third)];
        assert_eq!(release(node(1), &tables, own), expected);
        let mut after = tables.clone();
        expected.iter().for_each(|change| after.apply(node(1), *change));
        assert_eq!(release(node(1), &after, own), [], "a second release does nothing");
        assert!(after.deferred.is_empty());
    }

    #[test]
    fn left_overs_go_with_the_next_claim_of_the_server_or_of_another() {
        let (orphan, waiting, new) = (t(1, 1), t(2, 2), t(3, 1));
        let tables = ledger(&[waiting], &[Change::Claim(orphan), Change::Defer(waiting)]);
        let reaped = [Change::Withdraw(orphan), Change::Ack(waiting)];
        assert_eq!(respond(node(1), &tables, waiting, false), reaped);
        assert_eq!(claim(node(1), &tables, new), [&reaped[..], &[Change::Claim(new)]].concat());
    }

    #[test]
    fn a_turn_needs_the_ack_of_all_who_live() {
        let (me, own, peers) = (node(1), t(5, 1), BTreeSet::from([node(2), node(3)]));
        let mut tables = ledger(&[], &[Change::Claim(own)]);
        assert_eq!(lock_status(me, &tables, own, &peers, &BTreeSet::new()), LockStatus::Wait(peers.clone()));
        tables.acks.insert((own, node(2)));
        assert_eq!(
            lock_status(me, &tables, own, &peers, &BTreeSet::new()),
            LockStatus::Wait(BTreeSet::from([node(3)]))
        );
        tables.acks.insert((own, node(3)));
        assert_eq!(lock_status(me, &tables, own, &peers, &BTreeSet::new()), LockStatus::Granted(vec![]));
        assert_eq!(lock_status(me, &tables, own, &BTreeSet::new(), &BTreeSet::new()), LockStatus::Granted(vec![]));
    }

    #[test]
    fn a_silent_peer_loses_the_acks_it_had() {
        let (me, silent, theirs, own) = (node(1), BTreeSet::from([node(2)]), t(1, 2), t(2, 1));
        let mut tables = ledger(&[theirs], &[Change::Ack(theirs), Change::Claim(own)]);
        let changes = vec![Change::Overtake(own), Change::Revoke(theirs)];
        assert_eq!(lock_status(me, &tables, own, &silent, &silent), LockStatus::Granted(changes.clone()));
        changes.iter().for_each(|change| tables.apply(me, *change));
        assert!(!is_claim_valid(&tables, theirs) && is_claim_valid(&tables, own));
        // It may not know of this claim yet, so its next one can have a smaller ticket.
        let ignorant = Ticket::of_number(own.number() - 1);
        assert_eq!(respond(me, &tables, ignorant, true), [Change::Defer(ignorant)]);
    }

    #[test]
    fn a_claim_that_was_passed_is_lost() {
        let own = t(1, 1);
        let mut tables = ledger(&[], &[Change::Claim(own)]);
        tables.acks.insert((own, node(2)));
        tables.taken_back.insert((own, node(2)));
        let peers = BTreeSet::from([node(2)]);
        assert_eq!(lock_status(node(1), &tables, own, &peers, &peers), LockStatus::Lost);
        assert_eq!(lock_status(node(1), &Ledger::default(), own, &peers, &peers), LockStatus::Lost);
    }
}
