//! Maps between the ledger of `coldfront-bakery` and the tables `claims`, `claim_acks` and `deferred_acks`.

use coldfront_bakery::{Change, Ledger, Node, Ticket};
use pgrx::spi::{self, Spi, SpiClient};

use crate::error::{Error, Result};

/// The transaction and backend that a claim belongs to.
pub struct Owner {
    /// The transaction's first ticket, or `None` if this claim is its first.
    pub transaction: Option<Ticket>,
    pub pid: i32,
}

const READ: &str = include_str!("../../sql/query/ledger.sql");

/// Reads the ledger with the statement's snapshot, without assigning a transaction ID.
pub fn read_snapshot(table: &str) -> Result<Ledger> {
    Spi::connect(|client| collect(client.select(READ, None, &[table.into()])?)).map_err(|e| unreadable(&e))
}

/// Reads the ledger with a new snapshot, which includes whatever committed while the statement waited.
pub fn read(table: &str) -> Result<Ledger> {
    Spi::connect_mut(|client| collect(client.update(READ, None, &[table.into()])?)).map_err(|e| unreadable(&e))
}

fn collect(rows: spi::SpiTupleTable) -> spi::Result<Ledger> {
    let mut ledger = Ledger::default();
    for row in rows {
        let (Some(kind), Some(ticket)) = (row.get::<String>(1)?, row.get::<i64>(2)?) else { continue };
        let ticket = Ticket::of_number(ticket);
        let by = Node::new(row.get::<i32>(3)?.unwrap_or(0));
        match (kind.as_str(), by) {
            ("claim", _) => drop(ledger.claims.insert(ticket)),
            ("ahead", _) => drop((ledger.claims.insert(ticket), ledger.ahead.insert(ticket))),
            ("deferred", _) => drop(ledger.deferred.insert(ticket)),
            ("ack", Some(by)) => drop(ledger.acks.insert((ticket, by))),
            ("taken back", Some(by)) => drop(ledger.taken_back.insert((ticket, by))),
            _ => {}
        }
    }
    Ok(ledger)
}

/// Stores the changes that result from a decision of node `me`.
pub fn write(me: Node, table: &str, changes: &[Change], owner: &Owner) -> Result<()> {
    Spi::connect_mut(|client| changes.iter().try_for_each(|change| write_one(client, me, table, *change, owner)))
        .map_err(|e| unreadable(&e))
}

fn write_one(client: &mut SpiClient, me: Node, table: &str, change: Change, owner: &Owner) -> spi::Result<()> {
    let mut run = |sql: &str, ticket: Ticket| {
        client.update(sql, None, &[table.into(), ticket.number().into(), me.number().into()]).map(drop)
    };
    match change {
        Change::Claim(ticket) => {
            let transaction = owner.transaction.unwrap_or(ticket).number();
            let sql = include_str!("../../sql/query/claim_insert.sql");
            let arguments =
                [table.into(), ticket.number().into(), me.number().into(), transaction.into(), owner.pid.into()];
            client.update(sql, None, &arguments).map(drop)
        }
        Change::Withdraw(ticket) => {
            run("DELETE FROM coldfront.claims WHERE iceberg_table = $1 AND ticket = $2 AND node = $3", ticket)?;
            // Delete older acknowledgements too, because one can arrive after its claim was withdrawn.
            run(include_str!("../../sql/query/claim_acks_over.sql"), ticket)
        }
        Change::Ack(ticket) => {
            run("INSERT INTO coldfront.claim_acks (iceberg_table, ticket, node) VALUES ($1, $2, $3)", ticket)?;
            run("DELETE FROM coldfront.deferred_acks WHERE iceberg_table = $1 AND ticket = $2 AND $3 > 0", ticket)
        }
        Change::Defer(ticket) => {
            run("INSERT INTO coldfront.deferred_acks (iceberg_table, ticket) SELECT $1, $2 WHERE $3 > 0", ticket)
        }
        Change::Revoke(ticket) => run(
            "INSERT INTO coldfront.claim_acks (iceberg_table, ticket, node, is_taken_back) VALUES ($1, $2, $3, true)",
            ticket,
        ),
        Change::Overtake(ticket) => run(
            "UPDATE coldfront.claims SET is_ahead = true WHERE iceberg_table = $1 AND ticket = $2 AND node = $3",
            ticket,
        ),
    }
}

/// Tells another server that its claim is still being deferred.
pub fn send_heartbeat(me: Node, table: &str, ticket: Ticket) -> Result<()> {
    let arguments = [table.into(), ticket.number().into(), me.number().into()];
    Spi::run_with_args(include_str!("../../sql/query/heartbeat.sql"), &arguments).map_err(|e| unreadable(&e))
}

pub fn unreadable(cause: &spi::Error) -> Error {
    Error::Refused {
        sqlstate: coldfront_core::sqlstate::INTERNAL,
        message: "coldfront: could not read or write the claims of this server".into(),
        detail: Some(cause.to_string()),
        hint: Some("The library and the extension's SQL may be of different versions.".into()),
    }
}
