//! Refuses the DDL that even the owner of a relation may not run: whatever would show the hidden rows of a rollup, and
//! triggers, policies and rules on a delta.
//!
//! A handler and PostgreSQL each resolve the names of a statement, and can find different relations. Another session may
//! rename one in between, and so may a function that the statement itself evaluates. The relation that a handler has found
//! therefore only yields an early error. The decision is made when PostgreSQL stores an object, by the OID of that object's
//! relation. PostgreSQL reads rows only after that, and the error undoes the statement.

use std::{cell::RefCell, ffi::CStr};

use coldfront_core::sqlstate;
use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag, ObjectAccessType as Access, Oid, RangeVar},
};

use crate::{
    catalog::installation,
    ddl::{guard, syntax},
    error::Error,
    pg::{
        catalog,
        handles::Snapshot,
        privilege,
        tree::{List, Tree},
        tuples, xact,
    },
    rollup::{access, registry},
    table,
};

/// A utility statement that PostgreSQL is running.
#[derive(Clone, Copy)]
struct Statement {
    subtransaction: u32,
    /// This is `None` if the statement needs no check.
    user: Option<User>,
}

/// The user as of the start of a statement. For some steps, PostgreSQL becomes a table's owner in a restricted operation.
#[derive(Clone, Copy)]
pub struct User {
    role: Oid,
    /// A superuser's restore can create indexes as their owner, and grants privileges last.
    is_restoring: bool,
}

impl User {
    pub fn current() -> Self {
        // SAFETY: the session has logged in, and the lookup accepts any OID.
        let is_superuser_login = || unsafe { pg_sys::superuser_arg(pg_sys::GetAuthenticatedUserId()) };
        let is_restoring = table::is_loading_dump() && is_superuser_login() && !privilege::is_restricted();
        Self { role: privilege::current_user(), is_restoring }
    }
}

thread_local! {
    /// The innermost statement comes last.
    static RUNNING: RefCell<Vec<Statement>> = const { RefCell::new(Vec::new()) };
}

/// A kind of object that belongs to a relation.
struct Attachment {
    noun: &'static str,
    /// The system catalog, and its index on the object's OID, which is the first column.
    catalog: (u32, u32),
    relation_column: &'static CStr,
}

const INDEX: Attachment = Attachment { noun: "index", catalog: (2610, 2679), relation_column: c"indrelid" };
const TRIGGER: Attachment = Attachment { noun: "trigger", catalog: (2620, 2702), relation_column: c"tgrelid" };
const POLICY: Attachment = Attachment { noun: "policy", catalog: (3256, 3257), relation_column: c"polrelid" };
const RULE: Attachment = Attachment { noun: "rule", catalog: (2618, 2692), relation_column: c"ev_class" };
const ATTACHMENTS: [Attachment; 6] = [
    TRIGGER,
    POLICY,
    RULE,
    Attachment { noun: "constraint", catalog: (2606, 2667), relation_column: c"conrelid" },
    Attachment { noun: "statistics object", catalog: (3381, 3380), relation_column: c"stxrelid" },
    Attachment { noun: "publication", catalog: (6106, 6112), relation_column: c"prrelid" },
];

/// `pg_publication_rel`, and its index on the publication.
const PUBLISHED: (Oid, Oid) = (Oid::from_u32(6106), Oid::from_u32(6116));

impl Attachment {
    /// The system caches do not have the object yet.
    fn relation_of(&self, object: Oid) -> Option<Oid> {
        let (table, index) = (Oid::from(self.catalog.0), Oid::from(self.catalog.1));
        let column = catalog::attribute_number(table, self.relation_column);
        tuples::matching((table, index), (1, object), Some(Snapshot::including_own_changes()), |row| row.oid(column))
            .pop()
    }

    fn is(&self, other: &Self) -> bool {
        self.catalog == other.catalog
    }
}

/// Refuses a statement before it has any effect, if its names already show that it would be refused.
pub fn refuse_early(statement: Tree) {
    if !registry::may_have_any() {
        return;
    }
    let is_rule = matches!(statement.tag(), Tag::T_ViewStmt | Tag::T_RuleStmt);
    for name in subjects(statement) {
        refuse_hidden(syntax::resolve(name), is_rule, User::current());
    }
}

/// Notes that PostgreSQL is about to run a statement or one of its steps. [`end`] must follow, unless that fails.
#[pg_guard]
pub extern "C-unwind" fn begin(statement: Tree) -> usize {
    let is_checked = xact::can_use_engine()
        && !guard::is_suspended()
        && !subjects(statement).is_empty()
        && installation::is_present();
    let user = is_checked.then(User::current);
    RUNNING.with_borrow_mut(|running| {
        running.push(Statement { subtransaction: xact::current_subxact(), user });
        running.len() - 1
    })
}

/// Takes the result of [`begin`].
pub fn end(depth: usize) {
    RUNNING.with_borrow_mut(|running| running.truncate(depth));
}

/// Forgets the statements that the abort of a subtransaction has ended. Zero stands for the whole transaction.
pub fn forget_from(subtransaction: u32) {
    RUNNING.with_borrow_mut(|running| running.retain(|statement| statement.subtransaction < subtransaction));
}

/// Whether [`object_stored`] has anything to check.
pub fn is_checking() -> bool {
    user().is_some()
}

fn user() -> Option<User> {
    RUNNING.with_borrow(|running| running.last()?.user)
}

