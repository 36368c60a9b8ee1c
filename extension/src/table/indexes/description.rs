//! Describes the indexes of a real table in the engine's terms.

use std::{cell::Cell, rc::Rc, time::Instant};

use coldfront_core::index::{
    Column, Definition, Keys,
    key::{self, Value},
};
use pgrx::pg_sys::{self, Datum, Oid};

use super::{
    encoding::End,
    expressions::{self, Expressions},
    observations,
    part::Part,
};
use crate::{
    catalog::{table::Table, table_changes},
    convert::column_types,
    fdw,
    pg::{
        catalog,
        handles::{Rel, Stored as _},
        inval,
        memory::in_temporary_context,
        tree::Tree,
        tuples, types,
    },
    scan::{comparisons, output::Output},
    table::lake::Lake,
    validity::{Basis, Facts},
};

/// A column of the real table as the lake has it.
pub struct Stored {
    pub column: Column,
    pub typmod: i32,
    /// The attribute number in the foreign table.
    pub foreign_attribute: i16,
}

impl Stored {
    /// Whether the lake has the values as text that PostgreSQL must parse.
    pub fn is_parsed(&self) -> bool {
        use coldfront_core::types::ColumnType::{AsText, Jsonb, Nested};
        matches!(self.column.ty, Jsonb | Nested | AsText { .. })
    }
}

pub struct ColdIndex {
    pub oid: Oid,
    /// Variant 0 serves equality and key checks. Variant 1 has the sort keys of ICU collations, for ranges and order.
    pub variant: u8,
    pub definition: Definition,
    /// The key columns, up to the first that has no encoding. A GIN index has all that have one.
    pub parts: Vec<Part>,
    /// Rows with the same encoded key have equal values in all key columns.
    pub is_exact: bool,
    /// Each column of a GIN index can be searched alone, and some of them are missing from `parts`.
    pub omits_searches: bool,
    pub computed: Option<Computed>,
    /// If computed keys begin with a stored column, an index of that column, whose bounds hold for them too.
    pub stored_prefix: Option<Definition>,
    /// The attributes of the predicate, and of the key columns that need no condition on an earlier one.
    leading: Vec<i16>,
}

/// What PostgreSQL needs to compute the keys of an index.
pub struct Computed {
    /// This also owns the expressions of the parts.
    pub expressions: Rc<Expressions>,
    /// The columns that are read, with the attribute numbers of the real table.
    pub inputs: Vec<Output>,
    pub basis: Basis,
    /// When this process last failed to compute keys, began without finishing, and started a worker.
    pub failed_at: Cell<Option<Instant>>,
    pub interrupted_at: Cell<Option<Instant>>,
    pub delegated_at: Cell<Option<Instant>>,
}

pub struct Indexes {
    /// By attribute. A dropped or virtual one has no entry.
    columns: Vec<Option<Stored>>,
    /// Invalid indexes are included, because they may enforce their keys.
    pub all: Vec<Rc<ColdIndex>>,
}

impl Computed {
    /// Whether the session computes the keys of new rows with the same expressions.
    pub fn agrees_with(&self, index: Rel<'_>) -> bool {
        expressions::is_same(self.expressions.keys(), index.index_expressions(), 1)
            && expressions::is_same(self.expressions.predicate(), index.index_predicate(), 1)
    }
}

impl ColdIndex {
    /// Replaces `key` with that of a row, or returns false if the index cannot have these values.
    ///
    /// # Safety
    /// The values are those of the first key columns, or of all, and have their types.
    pub unsafe fn encode(&self, key: &mut Vec<u8>, values: impl Iterator<Item = Option<Datum>>) -> bool {
        key.clear();
        self.parts.iter().zip(values).all(|(part, value)| match value {
            // SAFETY: the column is binary coercible to the input type of its operator class.
            Some(value) => unsafe {
                part.encoding.push(key, (value, part.input), part.order, End::Lower) == Some(true)
            },
            None => {
                key::push(key, Value::Null, part.order);
                true
            }
        })
    }

    pub fn is_gin(&self) -> bool {
        matches!(self.definition.keys, Keys::Computed { is_inverted: true, .. })
    }

