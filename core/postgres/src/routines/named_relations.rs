//! Finds the stored code that names a relation.
//!
//! PostgreSQL resolves the names in a function body each time that it runs. DDL on a relation with
//! such a name therefore changes what the function does, and counts as storing code (E9).
//!
//! The search is lexical, so it works for any body and for the constant parts of dynamic SQL. It may
//! find too much. It cannot find a name that is computed at run time.

use std::collections::BTreeSet;

use pg_query::protobuf::{ScanToken, Token};
use pg_query::{Node, NodeEnum};
use writ_model::Catalog;

use crate::mask_sql::mask;
use crate::syntax_tree::parse;

/// The length at which PostgreSQL truncates a name, in bytes.
const NAME_BYTES_MAX: usize = 63;
/// The maximum depth of string constants inside string constants that is scanned.
const STRING_DEPTH_MAX: usize = 3;

/// The keywords that a relation's name, or a list of them, can follow.
const RELATION_LIST_START_WORDS: [&str; 12] = [
    "from",
    "join",
    "using",
    "table",
    "truncate",
    "lock",
    "copy",
    "view",
    "sequence",
    "references",
    "analyze",
    "exists",
];
/// The keywords that end such a list. They are reserved, so none of them can be an alias.
const RELATION_LIST_END_WORDS: [&str; 7] =
    ["select", "where", "group", "order", "having", "returning", "into"];

/// Returns a description of each function, trigger and row security policy that names one of
/// `relations`.
pub(crate) fn find_code_referencing_relations(
    catalog: &Catalog,
    relations: &BTreeSet<String>,
) -> BTreeSet<String> {
    let mut descriptions = BTreeSet::new();
    if relations.is_empty() {
        return descriptions;
    }
    let implicit_code = catalog.implicit_code();
    let mut report =
        |code: String, name: &str| descriptions.insert(format!("{code}, which names {name}"));

    // A function can name a relation in its body. An internal function has only a symbol there.
    let folded_names: Vec<(String, &String)> =
        relations.iter().map(|name| (name.to_ascii_lowercase(), name)).collect();
    for body in &implicit_code.functions {
        let Some(function) = catalog.function_by_oid(body.oid) else { continue };
        let Some(text) = &body.body else { continue };
        if function.language == "internal" {
            continue;
        }
        for name in relations_named_in_body(text, &function.language, &folded_names) {
            report(format!("function {}.{}", function.schema, function.name), name);
        }
    }

    // A trigger can pass a relation's name to its function as an argument.
    for hook in &implicit_code.hooks {
        for name in hook.arguments.iter().flat_map(|argument| candidate_names(argument)) {
            if relations.contains(&name) {
                report(format!("a trigger on {}", relation_name(catalog, hook.relation)), &name);
            }
        }
    }

    // A policy can read another relation. Its dependencies belong to no column.
    for read in &implicit_code.dependencies {
        let is_policy = read.column == 0;
        if !is_policy || read.source == read.relation {
            continue;
        }
        let source_name = relation_name(catalog, read.source);
        if relations.contains(source_name) {
            report(format!("a policy on {}", relation_name(catalog, read.relation)), source_name);
        }
    }

    descriptions
}

/// Returns the relations that the function body `text` may name. `folded_names` holds each name in
/// lower case and as it is.
fn relations_named_in_body<'n>(
    text: &str,
    language: &str,
    folded_names: &[(String, &'n String)],
) -> Vec<&'n String> {
    let folded_text = text.to_ascii_lowercase();
    let mut candidates = Vec::new();
    for (folded, name) in folded_names {
        // A quote is doubled in the text, and a Unicode escape can spell any name.
        let may_be_escaped = folded.contains(['"', '\'']) || folded_text.contains("u&");
        if may_be_escaped || folded_text.contains(folded.as_str()) {
            candidates.push(*name);
        }
    }

    // In SQL and PL/pgSQL, a name counts only in a position where a relation can be.
    if !candidates.is_empty()
        && matches!(language, "sql" | "plpgsql")
        && let Some(identifiers) = possible_relation_names(text, STRING_DEPTH_MAX)
    {
        candidates.retain(|name| identifiers.contains(*name));
    }
    candidates
}

/// Returns the name of the relation with this oid, or the empty string if it is unknown.
fn relation_name(catalog: &Catalog, oid: u32) -> &str {
    catalog.relation_by_oid(oid).map_or("", |relation| relation.name.as_str())
}

/// Returns the names that a whole string can stand for, as in `nextval('app.ids')` or `format('%I', 'Log')`.
fn candidate_names(value: &str) -> [String; 2] {
    let last = value.rsplit('.').next().unwrap_or_default().trim();
    [normalize_identifier(last), value.to_owned()]
}

/// Returns the name that an identifier stands for.
pub(super) fn normalize_identifier(written: &str) -> String {
    let mut name = match written.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(quoted) => quoted.replace("\"\"", "\""),
        None => written.to_ascii_lowercase(),
    };
    name.truncate(name.floor_char_boundary(NAME_BYTES_MAX));
    name
}

