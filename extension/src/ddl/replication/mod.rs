//! Keeps the extension's own tables out of publications of all tables and out of subscriptions, and the tables of a mesh
//! out of subscriptions between its members. It also refuses or warns of publications whose subscribers need a relation
//! that the user did not create.

pub mod reassign_owned;
pub mod spock;

use coldfront_core::sqlstate;
use pgrx::{
    PgLogLevel, PgSqlErrorCode, Spi, pg_guard,
    pg_sys::{self, NodeTag as Tag, panic::ErrorReport},
    spi::SpiHeapTupleData,
};

use super::restore_session;
use crate::{
    catalog::{
        installation,
        own_tables::{self, MESH_PUBLICATIONS},
        registry,
    },
    error::{Error, OrRaise},
    mesh,
    pg::{
        catalog, config, functions, node, privilege, process,
        remote::{Failure, Remote},
        replication,
        tree::{Tree, Walk},
        xact,
    },
};

/// The object that a statement creates or changes.
pub enum Subject {
    /// With the faults that it had before, which may take several statements to correct.
    Publication(String, Vec<String>),
    Subscription(String),
}

pub fn before(statement: Tree) -> Option<Subject> {
    let publication = |name: String| {
        let faults = publication_faults(&name);
        Some(Subject::Publication(name, faults))
    };
    let subscription = |name| Some(Subject::Subscription(name));
    match statement.tag() {
        Tag::T_CreatePublicationStmt => publication(statement.expect_kind::<pg_sys::CreatePublicationStmt>().pubname()),
        Tag::T_AlterPublicationStmt => publication(statement.expect_kind::<pg_sys::AlterPublicationStmt>().pubname()),
        Tag::T_CreateSubscriptionStmt => {
            subscription(statement.expect_kind::<pg_sys::CreateSubscriptionStmt>().subname())
        }
        Tag::T_AlterSubscriptionStmt => {
            subscription(statement.expect_kind::<pg_sys::AlterSubscriptionStmt>().subname())
        }
        _ => None,
    }
}

impl Subject {
    /// Runs after the statement.
    pub fn complete(&self) {
        xact::see_last_command();
        match self {
            Self::Subscription(name) => restrict_subscription(name),
            Self::Publication(name, faults) => check_publication(name, faults),
        }
    }
}

fn failed(cause: pgrx::spi::Error) -> Error {
    Error::value(sqlstate::INTERNAL, format!("coldfront: could not examine logical replication: {cause}"))
}

fn can_check_publications() -> bool {
    !process::is_creating_extension()
        && functions::of_extension(c"_check_publication", &[pg_sys::NAMEOID, pg_sys::TEXTARRAYOID]).is_some()
}

fn publication_faults(name: &str) -> Vec<String> {
    const QUERY: &str = "SELECT ARRAY(SELECT problem FROM coldfront._split_publications($1::pg_catalog.name, NULL))";
    let read = || can_check_publications().then(|| Spi::get_one_with_args(QUERY, &[name.into()])).transpose();
    privilege::as_bootstrap_superuser(read).map_err(failed).or_raise().flatten().unwrap_or_default()
}

fn check_publication(name: &str, known: &[String]) {
    // A dump must be restored as it is, also by an owner. A role that only pretends to restore one gains no privilege.
    let known = (!restore_session::is_restoring_as_any_role()).then(|| known.to_vec());
    privilege::as_bootstrap_superuser(|| {
        if can_check_publications() {
            let query = "SELECT coldfront._check_publication($1::pg_catalog.name, $2)";
            Spi::run_with_args(query, &[name.into(), known.into()]).map_err(failed).or_raise();
        }
    });
}

/// A table that a subscription writes to.
struct Subscribed {
    subscription: pg_sys::Oid,
    table: pg_sys::Oid,
    is_copying: bool,
}

impl Subscribed {
    fn read(row: &SpiHeapTupleData) -> pgrx::spi::Result<Option<Self>> {
        let found = row.get(1)?.zip(row.get(2)?).zip(row.get(3)?);
        Ok(found.map(|((subscription, table), is_copying)| Self { subscription, table, is_copying }))
    }
}

/// Removes the tables from a subscription to which it must not write. PostgreSQL then neither copies them nor applies
/// their changes.
pub fn restrict_subscription(name: &str) {
    if !registry::exists() {
        return;
    }
    let hint = "Publish only your own tables, or update the extension on the publisher.";
    unsubscribe(name, &own_tables_in(name), "the internal tables of ColdFront", hint);
    // The links of a mesh must keep working until the extension has been updated.
    if mesh::is_member() && installation::is_current() {
        let hint = "The mesh shares their rows already. Publish only heap tables to another member.";
        unsubscribe(name, &tables_shared_with_publisher(name), "the tables that its publisher shares in a mesh", hint);
    }
}

