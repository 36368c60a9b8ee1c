//! Deparses the constructs on arrays and composite values that are not function calls. The engine reads such a value
//! from its text, so elements can be compared only if equal ones have equal texts.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys::{self, NodeTag as Tag};

use super::{
    expression::{Expr, NUMERIC_TEXT, Origin, Shippable, not_shippable},
    function_table::plain,
    inspect::own_nodes,
    statement::{Column, ColumnScale, Statement},
    template::Template,
};
use crate::{
    convert::{self, column_types},
    pg::node,
};

/// Whether the engine and PostgreSQL give each value of a type the same text, and no other value has it.
pub fn is_element(ty: ColumnType) -> bool {
    use ColumnType::*;
    match ty {
        Int2 | Int4 | Int8 | Text | Uuid => true,
        AsText { type_oid } => convert::enumeration(type_oid.into()).is_some(),
        _ => false,
    }
}

/// Returns the type of an element or a field that the engine can convert from its text.
fn readable(type_oid: pg_sys::Oid) -> Option<ColumnType> {
    if type_oid == pg_sys::NUMERICOID {
        return Some(NUMERIC_TEXT);
    }
    let ty = ColumnType::from_postgres(type_oid.to_u32(), -1).ok().or_else(|| convert::enumeration(type_oid));
    ty.filter(|ty| is_element(*ty) || matches!(ty, ColumnType::Bool | ColumnType::Float4 | ColumnType::Float8))
}

/// Returns the element type of an array that the engine can read.
pub fn readable_element(array: ColumnType) -> Option<ColumnType> {
    let ColumnType::AsText { type_oid } = array else { return None };
    // SAFETY: the catalog lookup accepts any OID.
    readable(unsafe { pg_sys::get_element_type(type_oid.into()) })
}

/// Returns the element type of an array whose elements the engine can compare.
pub fn element_type(array: ColumnType) -> Option<ColumnType> {
    readable_element(array).filter(|ty| is_element(*ty))
}

/// Builds an array from the texts of its elements.
pub fn of_texts(elements: impl IntoIterator<Item = Template>) -> Template {
    let mut sql = Template::text("('{'");
    for (i, element) in elements.into_iter().enumerate() {
        sql.push(if i == 0 { "" } else { " || ','" });
        sql.append(Template::format(" || coalesce(coldfront_array_quote({}), 'NULL')", &[&element]));
    }
    sql.push(" || '}')");
    sql
}

impl Statement {
    /// Deparses `value = ANY (array)` for an array that depends on the row.
    pub fn array_has(&mut self, array: &Expr, value: &Expr) -> Shippable<Template> {
        if element_type(array.ty).is_none() || !is_element(value.ty) {
            return not_shippable("ANY or ALL on an array of an unsupported type");
        }
        self.fallible("ANY or ALL on an array column")?;
        let found = Template::format("coldfront_array_any({}, CAST({} AS VARCHAR))", &[&array.sql, &plain(value)]);
        Ok(match value.origin {
            Origin::Constant(..) => found,
            // Not even NULL is in an empty array.
            _ => Template::format("CASE WHEN length({}) = 2 THEN FALSE ELSE {} END", &[&array.sql, &found]),
        })
    }

    /// Deparses `array[index]` and the subscripts of `jsonb`.
    ///
    /// # Safety
    /// The node is a valid expression of the query at level `at`.
    pub unsafe fn subscript(&mut self, reference: *mut pg_sys::SubscriptingRef, at: usize) -> Shippable<Expr> {
        const UNSUPPORTED: &str = "a slice, or a subscript of an unsupported type";
        // SAFETY: the node's children are valid expressions, and a reference that is not a slice has no NULL index.
        unsafe {
            if !(*reference).reflowerindexpr.is_null() || !(*reference).refassgnexpr.is_null() {
                return not_shippable(UNSUPPORTED);
            }
            let indexes = self.arguments(&node::members((*reference).refupperindexpr), at)?;
            let call = node::cast::<pg_sys::Aggref, _>((*reference).refexpr, Tag::T_Aggref);
            if let (Some(call), [Expr { origin: Origin::Constant(index, _), .. }]) = (call, &indexes[..])
                && index == "1"
                && let Some(first) = self.first_of_aggregate(call, at)
            {
                return Ok(first);
            }
            let container = self.expression((*reference).refexpr.cast(), at)?;
            self.fallible("a subscript")?;
            match (readable_element(container.ty), &indexes[..]) {
                (Some(ty), [index]) => {
                    let sql = Template::format("coldfront_array_element({}, {})", &[&container.sql, &plain(index)]);
                    Ok(Expr::computed(sql, ty).needing_cast().with_storage_type())
                }
                _ if container.ty == ColumnType::Jsonb => {
                    let step = |json, index: &Expr| {
                        Template::format("coldfront_json_step({}, CAST({} AS VARCHAR))", &[&json, &index.sql])
                    };
                    Ok(Expr::computed(indexes.iter().fold(container.sql, step), ColumnType::Jsonb))
                }
                _ => not_shippable(UNSUPPORTED),
            }
        }
    }

    /// Deparses `ARRAY[…]`.
    ///
    /// # Safety
    /// The node is a valid expression of the query at level `at`.
    pub unsafe fn array_constructor(&mut self, array: *mut pg_sys::ArrayExpr, at: usize) -> Shippable<Expr> {
        // SAFETY: the elements are valid expressions of the query at level `at`.
        unsafe {
            let ty = ColumnType::AsText { type_oid: (*array).array_typeid.to_u32() };
            if (*array).multidims || element_type(ty).is_none() {
                return not_shippable("an ARRAY constructor of an unsupported type");
            }
            let elements = self.arguments(&node::members((*array).elements), at)?;
            let text = |element: &Expr| Template::format("CAST({} AS VARCHAR)", &[&plain(element)]);
            Ok(Expr::computed(of_texts(elements.iter().map(text)), ty))
        }
    }