/// Returns the value of a string constant. Of the backslash escapes, only white space is decoded.
fn string_value(written: &str) -> String {
    match written.strip_prefix('$').and_then(|rest| rest.split_once('$')) {
        Some((tag, rest)) => {
            rest.get(..rest.len().saturating_sub(tag.len() + 2)).unwrap_or(rest).to_owned()
        }
        None => {
            let inner = written.split_once('\'').map_or(written, |(_, rest)| rest);
            // Only a constant that continues on another line has quotes that are not doubled.
            let joined = |part: &str| part.split('\'').step_by(2).collect::<String>();
            let parts = inner.strip_suffix('\'').unwrap_or(inner).split("''").map(joined);
            let value = parts.collect::<Vec<_>>().join("'");
            let escapes: &[&str] =
                if written.starts_with('\'') { &[] } else { &[r"\n", r"\r", r"\t"] };
            escapes.iter().fold(value, |value, escape| value.replace(escape, "\n"))
        }
    }
}

/// Returns the value of `U&'…'`, or the name in `U&"…"`.
fn decode_unicode_literal(written: &str) -> Option<String> {
    match mask::parse_expression(written)? {
        NodeEnum::ColumnRef(name) => parse::strings(&name.fields).pop(),
        constant => parse::string_constant(&Node { node: Some(constant) }).map(str::to_owned),
    }
}

/// Returns the identifiers in a function body `text` that may name relations, or `None` if it
/// cannot be scanned. The body is not parsed, so a word is judged by the tokens around it.
///
/// String constants can hold dynamic SQL, so they are scanned too, up to `string_depth` levels.
fn possible_relation_names(text: &str, string_depth: usize) -> Option<BTreeSet<String>> {
    let mut tokens = pg_query::scan_tokens(text).ok()?;
    tokens.retain(|token| !matches!(token.token(), Token::SqlComment | Token::CComment));
    let words: Vec<&str> =
        tokens.iter().map(|token| scanned_word(text, token)).collect::<Option<_>>()?;

    let mut names = BTreeSet::new();
    // `position.expects_name` is true where a relation's name can stand, as after FROM.
    let mut position = ListPosition::default();
    for (index, (token, word)) in tokens.iter().zip(&words).enumerate() {
        let before = words.get(..index).unwrap_or_default();
        let after = words.get(index + 1..).unwrap_or_default();
        // `orders%ROWTYPE` and `orders.id%TYPE` refer to the relation `orders`.
        let is_in_type_reference = matches!(after, ["%", ..] | [".", _, "%", ..]);

        match token.token() {
            // UESCAPE chooses another escape character, which is not decoded here.
            Token::Uescape => return None,
            // A name with Unicode escapes counts in any position.
            Token::Uident => {
                let name = decode_unicode_literal(word)?;
                names.insert(name);
            }
            // A string constant may hold a name or dynamic SQL.
            Token::Sconst => add_names_in_string(&string_value(word), string_depth, &mut names),
            Token::Usconst => {
                let value = decode_unicode_literal(word)?;
                add_names_in_string(&value, string_depth, &mut names);
            }
            _ if position.expects_name || is_in_type_reference => {
                names.insert(normalize_identifier(word));
            }
            // A relation is also a type, as in `r orders;` and `x::orders`.
            Token::Ident if is_type_name_expected(before) => {
                names.insert(normalize_identifier(word));
            }
            _ => {}
        }

        let previous = before.last().copied().unwrap_or_default();
        position.advance(&previous.to_ascii_lowercase(), &word.to_ascii_lowercase(), after.first());
    }

    Some(names)
}

/// Returns true if a type's name follows the words `before`, in a cast or a declaration.
fn is_type_name_expected(before: &[&str]) -> bool {
    let is = |word: &str, known: &str| word.eq_ignore_ascii_case(known);
    match before {
        [.., "::"] => true,
        [.., start, _] if *start == ";" || is(start, "declare") => {
            let section = before.iter().rfind(|word| is(word, "declare") || is(word, "begin"));
            section.is_some_and(|word| is(word, "declare"))
        }
        _ => false,
    }
}

/// Tracks whether a token is at a place where a relation's name can be.
#[derive(Default)]
struct ListPosition {
    expects_name: bool,
    /// True inside a list of relations, where a comma starts another.
    in_list: bool,
    /// The values of `in_list` outside each open parenthesis.
    outer: Vec<bool>,
}

