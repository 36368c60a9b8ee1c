//! Decides which columns a published table has, and which of them are still those that its files have.
//!
//! A column keeps its Iceberg field for as long as the same stored value means the same published one. Any other change gives it
//! a new field, which no file has, so that [`super::state::Leaf`] has the rows exported again.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use coldfront_core::{column_names, sqlstate};
use pgrx::pg_sys::{self, Oid};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::shape::{Meaning, Shape};
use crate::{
    error::{Error, Result},
    pg::{cast, catalog, handles::Rel, types},
};

/// PyArrow adds these columns to each file that it scans, and so PyIceberg cannot read a table that has one.
const ARROW_COLUMNS: [&str; 4] = ["__filename", "__fragment_index", "__batch_index", "__last_in_fragment"];

/// The argument `types` for one table: the name of a type for a column, or `None` to omit it.
pub type Choices = BTreeMap<String, Option<String>>;

/// `coldfront._note_column()` makes these too.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Column {
    number: i16,
    pub name: String,
    /// In the format of Iceberg's metadata. An omitted column has none.
    pub field: Option<Value>,
    /// The scale of the numerics that their type does not limit.
    pub scale: u8,
    signature: String,
    /// See [`Meaning::attributes`].
    attributes: BTreeSet<(u32, i16)>,
    labels: BTreeMap<u32, String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Definition {
    relation: u32,
    pub columns: Vec<Column>,
}

/// A column that is published.
pub struct Output {
    pub name: String,
    pub field: Value,
    /// The type and the modifier to which the values are cast.
    pub cast: Option<(Oid, i32)>,
    pub shape: Shape,
}

pub struct Plan {
    pub definition: Definition,
    pub outputs: Vec<Output>,
    /// The choices under the present names of their columns.
    pub choices: Choices,
    pub last_field_id: i32,
    /// The files have a column, or an attribute of one, that is no longer published.
    pub has_lost_column: bool,
}

impl Definition {
    /// Another relation has taken the name if a tool has rebuilt the table, and then only the names of the columns tell.
    fn predecessor(&self, table: Rel<'_>, column: &pg_sys::FormData_pg_attribute) -> Option<&Column> {
        // A restore records no OID for a materialized view that it has yet to create.
        match [table.oid().to_u32(), 0].contains(&self.relation) {
            true => self.columns.iter().find(|former| former.number == column.attnum),
            false => self.columns.iter().find(|former| former.name == catalog::name(&column.attname)),
        }
    }

    /// A choice follows its column. An omission also stays with the name, because a migration often gives that to a new column
    /// with the same contents. No rename therefore publishes what was omitted.
    fn renamed(&self, table: Rel<'_>, choices: &Choices) -> Choices {
        let names = table.descriptor().columns();
        let pairs = names.filter_map(|it| Some((&self.predecessor(table, it)?.name, catalog::name(&it.attname))));
        let moves: Vec<_> = pairs.filter(|(former, name)| *former != name).collect();
        let mut all = choices.clone();
        all.retain(|name, choice| choice.is_none() || moves.iter().all(|(former, _)| *former != name));
        for (former, name) in moves {
            match choices.get(former) {
                Some(None) => _ = all.insert(name, None),
                Some(cast) => _ = all.entry(name).or_insert(cast.clone()),
                None => {}
            }
        }
        all
    }

    /// A migration can rename an omitted column and then rebuild its table, all between two refreshes.
    fn refuse_unknown_successor(&self, table: Rel<'_>, choices: &Choices) -> Result<()> {
        let columns = || table.descriptor().columns();
        let is_rebuilt = ![table.oid().to_u32(), 0].contains(&self.relation);
        let is_lost = |former: &&Column| {
            choices.get(&former.name) == Some(&None)
                && (is_rebuilt || former.number == 0)
                && columns().all(|column| catalog::name(&column.attname) != former.name)
        };
        let mut new = columns().filter(|it| self.predecessor(table, it).is_none()).map(|it| catalog::name(&it.attname));
        let Some((lost, new)) = self.columns.iter().find(is_lost).zip(new.find(|name| !choices.contains_key(name)))
        else {
            return Ok(());
        };
        let (name, lost) = (catalog::qualified_name(table.oid()), &lost.name);
        let message = format!("coldfront: the new column \"{new}\" of {name} may be the omitted column \"{lost}\"");
        let hint = "Call coldfront.publish(), and give the new column \"omit\" or \"default\" in types.";
        Err(Error::refused(sqlstate::NOT_IN_PREREQUISITE_STATE, message, hint))
    }

