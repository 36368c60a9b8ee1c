//! Recognizes the view of a tiered table by its shape:
//! `SELECT … FROM hot WHERE key >= C UNION ALL SELECT … FROM cold WHERE key < C`. The view's rule is the only source of
//! the cutoff, so a cutoff that is read under a lock on the view cannot be stale.

use coldfront_core::sqlstate;
use pgrx::pg_sys;

use crate::{
    error::{Error, Result},
    pg::{catalog, io, node, xact},
    txn::joint,
};

/// One tier of a tiered table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Side {
    pub relation: pg_sys::Oid,
    /// The attribute number for each column of the view, in the view's order.
    pub attributes: Vec<i16>,
    /// Attribute of the partition key.
    pub key: i16,
    /// `key >= C` or `key < C`, with the range table index that the tier's own query uses.
    pub condition: *mut pg_sys::OpExpr,
}

impl Side {
    /// Returns the cutoff constant, unless it is NULL.
    pub fn cutoff(&self) -> Option<*mut pg_sys::Const> {
        // SAFETY: the shape was checked when the view was read; the tag is checked before the cast.
        unsafe {
            let value = node::members::<pg_sys::Node>((*self.condition).args).get(1).copied()?;
            node::cast::<pg_sys::Const, _>(value, pg_sys::NodeTag::T_Const).filter(|value| !(**value).constisnull)
        }
    }

    /// Returns a copy with a different attribute number for the key, such as that in the view or in the other tier.
    pub fn with_key_at(&self, key: i16) -> Self {
        Self { key, ..self.clone() }
    }
}

/// A tiered relation as its view describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tiered {
    pub view: pg_sys::Oid,
    pub hot: Side,
    pub cold: Side,
}

impl Tiered {
    /// Returns the tiered table that a view defines, if any. The caller must hold a lock on the view.
    pub fn of_view(view: pg_sys::Oid) -> Option<Self> {
        // SAFETY: the relation is open while its rule is copied.
        unsafe {
            let relation = pg_sys::RelationIdGetRelation(view);
            if relation.is_null() {
                return None;
            }
            let rule = select_rule(relation).filter(|query| is_union(*query)).map(|query| node::copy(query));
            pg_sys::RelationClose(relation);
            Self::of_query(view, rule?)
        }
    }

    /// Returns the tiered table that underlies a user's view, unless that view has triggers or additional rules.
    pub fn beneath_view(view: pg_sys::Oid) -> Option<Self> {
        // SAFETY: the relation is open while its rule is read.
        let below = unsafe {
            let relation = pg_sys::RelationIdGetRelation(view);
            if relation.is_null() {
                return None;
            }
            let is_plain =
                (*relation).trigdesc.is_null() && (*relation).rd_rules.as_ref().is_some_and(|r| r.numLocks == 1);
            let entries = select_rule(relation).filter(|_| is_plain).map(|query| {
                node::members::<pg_sys::RangeTblEntry>((*query).rtable).into_iter().map(|e| *e).collect::<Vec<_>>()
            });
            pg_sys::RelationClose(relation);
            entries?
        };
        below
            .into_iter()
            .filter(|entry| {
                entry.rtekind == pg_sys::RTEKind::RTE_RELATION && entry.relkind as u8 == b'v' && entry.relid != view
            })
            .find_map(|entry| Self::of_view(entry.relid).or_else(|| Self::beneath_view(entry.relid)))
    }

