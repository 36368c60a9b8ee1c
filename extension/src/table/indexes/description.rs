//! Describes the indexes of a real table in the engine's terms.

use std::{
    cell::Cell,
    rc::Rc,
    time::{Duration, Instant},
};

use coldfront_core::index::{Column, Definition, Keys, key::Order};
use pgrx::pg_sys::{self, Oid, Relation};

use super::encoding::Encoding;
use crate::{
    catalog::{table::Table, table_changes},
    fdw,
    pg::{catalog, collation, compat, node},
    scan::output::Output,
    table::lake::Lake,
};

/// After the engine has declined a request, plans avoid many probes of the index for this long.
const DISTRUST: Duration = Duration::from_secs(5);

/// A column of the real table as the lake has it.
pub struct Stored {
    pub column: Column,
    pub typmod: i32,
    /// The attribute number in the foreign table.
    pub foreign_attribute: i16,
}

/// A key column.
#[derive(Clone)]
pub struct Part {
    pub attribute: i16,
    pub encoding: Encoding,
    pub order: Order,
    /// A B-tree operator family.
    pub family: Oid,
    pub collation: Oid,
    /// The keys have the order of that family under that collation.
    pub is_ordered: bool,
    /// That order is the default one of the column's type.
    pub has_default_order: bool,
}

pub struct ColdIndex {
    pub oid: Oid,
    /// Tells apart the descriptions of one index.
    pub variant: u8,
    pub definition: Definition,
    pub parts: Vec<Part>,
    declined_at: Cell<Option<Instant>>,
}

pub struct Indexes {
    /// By attribute. A dropped one has no entry.
    columns: Vec<Option<Stored>>,
    /// Invalid indexes are included, because they may enforce their keys.
    pub all: Vec<Rc<ColdIndex>>,
}

impl ColdIndex {
    pub fn note_reply(&self, is_covered: bool) {
        self.declined_at.set((!is_covered).then(Instant::now));
    }

    /// The planner cannot ask the engine, on which statements on hot rows must not depend.
    pub fn was_declined_recently(&self) -> bool {
        self.declined_at.get().is_some_and(|at| at.elapsed() < DISTRUST)
    }
}

impl Indexes {
    /// Returns `None` while a statement is changing the locked table.
    pub fn of(lake: &Lake) -> Option<Rc<Self>> {
        let described = Table::of(lake.table).filter(|_| !table_changes::is_changing(lake.table))?;
        // SAFETY: the table is open.
        described
            .derived(|| catalog::with_relation(lake.table, pg_sys::NoLock, |table| unsafe { Self::new(lake, table) }))
    }

    pub fn find(&self, oid: Oid, variant: u8) -> Option<&Rc<ColdIndex>> {
        self.all.iter().find(|index| (index.oid, index.variant) == (oid, variant))
    }

    /// Whether a condition on a column, or its order, could suffice for an index.
    pub fn begin_with(&self, attribute: i16) -> bool {
        self.all.iter().any(|index| index.parts[0].attribute == attribute)
    }

    pub fn column(&self, attribute: i16) -> Option<&Stored> {
        self.columns.get(usize::try_from(attribute - 1).ok()?)?.as_ref()
    }

    unsafe fn new(lake: &Lake, table: Relation) -> Option<Self> {
        // SAFETY: each relation is open while it is read.
        unsafe {
            let read = |opened| fdw::all_columns(opened, lake.foreign_table).ok();
            let outputs = catalog::with_relation(lake.foreign_table, pg_sys::AccessShareLock, read)?;
            let stored = |at| {
                let own = &*compat::attribute((*table).rd_att, at);
                let wanted = catalog::text(own.attname.data.as_ptr());
                let found = outputs.iter().find_map(|output| match output {
                    &Output::Column { attribute, ty, typmod, ref name } if *name == wanted => {
                        Some(Stored { column: Column { name: name.clone(), ty }, typmod, foreign_attribute: attribute })
                    }
                    _ => None,
                });
                let found =
                    found.filter(|it| pg_sys::get_atttype(lake.foreign_table, it.foreign_attribute) == own.atttypid);
                (found.is_some() || own.attisdropped).then_some(found)
            };
            let columns = (0..(*(*table).rd_att).natts).map(stored).collect::<Option<_>>()?;
            let mut indexes = Self { columns, all: Vec::new() };
            for oid in node::oids(pg_sys::RelationGetIndexList(table)) {
                let index = catalog::with_relation(oid, pg_sys::AccessShareLock, |index| indexes.describe(index));
                indexes.all.extend(index.map(Rc::new));
            }
            Some(indexes)
        }
    }

