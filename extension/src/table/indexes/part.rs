//! Chooses the encoding of a key column from its operator class and its collation.

use std::ptr::null_mut;

use coldfront_core::{index::key::Order, types::ColumnType};
use pgrx::pg_sys::{self, Node, Oid, Relation};

use super::encoding::Encoding;
use crate::{
    pg::{collation, compat, node},
    table::scan::comparisons::may_ignore_collation,
    validity::Facts,
};

// `pg_opfamily.dat` fixes these OIDs, and `pg_index.h` the bits.
const TEXT_PATTERN_OPS: u32 = 2095;
const BPCHAR_PATTERN_OPS: u32 = 2097;
const DESCENDING: i16 = 1;
const NULLS_FIRST: i16 = 2;

/// A key column.
#[derive(Clone, Copy)]
pub struct Part {
    /// The number of the column in its index, from one.
    pub number: i16,
    /// Zero for an expression.
    pub attribute: i16,
    /// Null for a column of the table.
    pub expression: *mut Node,
    /// The input type of the operator class or, in a GIN index, of the class that compares the keys.
    pub input: Oid,
    pub encoding: Encoding,
    /// The engine can apply the encoding to the stored values.
    pub is_stored: bool,
    pub order: Order,
    /// A B-tree operator family, or that of a GIN index.
    pub family: Oid,
    pub collation: Oid,
    /// The keys have the order of that family under that collation.
    pub is_ordered: bool,
    /// That order is the default one of the column's type.
    pub has_default_order: bool,
    default_family: Oid,
}

fn operators(ty: Oid) -> pg_sys::TypeCacheEntry {
    let flags = pg_sys::TYPECACHE_BTREE_OPFAMILY
        | pg_sys::TYPECACHE_HASH_OPFAMILY
        | pg_sys::TYPECACHE_EQ_OPR
        | pg_sys::TYPECACHE_CMP_PROC
        | pg_sys::TYPECACHE_HASH_EXTENDED_PROC;
    // SAFETY: the lookup returns an entry, or raises an error.
    unsafe { *pg_sys::lookup_type_cache(ty, flags as i32) }
}

fn or_default(collation: Oid) -> Oid {
    if collation == Oid::INVALID { pg_sys::DEFAULT_COLLATION_OID } else { collation }
}

impl Part {
    /// # Safety
    /// The index is open, and its key column with the zero-based index `at` is this attribute.
    pub unsafe fn of_column(index: Relation, at: usize, attribute: i16, stored: ColumnType) -> Option<Self> {
        // SAFETY: the index is open.
        let part = unsafe {
            Self::new(index, at, pg_sys::get_atttype((*(*index).rd_index).indrelid, attribute), Some(stored))
        };
        Some(Self { attribute, ..part? })
    }

    /// # Safety
    /// As for [`Self::of_column`]. The expression outlives the result.
    pub unsafe fn of_expression(index: Relation, at: usize, expression: *mut Node) -> Option<Self> {
        // SAFETY: the index is open, and the expression is valid.
        unsafe {
            Some(Self {
                expression: node::unlabeled(expression),
                ..Self::new(index, at, pg_sys::exprType(expression), None)?
            })
        }
    }

    unsafe fn new(index: Relation, at: usize, ty: Oid, stored: Option<ColumnType>) -> Option<Self> {
        // SAFETY: each array has an entry for each key column.
        unsafe {
            let class = (*(*index).rd_opfamily.add(at), *(*index).rd_opcintype.add(at));
            let (collation, options) = (*(*index).rd_indcollation.add(at), *(*index).rd_indoption.add(at));
            let order = Order { is_descending: options & DESCENDING != 0, nulls_first: options & NULLS_FIRST != 0 };
            let part = match (*(*index).rd_rel).relam {
                pg_sys::GIN_AM_OID => Self { family: class.0, collation, ..Self::of_gin_keys(index, at, collation)? },
                _ => Self::of_class(class, collation, ty, stored)?,
            };
            Some(Self { number: at as i16 + 1, order, ..part })
        }
    }

