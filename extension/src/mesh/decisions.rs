//! Functions that run on the loopback connection. Each gets one decision from `coldfront-bakery` and stores its
//! changes.

use std::{
    collections::BTreeSet,
    time::{SystemTime, UNIX_EPOCH},
};

use coldfront_bakery::{self as bakery, Ledger, LockStatus, Node, Ticket, Waiting};
use pgrx::{Spi, pg_extern, spi};
use serde::{Deserialize, Serialize};

use super::{
    ledger::{self, Owner, unreadable},
    this_node::me,
};
use crate::{
    error::{OrRaise, Result},
    pg::{locks, xact},
};

/// The status of a claim, as reported to the waiting backend.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClaimStatus {
    pub state: ClaimState,
    /// The peers that have not acknowledged the claim.
    pub owing: Vec<Peer>,
    /// Whether a claim with an earlier ticket is known.
    pub is_behind: bool,
    /// The error that kept this server from applying a replicated definition of the table.
    pub apply_error: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClaimState {
    Granted,
    Waiting,
    Lost,
}

/// A peer, as one claim sees it.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Peer {
    pub node: i32,
    /// Identifies the connection on which it receives claims, or zero if it has none.
    pub connection: i64,
    /// Whether it is known to be down.
    pub is_gone: bool,
    /// Changes whenever it responds that it is deferring the claim. Zero until then.
    pub heartbeat: i64,
}

/// Blocks other decisions in this database until the transaction ends.
fn lock_decisions() {
    locks::advisory_xact(locks::key_of(&format!("decisions of {}", xact::database_name())));
}

/// The highest ticket that this server has seen.
fn highest() -> Result<Ticket> {
    let seen = Spi::connect_mut(|client| {
        client.update("SELECT last_value FROM coldfront.highest_ticket", Some(1), &[])?.first().get::<i64>(1)
    });
    Ok(Ticket::of_number(seen.map_err(|e| unreadable(&e))?.unwrap_or(0)))
}

fn raise_highest(ticket: Ticket) -> Result<()> {
    if ticket <= highest()? {
        return Ok(());
    }
    let set = "SELECT pg_catalog.setval('coldfront.highest_ticket', $1)";
    Spi::run_with_args(set, &[ticket.number().into()]).map_err(|e| unreadable(&e))
}

fn new_ticket() -> Result<Ticket> {
    let unix_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64);
    let ticket = Ticket::next(me()?, unix_ms, highest()?);
    raise_highest(ticket)?;
    Ok(ticket)
}

fn insert_claim(table: &str, owner: &Owner) -> Result<Ticket> {
    let me = me()?;
    lock_decisions();
    let ticket = new_ticket()?;
    ledger::write(me, table, &bakery::claim(me, &ledger::read(table)?, ticket), owner)?;
    Ok(ticket)
}

/// Returns a ticket higher than any that this server has seen.
#[pg_extern]
fn _new_ticket() -> i64 {
    lock_decisions();
    new_ticket().or_raise().number()
}

/// Makes this server's later tickets higher than `ticket`.
#[pg_extern]
fn _raise_ticket(ticket: i64) {
    lock_decisions();
    raise_highest(Ticket::of_number(ticket)).or_raise();
}

/// Claims a table for a writer that holds its local write lock. `transaction` is the first ticket of the writer's
/// transaction, or zero if it has none yet.
#[pg_extern]
fn _insert_claim(table_ref: &str, transaction: i64, pid: i32) -> i64 {
    let transaction = (transaction != 0).then(|| Ticket::of_number(transaction));
    insert_claim(table_ref, &Owner { transaction, pid }).or_raise().number()
}

fn answer_claim(table: &str, ticket: Ticket) -> Result<()> {
    let me = me()?;
    lock_decisions();
    // Do this before replying, so that no later local claim can get a lower ticket than the one being answered.
    raise_highest(ticket)?;
    let ledger = ledger::read(table)?;
    let has_owner = ledger.claims_of(me).next().is_some() && !locks::try_advisory_xact(locks::key_of(table));
    match bakery::respond(me, &ledger, ticket, has_owner) {
        changes if changes.is_empty() => ledger::send_heartbeat(me, table, ticket),
        changes => ledger::write(me, table, &changes, &Owner { transaction: None, pid: 0 }),
    }
}

/// Handles a new or resent claim from another server.
#[pg_extern]
fn _answer_claim(table_ref: &str, ticket: i64) {
    answer_claim(table_ref, Ticket::of_number(ticket)).or_raise();
}

/// Releases a claim whose transaction has ended or stopped waiting.
#[pg_extern]
fn _release_claim(table_ref: &str, ticket: i64) {
    let release = || {
        let me = me()?;
        lock_decisions();
        let changes = bakery::release(me, &ledger::read(table_ref)?, Ticket::of_number(ticket));
        ledger::write(me, table_ref, &changes, &Owner { transaction: None, pid: 0 })
    };
    release().or_raise();
}

/// Lists the peers whose acknowledgments a claim needs.
fn peers(ticket: Ticket) -> Result<Vec<Peer>> {
    let read = || {
        Spi::connect(|client| {
            let rows = client.select(include_str!("../../sql/query/peers.sql"), None, &[ticket.number().into()])?;
            rows.map(|row| {
                Ok(Peer {
                    node: row.get(1)?.unwrap_or(0),
                    connection: row.get(2)?.unwrap_or(0),
                    is_gone: row.get(3)?.unwrap_or(false),
                    heartbeat: row.get(4)?.unwrap_or(0),
                })
            })
            .collect::<spi::Result<_>>()
        })
    };
    read().map_err(|e| unreadable(&e))
}