    unsafe fn describe(&self, index: Relation) -> Option<ColdIndex> {
        // SAFETY: the index is open, and `indkey` has its key columns and then the included ones.
        unsafe {
            let (form, method) = (&*(*index).rd_index, (*(*index).rd_rel).relam);
            ([pg_sys::BTREE_AM_OID, pg_sys::HASH_AM_OID].contains(&method) && !form.indisexclusion).then_some(())?;
            pg_sys::RelationGetIndexPredicate(index).is_null().then_some(())?;
            let (keys, others) =
                form.indkey.values.as_slice(form.indnatts as usize).split_at(form.indnkeyatts as usize);
            let parts = keys.iter().enumerate().map(|(at, attribute)| self.part(index, at, *attribute));
            let parts: Vec<_> = parts.collect::<Option<_>>()?;
            let column = |attribute: i16| Some(self.column(attribute)?.column.clone());
            let key = |part: &Part| Some((column(part.attribute)?, part.order));
            let definition = Definition {
                keys: Keys::Stored(parts.iter().map(key).collect::<Option<_>>()?),
                included: others.iter().copied().map(column).collect::<Option<_>>()?,
                is_unique: form.indisunique,
            };
            Some(ColdIndex { oid: (*index).rd_id, variant: 0, definition, parts, declined_at: Cell::new(None) })
        }
    }

    /// Describes a key column whose stored values the engine can encode.
    unsafe fn part(&self, index: Relation, at: usize, attribute: i16) -> Option<Part> {
        // `pg_opfamily.dat` fixes these OIDs, and `pg_index.h` the bits.
        const TEXT_PATTERN_OPS: u32 = 2095;
        const BPCHAR_PATTERN_OPS: u32 = 2097;
        const DESCENDING: i16 = 1;
        const NULLS_FIRST: i16 = 2;
        let (encoding, ty) = Encoding::of_stored(self.column(attribute)?.column.ty)?;
        // SAFETY: each array has an entry for each key column, and entries of the type cache are never freed.
        let (family, collation, options, ty) = unsafe {
            let flags = pg_sys::TYPECACHE_BTREE_OPFAMILY | pg_sys::TYPECACHE_HASH_OPFAMILY;
            let (index, ty) = (&*index, &*pg_sys::lookup_type_cache(ty, flags as i32));
            (*index.rd_opfamily.add(at), *index.rd_indcollation.add(at), *index.rd_indoption.add(at), ty)
        };
        let is_pattern = matches!(
            (encoding, family.to_u32()),
            (Encoding::Text, TEXT_PATTERN_OPS) | (Encoding::Bpchar, BPCHAR_PATTERN_OPS)
        );
        let has_default_order = match encoding {
            Encoding::Text | Encoding::Bpchar if !collation::is_deterministic(collation) => return None,
            Encoding::Text | Encoding::Bpchar => collation::is_bytewise(collation),
            Encoding::Label(_) => false,
            _ => true,
        };
        (is_pattern || [ty.btree_opf, ty.hash_opf].contains(&family)).then_some(Part {
            attribute,
            encoding,
            order: Order { is_descending: options & DESCENDING != 0, nulls_first: options & NULLS_FIRST != 0 },
            family: if is_pattern { family } else { ty.btree_opf },
            collation,
            is_ordered: is_pattern || has_default_order,
            has_default_order,
        })
    }
}
