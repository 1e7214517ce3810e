//! Masks of values inside JSON documents.

use std::collections::{BTreeMap, BTreeSet};

use writ_model::lineage::SourceColumn;
use writ_model::mask::DocumentKeys;

use crate::mask_sql::mask_expressions::{MaskInput, is_json, op, quote_literal};

/// The text by which the edge recognizes the error of [`require_shown_values_sql`].
pub const MASKED_KEY_ERROR: &str = "writ: a harmless key has a masked value";

/// The JSON value that replaces a masked value.
const REDACTED_JSON: &str = "'\"***\"'";
/// The key that stands for all other keys of an object that is masked by key. It is there even if there are none.
const OTHER_KEYS: &str = "***";
/// The maximum length of a value under a harmless key, in bytes. A longer one is masked.
const SHOWN_VALUE_BYTES_MAX: usize = 2_048;
/// The maximum length of an array under a harmless key. A longer one is masked.
const SHOWN_ELEMENTS_MAX: usize = 1_000;
/// Texts in a `json` document, each with its substitute while the document is masked. PostgreSQL stores escapes such as
/// `\u0000` there, but fails when it looks up any key of such a document.
const ESCAPE_SUBSTITUTES: [(&str, &str); 3] = [("~", "~t"), (r"\\", "~b"), (r"\u", "~u")];
/// The maximum length of a document, in characters. Longer documents are redacted, which bounds the
/// work.
const DOCUMENT_CHARACTERS_MAX: usize = 1 << 20;
/// Matches JSON tokens. The first group is kept: keys with their colon, punctuation and null. The
/// second is masked: strings, numbers and booleans. The longest match wins, so a key never matches
/// as a string.
const JSON_TOKEN_PATTERN: &str = r#"("(?:[^"\\]|\\.)*"[[:space:]]*:|[][{},[:space:]]+|null)|("(?:[^"\\]|\\.)*"|[^][{},"[:space:]]+)"#;

/// The harmless keys whose values a statement computes with, by the column of their documents.
pub(crate) type ComputedKeys = BTreeMap<SourceColumn, BTreeSet<String>>;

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
    let array = |names: &[String]| text_array_sql(names.iter().map(String::as_str));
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

/// Builds a new document from the values at the harmless `keys`. The expression looks up only those keys, so that neither
/// its result nor the row counts of its plan depend on any other (E3).
pub(crate) fn harmless_keys_mask_sql(
    column: &MaskInput<'_>,
    keys: &BTreeSet<String>,
) -> Option<String> {
    let MaskInput { type_name, base, value, .. } = *column;
    if !is_json(base) {
        return None;
    }

    let mut document = value.to_owned();
    let mut masked = KeyMask { base, keys }.value_sql("", 0);
    if base == "json" {
        document = replace_in_json_sql(&document, ESCAPE_SUBSTITUTES);
        let reversed = ESCAPE_SUBSTITUTES.into_iter().rev();
        masked =
            replace_in_json_sql(&masked, reversed.map(|(text, substitute)| (substitute, text)));
    }

    // OFFSET 0 keeps the planner from repeating a value's expression in each of its uses.
    Some(format!(
        "(SELECT ({masked})::{type_name} FROM (SELECT {document} AS writ_value OFFSET 0) writ_level_0 \
         WHERE writ_level_0.writ_value IS NOT NULL)"
    ))
}

/// Returns the masked `document`, or fails if it has a mask at one of the harmless `paths` (E10). A harmless key is masked
/// where its value is too long or has another form. The check reads only the mask, and therefore reveals nothing more (E3).
pub(crate) fn require_shown_values_sql(
    document: &str,
    type_name: &str,
    paths: &BTreeSet<String>,
) -> String {
    const VALUE: &str = "writ_checked.writ_value";

    // An array that is too long is masked as a whole.
    let arrays = paths.iter().filter_map(|path| Some(path.split_once(DocumentKeys::ELEMENT)?.0));
    let checked: BTreeSet<&str> = paths.iter().map(String::as_str).chain(arrays).collect();
    let tests = checked.into_iter().map(|path| {
        let filter = quote_literal(&format!("lax {} ? (@ == \"***\")", json_path(path)));
        format!(
            "pg_catalog.jsonb_path_exists({VALUE}::pg_catalog.jsonb, {filter}::pg_catalog.jsonpath)"
        )
    });
    let has_mask = tests.collect::<Vec<_>>().join(" OR ");

    // The planner would evaluate a constant cast before it reads any row.
    let empty = format!("pg_catalog.left({VALUE}::pg_catalog.text, 0)");
    let failure = op(&quote_literal(MASKED_KEY_ERROR), "||", &empty);
    format!(
        "(SELECT CASE WHEN {has_mask} THEN ({failure})::pg_catalog.int4::pg_catalog.text::pg_catalog.{type_name} \
         ELSE {VALUE} END FROM (SELECT {document} AS writ_value OFFSET 0) writ_checked)"
    )
}

/// Returns a path of harmless keys in the SQL/JSON path language. Such keys need no escapes.
fn json_path(path: &str) -> String {
    let steps = path.split('.').filter(|step| !step.is_empty()).map(|step| match step {
        DocumentKeys::ELEMENT => "[*]".to_owned(),
        key => format!(".\"{key}\""),
    });
    format!("${}", steps.collect::<String>())
}

/// Returns a `json` value in whose text each first string is replaced by the second.
fn replace_in_json_sql(
    value: &str,
    replacements: impl IntoIterator<Item = (&'static str, &'static str)>,
) -> String {
    let mut text = format!("({value})::pg_catalog.text");
    for (old, new) in replacements {
        let old = quote_escape_string(old);
        let new = quote_escape_string(new);
        text = format!("pg_catalog.replace({text}, {old}, {new})");
    }
    format!("({text})::pg_catalog.json")
}

