//! Finds the positions of cold rows in several indexes and combines them, as a bitmap scan does on a heap.
//!
//! Each step may find too many rows, or give no result at all, because the scan tests all conditions itself. A step of an
//! AND that has no result is skipped, whereas one of an OR leaves the whole OR without a result.

use std::{collections::BTreeSet, rc::Rc};

use coldfront_core::index::{
    inverted::{self, Candidates, Key},
    positions::Positions,
    seek::{Range, Reply, Seek, Task},
};
use pgrx::pg_sys::{self};
use serde::{Deserialize, Serialize};

use super::{
    description::{ColdIndex, Indexes},
    gin,
    ranges::{self, Values},
    reader::Reader,
    search::{Operand, Search},
};
use crate::{
    error::Result,
    pg::{catalog, interrupts, io, tree::Tree},
};

/// The planner's choice. It names conditions by their positions, in the scan's list or in the [scope of an arm](arms).
#[derive(Clone, Serialize, Deserialize)]
pub enum BitmapPlan {
    /// A B-tree or hash index, with all conditions that it can apply.
    Ranges {
        index: u32,
        variant: u8,
    },
    Gin {
        index: u32,
        condition: usize,
    },
    /// Each step looks only among the rows of the previous one.
    And(Vec<BitmapPlan>),
    Or {
        condition: usize,
        arms: Vec<BitmapPlan>,
    },
}

impl BitmapPlan {
    pub fn first_index(&self) -> (u32, u8) {
        match self {
            Self::Ranges { index, variant } => (*index, *variant),
            Self::Gin { index, .. } => (*index, 0),
            Self::And(parts) | Self::Or { arms: parts, .. } => parts[0].first_index(),
        }
    }
}

/// Returns the conditions of each arm of an OR.
///
/// The scope of an arm consists of these, followed by the conditions around the OR. An index on `(a, b)` thus serves the
/// first arm of `a = 1 AND (b = 2 OR c = 3)`.
pub fn arms(condition: Tree) -> Option<Vec<Vec<Tree>>> {
    let call = condition.downcast::<pg_sys::BoolExpr>()?;
    (call.boolop() == pg_sys::BoolExprType::OR_EXPR)
        .then(|| call.args().iter().map(|arm| arm.and_operands().to_vec()).collect())
}

