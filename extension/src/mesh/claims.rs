//! The writer's side: its claims, the wait for its turn, and the end of its transaction.

use std::{
    cell::RefCell,
    time::{Duration, Instant},
};

use coldfront_bakery::{FailureDetector, Node};
use coldfront_core::{ident::TableRef, quote, sqlstate};
use pgrx::Spi;

use super::{
    decisions::{ClaimState, Standing},
    is_enabled,
    ledger::unreadable,
    loopback,
};
use crate::{
    error::{Error, Result},
    gucs,
    pg::{config, interrupts, privilege},
};

/// How often a waiting writer asks again: whoever owes it an ack may have missed the first time, and has to give a sign of life.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// Longest pause between two looks at the acks.
const LOOK_MAX_MS: i64 = 20;

/// A claim of this transaction.
struct Claim {
    table: TableRef,
    ticket: i64,
    has_turn: bool,
    /// Why this server has not followed a change of the relation.
    trouble: Option<String>,
}

thread_local! {
    /// Claims of the transaction, the oldest first.
    static CLAIMS: RefCell<Vec<Claim>> = const { RefCell::new(Vec::new()) };
}

/// Waits for this transaction's turn at a table among the writers of all servers. It has the table's lock on this one.
pub fn claim(table: &TableRef) -> Result<()> {
    if !is_enabled()? || CLAIMS.with_borrow(|claims| claims.iter().any(|claim| claim.table == *table && claim.has_turn))
    {
        return Ok(());
    }
    let literal = quote::literal(&table.to_string());
    loop {
        // One whose wait was cancelled inside an EXCEPTION block goes on with the ticket that it had.
        let known =
            CLAIMS.with_borrow(|claims| claims.iter().find(|claim| claim.table == *table).map(|claim| claim.ticket));
        let ticket = match known {
            Some(ticket) => ticket,
            None => take_ticket(table, &literal)?,
        };
        if let Some(standing) = wait(table, &literal, ticket)? {
            CLAIMS.with_borrow_mut(|claims| {
                if let Some(claim) = claims.iter_mut().find(|claim| claim.ticket == ticket) {
                    (claim.has_turn, claim.trouble) = (true, standing.trouble);
                }
            });
            return Ok(());
        }
        loopback::value(&format!("SELECT coldfront._release_claim({literal}, {ticket})"))?;
        CLAIMS.with_borrow_mut(|claims| claims.retain(|claim| claim.ticket != ticket));
    }
}

fn take_ticket(table: &TableRef, literal: &str) -> Result<i64> {
    let first = CLAIMS.with_borrow(|claims| claims.first().map_or(0, |claim| claim.ticket));
    let ticket = number(&format!("SELECT coldfront._insert_claim({literal}, {first}, {})", std::process::id()))?;
    CLAIMS
        .with_borrow_mut(|claims| claims.push(Claim { table: table.clone(), ticket, has_turn: false, trouble: None }));
    Ok(ticket)
}

/// None if others went past the claim meanwhile.
fn wait(table: &TableRef, literal: &str, ticket: i64) -> Result<Option<Standing>> {
    let mut detector = FailureDetector::default();
    let (mut asked, mut behind_since, mut pause_ms) = (Instant::now(), None, 1);
    let (mut silent, mut is_in_circle) = (String::new(), false);
    loop {
        let standing = loopback::value(&format!("SELECT coldfront._claim_turn({literal}, {ticket}, '{{{silent}}}')"))?;
        let standing: Standing = serde_json::from_str(&standing.unwrap_or_default()).map_err(|e| Error::Refused {
            sqlstate: sqlstate::INTERNAL,
            message: format!("coldfront: where the claim on {table} stands could not be read"),
            detail: Some(e.to_string()),
            hint: None,
        })?;
        match standing.place {
            ClaimState::Served => return Ok(Some(standing)),
            ClaimState::Lost => return Ok(None),
            ClaimState::Waiting => {}
        }
        let now = Instant::now();
        let signs: Vec<_> = standing.signs.iter().filter_map(|(node, sign)| Some((Node::new(*node)?, *sign))).collect();
        let found = detector.silent(&signs, now, gucs::peer_alive_window());
        let found = found.iter().map(|node| node.number().to_string()).collect::<Vec<_>>().join(",");
        let has_news = found != silent;
        silent = found;
        behind_since = standing.is_behind.then(|| behind_since.unwrap_or(now));
        if behind_since.is_some_and(|since| config::lock_timeout().is_some_and(|limit| now - since >= limit)) {
            return Err(Error::value("55P03", "canceling statement due to lock timeout"));
        }
        if now - asked >= ASK_AGAIN {
            asked = now;
            // A claim that is gone may still be known here: a circle that lasts is one.
            let was_in_circle = is_in_circle;
            is_in_circle = number(&format!("SELECT coldfront._ask_again({ticket})::int"))? != 0;
            if is_in_circle && was_in_circle {
                return Err(deadlock(table));
            }
        }
        if !has_news {
            interrupts::wait_for_claim(pause_ms);
        }
        interrupts::serve();
        pause_ms = (pause_ms * 3 / 2 + 1).min(LOOK_MAX_MS);
    }
}

