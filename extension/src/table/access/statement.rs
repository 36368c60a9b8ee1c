//! Tracks the running statements that write to real tables.
//!
//! The callbacks of an access method see single rows, and cannot tell an INSERT of one row from an INSERT of ten
//! million. Without a count for each statement, a load would write all its rows to the heap part, only for a drain to
//! delete them again. A large statement hands its rows to a bulk write instead, unless [something](super::bypass) needs
//! them in the heap part. So does a statement of any size on the write path `lake`.
//!
//! When the outermost statement ends, the tables on that path are drained, which gives them one snapshot for each
//! statement.

use std::{cell::RefCell, rc::Rc};

use pgrx::{
    pg_guard,
    pg_sys::{self},
};

use super::{
    bypass::{self, UpdateRule},
    restored_rows::RestoredRows,
};
use crate::{
    catalog::table_changes,
    convert::target::targets,
    delta::{
        self,
        bulk::{self, Collector, Neighbors, Storage, consumers},
    },
    engine::session,
    error::{OrRaise, Result},
    gucs,
    pg::{
        handles::{OpenRel, Rel},
        tree::Tree,
        xact,
    },
    table::{
        lake::{DUE, Lake},
        system_columns::ctids,
    },
    txn::row_sender::{ModifyKind, WritePlan},
};

struct Running {
    /// The address of the executor state or of the utility statement.
    key: usize,
    estate: Option<Tree<'static, pg_sys::EState>>,
    /// Set if the executor has only one node that writes.
    writer: Option<Tree<'static, pg_sys::ModifyTableState>>,
    command: u32,
    subxact: u32,
    size: Size,
    targets: Vec<Target>,
    /// Set if the statement is the COPY of a restore.
    restored: Option<Rc<RestoredRows>>,
}

/// How many rows a statement may hand to a bulk write.
#[derive(Clone, Copy)]
pub enum Size {
    Uncollected,
    OneRow,
    Any,
}

/// One kind of change to one table.
struct Target {
    lake: Rc<Lake>,
    kind: ModifyKind,
    route: Route,
    neighbors: Neighbors,
}

enum Route {
    /// The numbers of rows that are still written directly, and of those that make the statement large after them.
    Counting(u64, u64),
    Collecting(Collecting),
    Direct,
}

#[derive(Clone)]
pub(super) struct Collecting {
    pub collector: Rc<RefCell<Collector>>,
    /// Set for an UPDATE.
    pub rule: Option<Rc<UpdateRule>>,
}

thread_local! {
    /// The innermost statement comes last.
    static RUNNING: RefCell<Vec<Running>> = const { RefCell::new(Vec::new()) };
}

pub fn is_running() -> bool {
    RUNNING.with_borrow(|running| !running.is_empty())
}

/// Whether the innermost statement returns system columns of the rows that it writes.
pub(super) fn returns_system_columns() -> bool {
    RUNNING.with_borrow(|running| running.last().is_some_and(|it| matches!(it.size, Size::Uncollected)))
}

/// Begins to track COPY FROM.
#[pg_guard]
pub extern "C-unwind" fn begin_load(key: usize, is_restore: bool) {
    begin(key, xact::current_command(), Size::Any);
    RUNNING.with_borrow_mut(|all| all.last_mut().map(|running| running.restored = is_restore.then(Rc::default)));
}

/// Returns the receiver of cold rows if the running command is the COPY of a restore.
pub(super) fn restored_rows(command: u32) -> Option<Rc<RestoredRows>> {
    RUNNING.with_borrow(|all| all.last().filter(|running| running.command == command)?.restored.clone())
}

/// Lets the running COPY collect its rows although a direct load that was given up has used command IDs.
pub fn restart_load() {
    RUNNING.with_borrow_mut(|all| all.last_mut().map(|running| running.command = xact::writing_command()));
}

pub fn begin(key: usize, command: u32, size: Size) {
    let subxact = xact::current_subxact();
    let running =
        Running { key, estate: None, writer: None, command, subxact, size, targets: Vec::new(), restored: None };
    RUNNING.with_borrow_mut(|all| all.push(running));
}

/// Begins to track an executor. It is forgotten when it ends or fails, so its state outlives every use.
pub(super) fn begin_executor(
    estate: Tree<'static, pg_sys::EState>,
    writer: Option<Tree<'static, pg_sys::ModifyTableState>>,
    size: Size,
) {
    begin(estate.as_ptr() as usize, estate.output_cid(), size);
    RUNNING
        .with_borrow_mut(|all| all.last_mut().map(|running| (running.estate, running.writer) = (Some(estate), writer)));
}

