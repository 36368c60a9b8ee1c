//! Fetches cold rows through an index, and removes those that a snapshot does not see.

mod counts;
pub mod deleted_edges;
mod links;
mod previews;

use std::{cell::RefCell, rc::Rc};

use arrow_array::ArrayRef;
use coldfront_core::{
    frame::{Scope, Source},
    index::{
        positions::FileId,
        seek::{self, Reply, Seek, Subject},
    },
};
use pgrx::pg_sys::{self, Datum};

use super::{
    coverage,
    description::{ColdIndex, Indexes},
    observations, ranges,
    read_ahead::{self, Answer},
    state::State,
};
use crate::{
    convert::{read, seek_rows},
    delta::{ReadCheck, Tombstones, base_snapshots},
    engine::{indexes, row_set::RowSet, rowid, transaction::OwnState, version::Version},
    error::{Error, OrRaise, Result},
    gucs,
    pg::handles::{Slot, Snapshot},
    scan::{
        snapshot,
        stream::{ScanStats, Work},
    },
    table::{
        access::old_rows,
        lake::Lake,
        scan::cold_scan::{Request, in_scope},
    },
    watermark,
};
use deleted_edges::Walk;

const SUBJECTS_MAX: usize = 256;

/// A [`Subject`] in JSON, and what it depends on.
struct KnownSubject {
    index: Rc<ColdIndex>,
    attributes: Vec<i16>,
    source: Option<Source>,
    own_state: Option<OwnState>,
    staged: Vec<u64>,
    size_mb: Option<u64>,
    json: Rc<[u8]>,
}

thread_local! {
    static SUBJECTS: RefCell<Vec<KnownSubject>> = const { RefCell::new(Vec::new()) };
}

/// Totals for EXPLAIN ANALYZE.
#[derive(Clone, Copy, Default)]
pub struct Counts {
    pub seeks: u64,
    pub rows_from_copies: u64,
    pub rows_from_pages: u64,
    pub rows_counted: u64,
    pub uncovered_files: u64,
}

/// The rows of a reply. Some values are in the memory context in which it was received.
#[derive(Default)]
pub struct Rows {
    ids: Vec<u64>,
    columns: Vec<(i16, read::Column)>,
    /// The columns that are converted only for the rows that are stored in a slot.
    deferred: Vec<(i16, ArrayRef)>,
    /// The rows lack some of the reader's attributes.
    is_partial: bool,
    /// The rows are partial, and have to be [completed](Reader::complete) before they are stored.
    pub is_preview: bool,
    /// The ID of the first row of each file, and the engine's name for that file.
    files: Vec<(u64, FileId)>,
}

/// What a reply has for one range.
#[derive(Clone)]
pub struct Found {
    /// The numbers of the visible [`Rows`].
    pub rows: Vec<usize>,
    pub resume: Option<Vec<u8>>,
}

impl Rows {
    pub fn id(&self, row: usize) -> u64 {
        self.ids[row]
    }

    pub fn value(&self, row: usize, attribute: i16) -> Option<Datum> {
        let (_, column) = self.columns.iter().find(|(own, _)| *own == attribute).expect("the attribute was requested");
        column.get(row)
    }
}

/// After an error, PostgreSQL releases what a reader holds.
pub struct Reader {
    lake: Rc<Lake>,
    indexes: Rc<Indexes>,
    pub index: Rc<ColdIndex>,
    state: State,
    attributes: Vec<i16>,
    deferred: Vec<i16>,
    subject: Rc<[u8]>,
    snapshot: Snapshot<'static>,
    ignores_isolation: bool,
    is_for_write: bool,
    with_deleted: bool,
    is_complete: bool,
    needs_only_values: bool,
    work: Option<Work>,
    /// The rows that bulk writes have removed.
    replaced: Rc<RowSet>,
    /// The delta is checked and opened with the first row.
    tombstones: Option<Tombstones>,
    walk: Option<Walk>,
    values: Vec<Datum>,
    nulls: Vec<bool>,
    is_pinned: bool,
    pub counts: Counts,
    /// If the last request was declined, the only files of the state that can have its rows, or nothing.
    pub files_to_scan: Vec<String>,
}

