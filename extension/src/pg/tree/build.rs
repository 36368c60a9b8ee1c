//! Builds nodes in the current memory context. A new node shares its children with the trees that they come from.

use std::marker::PhantomData;

use pgrx::pg_sys::{self, BoolExprType, Const, Oid, Query, RangeTblEntry, SubLinkType, TargetEntry, Var};

use super::{
    handle::{NodeStruct, Tree, or_null},
    list::List,
};
use crate::pg::{
    handles::{Descriptor, Rel},
    node,
    node_tags::Tagged,
    types,
};

/// Gives new nodes the lifetime of an existing tree, whose handle vouches for the memory context.
#[derive(Clone, Copy)]
pub struct Builder<'a>(PhantomData<&'a ()>);

impl<'a, T> Tree<'a, T> {
    pub fn builder(self) -> Builder<'a> {
        Builder(PhantomData)
    }
}

impl<'a> Builder<'a> {
    /// Builds nodes where no tree has a handle yet.
    ///
    /// # Safety
    /// The memory context that is current when a node is built is not reset while the node is used.
    pub unsafe fn current() -> Self {
        Self(PhantomData)
    }

    /// Allocates a node with the fields of a struct, whose tag need not be set.
    ///
    /// # Safety
    /// The fields form a node that meets the conditions of [`Tree::new`].
    pub unsafe fn make<T: Tagged>(self, fields: T) -> Tree<'a, T> {
        let node = node::make::<T>();
        // SAFETY: the memory has the size of the struct, which begins with the tag.
        unsafe {
            node.write(fields);
            node.cast::<pg_sys::NodeTag>().write(T::TAG);
            Tree::new(node)
        }
    }

    pub fn list<T: NodeStruct>(self, items: impl IntoIterator<Item = Tree<'a, T>>) -> List<'a, T> {
        // SAFETY: the list is new, and its elements are valid.
        unsafe { List::new(node::list(items.into_iter().map(Tree::as_ptr))) }
    }

    pub fn boolean(self, value: bool) -> Tree<'a> {
        // SAFETY: the function returns a new constant.
        unsafe { Tree::new(pg_sys::makeBoolConst(value, false)) }
    }

    pub fn null(self, ty: Oid, typmod: i32, collation: Oid) -> Tree<'a> {
        // SAFETY: the function returns a new constant, or raises an error if the type does not exist.
        unsafe { Tree::new(pg_sys::makeNullConst(ty, typmod, collation)) }.node()
    }

    pub fn text(self, value: &str) -> Tree<'a> {
        let datum = pgrx::IntoDatum::into_datum(value).expect("a string is not NULL");
        // SAFETY: the datum is a new text value.
        unsafe {
            Tree::new(pg_sys::makeConst(pg_sys::TEXTOID, -1, pg_sys::DEFAULT_COLLATION_OID, -1, datum, false, false))
        }
        .node()
    }

    /// Combines constants to an array. Returns `None` unless they are not NULL, and have one type that has an array type.
    pub fn array(self, elements: &[Tree<'a, Const>]) -> Option<Tree<'a, Const>> {
        let (ty, collation) = elements.first().map(|first| (first.consttype(), first.constcollid()))?;
        let values = elements.iter().map(|element| element.datum().filter(|_| element.consttype() == ty));
        let mut values: Vec<_> = values.collect::<Option<_>>()?;
        let array_type = Some(types::array_of(ty)).filter(|array| *array != pg_sys::InvalidOid)?;
        let (types::Storage { length, is_by_value, alignment }, count) = (types::storage(ty), values.len() as i32);
        // SAFETY: all values have the element type of the array.
        unsafe {
            let array = pg_sys::construct_array(values.as_mut_ptr(), count, ty, length.into(), is_by_value, alignment);
            Some(Tree::new(pg_sys::makeConst(array_type, -1, collation, -1, array.into(), false, false)))
        }
    }

    /// Builds a reference to a column of the range table entry `index`.
    pub fn var(self, index: i32, attribute: i16, (ty, typmod, collation): (Oid, i32, Oid)) -> Tree<'a, Var> {
        // SAFETY: the function returns a new node without children.
        unsafe { Tree::new(pg_sys::makeVar(index, attribute, ty, typmod, collation, 0)) }
    }

    /// Like [`Self::var`], with the type of an existing column of a relation.
    pub fn column(self, index: i32, relation: Oid, attribute: i16) -> Tree<'a, Var> {
        self.var(index, attribute, types::of_column(relation, attribute))
    }

    /// Returns the value that a column has in the rows that are older than it.
    pub fn missing_value(self, row: Descriptor<'_>, number: i16) -> Tree<'a> {
        let (it, mut is_null) = (row.column(number), false);
        // SAFETY: the descriptor has the attribute, and the value has its type. The copy does not refer to the descriptor.
        unsafe {
            let value = pg_sys::getmissingattr(row.as_ptr(), number.into(), &raw mut is_null);
            let length = it.attlen.into();
            Tree::new(pg_sys::makeConst(
                it.atttypid,
                it.atttypmod,
                it.attcollation,
                length,
                value,
                is_null,
                it.attbyval,
            ))
        }
        .node()
        .copy()
    }

    /// Like [`Self::var`], for a column that holds an expression.
    pub fn var_like(self, index: i32, attribute: i16, expression: Tree) -> Tree<'a, Var> {
        self.var(index, attribute, (expression.type_oid(), expression.typmod(), expression.collation()))
    }

    /// Combines conditions with AND. Without any, the result is true.
    pub fn and(self, conditions: impl IntoIterator<Item = Tree<'a>>) -> Tree<'a> {
        self.connective(BoolExprType::AND_EXPR, self.list(conditions))
    }

    /// Combines conditions with OR. Without any, the result is false.
    pub fn or(self, conditions: impl IntoIterator<Item = Tree<'a>>) -> Tree<'a> {
        self.connective(BoolExprType::OR_EXPR, self.list(conditions))
    }

    pub fn not(self, condition: Tree<'a>) -> Tree<'a> {
        self.connective(BoolExprType::NOT_EXPR, self.list([condition]))
    }

    fn connective(self, kind: BoolExprType::Type, operands: List<'a>) -> Tree<'a> {
        match operands.len() {
            0 => self.boolean(kind == BoolExprType::AND_EXPR),
            1 if kind != BoolExprType::NOT_EXPR => operands.at(0),
            // SAFETY: the node has as many operands as the executor expects, and any datum can be read as a boolean.
            _ => unsafe { Tree::new(pg_sys::makeBoolExpr(kind, operands.as_ptr(), -1)) }.node(),
        }
    }

    /// Builds `operand IS NULL`, which does not look inside a composite value.
    pub fn is_null(self, operand: Tree<'a>) -> Tree<'a> {
        let (arg, nulltesttype) = (operand.as_ptr().cast(), pg_sys::NullTestType::IS_NULL);
        // SAFETY: the test accepts an operand of any type.
        unsafe { self.make(pg_sys::NullTest { arg, nulltesttype, location: -1, ..Default::default() }) }.node()
    }

    /// Builds `CASE WHEN condition THEN result ELSE otherwise END`, with the collation of its last result. Panics if the
    /// results differ in type. Without `otherwise`, the node can be deparsed but not executed.
    pub fn case(self, condition: Tree<'a>, result: Tree<'a>, otherwise: Option<Tree<'a>>) -> Tree<'a> {
        let last = otherwise.unwrap_or(result);
        assert_eq!(result.type_oid(), last.type_oid(), "the results of CASE have one type");
        let (expr, result) = (condition.as_ptr().cast(), result.as_ptr().cast());
        // SAFETY: both children are valid.
        let branch = unsafe { self.make(pg_sys::CaseWhen { expr, result, location: -1, ..Default::default() }) };
        let case = pg_sys::CaseExpr {
            casetype: last.type_oid(),
            casecollid: last.collation(),
            args: self.list([branch]).as_ptr(),
            defresult: or_null(otherwise).cast(),
            location: -1,
            ..Default::default()
        };
        // SAFETY: all results have the type of the node.
        unsafe { self.make(case) }.node()
    }

    /// Builds `left operator right`.
    ///
    /// # Safety
    /// The operator accepts the types of the operands, and returns a boolean.
    pub unsafe fn comparison(self, operator: Oid, collation: Oid, left: Tree<'a>, right: Tree<'a>) -> Tree<'a> {
        let (left, right, none) = (left.as_ptr().cast(), right.as_ptr().cast(), pg_sys::InvalidOid);
        // SAFETY: the operands and the result have the types that the operator declares.
        unsafe { Tree::new(pg_sys::make_opclause(operator, pg_sys::BOOLOID, false, left, right, none, collation)) }
            .node()
    }

    /// Builds a call of the same operator with other operands. Panics unless each has the type of the one it replaces.
    pub fn with_operands(self, call: Tree<'a, pg_sys::OpExpr>, operands: [Tree<'a>; 2]) -> Tree<'a> {
        assert!(call.args().iter().map(Tree::type_oid).eq(operands.map(Tree::type_oid)), "operands keep their types");
        // SAFETY: the call is valid, and remains so with operands of the same types.
        unsafe { self.make(pg_sys::OpExpr { args: self.list(operands).as_ptr(), ..*call.as_ptr() }) }.node()
    }

    /// Builds a call of a function that uses no collation.
    ///
    /// # Safety
    /// The arguments and the result have the types that the function declares.
    pub unsafe fn call(self, function: u32, result: Oid, arguments: &[Tree<'a>]) -> Tree<'a> {
        let arguments: Vec<_> = arguments.iter().copied().map(Tree::as_ptr).collect();
        // SAFETY: the arguments are valid, and have the types that the function declares.
        unsafe { Tree::new(node::call(function, result, &arguments)) }
    }

    /// Builds `ROW(fields)`.
    pub fn row(self, fields: impl IntoIterator<Item = Tree<'a>>) -> Tree<'a> {
        // SAFETY: an anonymous record accepts fields of any type.
        unsafe { Tree::new(node::row(fields.into_iter().map(Tree::as_ptr).collect())) }
    }

    /// Builds an item of a select list, with its one-based position.
    pub fn target(self, expression: Tree<'a>, position: i16, name: &str) -> Tree<'a, TargetEntry> {
        self.item(expression, position, Some(name))
    }

    pub fn unnamed_target(self, expression: Tree<'a>, position: i16) -> Tree<'a, TargetEntry> {
        self.item(expression, position, None)
    }

    fn item(self, expression: Tree<'a>, position: i16, name: Option<&str>) -> Tree<'a, TargetEntry> {
        let name = name.map_or(std::ptr::null_mut(), node::c_string);
        // SAFETY: the expression is valid, and the name is null or a copy.
        unsafe { Tree::new(pg_sys::makeTargetEntry(expression.as_ptr().cast(), position, name, false)) }
    }

    /// Copies an item of a select list, with another expression.
    pub fn with_expression(self, entry: Tree<'a, TargetEntry>, expression: Tree<'a>) -> Tree<'a, TargetEntry> {
        // SAFETY: the entry is valid, and accepts an expression of any type.
        unsafe { self.make(TargetEntry { expr: expression.as_ptr().cast(), ..*entry.as_ptr() }) }
    }

    /// Returns a copy of the query of a view.
    pub fn view_query(self, view: Rel<'_>) -> Tree<'a, Query> {
        assert!(view.class().relkind as u8 == b'v', "the relation is a view");
        // SAFETY: an open view has its rule, which is copied at once.
        unsafe { Tree::new(node::copy(pg_sys::get_view_query(view.as_ptr()))) }
    }

    pub fn subquery_entry(self, query: Tree<'a, Query>) -> Tree<'a, RangeTblEntry> {
        // SAFETY: the query is valid, and the entry is new.
        unsafe { Tree::new(node::subquery_entry(query.as_ptr())) }
    }

    /// Builds a subquery in an expression.
    ///
    /// # Safety
    /// The query has the outputs that this kind of subquery and its test need.
    pub unsafe fn sub_link(self, kind: SubLinkType::Type, test: Option<Tree<'a>>, query: Tree<'a, Query>) -> Tree<'a> {
        let (testexpr, subselect) = (or_null(test), query.as_ptr().cast());
        let link = pg_sys::SubLink { subLinkType: kind, testexpr, subselect, location: -1, ..Default::default() };
        // SAFETY: the children are valid, and suit the kind.
        unsafe { self.make(link) }.node()
    }
}