/// The subscriptions of a mesh have none.
fn own_tables_in(name: &str) -> Vec<Subscribed> {
    let read = || {
        Spi::connect(|client| {
            let arguments = [name.into(), MESH_PUBLICATIONS.to_vec().into()];
            let rows = client.select(include_str!("../../../sql/query/subscribed_tables.sql"), None, &arguments)?;
            rows.map(|row| Subscribed::read(&row)).collect::<pgrx::spi::Result<Vec<_>>>()
        })
    };
    let tables = xact::with_snapshot(|| config::with_safe_search_path(read)).map_err(failed).or_raise();
    tables.into_iter().flatten().filter(|subscribed| own_tables::is_own(subscribed.table)).collect()
}

/// Returns the subscribed tables that are the very Iceberg tables of the publisher, where each row would be stored twice.
///
/// A statement asks only about the tables that it has added, because one such as `DISABLE` must work without the publisher.
fn tables_shared_with_publisher(name: &str) -> Vec<Subscribed> {
    let read = || {
        Spi::connect(|client| {
            let arguments = [name.into(), (!xact::is_subscription_worker()).into()];
            let rows =
                client.select(include_str!("../../../sql/query/subscribed_shared_tables.sql"), None, &arguments)?;
            rows.map(|row| {
                let publisher: Option<(String, bool)> = row.get(5)?.zip(row.get(6)?);
                Ok(Subscribed::read(&row)?.zip(row.get::<String>(4)?).zip(publisher))
            })
            .collect::<pgrx::spi::Result<Vec<_>>>()
        })
    };
    let tables = xact::with_snapshot(|| privilege::as_bootstrap_superuser(read)).map_err(failed).or_raise();
    let Some((_, (dsn, needs_password))) = tables.iter().flatten().next() else { return Vec::new() };
    let shared = shared_by(dsn, *needs_password).unwrap_or_else(|failure| {
        let message =
            format!("coldfront: could not ask the publisher of subscription \"{name}\" which tables it shares");
        let hint = "Check that the publisher is reachable.".to_owned();
        Error::Refused { sqlstate: "08006", message, detail: Some(failure.message), hint: Some(hint) }.raise()
    });
    tables.into_iter().flatten().filter(|((_, uuid), _)| shared.contains(uuid)).map(|((table, _), _)| table).collect()
}

/// Returns the UUIDs of the Iceberg tables that a server shares in a mesh.
fn shared_by(dsn: &str, needs_password: bool) -> Result<Vec<String>, Failure> {
    let mut publisher = Remote::connect_for(dsn, needs_password, "coldfront_mesh")?;
    let publications = publisher.rows("SELECT pubname::pg_catalog.text FROM pg_catalog.pg_publication", 1)?;
    if !publications.into_iter().flatten().flatten().any(|name| name == MESH_PUBLICATIONS[0]) {
        return Ok(Vec::new());
    }
    let uuids = publisher.rows("SELECT table_uuid::pg_catalog.text FROM coldfront.tiered_views", 1)?;
    Ok(uuids.into_iter().flatten().flatten().collect())
}

fn unsubscribe(name: &str, tables: &[Subscribed], what: &str, hint: &str) {
    if tables.is_empty() {
        return;
    }
    tables.iter().for_each(|it| replication::unsubscribe(it.subscription, it.table));
    let removed: Vec<_> = tables.iter().map(|it| catalog::qualified_name(it.table)).collect();
    let copying = tables.iter().filter(|it| it.is_copying);
    let slots: Vec<_> = copying.map(|it| replication::slot_for_copy(it.subscription, it.table)).collect();
    let hint = match slots.is_empty() {
        true => hint.into(),
        false => format!("On the publisher, drop these replication slots if they exist: {}.", slots.join(", ")),
    };
    let message = format!("coldfront: subscription \"{name}\" ignores {what}");
    ErrorReport::new(PgSqlErrorCode::ERRCODE_WARNING, message, "unsubscribe")
        .set_detail(format!("Its publications include {}.", removed.join(", ")))
        .set_hint(hint)
        .report(PgLogLevel::WARNING);
}

/// A cheap test of whether a query may call a function that returns rows.
pub fn may_list_tables(query: Tree<pg_sys::Query>) -> bool {
    query.has_target_srfs()
        || query.has_sub_links()
        || !query.cte_list().is_empty()
        || query.rtable().iter().any(|entry| {
            entry.rtekind() == pg_sys::RTEKind::RTE_FUNCTION
                || entry.rtekind() == pg_sys::RTEKind::RTE_SUBQUERY && entry.subquery().is_some_and(may_list_tables)
        })
}

/// Replaces `pg_get_publication_tables()`, from which subscribers and the view `pg_publication_tables` learn the tables of
/// a publication, with a function that omits those which logical decoding hides.
#[pg_guard]
pub extern "C-unwind" fn omit_own_tables(query: Tree<pg_sys::Query>) {
    query.walk(|found, _| {
        if let Some(call) = found.downcast::<pg_sys::FuncExpr>()
            && call.funcid().to_u32() == pg_sys::F_PG_GET_PUBLICATION_TABLES
            && let Some(function) = functions::of_extension(c"_publication_tables", &[pg_sys::TEXTARRAYOID])
        {
            // SAFETY: both functions have the same arguments and columns.
            unsafe { (*call.as_ptr()).funcid = function };
        }
        node::Step::Into
    });
}