    /// Whether the conditions of a scan imply the predicate of the runs, or else those of an arm of an OR do. The planner
    /// must have checked the predicates of the relation's indexes.
    pub fn has_rows_for(&self, info: Tree<pg_sys::IndexOptInfo>, arm: &[Tree]) -> bool {
        let is_implied_by_arm = || {
            let arm = info.builder().list(arm.iter().copied());
            // SAFETY: both lists hold valid conditions.
            unsafe { pg_sys::predicate_implied_by(info.indpred().as_ptr(), arm.as_ptr(), false) }
        };
        let predicate = self.computed.as_ref().map(|it| it.expressions.predicate()).filter(|it| !it.is_empty());
        predicate.is_none_or(|own| {
            (info.pred_ok() || is_implied_by_arm()) && expressions::is_same(own, info.indpred(), info.rel().relid())
        })
    }

    /// Whether the session has changed a setting that is part of the identity.
    pub fn is_outdated(&self) -> bool {
        self.computed.as_ref().is_some_and(|it| it.basis.is_outdated())
    }

    pub fn note_reply(&self, is_covered: bool) {
        observations::note_coverage(self.oid, self.variant, is_covered);
    }

    pub fn note_abridged(&self, is_abridged: bool) {
        // The other variant of the same index has computed keys, which are always whole.
        if self.computed.is_none() {
            observations::note_abridged(self.oid, is_abridged);
        }
    }

    /// Whether the values of the index's columns come from its entries, as far as the last reply has shown.
    pub fn has_values(&self) -> bool {
        self.computed.is_none() && !observations::is_abridged(self.oid)
    }

    pub fn was_declined_recently(&self) -> bool {
        observations::lacks_files(self.oid, self.variant)
    }
}

impl Indexes {
    /// Returns `None` while a statement is changing the locked table.
    pub fn of(lake: &Lake) -> Option<Rc<Self>> {
        let known = Self::cached(lake)?;
        if !known.all.iter().any(|index| index.is_outdated()) {
            return Some(known);
        }
        inval::note_change();
        Self::cached(lake)
    }

    /// Like [`Self::of`], but loads only this index unless the session knows all of them.
    pub fn including(lake: &Lake, index: Oid) -> Option<Rc<Self>> {
        let described = Table::of(lake.table).filter(|_| !table_changes::is_changing(lake.table))?;
        let known = described.derived::<Self>(|| None).filter(|it| !it.all.iter().any(|index| index.is_outdated()));
        let describe = |table: Rel<'_>| Self::new(lake, table, Some(index)).map(Rc::new);
        known.or_else(|| catalog::with_relation(lake.table, pg_sys::NoLock, describe))
    }

    fn cached(lake: &Lake) -> Option<Rc<Self>> {
        let described = Table::of(lake.table).filter(|_| !table_changes::is_changing(lake.table))?;
        described.derived(|| catalog::with_relation(lake.table, pg_sys::NoLock, |table| Self::new(lake, table, None)))
    }

    pub fn find(&self, oid: Oid, variant: u8) -> Option<&Rc<ColdIndex>> {
        self.all.iter().find(|index| (index.oid, index.variant) == (oid, variant))
    }

    /// Whether a condition on a column, or its order, could suffice for an index.
    pub fn begin_with(&self, attribute: i16) -> bool {
        self.all.iter().any(|index| index.leading.contains(&attribute))
    }

    pub fn column(&self, attribute: i16) -> Option<&Stored> {
        self.columns.get(usize::try_from(attribute - 1).ok()?)?.as_ref()
    }

    fn new(lake: &Lake, table: Rel<'_>, only: Option<Oid>) -> Option<Self> {
        let read = |opened: Rel<'_>| fdw::all_columns(opened, lake.foreign_table).ok();
        let outputs = catalog::with_relation(lake.foreign_table, pg_sys::AccessShareLock, read)?;
        let stored = |own: &pg_sys::FormData_pg_attribute| {
            let wanted = catalog::name(&own.attname);
            let found = outputs.iter().find_map(|output| match output {
                &Output::Column { attribute, ty, typmod, ref name } if *name == wanted => {
                    Some(Stored { column: Column { name: name.clone(), ty }, typmod, foreign_attribute: attribute })
                }
                _ => None,
            });
            let found =
                found.filter(|it| catalog::column_type(lake.foreign_table, it.foreign_attribute) == own.atttypid);
            (found.is_some() || !own.is_stored()).then_some(found)
        };
        let columns = table.descriptor().attributes().map(stored).collect::<Option<_>>()?;
        let mut indexes = Self { columns, all: Vec::new() };
        for oid in table.indexes().into_iter().filter(|oid| only.is_none_or(|only| only == *oid)) {
            // SAFETY: the expressions of an index are copied to a memory context of their own.
            let describe = |index: Rel<'_>| unsafe { in_temporary_context(|| indexes.describe(index)) };
            let variants = catalog::with_relation(oid, pg_sys::AccessShareLock, describe);
            indexes.all.extend(variants.into_iter().flatten().map(Rc::new));
        }
        Some(indexes)
    }

