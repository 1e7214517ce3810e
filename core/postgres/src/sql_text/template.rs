//! Matches statements against an approved template: SQL in which only the parameters may vary.
//!
//! Both are split by PostgreSQL's own scanner and compared token by token. A parameter matches exactly
//! one literal or one bind parameter, so a value can never change the structure of the statement.

use std::collections::BTreeMap;
use std::ops::Range;

use pg_query::protobuf::{KeywordKind, Token};

use writ_model::{Catalog, RelationUse, StatementFacts, StatementKind};

use super::operands::OPERAND_CAST_TYPES;

/// A token without its white space and comments.
#[derive(Debug, Clone, PartialEq, Eq)]
struct SqlToken {
    kind: Token,
    /// The text. Keywords and unquoted names are in lower case.
    word: String,
    range: Range<usize>,
}

impl SqlToken {
    fn parameter_number(&self) -> Option<usize> {
        (self.kind == Token::Param).then(|| self.word.strip_prefix('$')?.parse().ok())?
    }

    fn is_number(&self) -> bool {
        matches!(self.kind, Token::Iconst | Token::Fconst)
    }

    fn is_value(&self) -> bool {
        use Token as T;
        self.is_number()
            || matches!(self.kind, T::Sconst | T::NullP | T::TrueP | T::FalseP | T::Param)
    }
}

fn tokenize(text: &str) -> Option<Vec<SqlToken>> {
    // The scanner's bindings do not expect a text without tokens.
    let scanned = pg_query::scan_tokens(Some(text).filter(|it| !it.trim().is_empty())?).ok()?;
    let mut found = Vec::new();
    for token in
        scanned.iter().filter(|it| !matches!(it.token(), Token::SqlComment | Token::CComment))
    {
        let range = usize::try_from(token.start).ok()?..usize::try_from(token.end).ok()?;
        let word = text.get(range.clone())?;
        let is_name = token.token() == Token::Ident && !word.contains('"');
        let folds = is_name || token.keyword_kind() != KeywordKind::NoKeyword;
        let word = if folds { word.to_ascii_lowercase() } else { word.to_owned() };
        found.push(SqlToken { kind: token.token(), word, range });
    }
    while found.last().is_some_and(|last| last.word == ";") {
        found.pop();
    }
    Some(found)
}

/// Returns the tokens of `text`, with keywords and unquoted names in lower case.
pub(crate) fn normalized_words(text: &str) -> Option<Vec<String>> {
    Some(tokenize(text)?.into_iter().map(|token| token.word).collect())
}

/// Returns true if a statement uses a column, a function or a type for dates or times. Its
/// triggers are not examined.
#[must_use]
pub fn may_use_date_or_time(text: &str, facts: &StatementFacts, catalog: &Catalog) -> bool {
    if facts.reads.iter().any(|read| uses_time_column(read, catalog)) {
        return true;
    }

    // A DELETE counts as a write to every column, but stores no value.
    let stores_values = facts
        .kinds
        .iter()
        .any(|kind| !matches!(kind, StatementKind::Delete | StatementKind::Select));
    if stores_values && facts.writes.iter().any(|write| uses_time_column(write, catalog)) {
        return true;
    }

    // Strings are not names, and the keyword UPDATE only happens to contain "date".
    let Some(tokens) = tokenize(text) else { return true };
    for token in &tokens {
        let is_name = !matches!(token.kind, Token::Sconst | Token::Update);
        if is_name && is_time_name(&token.word) {
            return true;
        }
    }

    // A function that is not built in may use any type.
    facts.functions.iter().any(|name| !name.starts_with("pg_catalog.") || is_time_name(name))
}

/// Returns true if `name` may be that of a type or a function for dates or times.
fn is_time_name(name: &str) -> bool {
    let time_words = ["date", "time", "interval", "tsrange", "tstz", "now", "epoch"];
    time_words.iter().any(|word| name.contains(word))
}

/// Returns true if one of the used columns has a type for dates, times or intervals.
fn uses_time_column(used: &RelationUse, catalog: &Catalog) -> bool {
    let Some(relation) = catalog.relation_by_oid(used.oid) else { return false };
    let mut columns = relation.columns.iter().filter(|column| used.columns.contains(&column.name));
    // `pg_type.typcategory` is D for dates and times, and T for intervals.
    columns
        .any(|column| matches!(column.type_category, 'D' | 'T') || is_time_name(&column.type_name))
}