fn subject(lake: &Lake, (indexes, index): (&Indexes, &Rc<ColdIndex>), state: &State, attributes: &[i16]) -> Rc<[u8]> {
    let serialize = || {
        let columns = attributes.iter().filter_map(|number| Some(indexes.column(*number)?.column.clone())).collect();
        let subject = Subject { target: state.target(lake, &index.definition), columns };
        Rc::from(serde_json::to_vec(&subject).expect("a subject has no map"))
    };
    if state.own_changes.is_some() != state.own_state.is_some() {
        return serialize();
    }
    let size_mb = gucs::indexes::size_mb();
    let is_alike = |known: &KnownSubject| Rc::ptr_eq(&known.index, index) && known.attributes == attributes;
    let is_same = |known: &&KnownSubject| {
        is_alike(known)
            && (&known.source, known.own_state, &known.staged) == (&state.source, state.own_state, &state.staged)
            && known.size_mb == size_mb
    };
    SUBJECTS.with_borrow(|all| all.iter().find(is_same).map(|known| known.json.clone())).unwrap_or_else(|| {
        let (json, index, source) = (serialize(), index.clone(), state.source.clone());
        let (attributes, own_state, staged) = (attributes.to_vec(), state.own_state, state.staged.clone());
        SUBJECTS.with_borrow_mut(|all| {
            all.retain(|known| !is_alike(known));
            all.insert(0, KnownSubject { index, attributes, source, own_state, staged, size_mb, json: json.clone() });
            all.truncate(SUBJECTS_MAX);
        });
        json
    })
}

fn malformed() -> Error {
    Error::EngineLost { cause: "The rows that the engine found in an index could not be read.".into() }
}

impl Reader {
    /// Returns `None` if the rows have to be scanned. The request's conditions are ignored.
    ///
    /// # Safety
    /// The request has the table's row type, and its MVCC snapshot stays registered until [`Self::close`].
    pub unsafe fn open(lake: &Rc<Lake>, (oid, variant): (pg_sys::Oid, u8), request: &Request) -> Result<Option<Self>> {
        let Some(indexes) = Indexes::of(lake).filter(|_| gucs::indexes::have_space()) else { return Ok(None) };
        let Some(index) = indexes.find(oid, variant).cloned() else { return Ok(None) };
        let &Request { snapshot, ignores_isolation, ref nested, .. } = request;
        // SAFETY: the snapshot stays registered until the reader is closed.
        let snapshot = unsafe { Snapshot::new(snapshot.as_ptr()) };
        let count = request.descriptor.count() as i16;
        let state = in_scope(snapshot, ignores_isolation, || State::choose(lake, snapshot, &nested.view, nested.group));
        let Some(state) = state.map_err(|error| error.on_relation(&lake.cold.relation))? else { return Ok(None) };
        let is_needed = |number: i16| (request.needs)(number) || lake.upper_bound.is_some_and(|it| it.key == number);
        let attributes: Vec<_> = (1..=count).filter(|it| is_needed(*it) && indexes.column(*it).is_some()).collect();
        Ok(Some(Self {
            subject: subject(lake, (&indexes, &index), &state, &attributes),
            lake: lake.clone(),
            indexes,
            index,
            state,
            attributes,
            deferred: Vec::new(),
            snapshot,
            ignores_isolation,
            is_for_write: nested.is_for_write,
            with_deleted: nested.with_deleted,
            is_complete: (1..=count).all(request.needs),
            needs_only_values: nested.needs_only_values,
            work: nested.work.clone(),
            replaced: nested.view.replaced(),
            tombstones: None,
            walk: None,
            values: vec![Datum::null(); count as usize],
            nulls: vec![true; count as usize],
            is_pinned: false,
            counts: Counts::default(),
            files_to_scan: Vec::new(),
        }))
    }

    /// Whether the state can still be read after the transaction's next write.
    pub fn can_resume(&self) -> bool {
        self.state.own_changes.is_none()
    }

    /// Whether a query that only reads could then take over.
    pub fn can_hand_over(&self) -> bool {
        self.state.outlasts_writes
    }

    /// Whether a scan can be restricted to the files that a reply names. It reads the same ones only in a committed state.
    pub fn shares_files_with_scans(&self) -> bool {
        self.can_resume() && self.state.staged.is_empty()
    }

