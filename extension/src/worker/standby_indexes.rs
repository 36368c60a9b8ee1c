//! Builds the indexes of cold rows on a standby, before its statements or a promotion need them.

use pgrx::Spi;

use super::attempt::Steps;
use crate::catalog::installation;

/// The engine does the work in the background, so this job ends quickly, and hardly ever conflicts with recovery.
pub fn run(steps: Steps) {
    steps.attempt("prepare the indexes of cold rows", || {
        if !installation::is_current() {
            return Ok(());
        }
        // A statement that SPI may let write would need a transaction ID.
        Spi::connect(|client| client.select("SELECT coldfront._prepare_all_indexes()", None, &[]).map(drop))
    });
}
