//! What DuckDB reads in place of a table: some of its files, with the columns that the table has now.

use coldfront_core::pick::WITH_PLACE;
use coldfront_core::quote::{ident, literal};
use iceberg::spec::{PrimitiveType, TableMetadata, Transform, Type};

use super::content::Chosen;

/// What DuckDB calls a row's file and its position there.
const PLACE: [&str; 2] = ["filename", "file_row_number"];

/// SQL that stands for a table.
pub struct Source {
    sql: String,
    /// A row's file and position are columns as others are. Else they show only where they are asked for, as a table's do.
    shows_place: bool,
}

impl Source {
    /// The query with this in the place of the table, which stood between these two parts of it.
    pub fn between(&self, before: &str, after: &str) -> String {
        let sql = &self.sql;
        match before.strip_suffix(WITH_PLACE).filter(|_| self.shows_place) {
            Some(before) => format!("{before}SELECT * FROM {sql}{after}"),
            None => format!("{before}{sql}{after}"),
        }
    }
}

/// None where DuckDB's reader of Parquet might see something else than its reader of tables.
pub fn of(metadata: &TableMetadata, chosen: &Chosen<'_>, sql: &str) -> Option<Source> {
    let fields = metadata.current_schema().as_struct().fields();
    let is_place = |name: &String| PLACE.iter().any(|place| name.eq_ignore_ascii_case(place));
    if fields.iter().any(|field| is_place(&field.name)) {
        return None;
    }
    // It would look for files of such names.
    if chosen.files.iter().chain(&chosen.deletes).any(|path| path.contains(['*', '?', '['])) {
        return None;
    }
    let (mut columns, mut nothing) = (Vec::new(), Vec::new());
    // The longer the statement, the longer it takes to prepare.
    for field in fields.iter().filter(|field| sql.contains(&ident(&field.name))) {
        let Type::Primitive(kind) = &*field.field_type else { return None };
        let kind = duckdb_type(kind).filter(|_| field.initial_default.is_none())?;
        columns.push(format!(
            "{}: {{'name': {}, 'type': '{kind}', 'default_value': NULL}}",
            field.id,
            literal(&field.name)
        ));
        nothing.push(format!("CAST(NULL AS {kind}) AS {}", ident(&field.name)));
    }
    if chosen.files.is_empty() {
        let [file, position] = PLACE;
        let nothing = nothing.join(", ");
        let sql = format!(
            "(SELECT {nothing}, CAST(NULL AS VARCHAR) AS {file}, CAST(NULL AS BIGINT) AS {position} WHERE FALSE)"
        );
        return Some(Source { sql, shows_place: true });
    }
    let list = |paths: &[&str]| paths.iter().map(|path| literal(path)).collect::<Vec<_>>().join(", ");
    let files = format!(
        "read_parquet([{}], hive_partitioning = false, schema = MAP {{{}}})",
        list(&chosen.files),
        columns.join(", ")
    );
    // DuckDB reports a local file without its scheme, but delete files and deltas name it exactly as the manifest does.
    let has_scheme = chosen.files.iter().any(|path| path.starts_with("file:"));
    let rows = match has_scheme {
        true if fields.iter().any(|field| field.name.eq_ignore_ascii_case("file_index")) => return None,
        true => format!(
            "(SELECT *, [{}][CAST(file_index AS BIGINT) + 1] AS filename, file_row_number FROM {files})",
            list(&chosen.files)
        ),
        false => format!("({WITH_PLACE}{files})"),
    };
    if chosen.deletes.is_empty() {
        return Some(Source { sql: if has_scheme { rows } else { files }, shows_place: has_scheme });
    }
    let sql = format!(
        "(SELECT t.* FROM {rows} AS t \
         ANTI JOIN read_parquet([{}], hive_partitioning = false) AS d \
         ON t.file_row_number = d.pos AND t.filename = d.file_path)",
        list(&chosen.deletes)
    );
    Some(Source { sql, shows_place: true })
}

/// Returns a row if one of these files cannot be read without its table: it has columns without field ids, or it omits the source
/// column of an identity partition, whose value is then only in the manifest (table specification, "Column Projection").
pub fn incomplete_files(metadata: &TableMetadata, files: &[String]) -> String {
    let files = files.iter().map(|path| literal(path)).collect::<Vec<_>>().join(", ");
    let fields = metadata.partition_specs_iter().flat_map(|spec| spec.fields());
    let sources = fields.filter(|field| field.transform == Transform::Identity).map(|field| field.source_id);
    let mut conditions = vec!["bool_or(field_id IS NULL AND coalesce(num_children, 0) = 0)".to_owned()];
    for id in sources.filter(|id| metadata.current_schema().field_by_id(*id).is_some()) {
        conditions.push(format!("bool_and(field_id IS DISTINCT FROM {id})"));
    }
    format!("SELECT 1 FROM parquet_schema([{files}]) GROUP BY file_name HAVING {} LIMIT 1", conditions.join(" OR "))
}

fn duckdb_type(kind: &PrimitiveType) -> Option<String> {
    Some(match kind {
        PrimitiveType::Boolean => "BOOLEAN".into(),
        PrimitiveType::Int => "INTEGER".into(),
        PrimitiveType::Long => "BIGINT".into(),
        PrimitiveType::Float => "FLOAT".into(),
        PrimitiveType::Double => "DOUBLE".into(),
        PrimitiveType::Decimal { precision, scale } => format!("DECIMAL({precision},{scale})"),
        PrimitiveType::Date => "DATE".into(),
        PrimitiveType::Time => "TIME".into(),
        PrimitiveType::Timestamp => "TIMESTAMP".into(),
        PrimitiveType::Timestamptz => "TIMESTAMPTZ".into(),
        PrimitiveType::String => "VARCHAR".into(),
        PrimitiveType::Uuid => "UUID".into(),
        PrimitiveType::Binary => "BLOB".into(),
        _ => return None,
    })
}