/// Returns the node that writes for the innermost statement, unless that has several or is COPY.
pub(super) fn sole_writer() -> Option<Tree<'static, pg_sys::ModifyTableState>> {
    RUNNING.with_borrow(|all| all.last()?.writer)
}

pub(super) fn has_one_row(writer: Tree<pg_sys::ModifyTableState>) -> bool {
    let source = writer.plan_state().outer().plan();
    source.tag() == pg_sys::NodeTag::T_Result && source.lefttree().is_none()
}

/// Forgets the statements of an aborted subtransaction and its children. Zero stands for the whole transaction.
pub fn forget_from(subxact: u32) {
    RUNNING.with_borrow_mut(|all| all.retain(|running| running.subxact < subxact));
    if subxact == 0 {
        DUE.take();
    }
}

impl Running {
    fn target(&mut self, lake: &Rc<Lake>, kind: ModifyKind) -> &mut Target {
        let known = self.targets.iter().position(|target| (target.lake.table, target.kind) == (lake.table, kind));
        let at = known.unwrap_or_else(|| {
            let route = match (self.size, gucs::bulk_rows()) {
                (Size::Uncollected, _) => Route::Direct,
                // Conflicts are detected through the heap part and the stubs.
                _ if xact::is_serializable() => Route::Direct,
                // Rows that are written directly would need a second snapshot.
                _ if lake.is_on_path_lake => Route::Counting(0, 1),
                (Size::Any, Some(rows)) => {
                    Route::Counting(bulk::direct_rows(kind, rows), rows - bulk::direct_rows(kind, rows))
                }
                _ => Route::Direct,
            };
            self.targets.push(Target { lake: lake.clone(), kind, route, neighbors: Neighbors::default() });
            self.targets.len() - 1
        });
        &mut self.targets[at]
    }
}

