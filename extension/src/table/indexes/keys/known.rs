//! What a process knows about the cold keys of a unique index, which lets most new keys pass without a request.
//!
//! All of it holds for one [`LakeState`]. It can only prove a key absent, so every doubt leads to a probe.

use std::{
    cell::RefCell,
    collections::{BTreeMap, HashSet},
    rc::Rc,
};

use coldfront_core::index::{
    Definition,
    filter::Filter,
    key::NOT_NULL,
    requests::{Build, Coverage, Request},
};
use pgrx::pg_sys::Datum;

use super::{filters, lake_state::LakeState};
use crate::{
    catalog::embedded,
    engine::{indexes, session},
    error::Result,
    pg::{catalog, handles::Rel, inval, memory::in_temporary_context},
    table::{
        indexes::{
            coverage,
            description::{ColdIndex, Indexes},
        },
        lake::Lake,
    },
};

pub const ABSENT_MAX: usize = 16_384;
/// Missing filters are asked for at growing intervals, up to this number of probes.
const DOUBTS_PER_REQUEST_MAX: u64 = 1024;

#[derive(Default)]
pub struct Known {
    /// Without a description, each probe is a scan.
    pub index: Option<Rc<ColdIndex>>,
    /// The value of [`inval::changes`] for which the description holds.
    described_at: Option<u64>,
    state: LakeState,
    has_no_rows: bool,
    bounds: Option<(Vec<u8>, Vec<u8>)>,
    filters: Option<Vec<Filter>>,
    /// The number of keys for which no filter could be read, and the number at which the engine is asked again.
    doubts: u64,
    doubts_max: u64,
    /// The key that was last encoded.
    pub key: Vec<u8>,
    /// The last key that the filters lacked. ON CONFLICT checks each key twice.
    last_absent: Vec<u8>,
    absent: HashSet<Vec<u8>>,
    /// The image of the last key that a scan did not find. Its encoded form could be a hash.
    pub absent_image: Option<Vec<u8>>,
    /// The time of the scans since the index last answered.
    pub scanned_us: u64,
}

thread_local! {
    static KNOWN: RefCell<BTreeMap<u32, Rc<RefCell<Known>>>> = const { RefCell::new(BTreeMap::new()) };
}

fn entry(index: u32) -> Rc<RefCell<Known>> {
    KNOWN.with_borrow_mut(|all| {
        if !all.contains_key(&index) {
            all.retain(|other, known| {
                let is_dropped = catalog::relation_kind((*other).into()) == 0;
                !is_dropped || known.try_borrow_mut().map(|mut known| known.set_filters(None)).is_err()
            });
        }
        all.entry(index).or_default().clone()
    })
}

/// Returns `None` if the state can only be scanned.
fn cover(lake: &Lake, index: &Definition) -> Result<Option<Coverage>> {
    let ask = |target| {
        if !embedded::is_used() {
            // This makes the engine discard the cached metadata that a scan would not use either.
            session::ensure_connected()?;
            session::with(|s| s.send_latest_context(&[]))?;
        }
        indexes::request(&Request::Cover { target, build: Build::OnlyFilters })
    };
    // SAFETY: the engine's answer is in Rust's memory.
    unsafe { in_temporary_context(|| coverage::newest_target(lake, index)?.map(ask).transpose()) }
        .map_err(|error| error.on_relation(&lake.cold.relation))
}

impl Known {
    pub fn with<T>(lake: &Lake, index: Rel<'_>, state: LakeState, f: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let entry = entry(index.oid().to_u32());
        // A function of the index may write to the table during a probe.
        let Ok(mut known) = entry.try_borrow_mut() else { return f(&mut Self::default()) };
        if known.described_at != Some(inval::changes()) || known.index.as_ref().is_some_and(|it| it.is_outdated()) {
            // SAFETY: the description has no pointer to the current memory context.
            unsafe { in_temporary_context(|| known.describe(lake, index)) };
        }
        if known.state != state {
            known.enter(lake, state)?;
        }
        f(&mut known)
    }

    fn describe(&mut self, lake: &Lake, opened: Rel<'_>) {
        let (changes, all) = (inval::changes(), Indexes::of(lake));
        let index = all.as_ref().and_then(|all| {
            all.find(opened.oid(), 0).filter(|it| it.computed.as_ref().is_none_or(|it| it.agrees_with(opened)))
        });
        if index.map(|it| &it.definition) != self.index.as_ref().map(|it| &it.definition) {
            self.state = LakeState::UNKNOWN;
        }
        (self.index, self.absent_image) = (index.cloned(), None);
        self.described_at = all.map(|_| changes);
    }

    /// The state is set last, because an error must not leave it with the facts of another.
    fn enter(&mut self, lake: &Lake, state: LakeState) -> Result<()> {
        self.set_filters(None);
        let Self { index, described_at, scanned_us, .. } = std::mem::take(self);
        *self = Self { index, described_at, scanned_us, doubts_max: 1, ..Self::default() };
        if let Some(index) = &self.index
            && let Some(found) = cover(lake, &index.definition)?
        {
            self.bounds = match &index.stored_prefix {
                Some(prefix) => cover(lake, prefix)?.and_then(|found| found.bounds),
                None => found.bounds,
            };
            (self.has_no_rows, self.filters) = (found.rows == 0, found.filters);
        }
        self.state = state;
        Ok(())
    }

    fn set_filters(&mut self, new: Option<Vec<Filter>>) {
        filters::close(&std::mem::replace(&mut self.filters, new).unwrap_or_default());
    }

    /// Sets [`Self::key`], or returns false if the index has no key for these values.
    ///
    /// # Safety
    /// The values have the types of the key columns.
    pub unsafe fn encode(&mut self, values: &[Option<Datum>]) -> bool {
        self.index.as_ref().is_some_and(|index| {
            // SAFETY: the values have the types of the key columns.
            let mut encode = || unsafe { index.encode(&mut self.key, values.iter().copied()) };
            if index.parts.iter().any(|part| part.encoding.allocates()) {
                // SAFETY: the key is a vector of bytes.
                unsafe { in_temporary_context(encode) }
            } else {
                encode()
            }
        })
    }

    pub fn is_out_of_bounds(&self) -> bool {
        let excludes = |(low, high): &(Vec<u8>, Vec<u8>)| self.key[0] == NOT_NULL && !(low..high).contains(&&self.key);
        self.has_no_rows || self.bounds.as_ref().is_some_and(excludes)
    }

    /// Whether no cold row has the encoded key.
    pub fn is_absent(&mut self) -> bool {
        if self.is_out_of_bounds() || self.key == self.last_absent || self.absent.contains(&self.key) {
            return true;
        }
        let verdict = self.filters.as_ref().and_then(|all| filters::may_contain(all, &self.key));
        self.doubts += u64::from(verdict.is_none());
        if verdict == Some(false) {
            self.last_absent.clone_from(&self.key);
        }
        verdict == Some(false)
    }

    /// Records keys that the index lacks. The request that showed this may have completed its filters.
    pub fn note_absent(&mut self, lake: &Lake, keys: Vec<Vec<u8>>) -> Result<()> {
        if self.absent.len() + keys.len() > ABSENT_MAX {
            self.absent.clear();
        }
        self.absent.extend(keys);
        if let Some(index) = self.index.as_ref().filter(|_| self.doubts >= self.doubts_max) {
            (self.doubts, self.doubts_max) = (0, DOUBTS_PER_REQUEST_MAX.min(2 * self.doubts_max));
            let found = cover(lake, &index.definition)?;
            self.set_filters(found.and_then(|found| found.filters));
        }
        Ok(())
    }
}