    /// Whether an index would cover the cold rows of its table, which need not have any yet.
    pub fn would_cover(table: Rel<'_>, index: Rel<'_>) -> bool {
        let stored = |own: &pg_sys::FormData_pg_attribute| {
            own.is_stored().then_some(())?;
            let ty = column_types::column_type(own.atttypid, own.atttypmod).ok()?;
            let column = Column { name: catalog::name(&own.attname), ty };
            Some(Stored { column, typmod: own.atttypmod, foreign_attribute: own.attnum })
        };
        let columns = table.descriptor().attributes().map(stored).collect();
        Self { columns, all: Vec::new() }.describe(index).is_some_and(|variants| !variants[0].omits_searches)
    }

    /// Returns the variants of an index.
    fn describe(&self, index: Rel<'_>) -> Option<Vec<ColdIndex>> {
        let (form, method) = (index.index_form(), index.class().relam);
        ([pg_sys::BTREE_AM_OID, pg_sys::HASH_AM_OID, pg_sys::GIN_AM_OID].contains(&method) && !form.is_exclusion)
            .then_some(())?;
        let expressions = Rc::new(Expressions::of(index)?);
        let mut keys = expressions.keys().iter();
        let part = |(at, attribute): (usize, &i16)| match *attribute {
            // SAFETY: an index with such a part has computed keys, and keeps `expressions` with them.
            0 => unsafe { Part::of_expression(index, at, keys.next()?) },
            attribute => Part::of_column(index, at, attribute, self.column(attribute)?.column.ty),
        };
        let attributes = index.key_attributes();
        let parts: Vec<_> = match method {
            pg_sys::GIN_AM_OID => attributes.iter().enumerate().filter_map(part).collect(),
            _ => attributes.iter().enumerate().map_while(part).collect(),
        };
        let has_sort_keys = method == pg_sys::BTREE_AM_OID && parts.iter().any(|it| it.with_sort_key().is_some());
        let sorted = has_sort_keys.then(|| parts.iter().map(|it| it.with_sort_key().unwrap_or(*it)).collect());
        let variants = std::iter::once(parts).chain(sorted).zip(0..);
        variants.map(|(parts, variant)| self.variant(index, variant, parts, &expressions)).collect()
    }

    fn variant(
        &self,
        index: Rel<'_>,
        variant: u8,
        parts: Vec<Part>,
        expressions: &Rc<Expressions>,
    ) -> Option<ColdIndex> {
        let column = |attribute: i16| Some(self.column(attribute)?.column.clone());
        let stored = |parts: &[Part]| {
            let key = |part: &Part| Some((column(part.attribute).filter(|_| part.is_stored)?, part.order));
            parts.iter().map(key).collect::<Option<_>>().map(Keys::Stored)
        };
        let (form, first) = (index.index_form(), parts.get(..1)?);
        let others = &index.index_attributes()[form.key_count..];
        let (keys, computed) = match stored(&parts).filter(|_| expressions.predicate().is_empty()) {
            Some(keys) => (keys, None),
            None => self.computed(index, &parts, expressions).map(|(keys, it)| (keys, Some(it)))?,
        };
        // A scan tests its conditions again, and cannot get their columns from a computed key. The input of an
        // expression such as `md5(body)` may be far larger than an entry.
        let is_small = |input| {
            parts.iter().any(|part| part.attribute == input)
                || types::storage(catalog::column_type(form.table, input)).length > 0
        };
        let inputs = (computed.is_some() && !others.is_empty()).then(|| attributes(&parts, expressions));
        let inputs = inputs.into_iter().flatten().filter(|input| !others.contains(input) && is_small(*input));
        let included = others.iter().copied().chain(inputs).map(column).collect::<Option<_>>()?;
        let prefix = stored(first).filter(|_| computed.is_some());
        let has_hash = parts.iter().any(|part| part.encoding.is_hash());
        let is_inverted = index.class().relam == pg_sys::GIN_AM_OID;
        Some(ColdIndex {
            oid: index.oid(),
            variant,
            definition: Definition { keys, included, is_unique: form.is_unique && variant == 0 },
            is_exact: !has_hash && parts.len() == form.key_count,
            omits_searches: is_inverted && parts.len() < form.key_count,
            computed,
            stored_prefix: prefix.map(|keys| Definition { keys, included: Vec::new(), is_unique: false }),
            leading: attributes(if is_inverted { &parts } else { first }, expressions),
            parts,
        })
    }