/// A plan whose indexes have been matched with their conditions.
pub enum Bitmap<'a> {
    /// The rows of any of the searches. The arms of an OR that use the same index thus share one request.
    Ranges(Rc<ColdIndex>, Vec<Search<'a>>),
    Gin(Rc<ColdIndex>, gin::Condition<'a>),
    And(Vec<Self>),
    Or(Vec<Self>),
}

impl<'a> Bitmap<'a> {
    /// Returns `None` if an index no longer fits. The conditions are those for which the plan was made, and refer to the
    /// table as `relid`.
    pub fn new(plan: &BitmapPlan, indexes: &Indexes, relid: pg_sys::Index, scope: &[Tree<'a>]) -> Option<Self> {
        let (oid, variant) = plan.first_index();
        let index = indexes.find(oid.into(), variant)?;
        Some(match plan {
            BitmapPlan::Ranges { .. } => Self::Ranges(index.clone(), vec![Search::new(&index.parts, relid, scope)]),
            BitmapPlan::Gin { condition, .. } => {
                Self::Gin(index.clone(), gin::Condition::new(&index.parts, relid, *scope.get(*condition)?)?)
            }
            BitmapPlan::And(steps) => {
                Self::And(steps.iter().map(|step| Self::new(step, indexes, relid, scope)).collect::<Option<_>>()?)
            }
            BitmapPlan::Or { condition, arms: plans } => {
                let conditions = arms(*scope.get(*condition)?).filter(|arms| arms.len() == plans.len())?;
                let mut all = Vec::new();
                for (plan, own) in plans.iter().zip(conditions) {
                    Self::new(plan, indexes, relid, &[&own, scope].concat())?.add_to_arms(&mut all);
                }
                if all.len() == 1 { all.remove(0) } else { Self::Or(all) }
            }
        })
    }

    fn add_to_arms(mut self, arms: &mut Vec<Self>) {
        for arm in arms.iter_mut() {
            if let (Self::Ranges(index, searches), Self::Ranges(own_index, own_searches)) = (arm, &mut self)
                && Rc::ptr_eq(index, own_index)
            {
                return searches.append(own_searches);
            }
        }
        arms.push(self);
    }

    pub fn operands(&self) -> Vec<&Operand<'a>> {
        match self {
            Self::Ranges(_, searches) => searches.iter().flat_map(Search::operands).collect(),
            Self::Gin(_, condition) => vec![&condition.operand],
            Self::And(parts) | Self::Or(parts) => parts.iter().flat_map(Self::operands).collect(),
        }
    }

    /// Returns the names of the indexes for EXPLAIN, as in `a OR (b AND c)`.
    pub fn describe(&self) -> String {
        let nested = |part: &Self| match part {
            Self::And(_) | Self::Or(_) => format!("({})", part.describe()),
            _ => part.describe(),
        };
        match self {
            Self::Ranges(index, _) | Self::Gin(index, _) => catalog::schema_and_name(index.oid).1,
            Self::And(parts) => parts.iter().map(nested).collect::<Vec<_>>().join(" AND "),
            Self::Or(parts) => parts.iter().map(nested).collect::<Vec<_>>().join(" OR "),
        }
    }
}

/// One evaluation of a [`Bitmap`].
pub struct Evaluation<'a, 'plan> {
    pub reader: &'a mut Reader,
    pub values: Values<'a>,
    /// A step that finds more rows than this has no result.
    pub rows_max: u32,
    pub scanned_us: u64,
    /// The result says nothing about the rows of these files, which an index did not cover.
    pub uncovered: BTreeSet<String>,
    /// The conditions that every row of the result satisfies, according to their operator classes.
    pub proven: Vec<Tree<'plan>>,
}

impl<'plan> Evaluation<'_, 'plan> {
    /// Returns the rows that may match, among `within` or among all.
    ///
    /// # Safety
    /// Each value has the type of its operand. This allocates in the current memory context.
    pub unsafe fn rows(&mut self, bitmap: &Bitmap<'plan>, within: Option<&Positions>) -> Result<Option<Positions>> {
        // SAFETY: each search was matched to its index, and each value has the type of its operand.
        unsafe {
            match bitmap {
                Bitmap::Ranges(index, searches) => {
                    let ranges: Option<Vec<_>> =
                        searches.iter().map(|it| ranges::of(it, &index.parts, self.values)).collect();
                    ranges.map_or(Ok(None), |ranges| self.list(index, ranges.concat(), within))
                }
                Bitmap::Gin(index, condition) => catalog::with_relation(index.oid, pg_sys::AccessShareLock, |opened| {
                    // All operators of GIN are strict, so NULL matches nothing.
                    let values = match (self.values)(&condition.operand) {
                        Some(array) if condition.is_array => io::array_elements(array),
                        value => vec![value],
                    };
                    let class = gin::Class::new(opened, &condition.part);
                    let mut are_certain = true;
                    let rows = self.union(values.into_iter().flatten(), |this, value| {
                        let found = this.search(index, condition, &class.query(condition.strategy, value), within)?;
                        Ok(found.inspect(|found| are_certain &= found.are_certain).map(|found| found.rows))
                    })?;
                    self.proven.extend((are_certain && rows.is_some()).then_some(condition.source));
                    Ok(rows)
                }),
                Bitmap::And(steps) => steps.iter().try_fold(None, |found: Option<Positions>, step| {
                    Ok(self.rows(step, found.as_ref().or(within))?.or(found))
                }),
                Bitmap::Or(arms) => {
                    // What one arm proves does not hold for the rows of the others.
                    let proven_before = self.proven.len();
                    let rows = self.union(arms.iter(), |this, arm| this.rows(arm, within));
                    self.proven.truncate(proven_before);
                    rows
                }
            }
        }
    }

    fn union<T>(
        &mut self,
        arms: impl Iterator<Item = T>,
        mut rows_of: impl FnMut(&mut Self, T) -> Result<Option<Positions>>,
    ) -> Result<Option<Positions>> {
        let mut all = Positions::default();
        for arm in arms {
            let Some(rows) = rows_of(self, arm)? else { return Ok(None) };
            all.add_all(rows);
            if all.len() > self.rows_max as usize {
                return Ok(None);
            }
        }
        Ok(Some(all))
    }

    fn search(
        &mut self,
        index: &Rc<ColdIndex>,
        condition: &gin::Condition,
        query: &gin::Query,
        within: Option<&Positions>,
    ) -> Result<Option<Candidates>> {
        // The counts only decide the order of the keys.
        let findable: Vec<_> = query.ranges.iter().flatten().cloned().collect();
        let counted = if findable.len() > 1 { self.ask(index, findable, Task::Count)? } else { None };
        let mut counts = counted.unwrap_or_default().counts.into_iter();
        let key = |range: &Option<Range>| Key {
            rows: range.as_ref().map(|_| counts.next().unwrap_or_default()),
            is_exact: !condition.part.encoding.is_hash(),
        };
        let keys: Vec<_> = query.ranges.iter().map(key).collect();
        inverted::Query { keys: &keys, matches: &|known| query.matches(known) }.search(within, |keys, within| {
            self.list(index, keys.iter().filter_map(|key| query.ranges[*key].clone()).collect(), within)
        })
    }

    fn list(
        &mut self,
        index: &Rc<ColdIndex>,
        ranges: Vec<Range>,
        within: Option<&Positions>,
    ) -> Result<Option<Positions>> {
        if ranges.is_empty() || within.is_some_and(Positions::is_empty) {
            return Ok(Some(Positions::default()));
        }
        let reply = self.ask(index, ranges, Task::List { within: within.cloned() })?.unwrap_or_default();
        // Keeping the candidates that are known already is cheaper than scanning further files.
        if reply.positions.is_none()
            || (within.is_some() && reply.files.iter().any(|file| !self.uncovered.contains(file)))
        {
            return Ok(None);
        }
        self.uncovered.extend(reply.files);
        Ok(reply.positions)
    }

    fn ask(&mut self, index: &Rc<ColdIndex>, ranges: Vec<Range>, task: Task) -> Result<Option<Reply>> {
        interrupts::serve();
        let (rows_max, scanned_us) = (self.rows_max, self.scanned_us);
        let mut request = Seek { ranges, rows_max, scanned_us, task, ..Seek::default() };
        self.reader.locate(index, &mut request, self.uncovered.is_empty())
    }
}