/// Returns the words of the value at the start of `rest`, with its sign and the cast that a driver may
/// add. `after` is the rest of the template, which may have a cast of its own.
fn leading_value_tokens<'t>(rest: &'t [SqlToken], after: &[SqlToken]) -> Option<&'t [SqlToken]> {
    let length = match rest {
        [sign, number, ..] if sign.word == "-" && number.is_number() => 2,
        [first, ..] if first.is_value() => 1,
        _ => return None,
    };
    let cast_of = |tokens: &[SqlToken]| match tokens {
        [cast, name, ..] if cast.kind == Token::Typecast => Some(name.word.clone()),
        _ => None,
    };
    let is_added = |name: String| {
        let is_doubled = || rest.get(length + 2..).and_then(cast_of) == cast_of(after);
        OPERAND_CAST_TYPES.contains(&name.as_str()) && (cast_of(after).is_none() || is_doubled())
    };
    rest.get(..length + if cast_of(rest.get(length..)?).is_some_and(is_added) { 2 } else { 0 })
}

/// Returns true if `statement` is an instance of the approved `template`. Both must have the same
/// tokens, except that each `$n` of the template stands for one literal or bind parameter. A value
/// therefore cannot change the statement's structure.
#[must_use]
pub fn matches_template(template: &str, statement: &str) -> bool {
    let Some(template) = tokenize(template) else { return false };
    let Some(statement) = tokenize(statement) else { return false };

    // The two token lists are consumed from the front, in step.
    let mut template_tokens = template.as_slice();
    let mut statement_tokens = statement.as_slice();
    let mut parameter_values: BTreeMap<usize, Vec<&str>> = BTreeMap::new();

    while let Some((expected, after_expected)) = template_tokens.split_first() {
        template_tokens = after_expected;

        // A token other than a parameter must occur unchanged in the statement.
        let Some(parameter) = expected.parameter_number() else {
            let Some((actual, after_actual)) = statement_tokens.split_first() else { return false };
            if actual.kind != expected.kind || actual.word != expected.word {
                return false;
            }
            statement_tokens = after_actual;
            continue;
        };

        // A parameter stands for exactly one value, which may have a sign and a cast.
        let Some(value) = leading_value_tokens(statement_tokens, template_tokens) else {
            return false;
        };
        let words: Vec<&str> = value.iter().map(|token| token.word.as_str()).collect();

        // If `$n` occurs several times, each occurrence must have the value of the first.
        let first_use = parameter_values.entry(parameter).or_insert_with(|| words.clone());
        if *first_use != words {
            return false;
        }

        let Some(after_value) = statement_tokens.get(words.len()..) else { return false };
        statement_tokens = after_value;
    }

    statement_tokens.is_empty()
}

/// Returns one flag for each token, which is true if the token is in the list of an ORDER BY, GROUP
/// BY or DISTINCT ON. An integer there is a column's position, as in `ORDER BY 2`, and not a value.
fn flag_column_ordinal_contexts(tokens: &[SqlToken]) -> Vec<bool> {
    let mut paren_depth = 0_i32;
    let mut current_list: Option<OrdinalList> = None;
    let mut previous_word = "";
    let mut flags = Vec::new();
    for token in tokens {
        let word = token.word.as_str();
        match word {
            "(" => paren_depth += 1,
            ")" => paren_depth -= 1,
            _ => {}
        }

        if current_list.is_some_and(|list| list.ends_at(previous_word, word, paren_depth)) {
            current_list = None;
        }
        // A list inside another one counts as part of the outer list.
        if current_list.is_none() {
            current_list = OrdinalList::starting_at(previous_word, word, paren_depth);
        }

        previous_word = word;
        flags.push(current_list.is_some());
    }

    flags
}

/// The list of an ORDER BY, GROUP BY or DISTINCT ON.
#[derive(Clone, Copy)]
struct OrdinalList {
    /// The depth of parentheses at which the list started.
    start_depth: i32,
    is_distinct_on: bool,
}

impl OrdinalList {
    /// Returns the list that `word` starts, if any. `depth` is the depth of parentheses.
    fn starting_at(previous_word: &str, word: &str, depth: i32) -> Option<Self> {
        let starts_list =
            matches!((previous_word, word), ("order" | "group", "by") | ("distinct", "on"));
        starts_list.then_some(Self { start_depth: depth, is_distinct_on: word == "on" })
    }

