//! Masks of values inside JSON documents.

use std::collections::BTreeSet;

use crate::mask_sql::mask_expressions::{MaskInput, op, quote_literal};

/// The JSON value that replaces a masked value.
const REDACTED_JSON: &str = "'\"***\"'";
/// The maximum length of a document, in characters. Longer documents are redacted, which bounds the
/// work.
const DOCUMENT_CHARACTERS_MAX: usize = 1 << 20;
/// Matches JSON tokens. The first group is kept: keys with their colon, punctuation and null. The
/// second is masked: strings, numbers and booleans. The longest match wins, so a key never matches
/// as a string.
const JSON_TOKEN_PATTERN: &str = r#"("(?:[^"\\]|\\.)*"[[:space:]]*:|[][{},[:space:]]+|null)|("(?:[^"\\]|\\.)*"|[^][{},"[:space:]]+)"#;

/// Masks the values at `paths`, or all values if `paths` is empty.
pub(crate) fn json_mask_sql(
    column: &MaskInput<'_>,
    paths: &BTreeSet<Vec<String>>,
) -> Option<String> {
    match (column.base, paths.is_empty()) {
        ("json" | "jsonb", true) => Some(mask_all_values(column)),
        ("jsonb", false) => Some(mask_paths(column, paths)),
        // The paths of `json` could only be followed by reading it as jsonb, which not every document is.
        _ => None,
    }
}

/// Masks every string, number and boolean, by splitting the document into tokens and joining them
/// again.
fn mask_all_values(column: &MaskInput<'_>) -> String {
    let MaskInput { type_name, value, .. } = column;
    let pieces = quote_escape_string(JSON_TOKEN_PATTERN);
    let length = "pg_catalog.length(writ_document.document)";
    let long = op(length, ">", &DOCUMENT_CHARACTERS_MAX.to_string());
    format!(
        "CASE WHEN {value} IS NULL THEN NULL::{type_name} ELSE (SELECT CASE WHEN {long} THEN {} ELSE \
         (SELECT (pg_catalog.string_agg(COALESCE(writ_pieces.piece[1], {REDACTED_JSON}), '' ORDER BY \
         writ_pieces.place))::{type_name} FROM pg_catalog.regexp_matches(writ_document.document, {pieces}, 'g') WITH \
         ORDINALITY AS writ_pieces(piece, place)) END FROM (SELECT ({value})::pg_catalog.text AS document OFFSET 0) \
         writ_document) END",
        column.redacted_sql()
    )
}

fn quote_escape_string(text: &str) -> String {
    format!("E{}", quote_literal(&text.replace('\\', "\\\\")))
}

/// Masks the values at `paths`. If a path runs into a value that is not an object, that whole value
/// is masked. A document that is not an object is masked entirely.
fn mask_paths(column: &MaskInput<'_>, paths: &BTreeSet<Vec<String>>) -> String {
    let MaskInput { type_name, value, .. } = column;
    let mut masked = (*value).to_owned();
    for path in paths {
        let place = path_to_mask_sql(value, path);
        masked = format!(
            "pg_catalog.jsonb_set({masked}, {place}, {REDACTED_JSON}::pg_catalog.jsonb, false)"
        );
    }
    let object = op(&format!("pg_catalog.jsonb_typeof({value})"), "=", "'object'");
    format!(
        "CASE WHEN {value} IS NULL THEN NULL::{type_name} WHEN {object} THEN {masked} ELSE {} END",
        column.redacted_sql()
    )
}

/// Returns an expression for the path to mask in a document. The path is empty if there is nothing
/// to mask, and `jsonb_set` then does nothing.
///
/// Every path is evaluated on the original document, so that no expression has to repeat all
/// earlier ones.
fn path_to_mask_sql(value: &str, path: &[String]) -> String {
    let array = |names: &[String]| {
        let names: Vec<String> = names.iter().map(|n| quote_literal(n)).collect();
        format!("ARRAY[{}]::pg_catalog.text[]", names.join(", "))
    };
    let mut cases = String::new();
    for at in 1..path.len() {
        let Some(begin) = path.get(..at) else { continue };
        let begin = array(begin);
        let found = format!("pg_catalog.jsonb_typeof({})", op(value, "#>", &begin));
        cases.push_str(&format!("WHEN {} THEN {begin} ", op(&found, "<>", "'object'")));
    }
    let whole = array(path);
    let found = op(value, "#>", &whole);
    format!("CASE {cases}WHEN {found} IS NOT NULL THEN {whole} ELSE '{{}}'::pg_catalog.text[] END")
}
