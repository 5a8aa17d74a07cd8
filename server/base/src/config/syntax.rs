//! PURE. Explains why a text is not TOML. No message quotes a value, which may be a secret.

use std::ops::Range;

use toml::de::{DeTable, DeValue, Error};

/// A key or a table in a document.
struct Definition {
    /// The full name, with dots.
    name: String,
    /// The position of the name's last part, in bytes.
    offset: usize,
    is_list: bool,
}

/// The line of the error, and what is wrong there.
pub(super) fn explain(text: &str, error: &Error) -> String {
    let span = error.span().unwrap_or_default();
    let line = line_number(text, span.start);

    // The parser's errors have no kinds. This one is common, because operators paste examples to the end of their file.
    let advice = match error.message() {
        "duplicate key" => explain_duplicate(text, span),
        _ => explain_lookalike(text, line),
    };
    format!("line {line}: {}", advice.as_deref().unwrap_or(error.message()))
}

/// Names a character that looks right, as web pages and word processors insert them.
fn explain_lookalike(text: &str, line: usize) -> Option<String> {
    let code = text.lines().nth(line - 1)?.split('#').next()?;
    if code.contains('\u{a0}') {
        Some("it has a no-break space (U+00A0): type the line's spaces again".to_owned())
    } else if code.contains(['“', '”', '„', '‘', '’']) {
        Some("it has typographic quotes: use straight ones (\")".to_owned())
    } else {
        None
    }
}

/// Names what is defined twice, the line of its first definition, and the fix. `span` is the last part of the repeated name.
fn explain_duplicate(text: &str, span: Range<usize>) -> Option<String> {
    let line_start = text.get(..span.start)?.rfind('\n').map_or(0, |index| index + 1);
    let (document, _) = DeTable::parse_recoverable(text.get(..line_start)?);
    let mut earlier = Vec::new();
    collect_definitions(document.get_ref(), "", &mut earlier);

    let written = text.get(line_start..span.end)?.replace([' ', '\t', '"', '\''], "");
    let is_header = written.starts_with('[');
    let name = written.trim_start_matches('[');

    // A header has the full name. A key is relative to the current table, which is the last one.
    let suffix = format!(".{name}");
    let is_same = |found: &Definition| found.name == name || (!is_header && found.name.ends_with(&suffix));
    let first = earlier.into_iter().filter(is_same).max_by_key(|found| found.offset)?;
    let line = line_number(text, first.offset);

    let name = first.name;
    Some(if !is_header {
        format!("{name} is already set on line {line}: keep only one of the two")
    } else if first.is_list {
        format!(
            "{name} is already a list on line {line}: remove that key, and write each entry under its own [[{name}]] header"
        )
    } else {
        format!(
            "the section [{name}] already begins on line {line}: move the new keys there, and remove this header"
        )
    })
}

fn collect_definitions(table: &DeTable<'_>, prefix: &str, found: &mut Vec<Definition>) {
    for (key, value) in table.iter() {
        let name = format!("{prefix}{}", key.get_ref());
        let value = value.get_ref();

        // Later lines can only extend the last entry of a list.
        let open = match value {
            DeValue::Array(entries) => entries.last().map(|entry| entry.get_ref()),
            other => Some(other),
        };
        if let Some(DeValue::Table(inner)) = open {
            collect_definitions(inner, &format!("{name}."), found);
        }
        found.push(Definition { name, offset: key.span().start, is_list: value.is_array() });
    }
}

fn line_number(text: &str, offset: usize) -> usize {
    text.get(..offset).map_or(1, |before| before.matches('\n').count() + 1)
}
