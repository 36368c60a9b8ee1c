//! The handle of a call of an SQL function that is written in Rust.

use std::marker::PhantomData;

use pgrx::{
    callconv::{Arg, ArgAbi},
    pg_sys::{self, Datum, FunctionCallInfo, Oid},
};

use super::node;

/// The running call. It has the layout of `FunctionCallInfo`, so an exported function declares it as its argument. A function
/// with `#[pg_extern]` adds it after the arguments that SQL passes.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub struct Call<'a>(FunctionCallInfo, PhantomData<&'a ()>);

// SAFETY: the handle is made from the call itself, and consumes no argument.
unsafe impl<'a> ArgAbi<'a> for Call<'a> {
    unsafe fn unbox_arg_unchecked(argument: Arg<'_, 'a>) -> Self {
        // SAFETY: this returns the pointer to the call, and reads no datum.
        Self(unsafe { FunctionCallInfo::unbox_arg_unchecked(argument) }, PhantomData)
    }

    fn is_virtual_arg() -> bool {
        true
    }
}

impl Call<'_> {
    pub fn as_ptr(self) -> FunctionCallInfo {
        self.0
    }

    fn read<T>(self, fields: fn(&pg_sys::FunctionCallInfoBaseData) -> T) -> T {
        // SAFETY: only PostgreSQL creates a handle, for the duration of the call.
        fields(unsafe { &*self.0 })
    }

    /// Returns the state that the calls from one place of a query share.
    pub fn function(self) -> *mut pg_sys::FmgrInfo {
        self.read(|call| call.flinfo)
    }

    pub fn argument_count(self) -> usize {
        self.read(|call| call.nargs as usize)
    }

    /// Returns the argument with a zero-based index, or `None` if it is NULL or missing. This cannot fail.
    #[inline]
    pub fn argument(self, at: usize) -> Option<Datum> {
        // SAFETY: the call has this many arguments.
        let argument = unsafe { (*self.0).args.as_slice(self.argument_count()) }.get(at)?;
        (!argument.isnull).then_some(argument.value)
    }

    /// Like [`Self::argument`], for a strict function.
    pub fn strict_argument(self, at: usize) -> Datum {
        self.argument(at).expect("a strict function gets no NULL")
    }

    pub fn oid_argument(self, at: usize) -> Option<Oid> {
        self.argument(at).map(|value| (value.value() as u32).into())
    }

    /// Returns the actual type of an argument, or an invalid OID unless the call comes from an expression.
    pub fn argument_type(self, at: usize) -> Oid {
        // SAFETY: the state belongs to the call, and the lookup checks the index.
        unsafe { pg_sys::get_fn_expr_argtype(self.function(), at as i32) }
    }

    pub fn declared_result_type(self) -> Oid {
        // SAFETY: PostgreSQL finds the function of an extension by its OID, so the call has a state.
        unsafe { pg_sys::get_func_rettype((*self.function()).fn_oid) }
    }

    /// Returns the datum with which the function returns a value, or NULL for `None`.
    pub fn result(self, value: Option<Datum>) -> Datum {
        // SAFETY: the call is valid, and no reference points to it.
        unsafe { (*self.0).isnull = value.is_none() };
        value.unwrap_or(Datum::null())
    }

    /// Whether this is the call of a procedure that may end the transaction.
    pub fn may_commit(self) -> bool {
        let context = self.read(|call| call.context);
        // SAFETY: the context of a call is null or a node, whose tag is checked before the cast.
        unsafe {
            node::cast::<pg_sys::CallContext>(context).is_some_and(|it| !(*it).atomic) && !pg_sys::IsSubTransaction()
        }
    }
}
