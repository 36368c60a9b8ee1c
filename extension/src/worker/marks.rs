//! Renews this run's mark in the lake of one database. See `sql/lake/run_marks.sql`.
//!
//! The work has a worker of its own, so that neither the start of the server nor a drain waits for it.

use pgrx::Spi;

use super::attempt::Steps;
use crate::catalog::installation;

const TASK: &str = "renew the mark of this server";

pub fn run(steps: Steps) {
    let note = || match installation::is_current() {
        true => Spi::get_one::<bool>("SELECT coldfront._note_run()"),
        false => Ok(None),
    };
    if steps.attempt(TASK, note) == Some(Some(true)) {
        steps.attempt(TASK, || Spi::run("SELECT coldfront._renew_mark()"));
    }
}
