//! The command line. Precedence: command line, environment, configuration file, default.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::{ArgGroup, Args, Parser, Subcommand, ValueEnum};

use crate::offload::expire_bucket::ExpireBucket;
use crate::verify::cli::{Discard, Verify};

const EXAMPLES: &str = "\
Examples:
  coldfront-compactor run --all
  coldfront-compactor run --table app.events --task compact --dry-run
  coldfront-compactor run --all --task expire --older-than-hours 24 --retain-last 10
  coldfront-compactor run --table app.events --task orphans --orphan-age-hours 96
  coldfront-compactor --config /etc/coldfront/coldfront.toml serve
  coldfront-compactor status
  coldfront-compactor verify --checksums
  coldfront-compactor expire-bucket --oldest-backup 2026-12-01 --dry-run

Exit codes:
  0  success, even if a table was skipped because another compactor is processing it
  1  a table failed; the others were processed
  2  invalid arguments or configuration
  3  the database cannot be reached, or a prerequisite is missing";

/// Maintains Iceberg tables: merges small files, applies deletes, expires snapshots and removes orphaned files.
#[derive(Debug, Parser)]
#[command(name = "coldfront-compactor", version, about, after_help = EXAMPLES, next_help_heading = "General options")]
pub struct Cli {
    /// Configuration file (TOML, table [compactor])
    #[arg(long, global = true, env = "COLDFRONT_CONFIG")]
    pub config: Option<PathBuf>,
    /// Connection URL, for instance postgres://compactor@localhost/app [default: the PG* variables]
    #[arg(long, global = true, env = "COLDFRONT_COMPACTOR_DSN", hide_env_values = true)]
    pub dsn: Option<String>,
    /// Number of files to write or verify concurrently [default: 2]
    #[arg(long, global = true, env = "COLDFRONT_COMPACTOR_JOBS")]
    pub jobs: Option<NonZeroUsize>,
    /// Seconds to wait for statements that may still read files before removing them [default: 60]
    #[arg(long, global = true, env = "COLDFRONT_COMPACTOR_READER_WAIT_S")]
    pub reader_wait_s: Option<u64>,
    /// Seconds to wait for a table's writers before a commit [default: 600]
    #[arg(long, global = true, env = "COLDFRONT_COMPACTOR_LOCK_WAIT_S")]
    pub lock_wait_s: Option<u64>,
    /// Time zone of the schedules [default: UTC]
    #[arg(long, global = true, env = "COLDFRONT_COMPACTOR_TIME_ZONE")]
    pub time_zone: Option<String>,
    /// Loopback address of /metrics and /healthz, for `serve` [default: no metrics]
    #[arg(long, global = true, env = "COLDFRONT_COMPACTOR_METRICS_LISTEN")]
    pub metrics_listen: Option<String>,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Maintain one table or all tables once
    Run(Box<Run>),
    /// Check that every file of every snapshot exists and has its recorded size
    Verify(Verify),
    /// Give up missing or damaged files, so that the rest of a table can be read
    DiscardFile(Discard),
    /// Remove a table's deleted rows from all its files, snapshots, indexes and caches
    Erase(Erase),
    /// Remove the offloaded objects that no server and no retained backup needs
    ExpireBucket(ExpireBucket),
    /// Apply the offload policies that have changed; only coldfront.offload() starts this command
    #[command(hide = true)]
    Offload,
    /// Run each task on its schedule
    Serve,
    /// Run the tasks that are due; only the server starts this command
    #[command(hide = true)]
    Auto,
    /// Show file and snapshot statistics for all tables
    Status,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, ValueEnum)]
pub enum Task {
    /// Merge small files and apply deletes
    Compact,
    /// Merge small manifests, sort their entries by partition, and repair invalid ones
    RewriteManifests,
    /// Remove old snapshots and the files that only they need
    Expire,
    /// Remove old metadata.json files
    Metadata,
    /// Remove unreferenced objects under the table's location
    Orphans,
    /// Move files to where coldfront.offload() wants them
    Offload,
}

