//! `verify` checks the files of all snapshots, and reports what it finds to the server. It takes no lock
//! and changes nothing in the lake, so it also runs on a standby or a copy of the database.

pub mod cli;
pub mod discard;
pub mod monitor;

use std::process::ExitCode;
use std::sync::Arc;

use coldfront_lake::store::Stores;
use coldfront_lake::verify::{self, CONCURRENT_REQUESTS, Depth, Fault, Inventory, Verdict};
use coldfront_program::error::EXIT_FAILED;
use coldfront_program::output;
use coldfront_program::progress::Progress;
use futures::TryStreamExt;

use crate::db::{During, Relation};
use crate::error::Result;
use crate::run::Session;
use crate::settings::Settings;

/// The files that were found faulty before, and whether each has been given up.
const KNOWN: &str = "
SELECT coldfront._own_path(path), is_discarded FROM coldfront.damaged_file WHERE iceberg_table = $1
UNION
SELECT path, false FROM coldfront._damaged_files($1, '10 seconds')
 ORDER BY 2";

struct Report {
    files: usize,
    without_checksums: usize,
    faults: Vec<Fault>,
}

pub async fn run(args: &cli::Verify, settings: &Settings) -> Result<ExitCode> {
    let mut session = Session::open(settings).await?;
    let relations = match &args.table {
        Some(name) => vec![session.relation(name).await?],
        None => session.relations().await?,
    };
    let (depth, mut failed) = (Depth { checksums: args.checksums, rows: args.row_counts }, false);
    for relation in &relations {
        match table(&mut session, relation, depth).await {
            Ok(Report { files, without_checksums, faults }) => {
                faults.iter().for_each(|fault| output::line(format_args!("{relation}: {}", describe(fault))));
                let unchecked =
                    if depth.checksums { format!(", {without_checksums} without checksums") } else { String::new() };
                output::line(format_args!("{relation}: {files} files, {} missing or damaged{unchecked}", faults.len()));
                failed |= !faults.is_empty();
            }
            Err(error) => {
                tracing::error!(table = %relation, "could not verify the table: {}", error.chain());
                failed = true;
            }
        }
    }
    Ok(if failed { ExitCode::from(EXIT_FAILED) } else { ExitCode::SUCCESS })
}

fn describe(fault: &Fault) -> String {
    let scope = if fault.is_current { "" } else { " (the current snapshot does not need it)" };
    format!("{} {} {}{scope}", fault.kind.name(), fault.path, fault.problem)
}

/// A metadata file of the embedded lake is not loaded through the catalog, because it may itself be damaged, or name the
/// data directory of a standby's primary.
async fn inventory(session: &mut Session<'_>, stores: &Arc<Stores>, relation: &Relation) -> Result<Inventory> {
    let location: Option<String> = sqlx::query_scalar("SELECT coldfront._metadata_location($1)")
        .bind(&relation.reference)
        .fetch_one(&mut session.connection)
        .await
        .during(format!("finding the metadata file of {relation}"))?;
    let Some(location) = location else {
        session.catalog.bind(&relation.id, relation.uuid.clone());
        let head = session.catalog.load(&relation.id).await?;
        return Ok(Inventory::read(stores, &head.metadata, true).await?);
    };
    let inventory = Inventory::of_metadata_file(stores, &location, true).await?;
    match relation.uuid.as_ref().zip(inventory.metadata.as_ref()) {
        Some((uuid, metadata)) if !uuid.eq_ignore_ascii_case(&metadata.uuid().to_string()) => {
            Err(session.catalog.other_table(&relation.id).into())
        }
        _ => Ok(inventory),
    }
}

async fn table(session: &mut Session<'_>, relation: &Relation, depth: Depth) -> Result<Report> {
    let known: Vec<(String, bool)> = sqlx::query_as(KNOWN)
        .bind(&relation.reference)
        .fetch_all(&mut session.connection)
        .await
        .during(format!("reading the damaged files of {relation}"))?;
    let known: std::collections::HashMap<_, _> = known.into_iter().collect();
    let stores = session.catalog.stores().for_reading_tables();
    let Inventory { files, faults, paths, .. } = inventory(session, &stores, relation).await?;
    let mut report = Report { files: paths.len(), without_checksums: 0, faults };
    let progress = Progress::start(format!("verifying {relation}"), files.len() as u64);
    // A check of sizes alone must not clear the damage that a deeper check has found.
    let (suspects, others): (Vec<_>, Vec<_>) = files.into_iter().partition(|file| known.contains_key(&file.path));
    for (files, depth) in [(suspects, Depth::ALL), (others, depth)] {
        let jobs = if depth == Depth::default() { CONCURRENT_REQUESTS } else { session.settings.jobs };
        let mut verdicts = verify::check(&stores, files, depth, jobs);
        while let Some(verdict) = verdicts.try_next().await? {
            match verdict {
                Verdict::Intact => {}
                Verdict::WithoutChecksums => report.without_checksums += 1,
                Verdict::Faulty(fault) => report.faults.push(fault),
            }
            progress.advance(1);
        }
    }
    if !report.faults.is_empty() {
        // A concurrent expiry may have removed files that are no longer needed.
        let now = inventory(session, &stores, relation).await?;
        report.faults.retain(|fault| now.paths.contains(&fault.path));
    }
    record(session, relation, &report.faults, false).await?;
    report.faults.retain(|fault| fault.is_current || known.get(&fault.path) != Some(&true));
    report.faults.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(report)
}

async fn record(session: &mut Session<'_>, relation: &Relation, faults: &[Fault], are_discarded: bool) -> Result<()> {
    sqlx::query("SELECT coldfront._record_damage($1, $2, $3, $4, $5, $6)")
        .bind(&relation.reference)
        .bind(faults.iter().map(|fault| fault.path.clone()).collect::<Vec<_>>())
        .bind(faults.iter().map(|fault| fault.kind.name().to_owned()).collect::<Vec<_>>())
        .bind(faults.iter().map(|fault| fault.problem.clone()).collect::<Vec<_>>())
        .bind(faults.iter().map(|fault| fault.is_current && !are_discarded).collect::<Vec<_>>())
        .bind(are_discarded)
        .execute(&mut session.connection)
        .await
        .during(format!("recording the damaged files of {relation}"))?;
    Ok(())
}