    /// Puts off the parsing of values until [`Self::store`], except for these attributes. That pays if most rows are not stored.
    pub fn defer_parsing(&mut self, except: &[i16]) {
        let is_parsed = |number: &i16| self.indexes.column(*number).is_some_and(|it| it.is_parsed());
        self.deferred = self.attributes.iter().copied().filter(|it| is_parsed(it) && !except.contains(it)).collect();
    }

    pub fn indexes(&self) -> &Indexes {
        &self.indexes
    }

    /// Counts or lists rows in any index of the table. With `may_compute`, missing keys may be computed first.
    pub fn locate(&mut self, index: &Rc<ColdIndex>, request: &mut Seek, may_compute: bool) -> Result<Option<Reply>> {
        let subject = subject(&self.lake, (&self.indexes, index), &self.state, &[]);
        Ok(self.ask(index, &subject, request, may_compute)?.map(|answer| answer.reply))
    }

    /// Returns the rows of the request's first ranges, or `None` if they have to be scanned. The request also gets the ranges
    /// that the engine has followed.
    pub fn seek(&mut self, request: &mut Seek) -> Result<Option<(Rows, Vec<Found>)>> {
        self.files_to_scan.clear();
        let (subject, index, delta) = (self.subject.clone(), self.index.clone(), self.lake.delta);
        let scope = deleted_edges::Scope { index, delta, own_state: self.state.own_state, snapshot: self.snapshot };
        let may_skip = !self.with_deleted && self.state.staged.is_empty();
        let mut walk = Walk::of(request, &scope.index, self.walk.take()).filter(|_| may_skip);
        let mut ask = |request: &mut Seek| self.ask(&scope.index, &subject, request, true);
        let answer = match &mut walk {
            Some(walk) => walk.ask(&scope, request, ask),
            None => ask(request),
        };
        let Some(answer) = answer? else { return Ok(None) };
        if answer.reply.uncovered_files == 0 {
            let (rows, found) = self.with_snapshot(|reader| reader.visible_rows(&answer))?;
            let hidden = &rows.ids[..found[0].rows.first().copied().unwrap_or(rows.ids.len())];
            let deleted = || &hidden[..hidden.iter().take_while(|id| self.has_tombstone(**id)).count()];
            self.walk = walk.and_then(|walk| walk.advance(&scope, &answer.reply, deleted()));
            return Ok(Some((rows, found)));
        }
        if self.shares_files_with_scans() {
            self.files_to_scan = answer.reply.files;
        }
        Ok(None)
    }

    /// Like [`Self::seek`], but the rows with tombstones count as visible.
    pub fn seek_with_deleted(&mut self, request: &mut Seek) -> Result<Option<(Rows, Vec<Found>)>> {
        let former = std::mem::replace(&mut self.with_deleted, true);
        let found = self.seek(request);
        self.with_deleted = former;
        found
    }

    /// Like [`Self::seek`], but any other attributes than these are NULL.
    pub fn seek_partial(&mut self, request: &mut Seek, wanted: &[i16]) -> Result<Option<(Rows, Vec<Found>)>> {
        let is_needed =
            |number: &i16| wanted.contains(number) || self.lake.upper_bound.is_some_and(|it| it.key == *number);
        let attributes: Vec<_> = self.attributes.iter().copied().filter(is_needed).collect();
        let subject = subject(&self.lake, (&self.indexes, &self.index), &self.state, &attributes);
        let former =
            (std::mem::replace(&mut self.attributes, attributes), std::mem::replace(&mut self.subject, subject));
        let found = self.seek(request);
        (self.attributes, self.subject) = former;
        Ok(found?.map(|(rows, found)| (Rows { is_partial: true, ..rows }, found)))
    }

