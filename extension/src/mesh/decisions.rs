//! Functions that run on the loopback: each asks the crate for one decision and writes its changes.

use std::{
    collections::BTreeSet,
    time::{SystemTime, UNIX_EPOCH},
};

use coldfront_bakery::{self as bakery, Ledger, Node, Ticket, Turn, Waiting};
use pgrx::{Spi, pg_extern, spi};
use serde::{Deserialize, Serialize};

use super::{
    ledger::{self, Owner, unreadable},
    me,
};
use crate::{
    error::{OrRaise, Result},
    pg::{locks, xact},
};

/// Where a claim stands, as the waiting backend hears it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Standing {
    pub place: ClaimState,
    /// The last sign of life of each peer that owes an ack.
    pub signs: Vec<(i32, i64)>,
    /// Whether a claim is known that comes first.
    pub is_behind: bool,
    /// Why this server has not followed a change of the relation.
    pub trouble: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClaimState {
    Served,
    Waiting,
    Lost,
}

/// Keeps other decisions of this database out until the transaction ends.
fn alone() {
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
    alone();
    let ticket = new_ticket()?;
    ledger::write(me, table, &bakery::claim(me, &ledger::read(table)?, ticket), owner)?;
    Ok(ticket)
}

/// A number above all that this server has seen of any server.
#[pg_extern]
fn _new_ticket() -> i64 {
    alone();
    new_ticket().or_raise().number()
}

/// A writer with the table's lock on this server claims the table. `transaction` is the first ticket of its transaction, zero
/// for none.
#[pg_extern]
fn _insert_claim(table_ref: &str, transaction: i64, pid: i32) -> i64 {
    let transaction = (transaction != 0).then(|| Ticket::of_number(transaction));
    insert_claim(table_ref, &Owner { transaction, pid }).or_raise().number()
}

fn answer_claim(table: &str, ticket: Ticket) -> Result<()> {
    let me = me()?;
    alone();
    // Before the answer: no later claim of this server may come before the one that is answered.
    raise_highest(ticket)?;
    let ledger = ledger::read(table)?;
    let has_owner = ledger.claims_of(me).next().is_some() && !locks::try_advisory_xact(locks::key_of(table));
    ledger::write(me, table, &bakery::answer(me, &ledger, ticket, has_owner), &Owner { transaction: None, pid: 0 })
}

/// A claim of another server has arrived, or asks again.
#[pg_extern]
fn _answer_claim(table_ref: &str, ticket: i64) {
    answer_claim(table_ref, Ticket::of_number(ticket)).or_raise();
}

/// Transactions have ended, or wait no longer.
#[pg_extern]
fn _release_claim(table_ref: &str, ticket: i64) {
    let release = || {
        let me = me()?;
        alone();
        let changes = bakery::release(me, &ledger::read(table_ref)?, Ticket::of_number(ticket));
        ledger::write(me, table_ref, &changes, &Owner { transaction: None, pid: 0 })
    };
    release().or_raise();
}

/// The peers that hear of this server's claims: number, last sign of life, and whether it is known to be gone.
fn peers() -> Result<Vec<(Node, i64, bool)>> {
    let read = || {
        Spi::connect(|client| {
            let mut peers = Vec::new();
            for row in client.select(include_str!("../../sql/query/peers.sql"), None, &[])? {
                if let Some(node) = row.get::<i32>(1)?.and_then(Node::new) {
                    peers.push((node, row.get::<i64>(2)?.unwrap_or(0), row.get::<bool>(3)?.unwrap_or(false)));
                }
            }
            Ok::<_, spi::Error>(peers)
        })
    };
    read().map_err(|e| unreadable(&e))
}

fn claim_turn(table: &str, ticket: Ticket, silent: &[i32]) -> Result<Standing> {
    let me = me()?;
    let known = peers()?;
    let peers: BTreeSet<Node> = known.iter().map(|(node, ..)| *node).collect();
    let gone = known.iter().filter(|(node, _, is_gone)| *is_gone || silent.contains(&node.number()));
    let gone: BTreeSet<Node> = gone.map(|(node, ..)| *node).collect();
    let mut ledger = ledger::glance(table)?;
    let mut turn = bakery::turn(me, &ledger, ticket, &peers, &gone);
    if matches!(&turn, Turn::Yours(changes) if !changes.is_empty()) {
        alone();
        ledger = ledger::read(table)?;
        turn = bakery::turn(me, &ledger, ticket, &peers, &gone);
        if let Turn::Yours(changes) = &turn {
            ledger::write(me, table, changes, &Owner { transaction: None, pid: 0 })?;
            remember_silent(known.iter().filter(|(node, ..)| silent.contains(&node.number())))?;
        }
    }
    let (place, owing) = match turn {
        Turn::Yours(_) => (ClaimState::Served, BTreeSet::new()),
        Turn::Wait(owing) => (ClaimState::Waiting, owing),
        Turn::Lost => (ClaimState::Lost, BTreeSet::new()),
    };
    let signs = known.iter().filter(|(node, ..)| owing.contains(node)).map(|(node, sign, _)| (node.number(), *sign));
    let trouble = if place == ClaimState::Served { trouble(table)? } else { None };
    Ok(Standing { place, signs: signs.collect(), is_behind: is_behind(&ledger, ticket), trouble })
}

/// No more than this may be asked here: whoever claims may have locked the relation.
fn trouble(table: &str) -> Result<Option<String>> {
    let query = "SELECT max(trouble) FROM coldfront.mesh_relations WHERE iceberg_table = $1";
    Spi::get_one_with_args(query, &[table.into()]).map_err(|e| unreadable(&e))
}

fn is_behind(ledger: &Ledger, ticket: Ticket) -> bool {
    ledger.claims.iter().any(|other| *other < ticket)
}

/// Others need not find out again that a peer does not answer: not before it gives another sign.
fn remember_silent<'a>(peers: impl Iterator<Item = &'a (Node, i64, bool)>) -> Result<()> {
    for (node, sign, _) in peers {
        let statement = include_str!("../../sql/query/remember_silent.sql");
        Spi::run_with_args(statement, &[node.number().into(), (*sign).into()]).map_err(|e| unreadable(&e))?;
    }
    Ok(())
}

/// Where a claim stands, as JSON; `silent` are peers that have given no sign of life for too long.
#[pg_extern]
fn _claim_turn(table_ref: &str, ticket: i64, silent: Vec<i32>) -> String {
    let standing = claim_turn(table_ref, Ticket::of_number(ticket), &silent).or_raise();
    serde_json::to_string(&standing).unwrap_or_default()
}

fn ask_again(ticket: Ticket) -> Result<bool> {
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
    Ok(own.is_some_and(|own| bakery::must_give_way(&claims, own)))
}

/// A writer that waits asks its peers again, and tells them whom it holds up meanwhile. Returns whether it is the one to give way
/// in a deadlock.
#[pg_extern]
fn _ask_again(ticket: i64) -> bool {
    ask_again(Ticket::of_number(ticket)).or_raise()
}

/// Whether nobody has gone past a claim that had its turn.
#[pg_extern]
fn _has_turn(table_ref: &str, ticket: i64) -> bool {
    bakery::has_turn(&ledger::glance(table_ref).or_raise(), Ticket::of_number(ticket))
}

/// The server that gave a ticket out.
#[pg_extern(immutable, parallel_safe)]
fn _node_of(ticket: i64) -> i32 {
    Ticket::of_number(ticket).node().map_or(0, Node::number)
}
