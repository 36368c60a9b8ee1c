//! The compactor's errors and their exit codes.

use coldfront_lake::LakeError;
use coldfront_program::database::{self, DatabaseError};
use coldfront_program::error::{EXIT_ENVIRONMENT, EXIT_FAILED, ProgramError};

use crate::lake::settings::LakeSettingsError;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error(transparent)]
    Database(#[from] DatabaseError),
    #[error(transparent)]
    NoLake(#[from] LakeSettingsError),
    #[error("another compactor works on {0}")]
    Busy(String),
    #[error(transparent)]
    Lake(#[from] LakeError),
    #[error("{0}")]
    Refused(String),
    /// An error that a procedure of the extension may have to raise for its caller.
    #[error("{problem} ({hint})")]
    Stated { sqlstate: &'static str, problem: String, hint: String },
    #[error("a worker task ended unexpectedly")]
    Task(#[from] tokio::task::JoinError),
}

impl Error {
    /// Creates an error for invalid arguments.
    pub fn usage(text: impl Into<String>) -> Self {
        ProgramError::Usage(text.into()).into()
    }

    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Program(error) => error.exit_code(),
            Self::NoLake(_) => EXIT_ENVIRONMENT,
            _ => EXIT_FAILED,
        }
    }

    /// Returns true if transactions held the table's write lock, or had undrained changes.
    pub fn is_table_in_use(&self) -> bool {
        matches!(self, Self::Database(error) if matches!(error.sqlstate().as_deref(), Some("55P03" | "55006")))
    }

    /// Returns true if a step has refused to go on, because its evidence contradicted it.
    pub fn is_failed_check(&self) -> bool {
        matches!(self, Self::Stated { sqlstate, .. } if *sqlstate == coldfront_core::sqlstate::DATA_CORRUPTED)
    }

    /// The message with all its causes, and the server's hint.
    pub fn chain(&self) -> String {
        database::chain(self)
    }
}

impl From<iceberg::Error> for Error {
    fn from(source: iceberg::Error) -> Self {
        Self::Lake(LakeError::Metadata { what: "the table's metadata".to_owned(), source: Box::new(source) })
    }
}
