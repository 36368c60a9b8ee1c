//! Detects deadlocks that span several servers. PostgreSQL detects those within one server.

use std::collections::BTreeSet;

use crate::Ticket;

/// A claim with the wait state of its transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiting<'a> {
    pub table: &'a str,
    pub ticket: Ticket,
    /// The transaction's first ticket, which identifies it.
    pub transaction: Ticket,
    /// The transactions on the same server that wait for any lock held by this one.
    pub holds_up: &'a [Ticket],
}

/// Whether a transaction that waits for a claim is deadlocked and must abort. The victim is the youngest of those that
/// wait for a claim, because a transaction blocked on a local lock cannot run this check.
pub fn is_deadlock_victim(claims: &[Waiting], transaction: Ticket) -> bool {
    let waits_for = |waiting: Ticket| -> BTreeSet<Ticket> {
        let locally: BTreeSet<Ticket> =
            claims.iter().filter(|claim| claim.holds_up.contains(&waiting)).map(|claim| claim.transaction).collect();
        if !locally.is_empty() {
            return locally;
        }
        let own = claims.iter().filter(|claim| claim.transaction == waiting);
        own.flat_map(|own| claims.iter().filter(move |other| other.table == own.table && other.ticket < own.ticket))
            .map(|other| other.transaction)
            .filter(|other| *other != waiting)
            .collect()
    };
    let can_check = |other: Ticket| !claims.iter().any(|claim| claim.holds_up.contains(&other));
    let (mut seen, mut next) = (BTreeSet::new(), vec![transaction]);
    while let Some(one) = next.pop() {
        for other in waits_for(one) {
            if other == transaction {
                return true;
            }
            let is_older = other < transaction || !can_check(other);
            if is_older && seen.insert(other) {
                next.push(other);
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn t(number: i64) -> Ticket {
        Ticket::of_number(number)
    }

    fn claim<'a>(table: &'a str, ticket: i64, transaction: i64, holds_up: &'a [Ticket]) -> Waiting<'a> {
        Waiting { table, ticket: t(ticket), transaction: t(transaction), holds_up }
    }

    #[test]
    fn the_youngest_of_a_cycle_gives_way() {
        // 1 has a and wants b, 2 has b and wants a.
        let claims = [claim("a", 1, 1, &[]), claim("b", 2, 2, &[]), claim("b", 3, 1, &[]), claim("a", 4, 2, &[])];
        assert!(is_deadlock_victim(&claims, t(2)));
        assert!(!is_deadlock_victim(&claims, t(1)));
    }

    #[test]
    fn a_queue_is_no_cycle() {
        let claims = [claim("a", 1, 1, &[]), claim("a", 2, 2, &[]), claim("a", 3, 3, &[]), claim("b", 4, 1, &[])];
        assert!([1, 2, 3].into_iter().all(|one| !is_deadlock_victim(&claims, t(one))));
    }

    #[test]
    fn a_cycle_may_go_through_the_locks_of_servers() {
        // 5 has a and waits for a lock of 2, which wants b; 3 has b and wants a.
        let locked = [t(5)];
        let claims = [claim("a", 5, 5, &[]), claim("b", 3, 3, &[]), claim("b", 6, 2, &locked), claim("a", 7, 3, &[])];
        assert!(is_deadlock_victim(&claims, t(3)));
        assert!(!is_deadlock_victim(&claims, t(2)));
    }

    #[test]
    fn who_waits_behind_a_cycle_stays() {
        let claims = [
            claim("a", 1, 1, &[]),
            claim("b", 2, 2, &[]),
            claim("b", 3, 1, &[]),
            claim("a", 4, 2, &[]),
            claim("a", 9, 9, &[]),
        ];
        assert!(!is_deadlock_victim(&claims, t(9)));
    }
}
