//! Deparses the calls of `percentile_disc` and `mode` that the table of functions lacks. The engine computes them from the
//! text of the values, which keeps the digits and the scale of any `numeric`.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::{
    expression::{Expr, NUMERIC_TEXT, Origin},
    function_table::plain,
    linguistic, number,
    query::direction,
    statement::Statement,
    template::Template,
};
use crate::{convert, pg::tree::Tree};

impl<'a> Statement<'a> {
    pub fn ordered_set(&mut self, call: Tree<'a, pg_sys::Aggref>, at: usize) -> Option<Expr> {
        let function = match call.aggfnoid().to_u32() {
            pg_sys::F_PERCENTILE_DISC_FLOAT8_ANYELEMENT => "coldfront_discrete",
            pg_sys::F_PERCENTILE_DISC__FLOAT8_ANYELEMENT => "coldfront_discretes",
            pg_sys::F_MODE => "coldfront_mode",
            _ => return None,
        };
        // These aggregates have one sort clause, which refers to their argument.
        let clause = call.aggorder().at(0);
        let expression = clause.target_in(call.args()).expr();
        let (value, collation) = (self.unconverted(expression, at).ok()?, expression.collation());
        let is_descending = direction(clause, expression).ok()? == "DESC";
        let fractions = self.arguments(call.aggdirectargs(), at).ok()?;
        let filter = self.filter(call.aggfilter(), at).ok()?;
        let numeric = Template::text("'numeric'");
        let (text, order) = match value.ty {
            ColumnType::Text if linguistic::applies(value.ty, collation) => {
                (plain(&value), self.collator(collation).ok()?)
            }
            ColumnType::Int2 | ColumnType::Int4 | ColumnType::Int8 => {
                (Template::format("CAST({} AS VARCHAR)", &[&value.sql]), numeric)
            }
            _ => (number::output(&value)?, numeric),
        };
        let filter = filter.map(|filter| Template::format(" FILTER (WHERE {})", &[&filter])).unwrap_or_default();
        // PostgreSQL checks the fraction of an empty group too.
        let pattern = format!("{function}(coalesce(list({{}}){{}}, []), {{}}, {is_descending}");
        let mut sql = Template::format(&pattern, &[&text, &filter, &order]);
        for fraction in &fractions {
            matches!(fraction.origin, Origin::Constant(..) | Origin::Value(_)).then_some(())?;
            sql.append(Template::format(", {}", &[&plain(fraction)]));
        }
        sql.push(")");
        let result = match call.aggtype() {
            pg_sys::NUMERICOID => Expr::computed(sql, NUMERIC_TEXT),
            other => Expr::computed(sql, convert::column_type(other, -1).ok()?).needing_cast().with_storage_type(),
        };
        self.fallible("an ordered-set aggregate").ok().map(|()| result)
    }
}