/// Checks an object that the running statement has created or altered.
#[pg_guard]
pub extern "C-unwind" fn object_stored(access: Access::Type, class: Oid, object: Oid, column: i32) {
    let Some(user) = user() else { return };
    if class == pg_sys::RelationRelationId && access == Access::OAT_POST_CREATE && column == 0 {
        INDEX.relation_of(object).into_iter().for_each(|table| refuse_hidden(table, false, user));
    } else if [pg_sys::RelationRelationId, catalog::DEFAULTS, catalog::INHERITANCE].contains(&class) {
        // PostgreSQL reports these by the OID of the relation, or of the child.
        refuse_hidden(object, false, user);
        if class == catalog::INHERITANCE {
            refuse_parent(object, user.role);
        }
    } else if class == pg_sys::PublicationRelationId {
        // CREATE PUBLICATION does not report its tables one by one.
        published_by(object).into_iter().for_each(|table| refuse_hidden(table, false, user));
    } else if let Some(kind) = ATTACHMENTS.iter().find(|kind| kind.catalog.0 == class.to_u32())
        && let Some(relation) = kind.relation_of(object)
    {
        refuse_hidden(relation, kind.is(&RULE), user);
        if [TRIGGER, POLICY, RULE].iter().any(|runs_code| kind.is(runs_code)) {
            refuse_on_delta(kind.noun, relation, user.role);
        }
    }
}

/// The owner of a parent could probe the stored rows with the bounds of new partitions, after they have been hidden from it.
fn refuse_parent(table: Oid, user: Oid) {
    let has_parent =
        || !tuples::matching(catalog::PARENTS, (1, table), Some(Snapshot::including_own_changes()), |_| ()).is_empty();
    if !privilege::is_superuser_role(user) && registry::entry(|rollup| rollup.stored == table).is_some() && has_parent()
    {
        let name = catalog::qualified_name(table);
        let message = format!("coldfront: must be superuser to give a parent to {name}, which stores a rollup");
        Error::value(sqlstate::INSUFFICIENT_PRIVILEGE, message).raise();
    }
}

fn published_by(publication: Oid) -> Vec<Oid> {
    let [key, column] = [c"prpubid", c"prrelid"].map(|name| catalog::attribute_number(PUBLISHED.0, name));
    tuples::matching(PUBLISHED, (key, publication), Some(Snapshot::including_own_changes()), |row| row.oid(column))
}

/// The extension writes and truncates a delta as a superuser.
fn refuse_on_delta(noun: &str, relation: Oid, user: Oid) {
    if catalog::relation_kind(relation) == b'r'
        && catalog::schema_and_name(relation).0 == "coldfront_delta"
        && !privilege::is_superuser_role(user)
    {
        let message =
            format!("coldfront: must be superuser to create a {noun} on {}", catalog::qualified_name(relation));
        Error::value(sqlstate::INSUFFICIENT_PRIVILEGE, message).raise();
    }
}

/// Refuses DDL on stored rows to an owner from whom they are hidden. An index, a constraint, a parent table or a publication
/// would show them.
pub fn refuse_hidden(relation: Oid, is_rule: bool, user: User) {
    if user.is_restoring || !registry::may_have_any() {
        return;
    }
    // The rule of the view says which columns of the source the rows come from.
    let of_view = is_rule.then(|| registry::entry(|rollup| rollup.view == relation)).flatten();
    if let Some(error) = access::denial(of_view.map_or(relation, |rollup| rollup.stored), user.role) {
        error.raise();
    }
}

/// Returns the relations whose rows a statement, or a part of one, can examine or pass on.
fn subjects<'a>(part: Tree<'a>) -> Vec<Tree<'a, RangeVar>> {
    let each = |list: List<'a>| list.iter().flat_map(subjects).collect();
    match part.tag() {
        Tag::T_RangeVar => vec![part.expect_kind()],
        Tag::T_AlterTableStmt => {
            let alter = part.expect_kind::<pg_sys::AlterTableStmt>();
            let definitions = alter.cmds().iter().filter_map(|command| command.def());
            alter.relation().into_iter().chain(definitions.flat_map(subjects)).collect()
        }
        Tag::T_CreateStmt => {
            let create = part.expect_kind::<pg_sys::CreateStmt>();
            create.partbound().map(|_| create.inh_relations().to_vec()).unwrap_or_default()
        }
        Tag::T_PartitionCmd => vec![part.expect_kind::<pg_sys::PartitionCmd>().name()],
        Tag::T_IndexStmt => Vec::from_iter(part.expect_kind::<pg_sys::IndexStmt>().relation()),
        Tag::T_CreateStatsStmt => each(part.expect_kind::<pg_sys::CreateStatsStmt>().relations()),
        Tag::T_CreateTrigStmt => Vec::from_iter(part.expect_kind::<pg_sys::CreateTrigStmt>().relation()),
        Tag::T_CreatePolicyStmt => vec![part.expect_kind::<pg_sys::CreatePolicyStmt>().table()],
        Tag::T_RuleStmt => vec![part.expect_kind::<pg_sys::RuleStmt>().relation()],
        Tag::T_ViewStmt => {
            let view = part.expect_kind::<pg_sys::ViewStmt>();
            view.replace().then_some(view.view()).into_iter().collect()
        }
        Tag::T_CreatePublicationStmt => each(part.expect_kind::<pg_sys::CreatePublicationStmt>().pubobjects()),
        Tag::T_AlterPublicationStmt => each(part.expect_kind::<pg_sys::AlterPublicationStmt>().pubobjects()),
        Tag::T_PublicationObjSpec => {
            part.expect_kind::<pg_sys::PublicationObjSpec>().pubtable().map(subjects).unwrap_or_default()
        }
        Tag::T_PublicationTable => vec![part.expect_kind::<pg_sys::PublicationTable>().relation()],
        _ => Vec::new(),
    }
}