impl Task {
    /// All tasks in execution order. Each one creates work for those that follow.
    pub const ALL: [Self; 6] =
        [Self::Compact, Self::RewriteManifests, Self::Expire, Self::Metadata, Self::Orphans, Self::Offload];

    pub fn name(self) -> &'static str {
        match self {
            Self::Compact => "compact",
            Self::RewriteManifests => "rewrite-manifests",
            Self::Expire => "expire",
            Self::Metadata => "metadata",
            Self::Orphans => "orphans",
            Self::Offload => "offload",
        }
    }
}

#[derive(Debug, Clone, Default, Args)]
#[command(group = ArgGroup::new("tables").required(true))]
pub struct Run {
    /// Process this table (schema.table), even if its maintenance is disabled
    #[arg(long, group = "tables")]
    pub table: Option<String>,
    /// Process all tables whose maintenance is enabled
    #[arg(long, group = "tables")]
    pub all: bool,
    /// Run only this task; can be repeated [default: all]
    #[arg(long = "task")]
    pub tasks: Vec<Task>,
    /// Show what would be done without doing it
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub policy: PolicyArgs,
}

#[derive(Debug, Clone, Args)]
pub struct Erase {
    /// The table (schema.table)
    #[arg(long)]
    pub table: String,
    /// Show what would be done and given up without doing it
    #[arg(long)]
    pub dry_run: bool,
    /// Confirm that no other program or server is writing to the table, so that their recent files can be removed
    #[arg(long)]
    pub no_other_writers: bool,
    /// Print the outcome for coldfront.erase_deleted_rows()
    #[arg(long, hide = true)]
    pub json: bool,
}

/// Settings of the tables for this run; they take precedence over coldfront.maintenance_config.
#[derive(Debug, Clone, Default, Args)]
pub struct PolicyArgs {
    #[arg(skip)]
    pub is_automatic: bool,
    #[arg(skip)]
    pub is_scheduled: bool,
    /// Target size of compacted files, in bytes [default: 128 MiB]
    #[arg(long)]
    pub target_file_bytes: Option<u64>,
    /// Size in bytes below which a file is merged [default: three quarters of the target]
    #[arg(long)]
    pub small_file_bytes: Option<u64>,
    /// Number of small files in a partition that triggers a merge [default: 5]
    #[arg(long)]
    pub min_input_files: Option<usize>,
    /// Rewrite a file when this fraction of its rows is deleted [default: 0.1]
    #[arg(long)]
    pub delete_ratio: Option<f64>,
    /// Rewrite a file when it has this many delete files [default: 5]
    #[arg(long)]
    pub delete_files: Option<usize>,
    /// Encode every data file anew, for example after a change of the table's codec or encoding
    #[arg(long)]
    pub rewrite_all: bool,
    /// Accept a snapshot whose summary counts more files than its manifests list, and correct that summary
    #[arg(long)]
    pub recount: bool,
    /// Sort rewritten files by this column; may be given more than once [default: the table's sort order]
    #[arg(long = "sort-by")]
    pub sort_by: Vec<String>,
    /// Rewrite manifests when more than this many are small [default: 20]
    #[arg(long)]
    pub manifests_max: Option<usize>,
    /// Expire snapshots that were superseded more than this many hours ago [default: coldfront.recovery_window]
    #[arg(long)]
    pub older_than_hours: Option<f64>,
    /// Keep at least this many snapshots [default: 1]
    #[arg(long)]
    pub retain_last: Option<usize>,
    /// Remove unreferenced objects older than this; below 1 only with --i-know [default: 72]
    #[arg(long)]
    pub orphan_age_hours: Option<f64>,
    /// Allow an orphan age below one hour, which can remove files that other engines are still writing
    #[arg(long)]
    pub i_know: bool,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_consistent() {
        super::Cli::command().debug_assert();
    }
}
