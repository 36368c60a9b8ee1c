//! Keeps the extension's own tables out of publications of all tables and out of subscriptions, and warns of
//! publications whose subscribers need a relation that the user did not create.

use coldfront_core::sqlstate;
use pgrx::{
    PgLogLevel, PgSqlErrorCode, Spi, pg_guard,
    pg_sys::{self, NodeTag as Tag, panic::ErrorReport},
};

use crate::{
    catalog::own_tables::{self, MESH_PUBLICATIONS},
    delta::bulk::consumers,
    error::{Error, OrRaise},
    pg::{
        catalog, config, functions, node, privilege, process, replication,
        tree::{Tree, Walk},
        xact,
    },
};

/// The object that a statement creates or changes.
pub enum Subject {
    Publication(String),
    Subscription(String),
}

pub fn before(statement: Tree) -> Option<Subject> {
    let publication = |name| Some(Subject::Publication(name));
    let subscription = |name| Some(Subject::Subscription(name));
    let subject = match statement.tag() {
        Tag::T_CreatePublicationStmt => publication(statement.expect_kind::<pg_sys::CreatePublicationStmt>().pubname()),
        Tag::T_AlterPublicationStmt => publication(statement.expect_kind::<pg_sys::AlterPublicationStmt>().pubname()),
        Tag::T_CreateSubscriptionStmt => {
            subscription(statement.expect_kind::<pg_sys::CreateSubscriptionStmt>().subname())
        }
        Tag::T_AlterSubscriptionStmt => {
            subscription(statement.expect_kind::<pg_sys::AlterSubscriptionStmt>().subname())
        }
        // A table is also published through its parent or its schema.
        Tag::T_AlterTableStmt | Tag::T_AlterObjectSchemaStmt => None,
        _ => return None,
    };
    consumers::before_publishing().or_raise();
    subject
}

impl Subject {
    /// Runs after the statement.
    pub fn complete(&self) {
        xact::see_last_command();
        match self {
            Self::Subscription(name) => unsubscribe_own_tables(name),
            Self::Publication(_) if process::is_creating_extension() => {}
            Self::Publication(name) => warn_of_publication(name),
        }
    }
}

fn failed(cause: pgrx::spi::Error) -> Error {
    Error::value(sqlstate::INTERNAL, format!("coldfront: could not examine logical replication: {cause}"))
}

fn warn_of_publication(name: &str) {
    privilege::as_bootstrap_superuser(|| {
        let arguments = [pg_sys::NAMEOID, pg_sys::REGCLASSOID];
        if functions::of_extension(c"_warn_of_publications", &arguments).is_some() {
            let query = "SELECT coldfront._warn_of_publications($1::pg_catalog.name, NULL)";
            Spi::run_with_args(query, &[name.into()]).map_err(failed).or_raise();
        }
    });
}

/// Removes the extension's tables from a subscription that does not belong to a mesh. PostgreSQL then neither copies
/// them nor applies their changes.
pub fn unsubscribe_own_tables(name: &str) {
    if !catalog::has_schema("coldfront_cold") {
        return;
    }
    let read = || {
        Spi::connect(|client| {
            let arguments = [name.into(), MESH_PUBLICATIONS.to_vec().into()];
            let rows = client.select(include_str!("../../sql/query/subscribed_tables.sql"), None, &arguments)?;
            rows.map(|row| Ok(row.get(1)?.zip(row.get(2)?).zip(row.get(3)?))).collect::<pgrx::spi::Result<Vec<_>>>()
        })
    };
    let tables = xact::with_snapshot(|| config::with_safe_search_path(read));
    let (mut removed, mut slots) = (Vec::new(), Vec::new());
    for ((subscription, table), is_copying) in tables.map_err(failed).or_raise().into_iter().flatten() {
        if own_tables::is_own(table) {
            replication::unsubscribe(subscription, table);
            removed.push(catalog::qualified_name(table));
            if is_copying {
                slots.push(replication::slot_for_copy(subscription, table));
            }
        }
    }
    if removed.is_empty() {
        return;
    }
    let message = format!("coldfront: subscription \"{name}\" ignores the internal tables of ColdFront");
    let hint = match slots.is_empty() {
        true => "Publish only your own tables, or update the extension on the publisher.".into(),
        false => format!("On the publisher, drop these replication slots if they exist: {}.", slots.join(", ")),
    };
    ErrorReport::new(PgSqlErrorCode::ERRCODE_WARNING, message, "unsubscribe_own_tables")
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