    /// Returns true if `word` ends the list. `depth` is the depth of parentheses after that word.
    fn ends_at(self, previous_word: &str, word: &str, depth: i32) -> bool {
        const LIST_END_WORDS: [&str; 8] =
            ["limit", "offset", "fetch", "for", "having", "returning", "from", "select"];

        // A list ends at the next clause of its own query. The FROM of IS DISTINCT FROM starts no
        // clause. The list of DISTINCT ON also ends at its closing parenthesis.
        let starts_clause = LIST_END_WORDS.contains(&word) && previous_word != "distinct";
        let is_end_word = starts_clause || (self.is_distinct_on && word == ")");
        let has_left_query = depth < self.start_depth;
        has_left_query || (depth == self.start_depth && is_end_word)
    }
}

/// The reason why a template's SQL is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TemplateSqlError {
    /// The text cannot be split into tokens.
    #[error("the template has no valid SQL")]
    InvalidSql,
    /// A value for a parameter could be read as the position of a column.
    #[error("a parameter in ORDER BY, GROUP BY or DISTINCT ON could select a column")]
    ColumnOrdinal,
    /// The SQL does not use exactly the parameters that the template names.
    #[error("the template names {count} parameters, but its SQL uses [{used}]")]
    ParameterMismatch {
        /// The number of parameters that the template names.
        count: usize,
        /// The parameters in the SQL, as in `$1, $3`.
        used: String,
    },
}

/// Checks that `template` has exactly the parameters `$1` to `$count`, and that no value for one can
/// change its structure.
pub fn check_template(template: &str, count: usize) -> Result<(), TemplateSqlError> {
    let tokens = tokenize(template).ok_or(TemplateSqlError::InvalidSql)?;
    let is_positional = flag_column_ordinal_contexts(&tokens);
    if tokens.iter().zip(is_positional).any(|(token, is_in)| is_in && token.kind == Token::Param) {
        return Err(TemplateSqlError::ColumnOrdinal);
    }
    let used: std::collections::BTreeSet<usize> =
        tokens.iter().filter_map(SqlToken::parameter_number).collect();
    if !used.iter().copied().eq(1..=count) {
        let used = used.iter().map(|number| format!("${number}")).collect::<Vec<_>>().join(", ");
        return Err(TemplateSqlError::ParameterMismatch { count, used });
    }
    Ok(())
}

fn apply_edits(text: &str, edits: impl Iterator<Item = (Range<usize>, String)>) -> Option<String> {
    let mut out = String::new();
    let mut done = 0;
    for (range, new) in edits {
        out.push_str(text.get(done..range.start)?);
        out.push_str(&new);
        done = range.end;
    }
    Some(out + text.get(done..)?)
}

/// Returns `template` with literals in place of its parameters. `None` among `values` is NULL.
#[must_use]
pub fn fill_template(template: &str, values: &[Option<String>]) -> Option<String> {
    let literal = |value: &Option<String>| match value {
        Some(text) => format!(" E'{}' ", text.replace('\\', "\\\\").replace('\'', "''")),
        None => " NULL ".to_owned(),
    };
    let edit = |token: &SqlToken| {
        Some((token.range.clone(), literal(values.get(token.parameter_number()?.checked_sub(1)?)?)))
    };
    let tokens = tokenize(template)?;
    let edits: Option<Vec<_>> =
        tokens.iter().filter(|it| it.kind == Token::Param).map(edit).collect();
    apply_edits(template, edits?.into_iter())
}

/// Returns a key that is equal for statements which differ only in their values. Returns `None` unless
/// the SQL looks like one query or row change.
#[must_use]
pub fn template_key(statement: &str) -> Option<String> {
    let word = |token: SqlToken| if token.is_value() { "?".to_owned() } else { token.word };
    let words: Vec<String> = tokenize(statement)?.into_iter().map(word).collect();
    let is_plain = ["select", "insert", "update", "delete", "merge", "with"]
        .contains(&words.first()?.as_str());
    (is_plain && words.iter().all(|word| word != ";")).then(|| words.join("\0"))
}