/// Passes the route of a change to `f`, if the innermost statement has this command.
fn with_route<T>(
    (lake, kind, command): (&Rc<Lake>, ModifyKind, u32),
    f: impl FnOnce(&mut Route, Option<Tree<'static, pg_sys::EState>>) -> Option<T>,
) -> Option<T> {
    RUNNING.with_borrow_mut(|all| {
        let running = all.last_mut().filter(|running| running.command == command)?;
        let estate = running.estate;
        f(&mut running.target(lake, kind).route, estate)
    })
}

/// Returns the collector for the next row of a command, unless that row is written directly. With `is_large`, the statement
/// is known to gain from a collector, and writes no more rows directly.
pub(super) fn collector(
    (table, lake): (Rel<'_>, &Rc<Lake>),
    kind: ModifyKind,
    command: u32,
    is_large: bool,
) -> Result<Option<Collecting>> {
    let change = (lake, kind, command);
    let count = |route: &mut Route, estate| {
        let Route::Counting(direct, missing) = route else { return None };
        let begins = (*direct == 0 || is_large).then_some((*direct + *missing, estate));
        *direct = direct.saturating_sub(1);
        begins
    };
    // This may evaluate a user's expressions, which can run statements themselves.
    if let Some((missing_rows, estate)) = with_route(change, count) {
        let begun = begin_collecting((table, lake), (kind, command), missing_rows, estate)?;
        with_route(change, |route, _| Some(std::mem::replace(route, begun.map_or(Route::Direct, Route::Collecting))));
    }
    Ok(open_collector(lake, kind, command))
}

/// Records a cold row that a command deletes, and returns whether it is a batch of neighbors.
pub(super) fn deletes_neighbors(lake: &Rc<Lake>, command: u32, id: u64) -> bool {
    RUNNING.with_borrow_mut(|all| {
        let running = all.last_mut().filter(|running| running.command == command);
        running.is_some_and(|running| {
            let expected = running.writer.map_or(0.0, |writer| writer.plan_state().outer().plan().plan_rows());
            running.target(lake, ModifyKind::Delete).neighbors.add(id, expected)
        })
    })
}

/// Like [`collector`], but does not count a row.
pub(super) fn open_collector(lake: &Rc<Lake>, kind: ModifyKind, command: u32) -> Option<Collecting> {
    with_route((lake, kind, command), |route, _| match route {
        Route::Collecting(collecting) if collecting.collector.borrow().is_open() => Some(collecting.clone()),
        _ => None,
    })
}

fn begin_collecting(
    (table, lake): (Rel<'_>, &Lake),
    (kind, command): (ModifyKind, u32),
    missing_rows: u64,
    estate: Option<Tree<'static, pg_sys::EState>>,
) -> Result<Option<Collecting>> {
    if !bypass::suits_some_rows(table, lake, kind) || !consumers::permit_bypass(lake.table, kind) {
        return Ok(None);
    }
    let rule = match kind {
        // SAFETY: the executor is updating the table, and the rule is dropped with its statement.
        ModifyKind::Update => match estate.and_then(|estate| unsafe { UpdateRule::new(table, estate) }) {
            None => return Ok(None),
            rule => rule.map(Rc::new),
        },
        ModifyKind::Insert | ModifyKind::Delete => None,
    };
    let columns = targets(table, |_| true)?;
    let plan = WritePlan { table: lake.cold.table.clone(), relation: lake.cold.relation.clone(), kind, columns };
    let &Lake { foreign_table, delta, table: heap_part, is_on_path_lake, .. } = lake;
    let storage = Storage { foreign_table, delta, heap_part, is_on_path_lake };
    let collector = Rc::new(RefCell::new(Collector::new(storage, plan, command, missing_rows)));
    Ok(Some(Collecting { collector, rule }))
}

/// Completes the bulk writes of a statement. Returns false if it is not tracked.
#[pg_guard]
pub extern "C-unwind" fn end(key: usize) -> bool {
    let found =
        RUNNING.with_borrow_mut(|all| all.iter().rposition(|running| running.key == key).map(|at| all.remove(at)));
    let Some(running) = found else { return false };
    if let Some(restored) = running.restored {
        xact::with_snapshot(|| restored.finish(running.command)).or_raise();
    }
    let misses_raw_write = session::with(|s| s.txn.has_raw_writes_after(running.command));
    for Target { lake, kind, route, .. } in running.targets {
        if let Route::Collecting(Collecting { collector, .. }) = route {
            let close = || collector.borrow().close();
            xact::with_snapshot(close).map_err(|error| error.on_relation(&lake.cold.relation)).or_raise();
            // The next UPDATE of the transaction would move these rows to the heap part. Draining them now instead delays
            // no other session, because the table is locked anyway.
            if kind == ModifyKind::Update && collector.borrow().is_staged() && lake.is_being_migrated() {
                lake.drain_later();
            }
        }
        // A trigger or a function of the statement may have removed a row with raw SQL before the statement changed it.
        if misses_raw_write {
            consumers::refuse_raw_write(lake.delta, &lake.cold.table.to_string(), &lake.cold.relation).or_raise();
        }
    }
    // An INSERT may have uploaded its files before it takes the lock that makes COMMIT drain the table.
    let due = DUE.with_borrow(Clone::clone);
    due.iter().filter(|lake| lake.is_on_path_lake).try_for_each(|lake| lake.lock_as_sole_writer()).or_raise();
    true
}

/// Drains the tables that the statements have written. One that is still in use waits for a later statement or for COMMIT.
#[pg_guard]
pub extern "C-unwind" fn drain_due() {
    if is_running() {
        return;
    }
    for lake in DUE.take().into_iter().filter(|lake| is_idle(lake.table)) {
        xact::see_last_command();
        let drain = || match delta::of(lake.foreign_table).filter(|delta| delta::has_rows(*delta)) {
            Some(delta) => delta::drain_with_bulk_writes(lake.foreign_table, delta),
            None => Ok(0),
        };
        xact::with_snapshot(drain).map_err(|error| error.on_relation(&lake.cold.relation)).or_raise();
        xact::see_last_command();
    }
}

/// Whether a table exists, and no cursor, deferred trigger or `ctid` needs its heap part.
fn is_idle(table: pg_sys::Oid) -> bool {
    // SAFETY: the function only searches this transaction's queue of events.
    let has_pending_triggers = || unsafe { pg_sys::AfterTriggerPendingOnRel(table) };
    let is_unused = |opened: OpenRel| opened.get().read(|entry| entry.rd_refcnt) == 1 && !has_pending_triggers();
    // The write has locked the table.
    !table_changes::is_changing(table)
        && !ctids::are_drains_postponed(table)
        && OpenRel::without_lock(table).is_some_and(is_unused)
}