/// Returns the steps that lead from `path` towards the harmless `keys`.
pub(crate) fn steps_below<'k>(keys: &'k BTreeSet<String>, path: &str) -> BTreeSet<&'k str> {
    keys.iter().filter_map(|key| DocumentKeys::step_below(path, key)).collect()
}

/// Returns true if the only harmless values below `path` are the elements of an array.
pub(crate) fn is_array_of_scalars(keys: &BTreeSet<String>, path: &str) -> bool {
    let elements = DocumentKeys::child_path(path, DocumentKeys::ELEMENT);
    keys.iter().all(|key| *key == elements || DocumentKeys::step_below(path, key).is_none())
        && keys.contains(&elements)
}

/// Returns the SQL of an array of strings.
pub(crate) fn text_array_sql<'t>(texts: impl IntoIterator<Item = &'t str>) -> String {
    let literals: Vec<String> = texts.into_iter().map(quote_literal).collect();
    format!("ARRAY[{}]::pg_catalog.text[]", literals.join(", "))
}

/// The mask that shows the harmless keys of a document. The value at each depth is `writ_level_N.writ_value`.
struct KeyMask<'a> {
    /// `json` or `jsonb`, which is also the prefix of the type's functions.
    base: &'a str,
    keys: &'a BTreeSet<String>,
}

impl KeyMask<'_> {
    /// Masks the value at `path`, which has `depth` steps. A value of another form than the classifier saw is redacted.
    fn value_sql(&self, path: &str, depth: usize) -> String {
        let base = self.base;
        let value = format!("writ_level_{depth}.writ_value");
        let has_type = |name: &str| {
            op(&format!("pg_catalog.{base}_typeof({value})"), "=", &quote_literal(name))
        };

        let mut steps = steps_below(self.keys, path);
        let array = if steps.remove(DocumentKeys::ELEMENT) {
            self.array_sql(path, depth)
        } else {
            self.redacted_sql()
        };
        let object = if steps.is_empty() {
            self.redacted_sql()
        } else {
            self.object_sql(path, depth, &steps)
        };

        let is_shown = if self.keys.contains(path) {
            let length = format!("pg_catalog.octet_length(({value})::pg_catalog.text)");
            op(&length, "<=", &SHOWN_VALUE_BYTES_MAX.to_string())
        } else {
            has_type("null")
        };

        format!(
            "CASE WHEN {} THEN {object} WHEN {} THEN {array} WHEN {is_shown} THEN {value} ELSE {} END",
            has_type("object"),
            has_type("array"),
            self.redacted_sql()
        )
    }

    /// Masks the object at `path`, of which the keys `names` are shown.
    fn object_sql(&self, path: &str, depth: usize, names: &BTreeSet<&str>) -> String {
        let level = format!("writ_level_{}", depth + 1);
        let is_key = |name: &str| op(&format!("{level}.writ_key"), "=", &quote_literal(name));

        // All keys without keys below them have the same mask.
        let mut cases = format!("WHEN {} THEN {}", is_key(OTHER_KEYS), self.redacted_sql());
        let mut scalar = self.redacted_sql();
        for name in names {
            let child_path = DocumentKeys::child_path(path, name);
            let masked = self.value_sql(&child_path, depth + 1);
            if steps_below(self.keys, &child_path).is_empty() {
                scalar = masked;
            } else {
                cases.push_str(&format!(" WHEN {} THEN {masked}", is_key(name)));
            }
        }

        let listed = text_array_sql(names.iter().copied().chain([OTHER_KEYS]));
        let entry = op(&format!("writ_level_{depth}.writ_value"), "->", "writ_keys.writ_key");
        format!(
            "(SELECT pg_catalog.{}_object_agg({level}.writ_key, CASE {cases} ELSE {scalar} END) \
             FROM (SELECT writ_keys.writ_key, {entry} AS writ_value \
             FROM pg_catalog.unnest({listed}) AS writ_keys(writ_key) OFFSET 0) {level} \
             WHERE {} OR {level}.writ_value IS NOT NULL)",
            self.base,
            is_key(OTHER_KEYS)
        )
    }

    /// Masks each element of the array at `path`.
    fn array_sql(&self, path: &str, depth: usize) -> String {
        let base = self.base;
        let array = format!("writ_level_{depth}.writ_value");
        let level = format!("writ_level_{}", depth + 1);
        let element =
            self.value_sql(&DocumentKeys::child_path(path, DocumentKeys::ELEMENT), depth + 1);

        let length = format!("pg_catalog.{base}_array_length({array})");
        format!(
            "CASE WHEN {} THEN {} ELSE (SELECT COALESCE(pg_catalog.{base}_agg({element} ORDER BY {level}.writ_place), \
             '[]'::pg_catalog.{base}) FROM pg_catalog.{base}_array_elements({array}) \
             WITH ORDINALITY AS {level}(writ_value, writ_place)) END",
            op(&length, ">", &SHOWN_ELEMENTS_MAX.to_string()),
            self.redacted_sql()
        )
    }

    fn redacted_sql(&self) -> String {
        format!("{REDACTED_JSON}::pg_catalog.{}", self.base)
    }
}

/// Returns a condition that is true if a document contains a mask, at any depth.
pub(crate) fn contains_mask_sql(document: &str) -> String {
    op(&format!("pg_catalog.strpos(({document})::pg_catalog.text, {REDACTED_JSON})"), ">", "0")
}
