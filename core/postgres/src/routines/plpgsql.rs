//! Extracts the SQL and the variable names from a PL/pgSQL body, using PostgreSQL's own parser.
//!
//! Only bodies with static SQL are supported. A body is unknown (E2) if it does not parse, or if it
//! uses EXECUTE, CALL or transaction control, whose effects are not visible in it.

use std::collections::BTreeSet;

use pg_query::protobuf::Token;
use serde_json::Value as Json;

use crate::routines::refcursors;
use crate::syntax_tree::limits;

/// The maximum number of block-opening keywords in a body. The parser's JSON printer recurses for
/// each nested block.
const BLOCKS_MAX: usize = 400;
const BLOCK_OPENING_KEYWORDS: [&str; 8] =
    ["begin", "if", "elsif", "elseif", "case", "loop", "while", "for"];

/// The PL/pgSQL statements that have no effect beyond that of their SQL.
const ANALYZABLE_STATEMENTS: [&str; 22] = [
    "PLpgSQL_stmt_assert",
    "PLpgSQL_stmt_assign",
    "PLpgSQL_stmt_block",
    "PLpgSQL_stmt_case",
    "PLpgSQL_stmt_close",
    "PLpgSQL_stmt_execsql",
    "PLpgSQL_stmt_exit",
    "PLpgSQL_stmt_fetch",
    "PLpgSQL_stmt_forc",
    "PLpgSQL_stmt_foreach_a",
    "PLpgSQL_stmt_fori",
    "PLpgSQL_stmt_fors",
    "PLpgSQL_stmt_getdiag",
    "PLpgSQL_stmt_if",
    "PLpgSQL_stmt_loop",
    "PLpgSQL_stmt_open",
    "PLpgSQL_stmt_perform",
    "PLpgSQL_stmt_raise",
    "PLpgSQL_stmt_return",
    "PLpgSQL_stmt_return_next",
    "PLpgSQL_stmt_return_query",
    "PLpgSQL_stmt_while",
];

/// The special variables of a trigger function. They are declared as parameters, because the parser
/// cannot print them otherwise.
const TRIGGER_VARIABLES: &str = "new record, old record, tg_name text, tg_when text, tg_level text, tg_op text, tg_relid oid, \
     tg_relname text, tg_table_name text, tg_table_schema text, tg_nargs int, tg_argv text[]";

/// A piece of SQL in a body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SqlFragment {
    /// A statement.
    Statement(String),
    /// An expression, or anything else that may follow SELECT.
    Value(String),
}

impl SqlFragment {
    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Statement(text) | Self::Value(text) => text,
        }
    }
}

/// The SQL fragments and the variables of a body.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct PlpgsqlBody {
    pub(crate) fragments: Vec<SqlFragment>,
    /// The names of variables and arguments. Each may have fields.
    pub(crate) variables: BTreeSet<String>,
    /// The expressions whose values EXECUTE runs.
    pub(crate) dynamic_queries: Vec<String>,
    /// True if the body could have effects that its fragments do not show.
    pub(crate) has_hidden_effects: bool,
}

/// Extracts the SQL fragments and variable names from the PL/pgSQL body `text`. Returns `None` if
/// the body cannot be parsed, or could have effects that its fragments do not show.
///
/// `arguments` holds the function's argument names, or is `None` for a trigger function.
pub(crate) fn parse(text: &str, arguments: Option<&[String]>) -> Option<PlpgsqlBody> {
    // The parser does not report aliases, so reads of a trigger's rows under another name would be
    // missed.
    let is_trigger = arguments.is_none();
    let body = parse_any_statements(text, arguments)?;
    if body.has_hidden_effects || (is_trigger && declares_alias(text)) {
        return None;
    }
    Some(body)
}