    /// Keys that a GIN class takes for equal must get the same bytes, so its comparison has to be a known one.
    unsafe fn of_gin_keys(index: Relation, at: usize, collation: Oid) -> Option<Self> {
        // SAFETY: the index is open, and its attributes have the types of the keys.
        unsafe {
            let ty = operators(pg_sys::getBaseType((*compat::attribute((*index).rd_att, at as i32)).atttypid));
            let compare = pg_sys::index_getprocid(index, at as i16 + 1, pg_sys::GIN_COMPARE_PROC as u16);
            let is_bytewise = [pg_sys::F_GIN_CMP_TSLEXEME, pg_sys::F_GIN_COMPARE_JSONB].contains(&compare.to_u32());
            (ty.btree_opf != Oid::INVALID && (is_bytewise || [Oid::INVALID, ty.cmp_proc].contains(&compare)))
                .then_some(())?;
            let collation = if is_bytewise { pg_sys::C_COLLATION_OID } else { or_default(collation) };
            Self::of_class((ty.btree_opf, ty.btree_opintype), collation, ty.type_id, None)
        }
    }

    /// Returns the collation that GIN passes to the functions of its class.
    pub fn support_collation(&self) -> Oid {
        or_default(self.collation)
    }

    fn of_class((family, input): (Oid, Oid), collation: Oid, ty: Oid, stored: Option<ColumnType>) -> Option<Self> {
        // SAFETY: the lookups accept any OID, or raise an error.
        unsafe {
            let is_polymorphic = pg_sys::get_typtype(input) as u8 == pg_sys::TYPTYPE_PSEUDO;
            let compared = operators(if is_polymorphic { pg_sys::getBaseType(ty) } else { input });
            let hashed = Self {
                number: 0,
                attribute: 0,
                expression: null_mut(),
                input,
                encoding: Encoding::Hash { ty: compared.type_id, input, collation },
                is_stored: false,
                order: Order::default(),
                family: compared.btree_opf,
                collation,
                is_ordered: false,
                has_default_order: false,
                default_family: operators(ty).btree_opf,
            };
            let equality = pg_sys::get_opfamily_member(family, input, input, pg_sys::BTEqualStrategyNumber as i16);
            let is_hashable = ![compared.hash_extended_proc, compared.btree_opf].contains(&Oid::INVALID)
                && (family == compared.hash_opf || equality == compared.eq_opr)
                && !may_ignore_collation(compared.type_id, collation);
            (stored.and_then(|stored| hashed.by_value(family, stored)).map(|part| Self { is_stored: true, ..part }))
                .or_else(|| hashed.by_value(family, ColumnType::from_postgres(input.to_u32(), -1).ok()?))
                .or(is_hashable.then_some(hashed))
        }
    }

    /// Encodes the values like stored ones of a type, if the index's family compares them as that type does.
    fn by_value(self, family: Oid, stored: ColumnType) -> Option<Self> {
        let (encoding, ty) = Encoding::of_stored(stored).map(|(encoding, ty)| (encoding, operators(ty)))?;
        let is_pattern = matches!(
            (encoding, family.to_u32()),
            (Encoding::Text, TEXT_PATTERN_OPS) | (Encoding::Bpchar, BPCHAR_PATTERN_OPS)
        );
        (is_pattern || [ty.btree_opf, ty.hash_opf].contains(&family)).then_some(())?;
        let has_order_of_type = match encoding {
            Encoding::Text | Encoding::Bpchar if !collation::is_deterministic(self.collation) => return None,
            Encoding::Text | Encoding::Bpchar => collation::is_bytewise(self.collation),
            Encoding::Label(_) => false,
            _ => true,
        };
        Some(Self {
            encoding,
            family: if is_pattern { family } else { ty.btree_opf },
            is_ordered: is_pattern || has_order_of_type,
            has_default_order: has_order_of_type && ty.btree_opf == self.default_family,
            ..self
        })
    }

    /// Returns the part in the order of its collation, if that takes sort keys. PostgreSQL distrusts those of libc.
    pub fn with_sort_key(&self) -> Option<Self> {
        let is_text = [pg_sys::TEXTOID, pg_sys::BPCHAROID].contains(&self.input);
        (is_text && !self.is_ordered && collation::is_icu(self.collation)).then(|| Self {
            encoding: Encoding::SortKey {
                collation: self.collation,
                is_deterministic: collation::is_deterministic(self.collation),
            },
            is_stored: false,
            is_ordered: true,
            has_default_order: self.family == self.default_family,
            ..*self
        })
    }

    /// Adds what the encoding depends on.
    pub fn describe(&self, facts: &mut Facts) {
        facts.add_text(&format!("{:?}", (self.attribute, self.encoding, self.order)));
        match self.encoding {
            Encoding::Hash { ty, collation, .. } => {
                facts.add_function(operators(ty).hash_extended_proc);
                facts.add_collation(collation);
            }
            Encoding::SortKey { collation, .. } => facts.add_collation(collation),
            _ => {}
        }
    }
}