    /// Returns what follows this definition for a locked table.
    pub fn next(&self, table: Rel<'_>, choices: &Choices, mut last_field_id: i32) -> Result<Plan> {
        let (choices, mut taken) = (self.renamed(table, choices), HashSet::new());
        self.refuse_unknown_successor(table, &choices)?;
        let (mut columns, mut outputs, mut continued) = (Vec::new(), Vec::new(), 0);
        for attribute in table.descriptor().columns() {
            let (name, former) = (catalog::name(&attribute.attname), self.predecessor(table, attribute));
            let mut column = Column { number: attribute.attnum, name: name.clone(), ..Column::default() };
            if choices.get(&name) != Some(&None) {
                let (cast, meaning) = examine(table, attribute, choices.get(&name).cloned().flatten())?;
                let (ty, typmod) = cast.unwrap_or((attribute.atttypid, attribute.atttypmod));
                let scale = former.map_or(0, |former| former.scale);
                let shape = Shape::of(ty, typmod, scale);
                column.scale = if shape.has_unlimited_number() { scale } else { 0 };
                let source = cast.map(|cast| (types::base(attribute.atttypid), attribute.atttypmod, cast));
                column.signature = format!("{shape:?} {source:?} {:?}", meaning.parts);
                (column.attributes, column.labels) = (meaning.attributes, meaning.labels);
                let kept = former.filter(|former| former.means_the_same(&column)).and_then(|it| it.field.clone());
                let mut field = kept.unwrap_or_else(|| shape.field(&name, &mut last_field_id));
                let is_free = !column_names::is_reserved(&name)
                    && !ARROW_COLUMNS.contains(&&*name)
                    && shape.paths(&name).iter().all(|it| !taken.contains(it));
                let field_name = if is_free { name.clone() } else { column_names::alias(&name) };
                taken.extend(shape.paths(&field_name));
                field["name"] = field_name.into();
                let is_whole =
                    |former: &Column| former.field.is_some() && former.attributes.is_subset(&column.attributes);
                continued += usize::from(former.is_some_and(is_whole));
                column.field = Some(field.clone());
                outputs.push(Output { name, field, cast, shape });
            }
            columns.push(column);
        }
        if outputs.is_empty() {
            let message = format!("coldfront: {} has no column to publish", catalog::qualified_name(table.oid()));
            return Err(Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, "An Iceberg table needs a column."));
        }
        let has_lost_column = continued < self.columns.iter().filter(|former| former.field.is_some()).count();
        let definition = Self { relation: table.oid().to_u32(), columns };
        Ok(Plan { definition, outputs, choices, last_field_id, has_lost_column })
    }
}

impl Column {
    /// A new label changes no stored value.
    fn means_the_same(&self, next: &Self) -> bool {
        self.signature == next.signature
            && self.labels.iter().all(|(value, label)| next.labels.get(value) == Some(label))
    }
}

impl Plan {
    pub fn fields(&self) -> Vec<Value> {
        self.outputs.iter().map(|output| output.field.clone()).collect()
    }

    /// Describes the columns for a dry run.
    pub fn describe(&self) -> Value {
        let describe = |output: &Output| {
            let cast = output.cast.map(|(ty, typmod)| (ty.to_u32(), typmod));
            json!({"type": output.field["type"], "cast": cast, "is_unlimited": output.shape.has_unlimited_number()})
        };
        self.outputs.iter().map(describe).collect()
    }
}

/// Returns the type that has been chosen for a column, or an error if the column cannot be published in that way.
fn examine(
    table: Rel<'_>,
    column: &pg_sys::FormData_pg_attribute,
    choice: Option<String>,
) -> Result<(Option<(Oid, i32)>, Meaning)> {
    let (meaning, name) = (Meaning::of(column.atttypid), catalog::name(&column.attname));
    let refuse = |state, problem: String, hint: &str| {
        let table = catalog::qualified_name(table.oid());
        Err(Error::refused(state, format!("coldfront: cannot publish column \"{name}\" of {table}{problem}"), hint))
    };
    if let Some(ty) = meaning.unstable {
        let problem = format!(", because the text of type {} changes by itself", types::name(ty));
        return refuse(
            sqlstate::FEATURE_NOT_SUPPORTED,
            problem,
            "Omit the column with \"omit\" in the argument types.",
        );
    }
    let Some(choice) = choice else { return Ok((None, meaning)) };
    let (ty, typmod) = cast::parse_type(&choice);
    if !catalog::is_built_in(ty) || types::is_pseudo(ty) || Meaning::of(ty).unstable.is_some() {
        let hint = "Choose a built-in type, such as text, bigint, numeric(38,2) or double precision.";
        return refuse(sqlstate::FEATURE_NOT_SUPPORTED, format!(" as {choice}"), hint);
    } else if !cast::exists(column.atttypid, ty) {
        let problem = format!(" as {choice}, because its type {} has no cast to that", types::name(column.atttypid));
        return refuse("42846", problem, "Every type can be published as text.");
    }
    Ok((Some((ty, typmod)), meaning))
}