    /// Reads the shape of a view's query.
    ///
    /// # Safety
    /// `query` is a Query.
    pub unsafe fn of_query(view: pg_sys::Oid, query: *mut pg_sys::Query) -> Option<Self> {
        // SAFETY: the tags are checked before the casts.
        unsafe {
            let union: *mut pg_sys::SetOperationStmt =
                node::cast((*query).setOperations, pg_sys::NodeTag::T_SetOperationStmt)?;
            if (*union).op != pg_sys::SetOperation::SETOP_UNION || !(*union).all {
                return None;
            }
            let hot = side(leaf(query, (*union).larg)?)?;
            let cold = side(leaf(query, (*union).rarg)?)?;
            let is_ours = catalog::relation_kind(cold.relation) == b'f' && catalog::is_cold_schema(cold.relation);
            (is_ours && hot.attributes.len() == cold.attributes.len()).then_some(Self { view, hot, cold })
        }
    }

    /// Returns the cold tier's cutoff condition on the view, which has the range table index `varno`.
    pub fn cold_condition(&self, varno: i32) -> Option<*mut pg_sys::Node> {
        let key = self.cold.attributes.iter().position(|attribute| *attribute == self.cold.key)?;
        Some(super::quals::condition_on_column(&self.cold.with_key_at(key as i16 + 1), varno))
    }

    /// Returns the user-visible `schema.name`.
    pub fn name(&self) -> String {
        catalog::qualified_name(self.view)
    }

    /// Whether nothing has been archived yet. The cutoff is then the smallest value of its type (`coldfront._key_min`).
    pub fn is_all_hot(&self) -> bool {
        let Some(cutoff) = self.cold.cutoff() else { return false };
        // SAFETY: the cutoff is a non-null Const, and its datum is read as `consttype`.
        unsafe {
            let value = (*cutoff).constvalue;
            match (*cutoff).consttype {
                pg_sys::TIMESTAMPTZOID | pg_sys::TIMESTAMPOID | pg_sys::INT8OID => value.value() as i64 == i64::MIN,
                pg_sys::DATEOID => value.value() as i32 == i32::MIN,
                pg_sys::UUIDOID => io::uuid_bytes(value) == [0; 16],
                _ => false,
            }
        }
    }

    /// At REPEATABLE READ or SERIALIZABLE, rejects a statement whose snapshot predates a restore of rows to the hot
    /// tier.
    ///
    /// # Errors
    /// Returns 40001 (`serialization_failure`).
    pub fn refuse_missed_restore(&self) -> Result<()> {
        match xact::uses_transaction_snapshot() {
            true => joint::refuse_missed_restore(&catalog::cold_table(self.cold.relation).table),
            false => Ok(()),
        }
    }

    /// Builds the error for a statement that tiered tables do not support.
    pub fn refused(&self, what: &str, hint: &str) -> Error {
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("coldfront: {what} on tiered table {}", self.name()),
            hint,
        )
    }
}

/// Returns the foreign table of a view that only selects its columns, as a decoupled table's view does. The result has
/// no key or condition.
pub fn all_cold(view: pg_sys::Oid) -> Option<Side> {
    // SAFETY: the relation is open while its rule is copied; tags are checked before the casts.
    unsafe {
        let relation = pg_sys::RelationIdGetRelation(view);
        if relation.is_null() {
            return None;
        }
        let rule = select_rule(relation).filter(|query| !is_union(*query)).map(|query| node::copy(query));
        pg_sys::RelationClose(relation);
        let query = rule?;
        let [reference] = node::members::<pg_sys::RangeTblRef>((*(*query).jointree).fromlist)[..] else { return None };
        let rtindex = (*node::cast::<pg_sys::RangeTblRef, _>(reference, pg_sys::NodeTag::T_RangeTblRef)?).rtindex;
        let entry = *node::members::<pg_sys::RangeTblEntry>((*query).rtable).get(rtindex as usize - 1)?;
        let is_cold = (*entry).rtekind == pg_sys::RTEKind::RTE_RELATION
            && catalog::relation_kind((*entry).relid) == b'f'
            && catalog::is_cold_schema((*entry).relid);
        if !is_cold || !(*(*query).jointree).quals.is_null() {
            return None;
        }
        let columns = node::members::<pg_sys::TargetEntry>((*query).targetList);
        let attributes: Option<Vec<i16>> =
            columns.into_iter().map(|target| attribute((*target).expr.cast(), rtindex)).collect();
        Some(Side { relation: (*entry).relid, attributes: attributes?, key: 0, condition: std::ptr::null_mut() })
    }
}