impl ListPosition {
    /// Updates the state of a scan for relation names in SQL, after the token `word`. `previous`
    /// and `word` are in lower case.
    ///
    /// `expects_name` says whether the next token can be a relation's name. `in_list` says whether
    /// the scan is in a list of relations, such as a FROM clause, where a comma is followed by
    /// another name. `outer` saves `in_list` for each open parenthesis.
    fn advance(&mut self, previous: &str, word: &str, next: Option<&&str>) {
        let word_is_at_name_position = std::mem::take(&mut self.expects_name);
        let is_schema = word_is_at_name_position && next == Some(&".");
        // After a dot or AS, even a keyword is just a column name or an alias, unless it starts a
        // query. It must not start or end a list.
        let is_plain_name =
            matches!(previous, "." | "as") && !matches!(word, "(" | "select" | "table");

        match word {
            // The name is still to come in `ONLY schema.name`.
            "." | "only" => self.expects_name = word_is_at_name_position,
            _ if is_schema => self.expects_name = true,
            _ if is_plain_name => {}

            // Parentheses hold a list of relations only if they stand in the place of a name.
            "(" => {
                self.outer.push(self.in_list);
                self.in_list = word_is_at_name_position;
                self.expects_name = word_is_at_name_position;
            }
            ")" => self.in_list = self.outer.pop().unwrap_or_default(),
            "," => self.expects_name = self.in_list,
            ";" => *self = Self::default(),

            // One relation follows these keywords. Any other INTO assigns variables.
            "into" if matches!(previous, "insert" | "merge") => self.expects_name = true,
            "update" => self.expects_name = true,

            _ if RELATION_LIST_START_WORDS.contains(&word) => {
                self.in_list = true;
                self.expects_name = true;
            }
            _ if RELATION_LIST_END_WORDS.contains(&word) => self.in_list = false,
            _ => {}
        }
    }
}

/// Returns the part of `text` that a token covers.
fn scanned_word<'t>(text: &'t str, token: &ScanToken) -> Option<&'t str> {
    let start = usize::try_from(token.start).ok()?;
    let end = usize::try_from(token.end).ok()?;
    text.get(start..end)
}

/// Adds the possible relation names in the value of a string constant.
fn add_names_in_string(value: &str, string_depth: usize, names: &mut BTreeSet<String>) {
    if string_depth > 0
        && let Some(inner_names) = possible_relation_names(value, string_depth - 1)
    {
        names.extend(inner_names);
    } else {
        // A part of a statement may end inside quotes.
        let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
        names.extend(value.split(is_separator).flat_map(candidate_names));
    }
    names.extend(candidate_names(value));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mentions_table_t(text: &str) -> bool {
        possible_relation_names(text, STRING_DEPTH_MAX).is_none_or(|names| names.contains("t"))
    }

    #[test]
    fn relation_names_are_found_in_static_and_dynamic_sql() {
        for text in [
            "SELECT 1 FROM T",
            "SELECT 1 FROM /* a */ ONLY (app.\"t\")",
            "SELECT 1 FROM a NATURAL JOIN t",
            "SELECT 1 FROM a JOIN b ON a.x = b.where, t",
            "SELECT 1 FROM (SELECT 1 WHERE true) AS set, t",
            "SELECT 1 FROM a set, t",
            "SELECT 1 FROM ((t JOIN a USING (id)))",
            "SELECT x INTO r FROM a, t",
            "WITH q AS (TABLE t) SELECT 1",
            "INSERT INTO app.t (a) VALUES (1)",
            "UPDATE t SET a = 1",
            "DELETE FROM a USING b, t",
            "MERGE INTO t USING a ON true WHEN MATCHED THEN DELETE",
            "TRUNCATE a, t",
            "DECLARE r t%ROWTYPE; BEGIN END",
            "DECLARE r t.id%TYPE; BEGIN END",
            "DECLARE n int; r t; BEGIN END",
            "SELECT NULL::t",
            r"EXECUTE U&'DELETE FROM \0074'",
            "SELECT 1 FROM U&\"!0074\" UESCAPE '!'",
            r"EXECUTE E'DELETE FROM\nt'",
            "EXECUTE 'DELETE FROM '\n't'",
            "PERFORM nextval('app.t')",
            "EXECUTE 'SELECT 1 FROM t WHERE a = ''' || x",
            "EXECUTE $q$DELETE FROM t$q$",
            "EXECUTE format('DELETE FROM %I', 't')",
            "SELECT 1 FROM U&\"\\0074\"",
        ] {
            assert!(mentions_table_t(text), "{text}");
        }
    }

    #[test]
    fn variables_columns_and_aliases_are_not_relations() {
        for text in [
            "SELECT t, a.t, t.a FROM orders t WHERE t.id = 1 ORDER BY a, t",
            "DECLARE t int; BEGIN SELECT count(*) INTO t FROM orders; t := t + 1; RETURN t; END",
            "INSERT INTO log (a, t) VALUES (1, t)",
            "UPDATE log SET a = 1, t = 2",
            "SELECT 1 FROM f(a, t) -- FROM t",
            r#"SELECT U&'\20ac' FROM U&"\0075""#,
            "RAISE EXCEPTION 'the value t is wrong'",
        ] {
            assert!(!mentions_table_t(text), "{text}");
        }
    }
}
