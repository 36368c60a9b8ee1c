//! `auto` performs the tasks that `coldfront._due_maintenance()` lists. The server's maintenance worker starts it.

use std::process::ExitCode;

use coldfront_program::error::EXIT_FAILED;

use crate::cli::{PolicyArgs, Task};
use crate::db::During;
use crate::error::Result;
use crate::run::Session;
use crate::settings::Settings;

const DUE: &str = "SELECT iceberg_table, tasks, version FROM coldfront._due_maintenance()";

/// The failure of a task is recorded in the database, and is not an error of this command.
pub async fn run(settings: &Settings) -> Result<()> {
    let mut session = Session::open(settings).await?;
    let due: Vec<(String, Vec<String>, String)> =
        sqlx::query_as(DUE).fetch_all(&mut session.connection).await.during("looking for due maintenance")?;
    let args = PolicyArgs { is_automatic: true, ..PolicyArgs::default() };
    for (reference, names, version) in due {
        // The table may have been dropped or reconfigured while the previous one was processed.
        let relations = session.relations().await?;
        let Some(relation) = relations.iter().find(|relation| relation.reference == reference && relation.enabled)
        else {
            continue;
        };
        let tasks: Vec<Task> =
            Task::ALL.into_iter().filter(|task| names.iter().any(|name| name == task.name())).collect();
        if session.table(relation, &tasks, &args, false).await? && tasks.contains(&Task::Compact) {
            let note = sqlx::query("SELECT coldfront._note_compacted($1, $2)").bind(&reference).bind(&version);
            note.execute(&mut session.connection).await.during(format!("recording the run over {relation}"))?;
        }
    }
    Ok(())
}

/// Performs the task `offload` on the tables whose policy has changed since its last run.
pub async fn offload(settings: &Settings) -> Result<ExitCode> {
    let mut session = Session::open(settings).await?;
    let query =
        sqlx::query_scalar("SELECT coldfront._tables_to_offload(NULL)").fetch_all(&mut session.connection).await;
    let (due, mut has_failed): (Vec<String>, _) = (query.during("looking for changed policies")?, false);
    for relation in session.relations().await?.iter().filter(|relation| due.contains(&relation.reference)) {
        has_failed |= !session.table(relation, &[Task::Offload], &PolicyArgs::default(), false).await?;
    }
    Ok(if has_failed { ExitCode::from(EXIT_FAILED) } else { ExitCode::SUCCESS })
}
