//! Asks the engine how much of the newest state of a table an index covers, and has the rest built.

use coldfront_core::index::{
    Definition, Target,
    requests::{Build, Coverage, Request},
};

use super::{description::ColdIndex, state::State};
use crate::{delta::bulk::View, engine::indexes, error::Result, pg::xact, table::lake::Lake};

/// Returns `None` if the lake does not have the table yet.
pub fn newest_target(lake: &Lake, index: &Definition) -> Result<Option<Target>> {
    // SAFETY: the snapshot is registered, and active during the choice.
    let choose =
        |snapshot| unsafe { xact::with_active(snapshot, || State::choose(lake, snapshot, &View::default(), None)) };
    Ok(xact::ignoring_isolation(|| xact::with_newest_snapshot(choose))?.map(|state| state.target(lake, index)))
}

pub fn cover(lake: &Lake, index: &ColdIndex, build: Build) -> Result<Coverage> {
    let Some(target) = newest_target(lake, &index.definition)? else { return Ok(Coverage::default()) };
    indexes::request(&Request::Cover { target, build }).map_err(|error| error.on_relation(&lake.cold.relation))
}