    /// Deparses `(value).field`.
    ///
    /// # Safety
    /// The node is a valid expression of the query at level `at`.
    pub unsafe fn field_of_composite(&mut self, field: *mut pg_sys::FieldSelect, at: usize) -> Shippable<Expr> {
        // SAFETY: the node and its child are valid expressions of the query at level `at`.
        let (composite, field) = unsafe { (self.expression((*field).arg.cast(), at)?, &*field) };
        let (ColumnType::AsText { type_oid }, Some(ty)) = (composite.ty, readable(field.resulttype)) else {
            return not_shippable("a field of an unsupported type");
        };
        self.fallible("a field of a composite value")?;
        let attributes = column_types::attributes(type_oid.into());
        let before = attributes.iter().filter(|attribute| attribute.number < field.fieldnum).count();
        let sql = Template::format(&format!("coldfront_record_field({{}}, {before})"), &[&composite.sql]);
        Ok(Expr::computed(sql, ty).needing_cast().with_storage_type())
    }

    /// Deparses a set-returning function in FROM whose arguments come from earlier FROM items.
    ///
    /// # Safety
    /// `entry` is the valid function entry `index` of the query at level `at`.
    pub unsafe fn lateral_function(
        &mut self,
        entry: *mut pg_sys::RangeTblEntry,
        index: i32,
        at: usize,
    ) -> Shippable<(Template, Vec<Column>)> {
        // SAFETY: the join tree holds nodes, and each cast follows a check of the tag.
        unsafe {
            let is_entry = |item: *mut pg_sys::Node| {
                node::cast::<pg_sys::RangeTblRef, _>(item, Tag::T_RangeTblRef).is_some_and(|it| (*it).rtindex == index)
            };
            let is_inner =
                node::members::<pg_sys::Node>((*(*self.levels[at].query).jointree).fromlist).into_iter().any(|item| {
                    let join = node::cast::<pg_sys::JoinExpr, _>(item, Tag::T_JoinExpr);
                    is_entry(
                        join.filter(|join| (**join).jointype == pg_sys::JoinType::JOIN_INNER)
                            .map_or(item, |join| (*join).rarg),
                    )
                });
            let is_local = own_nodes::<pg_sys::Var>((*entry).functions.cast(), Tag::T_Var)
                .iter()
                .all(|var| (**var).varlevelsup == 0)
                && own_nodes::<pg_sys::Node>((*entry).functions.cast(), Tag::T_SubLink).is_empty();
            match node::members::<pg_sys::RangeTblFunction>((*entry).functions)[..] {
                [function]
                    if is_inner
                        && is_local
                        && !(*entry).funcordinality
                        && !super::correlation::is_correlated(self.levels[at].query) =>
                {
                    if let Some(members) = self.json_members((*function).funcexpr, at) {
                        return members;
                    }
                    let value = self.set_returning((*function).funcexpr, at)?;
                    let column = Column { ty: value.ty, display_scale: ColumnScale::Fixed };
                    Ok((Template::format("SELECT {} AS c1", &[&value.sql]), vec![column]))
                }
                _ => not_shippable("a lateral function in an outer join, with ORDINALITY or with an outer reference"),
            }
        }
    }

    /// Deparses `jsonb_each` and `jsonb_each_text` as a query of two columns. Returns `None` for any other expression.
    unsafe fn json_members(
        &mut self,
        call: *mut pg_sys::Node,
        at: usize,
    ) -> Option<Shippable<(Template, Vec<Column>)>> {
        // SAFETY: the cast follows a check of the tag, and both functions have one argument.
        unsafe {
            let call = node::cast::<pg_sys::FuncExpr, _>(call, Tag::T_FuncExpr)?;
            let (conversion, ty) = match (*call).funcid.to_u32() {
                pg_sys::F_JSONB_EACH => ("", ColumnType::Jsonb),
                pg_sys::F_JSONB_EACH_TEXT => ("coldfront_json_text", ColumnType::Text),
                _ => return None,
            };
            let json = self.fallible("jsonb_each").and_then(|()| self.expression(node::members((*call).args)[0], at));
            let pattern = format!(
                "SELECT unnest(coldfront_json_keys({{}})) AS c1, {conversion}(unnest(coldfront_json_values({{}}))) AS c2"
            );
            let columns = [ColumnType::Text, ty].map(|ty| Column { ty, display_scale: ColumnScale::Fixed });
            Some(json.map(|json| (Template::format(&pattern, &[&json.sql, &json.sql]), columns.to_vec())))
        }
    }

    /// Deparses a call of a set-returning function for a select list.
    ///
    /// # Safety
    /// The node is a valid expression of the query at level `at`.
    pub unsafe fn set_returning(&mut self, call: *mut pg_sys::Node, at: usize) -> Shippable<Expr> {
        // SAFETY: the cast follows a check of the tag.
        unsafe {
            match node::cast::<pg_sys::FuncExpr, _>(call, Tag::T_FuncExpr).filter(|call| (**call).funcretset) {
                Some(call) => Ok(self.function(call, at)?.with_storage_type()),
                None => not_shippable("a function in FROM that depends on other rows"),
            }
        }
    }
}
