//! Plans the statements that use a real table. `docs/internals/planner.md` explains which statement gets which scan.

pub mod constraints;
pub(super) mod hot_paths;
pub mod paths;
mod policies;
pub mod reads;
pub(super) mod rebuilt_indexes;
pub mod stale_cutoff;
pub(super) mod tier_expansion;
mod virtual_columns;
