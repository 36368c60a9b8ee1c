//! The options of `verify` and `discard-file`.

use clap::Args;

const VERIFY_EXAMPLES: &str = "\
Examples:
  coldfront-compactor verify
  coldfront-compactor verify --table app.events --checksums --row-counts --jobs 8

Exit codes:
  0  all files are intact
  1  a file is missing or damaged, or a table could not be verified
  2  invalid arguments or configuration
  3  the database cannot be reached, or a prerequisite is missing";

const DISCARD_EXAMPLES: &str = "\
Examples:
  coldfront-compactor discard-file --table app.events --file s3://lake/app/events/data/1.parquet --dry-run
  coldfront-compactor discard-file --table app.events --file s3://lake/app/events/data/1.parquet";

#[derive(Debug, Args)]
#[command(after_help = VERIFY_EXAMPLES)]
pub struct Verify {
    /// Verify only this table (schema.table)
    #[arg(long)]
    pub table: Option<String>,
    /// Verify all tables, even those whose maintenance is disabled; this is the default
    #[arg(long, conflicts_with = "table")]
    pub all: bool,
    /// Also read every file and verify its checksums
    #[arg(long)]
    pub checksums: bool,
    /// Also decode every Parquet file and compare its row count with the manifest
    #[arg(long)]
    pub row_counts: bool,
}

#[derive(Debug, Args)]
#[command(after_help = DISCARD_EXAMPLES)]
pub struct Discard {
    /// The table (schema.table)
    #[arg(long)]
    pub table: String,
    /// The path of a missing or damaged file, as `verify` prints it; can be repeated
    #[arg(long = "file", value_name = "PATH", required = true)]
    pub files: Vec<String>,
    /// Show what would be lost without changing anything
    #[arg(long)]
    pub dry_run: bool,
}