    /// Returns `None` if an expression reads the whole row, or an arbitrary setting.
    fn computed(&self, index: Rel<'_>, parts: &[Part], expressions: &Rc<Expressions>) -> Option<(Keys, Computed)> {
        let input = |attribute| {
            let Stored { column, typmod, .. } = self.column(attribute)?;
            Some((
                column.clone(),
                Output::Column { attribute, ty: column.ty, typmod: *typmod, name: column.name.clone() },
            ))
        };
        let (columns, inputs): (Vec<_>, _) =
            attributes(parts, expressions).into_iter().map(input).collect::<Option<_>>()?;
        let mut facts = Facts::new();
        parts.iter().for_each(|part| part.describe(&mut facts));
        let is_inverted = index.class().relam == pg_sys::GIN_AM_OID;
        for part in parts.iter().filter(|_| is_inverted) {
            let extract = index.support_function(part.number, pg_sys::GIN_EXTRACTVALUE_PROC);
            facts.add_text(&format!("gin {} {}", part.number, extract.to_u32()));
            facts.add_function(extract);
            facts.add_collation(part.collation);
        }
        for attribute in attributes(parts, expressions) {
            let (stored, ty) = (self.column(attribute)?, catalog::column_type(index.index_form().table, attribute));
            facts.add_text(&format!("{:?}", (stored.column.ty, stored.typmod, ty)));
            facts.add_type(ty);
        }
        facts.add_tree(expressions.keys());
        facts.add_tree(expressions.predicate());
        let basis = facts.finish();
        // Keys are computed without the session's search path, under which a name could mean something else.
        (!(basis.gaps.reads_any_setting || basis.gaps.follows_search_path)).then_some(())?;
        // On a heap, a rebuild brings an index up to date with whatever its functions read.
        let build = basis.gaps.is_opaque.then(|| origin_of(index));
        let identity = format!("{:016x} {build:?}", basis.fingerprint);
        let (expressions, [failed_at, interrupted_at, delegated_at]) = (expressions.clone(), <[_; 3]>::default());
        let computed = Computed { expressions, inputs, basis, failed_at, interrupted_at, delegated_at };
        Some((Keys::Computed { identity, inputs: columns, is_inverted }, computed))
    }
}

/// Returns the attributes that some key columns and the predicate read.
fn attributes(parts: &[Part], all: &Expressions) -> Vec<i16> {
    let trees = parts.iter().filter_map(|part| part.expression).chain(all.predicate().node());
    let mut found: Vec<_> = trees.flat_map(|tree| comparisons::attributes(tree, 1)).collect();
    found.extend(parts.iter().map(|part| part.attribute).filter(|attribute| *attribute != 0));
    found.sort_unstable();
    found.dedup();
    found
}

/// Identifies the build that has filled an index.
///
/// Whatever gives the index of a heap table new contents also gives it a new file. That number goes through the WAL and obeys
/// a rollback. The archiver rebuilds indexes only to shrink them, so it records which earlier file the new one continues.
fn origin_of(index: Rel<'_>) -> u32 {
    let (oid, file) = (index.oid(), index.class().relfilenode);
    let origins = Some(Oid::from(catalog::relation_oid("coldfront", "index_origin"))).filter(|it| *it != Oid::INVALID);
    let read = |row: &tuples::Row| ((row.oid(1), row.oid(2)) == (oid, file)).then(|| row.oid(3));
    origins.and_then(|table| tuples::all(table, read).into_iter().flatten().next()).unwrap_or(file).to_u32()
}