    fn with_snapshot<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let outcome = in_scope(self.snapshot, self.ignores_isolation, || work(self));
        outcome.map_err(|error| error.on_relation(&self.lake.cold.relation))
    }

    /// Returns `None` if the state can no longer be read through an index.
    fn ask(
        &mut self,
        index: &ColdIndex,
        subject: &Rc<[u8]>,
        request: &mut Seek,
        may_compute: bool,
    ) -> Result<Option<Answer>> {
        if self.state.is_overtaken(&self.lake) {
            return Ok(None);
        }
        request.snapshot = match self.state.version {
            Version::Head => None,
            Version::At(id) => Some(id),
            Version::Empty => return Ok(None),
        };
        let answer = self.with_snapshot(|reader| reader.exchange(subject, request))?;
        let uncovered = answer.reply.uncovered_files;
        if uncovered > 0 && may_compute && coverage::catch_up(&self.lake, index, request.scanned_us) {
            return self.ask(index, subject, request, false);
        }
        self.counts.uncovered_files = self.counts.uncovered_files.max(uncovered.into());
        // Rows that are named by their positions need no run, so they say nothing about the index.
        if request.ranges.first().is_some_and(|range| range.positions.is_none()) {
            index.note_reply(uncovered == 0);
            if uncovered == 0 {
                index.note_abridged(answer.reply.is_abridged);
            }
        }
        Ok(Some(answer))
    }

    fn exchange(&mut self, subject: &Rc<[u8]>, request: &mut Seek) -> Result<Answer> {
        let columns = self.attributes.len();
        let answer = read_ahead::answer((subject, columns), request, |request| self.send(subject, request))?;
        // A scan that takes the place of a declined request must agree with later requests.
        if !std::mem::replace(&mut self.is_pinned, true) {
            watermark::served(&self.lake.cold.table, self.state.version, Some(answer.reply.sequence));
            self.state.pin(&self.lake, Version::of_snapshot(answer.reply.snapshot), self.snapshot)?;
        }
        Ok(answer)
    }

    fn send(&mut self, subject: &[u8], request: &mut Seek) -> Result<Answer> {
        let frame = indexes::seek(request, subject, self.state.own_changes.is_some())
            .map_err(|error| snapshot::expired(&self.lake.cold.table, self.state.version, &error).unwrap_or(error))?;
        let (mut reply, values): (Reply, _) = seek::decode(&frame.payload).map_err(|_| malformed())?;
        request.ranges.extend(reply.followed.drain(..).map(ranges::of_listed));
        if let Some(work) = &self.work {
            work.add(ScanStats {
                rows: reply.rows.len() as u64,
                bytes: frame.payload.len() as u64,
                ..ScanStats::default()
            });
        }
        self.counts.seeks += 1;
        self.counts.rows_from_pages += u64::from(reply.rows_from_pages);
        self.counts.rows_from_copies += (reply.rows.len() as u64).saturating_sub(reply.rows_from_pages.into());
        if let Some(report) = reply.cache {
            observations::note_cache(self.lake.table, report);
        }
        Ok(Answer { reply, values_at: frame.payload.len() - values.len(), payload: frame.payload })
    }

    fn visible_rows(&mut self, Answer { reply, payload, values_at }: &Answer) -> Result<(Rows, Vec<Found>)> {
        if self.tombstones.is_none() && !reply.rows.is_empty() {
            self.tombstones = Some(self.open_delta(Version::of_snapshot(reply.snapshot))?);
        }
        let rows = self.convert(reply, &payload[*values_at..])?;
        let mut numbers = 0..rows.ids.len();
        let visible = |part: &seek::Part| Found {
            rows: numbers.by_ref().take(part.rows as usize).filter(|row| self.is_visible(&rows, *row)).collect(),
            resume: part.resume.clone(),
        };
        let found: Vec<_> = reply.ranges.iter().map(visible).collect();
        if found.is_empty() { Err(malformed()) } else { Ok((rows, found)) }
    }

    fn open_delta(&self, read: Version) -> Result<Tombstones> {
        let Lake { foreign_table, delta, ref cold, .. } = *self.lake;
        let has_written = self.state.own_changes.is_some_and(|changes| changes > 0);
        let (version, scope) = if has_written { (Version::Head, Scope::Write) } else { (read, Scope::Read(0)) };
        let check =
            || ReadCheck::new(&cold.table, foreign_table, delta, version, scope, self.is_for_write).run(self.snapshot);
        match self.state.own_changes {
            None => base_snapshots::check_once((delta, version, self.is_for_write), self.snapshot, check)?,
            Some(_) => check()?,
        }
        // SAFETY: the snapshot is registered until `close`, which also closes the tombstones.
        Ok(unsafe { Tombstones::open(delta, self.snapshot) })
    }

    fn convert(&self, reply: &Reply, values: &[u8]) -> Result<Rows> {
        if reply.rows.is_empty() {
            return Ok(Rows::default());
        }
        let stored = || self.attributes.iter().filter_map(|number| Some((*number, self.indexes.column(*number)?)));
        let types: Vec<_> = stored().map(|(_, it)| it.column.ty).collect();
        let arrays = seek_rows::columns(values, reply.rows.len(), &types).ok_or_else(malformed)?;
        let (deferred, early): (Vec<_>, Vec<_>) =
            stored().zip(arrays).partition(|((number, _), _)| self.deferred.contains(number));
        let deferred = deferred.into_iter().map(|((number, _), array)| (number, array)).collect();
        let columns = early.into_iter().map(|((number, it), array)| {
            read::column(&array, it.column.ty, it.typmod, &it.column.name).map(|column| (number, column))
        });
        let files: Vec<_> = reply.files.iter().map(|name| rowid::number_of(name)).collect::<Result<_>>()?;
        let id = |(file, position): &(u32, u64)| {
            rowid::pack(*files.get(*file as usize).ok_or_else(malformed)?, *position as i64)
        };
        Ok(Rows {
            ids: reply.rows.iter().map(id).collect::<Result<_>>()?,
            columns: columns.collect::<Result<_>>()?,
            deferred,
            files: files
                .iter()
                .zip(&reply.file_ids)
                .map(|(number, id)| Ok((rowid::pack(*number, 0)?, *id)))
                .collect::<Result<_>>()?,
            is_partial: false,
            is_preview: false,
        })
    }

    fn is_visible(&self, rows: &Rows, row: usize) -> bool {
        // SAFETY: the column has the type of the cutoff.
        self.lake.upper_bound.is_none_or(|it| rows.value(row, it.key).is_some_and(|key| unsafe { it.exceeds(key) }))
            && self.is_live(rows.ids[row])
    }

    /// Like [`Self::is_visible`], for a row that is known to be below the cutoff.
    fn is_live(&self, id: u64) -> bool {
        !self.lake.is_hidden && !self.replaced.contains(id) && (self.with_deleted || !self.has_tombstone(id))
    }

    fn has_tombstone(&self, id: u64) -> bool {
        self.tombstones.as_ref().is_some_and(|tombstones| tombstones.has(id))
    }

    /// Stores a row in a slot, and returns its ID.
    ///
    /// # Safety
    /// The slot has the table's row type, and the memory context in which the rows were received has not been reset. If the
    /// request needs only values, the rows and that context last as long as the slot holds one of them.
    pub unsafe fn store(&mut self, rows: &Rows, row: usize, slot: Slot<'_>) -> u64 {
        let parse = |(number, array): &(i16, ArrayRef)| {
            let it = self.indexes.column(*number).expect("the attribute was requested");
            (*number, read::column(&array.slice(row, 1), it.column.ty, it.typmod, &it.column.name).or_raise())
        };
        let parsed: Vec<_> = rows.deferred.iter().map(parse).collect();
        if rows.is_partial {
            self.nulls.fill(true);
        }
        let early = rows.columns.iter().map(|(attribute, column)| (attribute, column.get(row)));
        for (attribute, value) in early.chain(parsed.iter().map(|(attribute, column)| (attribute, column.get(0)))) {
            let at = *attribute as usize - 1;
            (self.values[at], self.nulls[at]) = (value.unwrap_or(Datum::null()), value.is_none());
        }
        if self.needs_only_values && parsed.is_empty() {
            // SAFETY: the values belong to the rows and their memory context.
            unsafe { slot.store_values(&self.values, &self.nulls) };
            slot.set_table(self.lake.table);
            return rows.ids[row];
        }
        // SAFETY: both arrays have an entry for each attribute.
        unsafe {
            let (values, nulls) = (self.values.as_mut_ptr(), self.nulls.as_mut_ptr());
            let form = || pg_sys::heap_form_tuple(slot.descriptor().as_ptr(), values, nulls);
            old_rows::store(self.lake.table, rows.ids[row], slot, self.is_complete && !rows.is_partial, form);
        }
        rows.ids[row]
    }

    pub fn close(self) {
        self.tombstones.into_iter().for_each(Tombstones::close);
    }
}
