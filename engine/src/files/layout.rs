//! Recognizes how people and spreadsheets have laid out a CSV file: its delimiter, a title above its header, and spaces
//! after its delimiters. A wrong guess would drop data, so whatever is doubtful stays, and each decision is reported.

use coldfront_core::files::Dialect;

use super::csv;
use super::describe::is_plain_text;
use super::store::File;

/// The number of leading records that are examined.
pub const SAMPLE_RECORDS: usize = 200;
const TITLE_RECORDS_MAX: usize = 20;
/// The last one wins a tie.
const DELIMITERS: [u8; 4] = [b'|', b';', b'\t', b','];

/// A message and its hint.
pub type Notice = (String, String);

struct Title {
    records: usize,
    delimiter: u8,
    /// The number of fields of the header below it.
    width: usize,
    /// It cannot be a header with unnamed columns, or the header of one column whose values contain the delimiter.
    is_certain: bool,
}

/// Completes a dialect from the first records of the first file.
pub fn recognize(file: &File, sample: &[&[u8]], dialect: &mut Dialect) -> Vec<Notice> {
    let (mut notices, name) = (Vec::new(), &file.name);
    let delimiters = dialect.delimiter.map_or(DELIMITERS.to_vec(), |given| vec![given]);
    let may_have_title = dialect.has_header && dialect.skipped.lines.is_none();
    let titles = delimiters.iter().filter(|_| may_have_title).filter_map(|byte| title(sample, *byte, *dialect));
    match titles.max_by_key(|title| title.width) {
        Some(Title { records, delimiter, is_certain: true, .. }) => {
            (dialect.skipped.lines, dialect.delimiter) = (Some(records as u32), Some(delimiter));
            let message = format!("file \"{name}\" begins with a title, so row {} is taken as its header", records + 1);
            notices.push((message, "To take the first row as the header, set skip_lines = 0.".into()));
        }
        Some(Title { records, .. }) => notices.push(doubt(name, records)),
        None => {}
    }
    let rest = sample.iter().skip(dialect.skipped.lines.unwrap_or(0) as usize);
    let rest: Vec<_> = rest.filter(|record| !csv::is_blank(record, b'\t')).collect();
    let width = |byte: u8| rest.first().map_or(1, |record| csv::fields(record, byte, *dialect).len());
    let delimiter = delimiters.into_iter().max_by_key(|byte| width(*byte)).unwrap_or(b',');
    let delimiter = dialect.delimiter.unwrap_or(delimiter);
    // In a file with one column, a blank line is a NULL.
    let has_columns = width(delimiter) > 1;
    if may_have_title && notices.is_empty() && !has_columns && matches!(sample, [[_, ..], [], [_, ..], ..]) {
        notices.push(doubt(name, 2));
    }
    dialect.delimiter = Some(delimiter);
    dialect.skipped.blank_lines.get_or_insert(has_columns);
    // Some people put the spaces only in the header, and others only in the rows.
    let is_spaced = |records: &[&&[u8]]| {
        let counts = records.iter().map(|record| csv::remove_spaces(&mut record.to_vec(), delimiter, *dialect));
        let [without, with] = counts.fold([0, 0], |[a, b], [c, d]| [a + c, b + d]);
        without == 0 && with > 0
    };
    let (header, rows) = rest.split_at(usize::from(dialect.has_header).min(rest.len()));
    if dialect.skipped.spaces.is_none() && (is_spaced(header) || is_spaced(rows)) {
        dialect.skipped.spaces = Some(true);
        let message = format!("the spaces after the delimiters of file \"{name}\" are skipped");
        notices.push((message, "To keep them in the values, set skip_spaces = false.".into()));
    }
    notices
}

fn doubt(name: &str, records: usize) -> Notice {
    let message = format!("the first row of file \"{name}\" is taken as its header, but it may be a title");
    (message, format!("If row {} is the header, set skip_lines = {records}.", records + 1))
}

