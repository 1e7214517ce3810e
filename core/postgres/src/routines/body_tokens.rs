//! Splits stored code into the lower-case tokens that the analysis of triggers reads.
//!
//! PostgreSQL's own scanner finds the tokens, so a comment or a string cannot end a list or a
//! statement. Only a statement that may hold dynamic SQL shows the contents of its strings. Such a
//! statement has the token `execute`, and the positions of its tokens cannot be relied on.

use pg_query::protobuf::Token;

/// The token that stands for a string constant.
pub(super) const STRING: &str = "'";

/// A token, and the text of a string constant.
struct Scanned<'t> {
    token: String,
    string: Option<&'t str>,
}

/// Returns the tokens of `text`. Each statement ends with `;`.
pub(super) fn tokenize(text: &str) -> Vec<String> {
    let mut tokens = Vec::new();
    let Some(scanned) = scan(text) else {
        // Text that is not SQL is read as one dynamic statement.
        tokens.extend(split_words(text));
        tokens.extend(["execute", ";"].map(String::from));
        return tokens;
    };

    let has_execute = |tokens: &[Scanned<'_>]| tokens.iter().any(|it| it.token == "execute");
    let is_dynamic_body = has_execute(&scanned);
    let mut fragments = Vec::new();
    for statement in scanned.split(|it| it.token == ";") {
        if !has_execute(statement) {
            tokens.extend(statement.iter().map(|it| it.token.clone()));
            tokens.push(";".to_owned());
        }

        let strings = statement.iter().filter_map(|it| it.string);
        let string_words: Vec<String> = strings.flat_map(words_of_string).collect();
        if has_execute(statement) || may_hold_sql(statement, &string_words) {
            for it in statement {
                tokens.extend(it.string.map_or_else(|| vec![it.token.clone()], words_of_string));
            }
            tokens.extend(["execute", ";"].map(String::from));
        } else if is_dynamic_body {
            // Any string may be a part of the SQL that another statement runs.
            tokens.extend(string_words);
            tokens.push(";".to_owned());
            if !is_message(statement) {
                fragments
                    .extend(statement.iter().filter_map(|it| it.string).flat_map(words_of_string));
            }
        }
    }

    // Those parts may form a command only together.
    if has_write_command(&fragments) {
        tokens.extend(fragments);
        tokens.extend(["execute", ";"].map(String::from));
    }
    tokens
}

/// Splits a string constant into words. An escaped line break separates them too.
fn words_of_string(constant: &str) -> Vec<String> {
    // These are values of TG_OP. The start of a command would need a space.
    if matches!(constant, "'INSERT'" | "'UPDATE'") {
        return Vec::new();
    }
    split_words(&constant.replace("\\n", " ").replace("\\r", " ").replace("\\t", " "))
}

/// Returns true if the strings of a statement look like SQL, or go to a function that runs SQL.
fn may_hold_sql(statement: &[Scanned<'_>], string_words: &[String]) -> bool {
    has_write_command(string_words) && !is_message(statement)
        || statement.iter().any(|it| runs_sql(&it.token))
}

fn has_write_command(words: &[String]) -> bool {
    const COMMANDS: [[&str; 2]; 3] = [["insert", "into"], ["merge", "into"], ["update", "set"]];
    COMMANDS.iter().any(|command| command.iter().all(|word| has_token(words, word)))
}

fn is_message(statement: &[Scanned<'_>]) -> bool {
    statement.iter().any(|it| it.token == "raise")
}

/// Returns true for a function that reads the query or the table that a string names.
pub(super) fn runs_sql(name: &str) -> bool {
    name.starts_with("dblink") || name.contains("_to_xml") || matches!(name, "ts_stat" | "crosstab")
}

fn scan(text: &str) -> Option<Vec<Scanned<'_>>> {
    let mut scanned = Vec::new();
    for token in &pg_query::scan(text).ok()?.tokens {
        let start = usize::try_from(token.start).ok()?;
        let end = usize::try_from(token.end).ok()?;
        let source = text.get(start..end)?;
        match token.token() {
            Token::SqlComment | Token::CComment => {}
            Token::Sconst | Token::Usconst => {
                scanned.push(Scanned { token: STRING.to_owned(), string: Some(source) });
            }
            _ => {
                let quoted = source.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
                let name = quoted.unwrap_or(source).replace("\"\"", "\"");
                scanned.push(Scanned { token: name.to_lowercase(), string: None });
            }
        }
    }
    Some(scanned)
}

/// Splits any text into words and punctuation, with `:=` as one token. Drops quotes and semicolons.
pub(crate) fn split_words(text: &str) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    let mut word = String::new();
    for c in text.chars().chain(std::iter::once(' ')) {
        if c.is_alphanumeric() || c == '_' {
            word.extend(c.to_lowercase());
            continue;
        }
        if !word.is_empty() {
            found.push(std::mem::take(&mut word));
        }
        match (c, found.last_mut()) {
            ('=', Some(last)) if last == ":" => last.push('='),
            (c, _) if c.is_whitespace() || matches!(c, '\'' | '"' | '$' | ';') => {}
            (c, _) => found.push(c.to_string()),
        }
    }
    found
}

pub(super) fn is_word(token: &str) -> bool {
    token.starts_with(|c: char| c.is_alphabetic() || c == '_')
}

pub(super) fn has_token(tokens: &[String], wanted: &str) -> bool {
    tokens.iter().any(|token| token == wanted)
}

/// Returns the token that is `offset` places from token `index`, or an empty string.
pub(super) fn neighbor(tokens: &[String], index: usize, offset: isize) -> &str {
    index.checked_add_signed(offset).and_then(|at| tokens.get(at)).map_or("", String::as_str)
}

/// Returns true if token `index` is a `*` that expands to the columns of a row.
pub(super) fn is_row_star(tokens: &[String], index: usize) -> bool {
    let previous = neighbor(tokens, index, -1);
    let is_last = matches!(neighbor(tokens, index, 1), "from" | "into" | ",");
    neighbor(tokens, index, 0) == "*"
        && (is_last || matches!(previous, "" | "." | "," | "select" | "returning"))
}

pub(super) fn has_row_star(tokens: &[String]) -> bool {
    (0..tokens.len()).any(|index| is_row_star(tokens, index))
}
