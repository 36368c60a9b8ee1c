//! Rows that a running statement has produced on the write path `lake`, and that the engine has not applied yet.
//!
//! The engine normally applies them when the statement ends. A volatile function or a trigger runs its queries with a newer
//! snapshot, which must see the rows written so far, so a scan with such a snapshot has them applied first.

use std::{
    cell::{Cell, RefCell},
    rc::{Rc, Weak},
};

use coldfront_core::{ident::TableRef, sqlstate};

use super::{row_sender::RowSender, subxact};
use crate::{
    engine::session,
    error::{Error, Result},
    pg::xact,
};

/// The rows of one modification.
pub struct Pending {
    sender: RefCell<RowSender>,
    table: TableRef,
    relation: String,
    command: u32,
    subxact: u32,
    state: Cell<State>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Empty,
    HasRows,
    /// Applying the rows failed. A function may have caught that error, and the statement must not continue without them.
    Lost,
}

thread_local! {
    /// The modifications of all running statements, outermost first. Their executors own them.
    static RUNNING: RefCell<Vec<Weak<Pending>>> = const { RefCell::new(Vec::new()) };
}

impl Pending {
    /// Registers the modification of the statement with this command ID.
    pub fn register(mut sender: RowSender, command: u32) -> Rc<Self> {
        sender.command = command;
        let pending = Rc::new(Self {
            table: sender.plan.table.clone(),
            relation: sender.plan.relation.clone(),
            sender: RefCell::new(sender),
            command,
            subxact: xact::current_subxact(),
            state: Cell::new(State::Empty),
        });
        RUNNING.with_borrow_mut(|running| {
            running.retain(|other| other.strong_count() > 0);
            running.push(Rc::downgrade(&pending));
        });
        pending
    }

    /// Lets `add` pass one complete row to the sender.
    pub fn add(&self, add: impl FnOnce(&mut RowSender) -> Result<()>) -> Result<()> {
        self.refuse_lost()?;
        self.state.set(State::HasRows);
        add(&mut self.sender.borrow_mut())
    }

    /// Makes the engine apply the rows of a statement that has ended, together with its other modifications of the table.
    pub fn apply(&self) -> Result<()> {
        let mut others = running(&self.table);
        others.retain(|other| (other.command, other.state.get()) == (self.command, State::HasRows));
        others.retain(|other| other.subxact == self.subxact && !std::ptr::eq(&**other, self));
        self.apply_with(&others)
    }

    fn apply_with(&self, others: &[Rc<Self>]) -> Result<()> {
        self.refuse_lost()?;
        if self.state.get() == State::HasRows {
            let set = |state| others.iter().map(|other| &**other).chain([self]).for_each(|one| one.state.set(state));
            set(State::Lost);
            let mut senders: Vec<_> = others.iter().map(|other| other.sender.borrow_mut()).collect();
            let mut senders: Vec<&mut RowSender> = senders.iter_mut().map(|sender| &mut **sender).collect();
            self.sender.borrow_mut().finish(&mut senders)?;
            set(State::Empty);
        }
        Ok(())
    }

    /// Applies the rows for a query nested in the statement. They must survive the rollback of a subtransaction around that query.
    fn apply_early(&self) -> Result<()> {
        if subxact::has_writes_inside(self.subxact) {
            return Err(Error::refused(
                sqlstate::FEATURE_NOT_SUPPORTED,
                format!(
                    "coldfront: cannot read {} in an EXCEPTION block that has written cold rows, while the calling statement modifies it",
                    self.relation
                ),
                "Read the table before the first write of the block, or use the write path wal.",
            ));
        }
        self.apply_with(&[])?;
        subxact::exclude_writes_inside(self.subxact);
        self.sender.borrow_mut().reopen();
        Ok(())
    }

    fn refuse_lost(&self) -> Result<()> {
        if self.state.get() != State::Lost {
            return Ok(());
        }
        Err(Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("coldfront: cannot continue to modify {} after a failure to write its rows", self.relation),
            "A function has caught the original error. Retry the statement.",
        ))
    }
}

fn running(table: &TableRef) -> Vec<Rc<Pending>> {
    RUNNING.with_borrow(|all| all.iter().filter_map(Weak::upgrade).filter(|pending| pending.table == *table).collect())
}

/// Whether a running statement modifies the table in the lake.
pub fn is_modified(table: &TableRef) -> bool {
    !running(table).is_empty()
}

/// Applies the rows of a table that are visible to a snapshot with this command ID, and returns how many of the transaction's
/// changes to the table that snapshot sees.
pub fn visible_changes(table: &TableRef, command: u32) -> Result<u32> {
    for pending in running(table) {
        if pending.command < command && pending.state.get() != State::Empty {
            pending.apply_early()?;
        }
    }
    Ok(session::with(|s| s.txn.changes_before(table, command)))
}

/// Forgets the statements of an aborted subtransaction and its children, whose executors may be freed much later.
pub fn discard_from(subxact: u32) {
    RUNNING.with_borrow_mut(|all| all.retain(|weak| weak.upgrade().is_some_and(|pending| pending.subxact < subxact)));
}
