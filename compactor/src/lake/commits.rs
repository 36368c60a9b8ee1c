//! Hands the compactor's commits to the database, which records them and publishes them in the REST catalog.

use coldfront_core::ident::TableRef;
use coldfront_core::sqlstate;
use coldfront_lake::LakeError;
use coldfront_lake::catalog::{Committer, TableCommit};
use futures::FutureExt;
use futures::future::BoxFuture;
use sqlx::postgres::{PgDatabaseError, PgSeverity};

use super::catalog::CatalogSession;

impl Committer for CatalogSession {
    fn commit<'a>(&'a self, commit: &'a TableCommit) -> BoxFuture<'a, Result<(), LakeError>> {
        async move {
            let what = commit.table.to_string();
            let reference = TableRef::new(commit.table.namespace.join("."), &commit.table.name).to_string();
            // Commits are rare, and an idle session may have been closed meanwhile.
            let mut connection = self.connect().await.map_err(|error| LakeError::Aborted(error.to_string()))?;
            let query = sqlx::query("SELECT coldfront._commit_to_lake($1, $2::jsonb)");
            let query = query.bind(&reference).bind(serde_json::json!(commit).to_string());
            query.execute(&mut connection).await.map_err(|error| classify(&what, &error))?;
            // The program continues from the catalog's state, so a postponed publication ends its work for now.
            let query = sqlx::query("SELECT coldfront._publish_pending($1)").bind(&reference);
            let published = query.execute(&mut connection).await;
            let _ = sqlx::Connection::close(connection).await;
            published.map(drop).map_err(|error| LakeError::InDoubt { what, cause: error.to_string() })
        }
        .boxed()
    }
}

/// An ERROR means that the transaction was rolled back, unless it says that the outcome is unknown.
fn classify(what: &str, error: &sqlx::Error) -> LakeError {
    let reported = error.as_database_error().and_then(|error| error.try_downcast_ref::<PgDatabaseError>());
    match reported.filter(|error| error.severity() == PgSeverity::Error) {
        Some(error) if error.code() == sqlstate::SERIALIZATION_FAILURE => LakeError::Conflict { what: what.to_owned() },
        Some(error) if error.code() != sqlstate::RESOLUTION_UNKNOWN => LakeError::Aborted(error.message().to_owned()),
        _ => LakeError::InDoubt { what: what.to_owned(), cause: error.to_string() },
    }
}