/// A cheap test of whether a query is a set operation.
///
/// # Safety
/// `query` is a Query.
pub unsafe fn is_union(query: *mut pg_sys::Query) -> bool {
    // SAFETY: `query` is a valid query tree.
    unsafe { !(*query).setOperations.is_null() && (*query).commandType == pg_sys::CmdType::CMD_SELECT }
}

/// The query of a view's ON SELECT rule.
unsafe fn select_rule(relation: pg_sys::Relation) -> Option<*mut pg_sys::Query> {
    // SAFETY: rd_rules is null or holds numLocks rules, whose actions are Query nodes.
    unsafe {
        let rules = (*relation).rd_rules.as_ref()?;
        (0..rules.numLocks as usize)
            .map(|i| *rules.rules.add(i))
            .find(|rule| (**rule).event == pg_sys::CmdType::CMD_SELECT)
            .and_then(|rule| node::members((*rule).actions).first().copied())
    }
}

/// Returns the subquery that an operand of the union refers to.
unsafe fn leaf(query: *mut pg_sys::Query, operand: *mut pg_sys::Node) -> Option<*mut pg_sys::Query> {
    // SAFETY: the tag is checked before the cast; range table indexes count from one.
    unsafe {
        let reference: *mut pg_sys::RangeTblRef = node::cast(operand, pg_sys::NodeTag::T_RangeTblRef)?;
        let entries = node::members::<pg_sys::RangeTblEntry>((*query).rtable);
        let entry = *entries.get((*reference).rtindex as usize - 1)?;
        ((*entry).rtekind == pg_sys::RTEKind::RTE_SUBQUERY).then_some((*entry).subquery)
    }
}

/// Recognizes `SELECT a, b FROM relation WHERE key op constant`.
unsafe fn side(query: *mut pg_sys::Query) -> Option<Side> {
    // SAFETY: the tree is valid. Each cast follows a check of the node tag.
    unsafe {
        let from = (*query).jointree;
        let [reference] = node::members::<pg_sys::RangeTblRef>((*from).fromlist)[..] else { return None };
        let rtindex = (*node::cast::<pg_sys::RangeTblRef, _>(reference, pg_sys::NodeTag::T_RangeTblRef)?).rtindex;
        let entry = *node::members::<pg_sys::RangeTblEntry>((*query).rtable).get(rtindex as usize - 1)?;
        if (*entry).rtekind != pg_sys::RTEKind::RTE_RELATION {
            return None;
        }
        let condition: *mut pg_sys::OpExpr = node::cast((*from).quals, pg_sys::NodeTag::T_OpExpr)?;
        let [key, cutoff] = node::members::<pg_sys::Node>((*condition).args)[..] else { return None };
        node::cast::<pg_sys::Const, _>(cutoff, pg_sys::NodeTag::T_Const)?;
        let attributes: Option<Vec<i16>> = node::members::<pg_sys::TargetEntry>((*query).targetList)
            .into_iter()
            .map(|target| attribute((*target).expr.cast(), rtindex))
            .collect();
        Some(Side { relation: (*entry).relid, attributes: attributes?, key: attribute(key, rtindex)?, condition })
    }
}

/// Returns the attribute number of a plain column reference.
unsafe fn attribute(expression: *mut pg_sys::Node, rtindex: i32) -> Option<i16> {
    // SAFETY: the tag is checked before the cast.
    unsafe {
        let var: *mut pg_sys::Var = node::cast(expression, pg_sys::NodeTag::T_Var)?;
        ((*var).varno == rtindex && (*var).varlevelsup == 0 && (*var).varattno > 0).then_some((*var).varattno)
    }
}