/// Whoever has the table's turn knows of all changes to its relation, as their news precede the acks. Refuses if this server
/// could not follow one: a statement would miss new columns and constraints.
pub fn assert_definition_applied(table: &TableRef, relation: &str) -> Result<()> {
    let trouble = CLAIMS.with_borrow(|claims| {
        claims.iter().find(|claim| claim.table == *table).and_then(|claim| claim.trouble.clone())
    });
    let Some(trouble) = trouble else { return Ok(()) };
    let is_behind = privilege::as_bootstrap_superuser(|| {
        Spi::get_one_with_args::<bool>("SELECT coldfront._is_behind_news($1)", &[table.to_string().into()])
    });
    if !is_behind.map_err(|e| unreadable(&e))?.unwrap_or(false) {
        return Ok(());
    }
    Err(Error::Refused {
        sqlstate: sqlstate::SERIALIZATION_FAILURE,
        message: format!("coldfront: {relation} was changed on another server, and this one has not followed yet"),
        detail: Some(trouble),
        hint: Some("Retry the transaction. If it goes on, SELECT * FROM coldfront.check().".into()),
    })
}

fn number(sql: &str) -> Result<i64> {
    Ok(loopback::value(sql)?.and_then(|number| number.parse().ok()).unwrap_or(0))
}

fn deadlock(table: &TableRef) -> Error {
    Error::Refused {
        sqlstate: "40P01",
        message: "deadlock detected".into(),
        detail: Some(format!("The transaction waits for its turn at {table}, and another server's for this one.")),
        hint: Some("Write the tables in the same order in all transactions. Retry the transaction.".into()),
    }
}

/// Before the lake commits: refuses if this server was taken for dead meanwhile, and others went on.
pub fn assert_claims() -> Result<()> {
    let claims: Vec<_> =
        CLAIMS.with_borrow(|claims| claims.iter().map(|claim| (claim.table.clone(), claim.ticket)).collect());
    for (table, ticket) in claims {
        let literal = quote::literal(&table.to_string());
        if number(&format!("SELECT coldfront._has_turn({literal}, {ticket})::int"))? == 0 {
            return Err(Error::Refused {
                sqlstate: sqlstate::SERIALIZATION_FAILURE,
                message: format!("coldfront: this transaction lost its turn at {}.{}", table.namespace, table.name),
                detail: Some(
                    "Another server heard nothing of this one for coldfront.peer_alive_window_ms, and went on.".into(),
                ),
                hint: Some("Retry the transaction.".into()),
            });
        }
    }
    Ok(())
}

pub fn has_claims() -> bool {
    CLAIMS.with_borrow(|claims| !claims.is_empty())
}

/// The transaction has ended, and its locks on this server are still held. Cannot fail: what is left is removed by whoever
/// comes next.
pub fn release() {
    let claims = CLAIMS.take();
    if claims.is_empty() {
        return;
    }
    let calls: Vec<String> = claims
        .iter()
        .map(|claim| format!("CALL coldfront._release({}, {})", quote::literal(&claim.table.to_string()), claim.ticket))
        .collect();
    loopback::post(&calls.join(";"));
}
