//! Chooses the encoding of a key column from its operator class and its collation.

use coldfront_core::{index::key::Order, types::ColumnType};
use pgrx::pg_sys::{self, Oid};

use super::encoding::Encoding;
use crate::{
    pg::{catalog, collation, functions, handles::Rel, tree::Tree, types},
    scan::comparisons::may_ignore_collation,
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
    /// `None` for a column of the table. The description of the index owns the tree.
    pub expression: Option<Tree<'static>>,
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
    types::cached(ty, flags)
}

fn or_default(collation: Oid) -> Oid {
    if collation == Oid::INVALID { pg_sys::DEFAULT_COLLATION_OID } else { collation }
}

impl Part {
    /// Describes the key column with the zero-based index `at`, which is this attribute of the table.
    pub fn of_column(index: Rel<'_>, at: usize, attribute: i16, stored: ColumnType) -> Option<Self> {
        let part = Self::new(index, at, catalog::column_type(index.index_form().table, attribute), Some(stored));
        Some(Self { attribute, ..part? })
    }

    /// # Safety
    /// The expression outlives the result and all its copies.
    pub unsafe fn of_expression(index: Rel<'_>, at: usize, expression: Tree) -> Option<Self> {
        // SAFETY: the expression outlives every use of the handle.
        let kept = unsafe { Tree::new(expression.unlabeled().as_ptr()) };
        Some(Self { expression: Some(kept), ..Self::new(index, at, expression.type_oid(), None)? })
    }

    fn new(index: Rel<'_>, at: usize, ty: Oid, stored: Option<ColumnType>) -> Option<Self> {
        let column = index.key_column(at);
        let (class, collation, options) = ((column.family, column.input_type), column.collation, column.options);
        let order = Order { is_descending: options & DESCENDING != 0, nulls_first: options & NULLS_FIRST != 0 };
        let part = match index.class().relam {
            pg_sys::GIN_AM_OID => Self { family: class.0, collation, ..Self::of_gin_keys(index, at, collation)? },
            _ => Self::of_class(class, collation, ty, stored)?,
        };
        Some(Self { number: at as i16 + 1, order, ..part })
    }

    /// Keys that a GIN class takes for equal must get the same bytes, so its comparison has to be a known one.
    fn of_gin_keys(index: Rel<'_>, at: usize, collation: Oid) -> Option<Self> {
        let ty = operators(types::base(index.descriptor().attribute(at).atttypid));
        let compare = index.support_function(at as i16 + 1, pg_sys::GIN_COMPARE_PROC);
        let is_bytewise = [pg_sys::F_GIN_CMP_TSLEXEME, pg_sys::F_GIN_COMPARE_JSONB].contains(&compare.to_u32());
        (ty.btree_opf != Oid::INVALID && (is_bytewise || [Oid::INVALID, ty.cmp_proc].contains(&compare)))
            .then_some(())?;
        let collation = if is_bytewise { pg_sys::C_COLLATION_OID } else { or_default(collation) };
        Self::of_class((ty.btree_opf, ty.btree_opintype), collation, ty.type_id, None)
    }

    /// Returns the collation that GIN passes to the functions of its class.
    pub fn support_collation(&self) -> Oid {
        or_default(self.collation)
    }

    fn of_class((family, input): (Oid, Oid), collation: Oid, ty: Oid, stored: Option<ColumnType>) -> Option<Self> {
        let is_polymorphic = types::is_pseudo(input);
        let compared = operators(if is_polymorphic { types::base(ty) } else { input });
        let hashed = Self {
            number: 0,
            attribute: 0,
            expression: None,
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
        let equality = functions::family_member(family, input, input, pg_sys::BTEqualStrategyNumber);
        let is_hashable = ![compared.hash_extended_proc, compared.btree_opf].contains(&Oid::INVALID)
            && (family == compared.hash_opf || equality == compared.eq_opr)
            && !may_ignore_collation(compared.type_id, collation);
        (stored.and_then(|stored| hashed.by_value(family, stored)).map(|part| Self { is_stored: true, ..part }))
            .or_else(|| hashed.by_value(family, ColumnType::from_postgres(input.to_u32(), -1).ok()?))
            .or_else(|| hashed.by_value(family, ColumnType::Int8).filter(|_| input == pg_sys::MONEYOID))
            .or(is_hashable.then_some(hashed))
    }

    /// Encodes the values like stored ones of a type, if the index's family compares them as that type does.
    fn by_value(self, family: Oid, stored: ColumnType) -> Option<Self> {
        let (encoding, ty) = Encoding::of_stored(stored)?;
        let ty = operators(if self.input == pg_sys::MONEYOID { self.input } else { ty });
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