fn claim_status(table: &str, ticket: Ticket, silent: &[i32]) -> Result<ClaimStatus> {
    let me = me()?;
    let mut known = peers(ticket)?;
    let peers: BTreeSet<Node> = known.iter().filter_map(|peer| Node::new(peer.node)).collect();
    let gone = known.iter().filter(|peer| peer.is_gone || silent.contains(&peer.node));
    let gone: BTreeSet<Node> = gone.filter_map(|peer| Node::new(peer.node)).collect();
    let mut ledger = ledger::read_snapshot(table)?;
    let mut status = bakery::lock_status(me, &ledger, ticket, &peers, &gone);
    if matches!(&status, LockStatus::Granted(changes) if !changes.is_empty()) {
        lock_decisions();
        ledger = ledger::read(table)?;
        status = bakery::lock_status(me, &ledger, ticket, &peers, &gone);
        if let LockStatus::Granted(changes) = &status {
            ledger::write(me, table, changes, &Owner { transaction: None, pid: 0 })?;
            remember_silent(known.iter().filter(|peer| owes(&ledger, ticket, peer) && silent.contains(&peer.node)))?;
        }
    }
    let state = match status {
        LockStatus::Granted(_) => ClaimState::Granted,
        LockStatus::Wait(_) => ClaimState::Waiting,
        LockStatus::Lost => ClaimState::Lost,
    };
    // Silent peers stay in the list, or the failure detector would begin to wait for them again.
    known.retain(|peer| owes(&ledger, ticket, peer));
    let apply_error = if state == ClaimState::Granted { apply_error(table)? } else { None };
    Ok(ClaimStatus { state, owing: known, is_behind: is_behind(&ledger, ticket), apply_error })
}

fn owes(ledger: &Ledger, ticket: Ticket, peer: &Peer) -> bool {
    Node::new(peer.node).is_some_and(|node| !ledger.acks.contains(&(ticket, node)))
}

/// Returns the table's recorded apply error. This must not touch the relation itself, which the claimant may have
/// locked.
fn apply_error(table: &str) -> Result<Option<String>> {
    let query = "SELECT max(trouble) FROM coldfront.mesh_relations WHERE iceberg_table = $1";
    Spi::get_one_with_args(query, &[table.into()]).map_err(|e| unreadable(&e))
}

fn is_behind(ledger: &Ledger, ticket: Ticket) -> bool {
    ledger.claims.iter().any(|other| *other < ticket)
}

/// Marks unresponsive peers as down until they respond or reconnect, so that other writers need not wait again.
fn remember_silent<'a>(peers: impl Iterator<Item = &'a Peer>) -> Result<()> {
    for peer in peers {
        let statement = include_str!("../../sql/query/remember_silent.sql");
        Spi::run_with_args(statement, &[peer.node.into(), peer.connection.into()]).map_err(|e| unreadable(&e))?;
    }
    Ok(())
}

/// Returns the status of a claim as JSON. `silent` lists the peers whose heartbeats have timed out.
#[pg_extern]
fn _claim_turn(table_ref: &str, ticket: i64, silent: Vec<i32>) -> String {
    let status = claim_status(table_ref, Ticket::of_number(ticket), &silent).or_raise();
    serde_json::to_string(&status).unwrap_or_default()
}

fn resend_claim(ticket: Ticket) -> Result<bool> {
    let ask = include_str!("../../sql/query/ask_again.sql");
    Spi::run_with_args(ask, &[ticket.number().into(), me()?.number().into()]).map_err(|e| unreadable(&e))?;
    let read = || {
        Spi::connect_mut(|client| {
            let mut claims = Vec::new();
            for row in
                client.update("SELECT iceberg_table, ticket, transaction, holds_up FROM coldfront.claims", None, &[])?
            {
                let (Some(table), Some(ticket), Some(transaction)) = (row.get::<String>(1)?, row.get(2)?, row.get(3)?)
                else {
                    continue;
                };
                let holds_up: Vec<i64> = row.get(4)?.unwrap_or_default();
                let holds_up: Vec<Ticket> = holds_up.into_iter().map(Ticket::of_number).collect();
                claims.push((table, Ticket::of_number(ticket), Ticket::of_number(transaction), holds_up));
            }
            Ok::<_, spi::Error>(claims)
        })
    };
    let rows = read().map_err(|e| unreadable(&e))?;
    let own = rows.iter().find(|(_, known, ..)| *known == ticket).map(|(_, _, transaction, _)| *transaction);
    let claims: Vec<Waiting> = rows
        .iter()
        .map(|(table, ticket, transaction, holds_up)| Waiting {
            table,
            ticket: *ticket,
            transaction: *transaction,
            holds_up,
        })
        .collect();
    Ok(own.is_some_and(|own| bakery::is_deadlock_victim(&claims, own)))
}

/// Resends a waiting writer's claim, along with the transactions that it blocks. Returns whether the writer is the
/// victim of a deadlock.
#[pg_extern]
fn _ask_again(ticket: i64) -> bool {
    resend_claim(Ticket::of_number(ticket)).or_raise()
}

/// Whether a granted claim is still valid, meaning that no other claim has overtaken it.
#[pg_extern]
fn _has_turn(table_ref: &str, ticket: i64) -> bool {
    bakery::is_claim_valid(&ledger::read_snapshot(table_ref).or_raise(), Ticket::of_number(ticket))
}

/// Returns the node that issued a ticket.
#[pg_extern(immutable, parallel_safe)]
fn _node_of(ticket: i64) -> i32 {
    Ticket::of_number(ticket).node().map_or(0, Node::number)
}