/// Finds the first record that looks like a header, if only much sparser ones precede it.
fn title(sample: &[&[u8]], delimiter: u8, dialect: Dialect) -> Option<Title> {
    let values = |record: &&[u8]| {
        let trim = |field: Option<String>| field.map(|text| text.trim().to_owned()).filter(|text| !text.is_empty());
        csv::fields(record, delimiter, dialect).into_iter().map(trim).collect::<Vec<_>>()
    };
    let rows: Vec<_> = sample.iter().map(values).collect();
    let filled = |row: &[Option<String>]| row.iter().flatten().count();
    let is_header = |at: &usize| {
        let (header, mut below) = (&rows[*at], rows[at + 1..].iter().filter(|row| filled(row) > 0));
        let is_sparse = |row: &Vec<Option<String>>| {
            // The header of a data frame has no name for its first column.
            filled(row) == 0 || row[0].is_some() && (filled(row) * 2 <= filled(header) || row.len() < header.len())
        };
        filled(header) > 1
            && header.iter().flatten().all(|name| is_plain_text(name))
            && rows[..*at].iter().all(is_sparse)
            && below.next().is_some_and(|row| row.len() == header.len())
    };
    // With another delimiter, a header that is complete would count as one field.
    let first = sample.iter().find(|record| !record.is_empty())?;
    let has_columns = |byte: &u8| {
        let width = |record: &[u8]| csv::fields(record, *byte, dialect).len();
        width(first) > 1 && sample.iter().all(|record| record.is_empty() || width(record) == width(first))
    };
    if dialect.delimiter.is_none() && DELIMITERS.iter().any(|other| *other != delimiter && has_columns(other)) {
        return None;
    }
    let records = (1..rows.len().min(TITLE_RECORDS_MAX + 1)).find(is_header)?;
    let (above, header, below) = (&rows[..records], &rows[records], &rows[records + 1..]);
    let is_typed = |at: usize| {
        let mut values = below.iter().filter_map(|row| row.get(at)?.as_ref()).peekable();
        header[at].is_some() && values.peek().is_some() && values.all(|value| !is_plain_text(value))
    };
    let is_set_apart = filled(&above[records - 1]) == 0;
    let is_certain = is_set_apart || (0..header.len()).any(is_typed);
    // Blank lines are skipped anyway.
    let has_text = sample[..records].iter().any(|record| !csv::is_blank(record, delimiter));
    has_text.then_some(Title { records, delimiter, width: header.len(), is_certain })
}

#[cfg(test)]
mod tests {
    use coldfront_core::files::Skipped;

    use super::*;

    /// Returns the delimiter, the skipped lines, whether spaces are skipped, and the number of notices.
    fn layout(text: &str) -> (char, u32, bool, usize) {
        let file = File { url: String::new(), name: "f".into(), size: 0, e_tag: None };
        let skipped = Skipped::default();
        let mut dialect = Dialect { delimiter: None, quote: b'"', escape: b'"', has_header: true, skipped };
        let notices = recognize(&file, &text.lines().map(str::as_bytes).collect::<Vec<_>>(), &mut dialect);
        let Skipped { lines, spaces, .. } = dialect.skipped;
        (dialect.delimiter.unwrap().into(), lines.unwrap_or(0), spaces == Some(true), notices.len())
    }

    #[test]
    fn a_title_is_skipped_only_if_it_cannot_be_the_header() {
        for (text, expected) in [
            ("Sales\nid,name\n1,a", (',', 1, false, 1)),
            ("Sales, 2024\n\nfirst;last\na;b", (';', 2, false, 1)),
            ("Sales, by month\nmonth,shop,amount\n1,a,2.50", (',', 1, false, 1)),
            ("Sales,,\n,,\nid,name,city\n1,a,b", (',', 2, false, 1)),
            ("\n\nid|name\n1|a", ('|', 0, false, 0)),
            ("name,\nalice,bob\ncarol,dan", (',', 0, false, 1)),
            ("notes\na;b\nc;d", (',', 0, false, 1)),
            ("Names\n\nname\nAda", (',', 0, false, 1)),
            (",value\na,b\nc,1", (',', 0, false, 0)),
            ("id,tags\nx,a;b\n1,c;2", (',', 0, false, 0)),
            ("id,name\nx,y\n1,2", (',', 0, false, 0)),
            ("id, name\n1, \"a, b\"\n2,", (',', 0, true, 1)),
            ("id,name\n1, a\n2,b", (',', 0, false, 0)),
        ] {
            assert_eq!(layout(text), expected, "{text}");
        }
    }
}
