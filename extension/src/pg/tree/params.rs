//! The values of a statement's parameters, as the planner gets them.

use std::marker::PhantomData;

use pgrx::pg_sys;

use super::{build::Builder, handle::Tree};
use crate::pg::node;

/// A valid `ParamListInfo`. The default has no values, as for a generic plan.
#[derive(Clone, Copy, Default)]
#[repr(transparent)]
pub struct Params<'a>(pg_sys::ParamListInfo, PhantomData<&'a ()>);

impl<'a> Params<'a> {
    /// # Safety
    /// The list is null, or stays valid during `'a`.
    pub unsafe fn new(list: pg_sys::ParamListInfo) -> Self {
        Self(list, PhantomData)
    }

    pub fn as_ptr(self) -> pg_sys::ParamListInfo {
        self.0
    }

    /// Returns as much of a planner's state as constant folding needs. Its `glob` collects the dependencies.
    pub fn planner_state(self, _memory: Builder<'a>) -> Tree<'a, pg_sys::PlannerInfo> {
        // SAFETY: the state is new, and points to nothing else but the parameters.
        unsafe { Tree::new(node::planner_state(self.0)) }
    }
}