/// Generalizes `statements`, which must differ only in their values (see [`template_key`]), into
/// one template with a `$n` parameter wherever they differ. A value that is the same in all of them
/// stays a literal.
///
/// Returns the template's SQL and a name for each parameter, or `None` if no valid template
/// results.
#[must_use]
pub fn suggest_template(statements: &[&str]) -> Option<(String, Vec<String>)> {
    let mut token_lists = Vec::new();
    for statement in statements {
        token_lists.push(tokenize(statement)?);
    }

    // The template is the first statement, with a parameter in place of each token that varies.
    let first_statement = statements.first()?;
    let first_tokens = token_lists.first()?;
    let mut parameter_names = Vec::new();
    let mut edits = Vec::new();
    let mut last_column = "value";
    for (index, token) in first_tokens.iter().enumerate() {
        // A parameter is named after the last column before it.
        if looks_like_column(token, first_tokens.get(index + 1)) {
            last_column = &token.word;
        }

        // A bind parameter can hold any value, so it varies even if all statements have it.
        let is_same_in_all = token_lists
            .iter()
            .all(|tokens| tokens.get(index).is_some_and(|other| other.word == token.word));
        if is_same_in_all && token.kind != Token::Param {
            continue;
        }

        let number = parameter_names.len() + 1;
        let is_taken = parameter_names.iter().any(|name| name == last_column);
        let name =
            if is_taken { format!("{last_column}_{number}") } else { last_column.to_owned() };
        parameter_names.push(name);
        edits.push((token.range.clone(), format!("${number}")));
    }

    let sql = apply_edits(first_statement, edits.into_iter())?;
    check_template(&sql, parameter_names.len()).ok()?;
    Some((sql, parameter_names))
}

/// Returns true if `token` is a plain identifier, or a keyword that `next` compares with a value.
fn looks_like_column(token: &SqlToken, next: Option<&SqlToken>) -> bool {
    let is_plain_word = token.word.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
    let is_compared = next.is_some_and(|next| next.word.starts_with(['=', '<', '>']));
    is_plain_word && (token.kind == Token::Ident || is_compared)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEMPLATE: &str =
        "UPDATE orders SET status = 'open' WHERE id = $1 OR parent = $1 OR at < $2::date";

    fn statement_with(id: &str, parent: &str, at: &str) -> String {
        format!(
            "update ORDERS set status='open' /* c */ where id={id} or parent = {parent} or at < {at};"
        )
    }

    #[test]
    fn a_statement_matches_its_template_only_if_just_values_differ() {
        let same = [
            ("7", "'x'::date"),
            (" -7", "$2::date"),
            ("$1", "NULL::date"),
            ("'a''b'::uuid", "'x'::date::date"),
        ];
        for (id, at) in same {
            assert!(matches_template(TEMPLATE, &statement_with(id, id, at)), "{id} {at}");
        }
        for id in [
            "id",
            "7 OR true",
            "(7)",
            "7+1",
            "(SELECT 7)",
            "'t'::regclass",
            "f(7)",
            "DEFAULT",
            "7; SELECT 1",
        ] {
            assert!(!matches_template(TEMPLATE, &statement_with(id, id, "'x'::date")), "{id}");
        }
        assert!(!matches_template(TEMPLATE, &statement_with("7", "8", "'x'::date")));
        assert!(!matches_template(TEMPLATE, &statement_with("7", "7", "'x'")));
        assert!(!matches_template(TEMPLATE, &statement_with("7", "7", "'x'::date OR true")));
        assert!(!matches_template(
            TEMPLATE,
            &statement_with("7", "7", "'x'::date").replace("'open'", "'OPEN'")
        ));
    }

    #[test]
    fn parameters_that_could_be_column_positions_are_rejected() {
        for sql in [
            "SELECT a, b FROM t ORDER BY $1",
            "SELECT a, b FROM t ORDER BY a IS DISTINCT FROM b, ($1) LIMIT 1",
            "SELECT a FROM t GROUP BY (SELECT 1 LIMIT 1), $1",
            "SELECT DISTINCT ON (a, $1) a FROM t",
        ] {
            assert!(check_template(sql, 1).is_err(), "{sql}");
        }
        for sql in ["SELECT a FROM t ORDER BY a LIMIT $1", "SELECT DISTINCT ON (a) $1 FROM t"] {
            assert_eq!(check_template(sql, 1), Ok(()), "{sql}");
        }
        assert!(check_template("SELECT $2", 1).is_err());
    }

    #[test]
    fn filling_a_template_prevents_sql_injection() {
        for text in ["'; DROP TABLE t; --", "\\' OR true --", "a'\n'b"] {
            let sql = fill_template(TEMPLATE, &[Some(text.to_owned()), None]);
            assert!(sql.is_some_and(|sql| matches_template(TEMPLATE, &sql)), "{text}");
        }
    }

    #[test]
    fn suggested_templates_parameterize_only_varying_values() {
        let runs = [
            "DELETE FROM t WHERE kind = 'a' AND day = 1",
            "DELETE FROM t WHERE kind = 'a' AND day = 2",
        ];
        let expected =
            ("DELETE FROM t WHERE kind = 'a' AND day = $1".to_owned(), vec!["day".to_owned()]);
        assert_eq!(suggest_template(&runs), Some(expected));
    }
}