/// Like [`parse`], but also returns a body whose fragments do not show all of its effects. No decision may rely on it.
pub(crate) fn parse_any_statements(
    text: &str,
    arguments: Option<&[String]>,
) -> Option<PlpgsqlBody> {
    // The parser recurses for each nested expression and block, so both are limited.
    limits::check_and_estimate_depth(text).ok()?;
    let block_count = split_words(text).filter(|word| opens_block(word)).count();
    if block_count > BLOCKS_MAX {
        return None;
    }

    // The parser's output omits some initial values of variables, so they are read from the text.
    let initializers = variable_initializers(text)?;

    // The parser needs a whole CREATE FUNCTION, with a dollar quote that the body does not contain.
    let mut tags = (0..).map(|number| format!("$w{number}$"));
    let tag = tags.find(|tag| !text.contains(tag.as_str()))?;

    // The function's types are not known here, so signatures are tried until one fits the body.
    for signature in candidate_signatures(arguments) {
        let create = format!("CREATE FUNCTION {signature} LANGUAGE plpgsql AS {tag}{text}{tag}");
        let Ok(parsed) = pg_query::parse_plpgsql(&create) else { continue };
        let Some(mut body) = body_from_json(&parsed) else { continue };
        // A cursor that was opened elsewhere runs a query that is not among the fragments.
        body.has_hidden_effects |= !refcursors::uses_only_own_cursors(&parsed);
        body.fragments.extend(initializers);
        return Some(body);
    }
    None
}

fn opens_block(word: &str) -> bool {
    BLOCK_OPENING_KEYWORDS.iter().any(|keyword| word.eq_ignore_ascii_case(keyword))
}

/// Returns whether a body has `ALIAS FOR`, or cannot be scanned.
fn declares_alias(text: &str) -> bool {
    let Ok(mut tokens) = pg_query::scan_tokens(text) else { return true };
    tokens.retain(|token| !matches!(token.token(), Token::SqlComment | Token::CComment));
    let word = |token: &pg_query::protobuf::ScanToken| {
        text.get(usize::try_from(token.start).ok()?..usize::try_from(token.end).ok()?)
    };
    tokens.windows(2).any(|pair| {
        matches!(pair, [alias, next] if next.token() == Token::For
            && word(alias).is_some_and(|word| word.eq_ignore_ascii_case("alias")))
    })
}

fn split_words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_')
}

/// Returns the initial values of the declared variables.
///
/// The parser's output omits them for records, so all are read from the source. If something else
/// is mistaken for a declaration, it is either analysed twice or makes the body unknown (E2).
fn variable_initializers(text: &str) -> Option<Vec<SqlFragment>> {
    let words = scan_words(text)?;
    let mut initializers = Vec::new();

    // The value extends from the assignment operator to the end of the declaration.
    for declaration in possible_declarations(&words)? {
        if !declares_cursor(declaration)
            && let Some(operator) = declaration.iter().find(|word| is_assignment(word))
            && let Some(last) = declaration.last()
        {
            let value = text.get(operator.end..last.end)?;
            initializers.push(SqlFragment::Value(value.to_owned()));
        }
    }
    Some(initializers)
}

/// Returns each run of a PL/pgSQL body's tokens (`words`) that may be the declaration of a
/// variable. The body is not parsed, so the result may include other text too.
///
/// In `DECLARE a int; b int; BEGIN …`, splitting at semicolons leaves the first declaration behind
/// the keyword, and makes each later one a statement of its own.
fn possible_declarations<'w, 't>(
    words: &'w [ScannedWord<'t>],
) -> Option<Vec<&'w [ScannedWord<'t>]>> {
    let mut declarations = Vec::new();
    let mut is_in_declare_section = false;

    // A semicolon ends a declaration wherever it stands.
    for statement in words.split(|word| word.text == ";") {
        if starts_with_keywords(statement, &["begin"]) {
            is_in_declare_section = false;
        }

        // This is a later declaration of the current DECLARE section.
        if is_in_declare_section && !starts_with_keywords(statement, &["declare"]) {
            declarations.push(statement);
        }
        // The first declaration follows the keyword. DECLARE may also be a column's name, and the
        // two look the same here, so every occurrence counts.
        for (index, word) in statement.iter().enumerate() {
            if word.text.eq_ignore_ascii_case("declare") {
                let after_declare = statement.get(index + 1..)?;
                declarations.push(after_declare);
                let is_empty_section = starts_with_keywords(after_declare, &["begin"]);
                is_in_declare_section |= !is_empty_section;
            }
        }
    }
    Some(declarations)
}

