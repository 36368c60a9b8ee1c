//! Tells what an INSERT runs between two rows of its source. Such code could notice that the source has been read ahead, or
//! change what the source would have returned in its turn.

use pgrx::pg_sys::{self, ModifyTableState};

use crate::pg::{
    catalog,
    handles::{OpenRel, Rel},
    locks,
    memory::Memory,
    node::Step,
    tree::{Tree, Walk},
    triggers,
};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Code {
    /// It has only built-in functions that are not volatile.
    Inert,
    /// A user's function changes nothing, but may call `currval()` whatever its label says.
    Reading,
    /// It has a volatile function, a trigger or another query.
    Any,
}

/// Classifies the code for the rows that go into `table`, which is the writer's target or one of its partitions.
pub fn code(writer: Tree<ModifyTableState>, table: Rel<'_>) -> Code {
    let state = writer.plan_state();
    let is_whole_statement = |statement: Tree<pg_sys::PlannedStmt>| {
        statement.plan_tree().is_some_and(|top| top.as_ptr() == state.plan().as_ptr())
            && statement.subplans().is_empty()
    };
    if !state.estate().statement().is_some_and(is_whole_statement)
        || triggers::of(table).is_some_and(|all| all.trig_insert_before_row || all.trig_update_before_row)
    {
        return Code::Any;
    }
    let memory = state.estate().memory();
    let plan = state.plan().expect_kind::<pg_sys::ModifyTable>();
    // SAFETY: each field is null or an expression of the running plan.
    let clauses = unsafe {
        let plan = &*plan.as_ptr();
        let lists = [plan.returningLists, plan.withCheckOptionLists, plan.onConflictSet, plan.onConflictWhere.cast()];
        lists.map(|clause| Tree::optional(clause.cast::<pg_sys::Node>()))
    };
    // The key of a partitioned table may have a user's function too.
    let mut worst = if table.class().relispartition { Code::Reading } else { Code::Inert };
    for expression in clauses.into_iter().flatten().chain(stored_expressions(table)) {
        worst = worst.max(of_expression(expression, memory));
    }
    for index in table.indexes() {
        worst = worst.max(unless_busy(index, |index| {
            of_expression(index.index_expressions(), memory).max(of_expression(index.index_predicate(), memory))
        }));
    }
    // The source converts its values to the domains of the columns, whose constraints are not part of its expressions.
    state.outer().walk_plan(|source| {
        let values = source.plan().downcast::<pg_sys::ValuesScan>().and_then(|scan| scan.values_lists().node());
        worst = worst.max(of_domains(source.plan().targetlist(), memory)).max(of_domains(values, memory));
        Step::Into
    });
    worst
}

/// Like [`code`], for the rows that go into any partition of `target`.
pub fn code_of_partitions(writer: Tree<ModifyTableState>, target: pg_sys::Oid) -> Code {
    let members = catalog::with_descendants(target, pg_sys::NoLock).into_iter();
    let partitions = members.filter(|member| catalog::relation_kind(*member) != b'p');
    partitions.map(|partition| unless_busy(partition, |table| code(writer, table))).fold(Code::Reading, Code::max)
}

/// PostgreSQL locks a partition only when a row goes there, so this neither waits for a lock nor keeps one. A relation that
/// another transaction is changing could have any code.
fn unless_busy(relation: pg_sys::Oid, classify: impl FnOnce(Rel<'_>) -> Code) -> Code {
    if !locks::try_relation_in(relation, pg_sys::AccessShareLock) {
        return Code::Any;
    }
    let found = OpenRel::try_open(relation, pg_sys::NoLock).map_or(Code::Any, |opened| classify(opened.get()));
    locks::release_relation(relation, pg_sys::AccessShareLock);
    found
}

/// Returns the CHECK constraints, the generated columns and the conditions of the triggers.
fn stored_expressions(table: Rel<'_>) -> Vec<Tree<'_>> {
    let descriptor = table.descriptor();
    let mut texts: Vec<_> = descriptor.checks().iter().map(|check| check.ccbin).collect();
    // SAFETY: the arrays have these lengths, and no catalog is read before their texts have been parsed.
    unsafe {
        if let Some(all) = descriptor.constraints() {
            let defaults = (0..usize::from(all.num_defval)).map(|at| &*all.defval.add(at));
            texts.extend(defaults.filter(|it| descriptor.column(it.adnum).attgenerated != 0).map(|it| it.adbin));
        }
        if let Some(all) = triggers::of(table) {
            texts.extend((0..all.numtriggers as usize).map(|at| (*all.triggers.add(at)).tgqual));
        }
        let parse = |text: *mut std::ffi::c_char| Tree::new(pg_sys::stringToNode(text).cast());
        texts.into_iter().filter(|text| !text.is_null()).map(parse).collect()
    }
}

fn of_expression<'a>(expression: impl Walk<'a>, memory: Memory<'_>) -> Code {
    of_functions(expression).max(of_domains(expression, memory))
}

fn of_functions<'a>(expression: impl Walk<'a>) -> Code {
    match expression.has_volatile_functions() {
        true => Code::Any,
        false if expression.has_user_defined_functions() => Code::Reading,
        false => Code::Inert,
    }
}

fn of_domains<'a>(expression: impl Walk<'a>, memory: Memory<'_>) -> Code {
    let mut domains: Vec<_> =
        expression.own_nodes::<pg_sys::CoerceToDomain>().iter().map(|it| it.resulttype()).collect();
    domains.sort_by_key(|domain| domain.to_u32());
    domains.dedup();
    domains.into_iter().map(|domain| of_domain(domain, memory)).max().unwrap_or(Code::Inert)
}

fn of_domain(domain: pg_sys::Oid, memory: Memory<'_>) -> Code {
    // SAFETY: the reference is allocated in the context that releases it, and keeps its list of constraints valid.
    unsafe {
        let reference = pg_sys::MemoryContextAllocZero(memory.as_ptr(), size_of::<pg_sys::DomainConstraintRef>());
        let reference = reference.cast::<pg_sys::DomainConstraintRef>();
        pg_sys::InitDomainConstraintRef(domain, reference, memory.as_ptr(), false);
        let Some(constraints) = (*reference).constraints.as_ref() else { return Code::Inert };
        let of_constraint = |at: usize| {
            let constraint = (*constraints.elements.add(at)).ptr_value.cast::<pg_sys::DomainConstraintState>();
            let check: Option<Tree> = Tree::optional((*constraint).check_expr.cast());
            // The constraint of a domain can convert to that domain, so this does not follow it to further ones.
            if check.has_node(|found| found.is::<pg_sys::CoerceToDomain>()) { Code::Any } else { of_functions(check) }
        };
        (0..constraints.length as usize).map(of_constraint).max().unwrap_or(Code::Inert)
    }
}