/// Returns true if `words` start with `keywords`, in any case.
fn starts_with_keywords(words: &[ScannedWord<'_>], keywords: &[&str]) -> bool {
    words.len() >= keywords.len()
        && words.iter().zip(keywords).all(|(word, keyword)| word.text.eq_ignore_ascii_case(keyword))
}

/// Returns true for a declaration of the form `name [[NO] SCROLL] CURSOR …`.
fn declares_cursor(declaration: &[ScannedWord<'_>]) -> bool {
    let [_name, after_name @ ..] = declaration else { return false };
    starts_with_keywords(after_name, &["cursor"])
        || starts_with_keywords(after_name, &["scroll", "cursor"])
        || starts_with_keywords(after_name, &["no", "scroll"])
}

/// Returns true if `word` is `:=`, `=` or DEFAULT.
fn is_assignment(word: &ScannedWord<'_>) -> bool {
    matches!(word.token, Token::ColonEquals | Token::Ascii61 | Token::Default)
}

/// Collects the SQL fragments and variables from the parser's output. Returns `None` if it has an
/// unknown form.
fn body_from_json(parsed: &Json) -> Option<PlpgsqlBody> {
    let mut body = PlpgsqlBody::default();
    let mut pending = vec![parsed];
    while let Some(value) = pending.pop() {
        let fields = match value {
            Json::Object(fields) => fields,
            Json::Array(elements) => {
                pending.extend(elements);
                continue;
            }
            _ => continue,
        };

        // Each node of the tree is a field that is named after the node's type.
        for (name, child) in fields {
            let is_statement = name.starts_with("PLpgSQL_stmt_");
            if is_statement && !ANALYZABLE_STATEMENTS.contains(&name.as_str()) {
                body.has_hidden_effects = true;
            }

            match name.as_str() {
                "PLpgSQL_stmt_dynexecute" | "PLpgSQL_stmt_dynfors" => {
                    body.dynamic_queries.push(expression_text(child.get("query")?)?);
                    pending.push(child);
                }
                // This is dynamic SQL inside a supported statement, as in OPEN … FOR EXECUTE.
                "dynquery" => {
                    body.has_hidden_effects = true;
                    body.dynamic_queries.push(expression_text(child)?);
                    pending.push(child);
                }
                "PLpgSQL_expr" => body.fragments.extend(sql_fragments(child)?),
                "PLpgSQL_var" | "PLpgSQL_rec" => {
                    if let Some(variable) = child.get("refname").and_then(Json::as_str) {
                        body.variables.insert(variable.to_owned());
                    }
                    pending.push(child);
                }
                _ => pending.push(child),
            }
        }
    }

    Some(body)
}

fn expression_text(node: &Json) -> Option<String> {
    Some(node.get("PLpgSQL_expr")?.get("query")?.as_str()?.to_owned())
}

/// Returns the SQL fragments of an expression. Its parse mode identifies it as a statement, a value
/// or an assignment.
fn sql_fragments(expression: &Json) -> Option<Vec<SqlFragment>> {
    let text = expression.get("query")?.as_str()?;
    match expression.get("parseMode")?.as_u64()? {
        0 => Some(vec![SqlFragment::Statement(text.to_owned())]),
        2 => Some(vec![SqlFragment::Value(text.to_owned())]),
        3..=5 => split_assignment(text),
        _ => None,
    }
}

/// Splits `name[…] := value` into its value and its subscripts.
fn split_assignment(text: &str) -> Option<Vec<SqlFragment>> {
    let tokens = pg_query::scan(text).ok()?.tokens;
    let mut depth = 0_u32;
    for token in &tokens {
        match token.token() {
            Token::Ascii91 | Token::Ascii40 => depth += 1,
            Token::Ascii93 | Token::Ascii41 => depth = depth.checked_sub(1)?,
            Token::ColonEquals | Token::Ascii61 if depth == 0 => {
                let start = usize::try_from(token.start).ok()?;
                let end = usize::try_from(token.end).ok()?;
                let target = text.get(..start)?;
                let value = SqlFragment::Value(text.get(end..)?.to_owned());
                let indexed = target.contains('[').then(|| SqlFragment::Value(target.to_owned()));
                return Some(indexed.into_iter().chain([value]).collect());
            }
            _ => {}
        }
    }
    None
}

/// Returns true if a fragment uses NEW or OLD as a whole row, without naming columns.
pub(crate) fn uses_new_or_old_as_whole_row(piece: &SqlFragment) -> bool {
    let text = piece.text();
    let Ok(scanned) = pg_query::scan(text) else { return true };
    let span = |at: usize| {
        let token = scanned.tokens.get(at)?;
        text.get(usize::try_from(token.start).ok()?..usize::try_from(token.end).ok()?)
    };
    (0..scanned.tokens.len()).any(|at| {
        let word = span(at).unwrap_or_default().trim_matches('"');
        let is_row = word.eq_ignore_ascii_case("new") || word.eq_ignore_ascii_case("old");
        let is_field = at > 0 && span(at - 1) == Some(".");
        is_row
            && !is_field
            && (span(at + 1) != Some(".") || matches!(span(at + 2), Some("*") | None))
    })
}

/// Returns the signatures under which to try to parse a body.
///
/// The return type determines which RETURN forms parse, and an argument's type which assignments do.
fn candidate_signatures(arguments: Option<&[String]>) -> Vec<String> {
    let Some(arguments) = arguments else {
        return vec![format!("f({TRIGGER_VARIABLES}) RETURNS record")];
    };
    let names = arguments.iter().filter(|name| !name.is_empty());
    let names: BTreeSet<String> =
        names.map(|name| crate::mask_sql::mask::quote_ident(name)).collect();

    let mut signatures = Vec::new();
    for argument_type in ["text", "record"] {
        let typed: Vec<String> =
            names.iter().map(|name| format!("{name} {argument_type}")).collect();
        let parameters = typed.join(", ");
        for return_type in ["record", "SETOF record", "void"] {
            signatures.push(format!("f({parameters}) RETURNS {return_type}"));
        }
    }
    signatures
}

/// A token of a function body.
struct ScannedWord<'t> {
    token: Token,
    text: &'t str,
    /// The byte offset just after the token.
    end: usize,
}

/// Returns the tokens of `text` without its comments, or `None` if it cannot be scanned.
fn scan_words(text: &str) -> Option<Vec<ScannedWord<'_>>> {
    let scanned = pg_query::scan(text).ok()?;
    let mut words = Vec::new();
    for token in &scanned.tokens {
        if matches!(token.token(), Token::SqlComment | Token::CComment) {
            continue;
        }
        let start = usize::try_from(token.start).ok()?;
        let end = usize::try_from(token.end).ok()?;
        words.push(ScannedWord { token: token.token(), text: text.get(start..end)?, end });
    }
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trigger_fragments(text: &str) -> Option<Vec<String>> {
        let body = parse(text, None)?;
        let mut pieces: Vec<String> =
            body.fragments.iter().map(|p| p.text().trim().to_owned()).collect();
        pieces.sort();
        Some(pieces)
    }

    #[test]
    fn sql_fragments_are_extracted_from_a_body() {
        let text = "DECLARE n int := 5; a int[]; BEGIN
            IF TG_OP = 'DELETE' THEN INSERT INTO log VALUES (OLD.id); RETURN OLD; END IF;
            NEW.at := now(); a[f(2)] = 7;
            SELECT max(id) INTO n FROM log; RETURN NEW; END";
        let found = trigger_fragments(text).expect("known");
        for piece in ["5", "TG_OP = 'DELETE'", "INSERT INTO log VALUES (OLD.id)", "now()"] {
            assert!(found.iter().any(|p| p == piece), "{piece}: {found:?}");
        }
        assert!(found.iter().any(|p| p.starts_with("SELECT max(id)") && p.ends_with("FROM log")));
    }

    #[test]
    fn record_variable_initializers_are_extracted() {
        for declaration in [
            "r record := ROW(f(1));",
            "r CONSTANT record = ROW(f(1));",
            "r /* ; */ record NOT NULL DEFAULT ROW(f(1));",
            "a int; r t%ROWTYPE := ROW(f(1)); b numeric(10, 2);",
            "c CURSOR (n int) FOR SELECT n = 1; r t := ROW(f(1));",
            "c NO SCROLL CURSOR IS SELECT 1; declare \"begin\" record := ROW(f(1));",
            "a int := (SELECT declare begin FROM t); r record := ROW(f(1));",
            "a bool := (SELECT declare.cursor FROM t declare); r record := ROW(f(1));",
        ] {
            for text in [
                format!("DECLARE {declaration} BEGIN RETURN NEW; END"),
                format!("<<a>> declare n int; BEGIN DECLARE {declaration} BEGIN NULL; END; END"),
                format!(
                    "BEGIN IF (SELECT declare.cursor FROM t declare) THEN DECLARE {declaration} BEGIN NULL; END; END IF; END"
                ),
            ] {
                let found = trigger_fragments(&text).unwrap_or_else(|| panic!("{text}"));
                assert!(found.iter().any(|p| p == "ROW(f(1))"), "{text}: {found:?}");
            }
        }
    }

    #[test]
    fn line_comments_end_at_a_carriage_return() {
        let text = "BEGIN -- count\r DELETE FROM payments;\n RETURN NEW; END";
        assert_eq!(trigger_fragments(text), Some(vec!["DELETE FROM payments".to_owned()]));
    }

    #[test]
    fn dynamic_unsupported_or_malformed_bodies_are_rejected() {
        for text in [
            "BEGIN EXECUTE 'DELETE FROM log'; RETURN NEW; END",
            "BEGIN CALL p(); RETURN NEW; END",
            "BEGIN FOR r IN EXECUTE 'SELECT 1' LOOP NULL; END LOOP; RETURN NEW; END",
            "BEGIN COMMIT; RETURN NEW; END",
            "DECLARE r ALIAS /**/ FOR new; BEGIN RAISE NOTICE '%', r; RETURN NEW; END",
            "DECLARE c refcursor := 'theirs'; BEGIN FETCH c INTO NEW; RETURN NEW; END",
            "BEGIN RETURN NEW",
            "RETURN NEW",
        ] {
            assert_eq!(trigger_fragments(text), None, "{text}");
        }
        let deep = format!("{}NULL;{}", "BEGIN ".repeat(9_000), " END;".repeat(9_000));
        assert_eq!(trigger_fragments(&deep), None);
    }

    #[test]
    fn every_return_form_parses_with_arguments_as_variables() {
        let names = ["i".to_owned(), "Total".to_owned(), String::new()];
        for text in [
            "BEGIN RETURN i + 1; END",
            "BEGIN RETURN QUERY SELECT 1; END",
            "BEGIN RETURN; END",
            "BEGIN i.a := 1; RETURN i; END",
            "BEGIN \"Total\" := $3; RETURN; END",
        ] {
            let body = parse(text, Some(&names)).unwrap_or_else(|| panic!("{text}"));
            assert!(body.variables.contains("i") && body.variables.contains("Total"), "{body:?}");
        }
    }

    #[test]
    fn whole_row_use_of_new_or_old_is_distinguished_from_column_use() {
        let value = |text: &str| uses_new_or_old_as_whole_row(&SqlFragment::Value(text.to_owned()));
        assert!(
            value("to_jsonb(OLD)") && value("NEW.*") && value("ROW(new.*)") && value("\"new\"")
        );
        assert!(!value("NEW.id + old.n") && !value("t.new") && !value("renew(1)"));
    }
}
