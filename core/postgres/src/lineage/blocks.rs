//! Follows values through the variables and the constant dynamic SQL of a PL/pgSQL block.

use std::collections::BTreeSet;

use pg_query::protobuf::{DoStmt, Token as T};
use writ_model::lineage::ColumnAssignment;

use super::assignments::{column_assignments, expand_aliases, query_tables_and_column_sources};

/// A token with its text.
#[derive(Clone, Copy)]
struct Word<'a> {
    token: T,
    text: &'a str,
}

fn scan_words(text: &str) -> Option<Vec<Word<'_>>> {
    let tokens = pg_query::scan(text)
        .ok()?
        .tokens
        .into_iter()
        .filter(|it| !matches!(it.token(), T::SqlComment | T::CComment));
    tokens
        .map(|it| {
            let start = usize::try_from(it.start).ok()?;
            let end = usize::try_from(it.end).ok()?;
            Some(Word { token: it.token(), text: text.get(start..end)? })
        })
        .collect()
}

fn join_words(words: &[Word<'_>]) -> String {
    words.iter().map(|it| it.text).collect::<Vec<_>>().join(" ")
}

fn identifier_name(word: &Word<'_>) -> String {
    let text = word.text;
    if text.starts_with('"') { text.trim_matches('"').to_owned() } else { text.to_lowercase() }
}

/// Splits `words` before the first of `tokens`.
fn split_before_any_token<'w, 'a>(
    words: &'w [Word<'a>],
    tokens: &[T],
) -> Option<(&'w [Word<'a>], &'w [Word<'a>])> {
    words.iter().position(|it| tokens.contains(&it.token)).map(|at| words.split_at(at))
}

/// Returns the comma-separated variables at the start of `words`, and the rest.
fn split_target_variables<'w, 'a>(mut words: &'w [Word<'a>]) -> (Vec<String>, &'w [Word<'a>]) {
    let mut names = Vec::new();
    while let [_, Word { token: T::StrictP, .. }, next, rest @ ..]
    | [Word { token: T::Into | T::For | T::Ascii44, .. }, next, rest @ ..] = words
    {
        names.push(identifier_name(next));
        words = rest;
    }
    (names, words)
}

/// Returns the value of a string constant.
fn string_value(constant: &str) -> Option<String> {
    match constant.strip_prefix('$') {
        Some(rest) => rest
            .split_once('$')
            .and_then(|(tag, rest)| rest.strip_suffix(&format!("${tag}$")))
            .map(str::to_owned),
        None => Some(constant.split_once('\'')?.1.strip_suffix('\'')?.replace("''", "'")),
    }
}

/// Returns the SQL that `EXECUTE` runs, with the expressions of its values in their places.
fn reconstruct_dynamic_sql(statement: &[Word<'_>]) -> Option<String> {
    // The statement has the form `EXECUTE command [INTO variables] [USING values]`.
    let (before_using, using_clause) =
        split_before_any_token(statement, &[T::Using]).unwrap_or((statement, &[]));
    let (command, into_clause) =
        split_before_any_token(before_using, &[T::Into]).unwrap_or((before_using, &[]));

    // The command is a call of `format`, or else a concatenation of strings and expressions.
    let mut sql = match command {
        [_execute, function, _open, arguments @ .., _close]
            if identifier_name(function) == "format" =>
        {
            expand_format_call(arguments)?
        }
        [_execute, operands @ ..] => split_into_values(operands).concat(),
        [] => return None,
    };

    let parameters = match using_clause {
        [_using, values @ ..] => split_into_values(values),
        [] => Vec::new(),
    };
    // The parameters are replaced from the last to the first, because `$1` is a prefix of `$10`.
    for (index, value) in parameters.iter().enumerate().rev() {
        let placeholder = format!("${}", index + 1);
        sql = sql.replacen(&placeholder, &format!("({value})"), 1);
    }
    Some(format!("{sql} {}", join_words(into_clause)))
}

/// Returns the pattern of a `format` call, with the other `arguments` in place of its specifiers.
fn expand_format_call(arguments: &[Word<'_>]) -> Option<String> {
    let mut values = split_into_values(arguments).into_iter();
    let pattern = values.next()?.replace("%I", "%s").replace("%L", "%s");

    let mut formatted = String::new();
    for literal in pattern.split("%s") {
        formatted.push_str(literal);
        formatted.push_str(&values.next().unwrap_or_default());
    }
    Some(formatted)
}

/// The flow of values in a block so far.
#[derive(Default)]
struct BlockFlow {
    /// All tables that the block reads. A variable can come from any of them.
    tables: BTreeSet<String>,
    /// The names from which each variable, or each field of a record, is computed.
    variables: Vec<(String, BTreeSet<String>)>,
    /// The sources of each result of all queries so far, by position. Any of them may be a cursor's.
    fetchable: Vec<BTreeSet<String>>,
    assignments: Vec<ColumnAssignment>,
}

impl BlockFlow {
    fn trace_query_into_variables(&mut self, query: &str, variables: Vec<String>) {
        let (tables, results) = query_tables_and_column_sources(query);
        self.tables.extend(tables);
        self.variables.extend(variables.into_iter().zip(results.iter().map(|it| it.1.clone())));
        self.fetchable.resize(self.fetchable.len().max(results.len()), BTreeSet::new());
        self.fetchable.iter_mut().zip(&results).for_each(|(all, it)| all.extend(it.1.clone()));
        self.variables.extend(results);
    }

    /// Follows the flow of values through one PL/pgSQL statement, given as tokens. Records which
    /// columns each variable is computed from, and which table columns the statement writes.
    ///
    /// The statement is not parsed as PL/pgSQL. Its SQL parts are found by keyword instead, and one
    /// statement can match several of the cases below.
    fn trace_statement(&mut self, statement: &[Word<'_>]) {
        // RETURNING … INTO is not SQL, so it is split off and traced as a query of its own.
        let (words, returning) =
            split_before_any_token(statement, &[T::Returning]).unwrap_or((statement, &[]));
        if let Some((before_into, into)) = split_before_any_token(returning, &[T::Into])
            && let [_returning, values @ ..] = before_into
        {
            // The returned values come from the written table. Every word is recorded as a possible
            // table name, which is harmless because the other words match no table.
            self.tables.extend(words.iter().map(identifier_name));
            let (variables, _) = split_target_variables(into);
            let query = format!("SELECT {}", join_words(values));
            self.trace_query_into_variables(&query, variables);
        }

        // Cursors are not tracked, so FETCH … INTO may read any earlier query. `fetchable` holds
        // the sources of the outputs of all those queries, by position.
        if let Some((_, fetch)) = split_before_any_token(words, &[T::Fetch])
            && let Some((_, into)) = split_before_any_token(fetch, &[T::Into])
        {
            let (variables, _) = split_target_variables(into);
            let fetched = variables.into_iter().zip(self.fetchable.clone());
            self.variables.extend(fetched);
        }

        // A write is plain SQL from its first keyword on.
        let write_keywords = [T::Update, T::Insert, T::Create, T::Alter, T::With];
        if let Some((_, write)) = split_before_any_token(words, &write_keywords) {
            self.assignments.extend(column_assignments(&join_words(write)));
        }

        // A variable gets a value from `variable := value`, or from a query with INTO or FOR.
        if let Some((left, [_operator, value @ ..])) =
            split_before_any_token(words, &[T::ColonEquals])
        {
            self.trace_variable_assignment(left, value);
        } else if let Some((before, query)) = split_before_any_token(words, &[T::Select]) {
            self.trace_select_into(before, query);
        }
    }

    /// Traces `variable := value`. `left` is the whole statement up to the operator.
    fn trace_variable_assignment(&mut self, left: &[Word<'_>], value: &[Word<'_>]) {
        let mut parts = left.rsplit(|word| matches!(word.token, T::Declare | T::Then | T::Else));
        let target = parts.next().unwrap_or_default();
        // A declaration has its type after the name.
        let variables = target.iter().take(1).map(identifier_name).collect();
        let query = format!("SELECT {}", join_words(value));
        self.trace_query_into_variables(&query, variables);
    }

    /// Traces a query into the variables of its INTO clause, and of a FOR loop in `before`.
    fn trace_select_into(&mut self, before: &[Word<'_>], query: &[Word<'_>]) {
        let (head, into) = split_before_any_token(query, &[T::Into]).unwrap_or((query, &[]));
        let (mut variables, tail) = split_target_variables(into);
        if let Some((_, for_loop)) = split_before_any_token(before, &[T::For]) {
            let (loop_variables, _) = split_target_variables(for_loop);
            variables.extend(loop_variables);
        }

        let query_without_into = join_words(&[head, tail].concat());
        self.trace_query_into_variables(&query_without_into, variables);
    }
}

/// Returns the assignments of the statements in a DO block, or `None` if its body is not PL/pgSQL
/// or cannot be scanned.
pub(super) fn block_assignments(block: &DoStmt) -> Option<Vec<ColumnAssignment>> {
    let (_, body) = crate::syntax_tree::nodes::plpgsql_do_block_body(block)?;
    let words = scan_words(body)?;

    let mut flow = BlockFlow::default();
    for statement in words.split(ends_statement) {
        // If the SQL that EXECUTE runs can be reconstructed, it is traced in place of the EXECUTE.
        if let Some((before, execute)) = split_before_any_token(statement, &[T::Execute])
            && let Some(dynamic_sql) = reconstruct_dynamic_sql(execute)
        {
            let expanded = format!("{} {dynamic_sql}", join_words(before));
            if let Some(expanded_words) = scan_words(&expanded) {
                for inner_statement in expanded_words.split(ends_statement) {
                    flow.trace_statement(inner_statement);
                }
                continue;
            }
        }
        flow.trace_statement(statement);
    }

    // A source may be a variable, whose value can come from any table that the block reads.
    let BlockFlow { tables, variables, mut assignments, fetchable: _ } = flow;
    for assignment in &mut assignments {
        assignment.source_tables.extend(tables.clone());
        let source_columns = std::mem::take(&mut assignment.source_columns);
        assignment.source_columns = expand_aliases(&variables, source_columns);
    }
    Some(assignments)
}

/// Returns true if `word` is a semicolon, BEGIN or LOOP.
fn ends_statement(word: &Word<'_>) -> bool {
    matches!(word.token, T::Ascii59 | T::BeginP) || word.text.eq_ignore_ascii_case("loop")
}

/// Splits a list at each comma and `||` outside parentheses. A string constant becomes its value.
fn split_into_values(list: &[Word<'_>]) -> Vec<String> {
    let mut depth = 0_i32;
    let is_separator = |word: &Word<'_>| {
        match word.token {
            T::Ascii40 => depth += 1,
            T::Ascii41 => depth -= 1,
            _ => {}
        }
        depth == 0 && (word.token == T::Ascii44 || word.text == "||")
    };

    let mut values = Vec::new();
    for item in list.split(is_separator) {
        let value = match item {
            [Word { token: T::Sconst, text: constant }] => {
                string_value(constant).unwrap_or_default()
            }
            _ => join_words(item),
        };
        values.push(value);
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lineage_follows_variables_and_dynamic_sql_in_do_blocks() {
        for (is_copied, body) in [
            (true, "SELECT id, pay INTO STRICT a, b FROM staff; c := b * 12; UPDATE t SET x = c"),
            (true, "OPEN q FOR SELECT id, pay FROM staff; FETCH q INTO a, b; UPDATE t SET x = b"),
            (false, "OPEN q FOR SELECT id, pay FROM staff; FETCH q INTO a, b; UPDATE t SET x = a"),
            (true, "DELETE FROM staff RETURNING id, pay * 2 INTO a, b; UPDATE t SET x = b"),
            (false, "SELECT id, pay INTO a, b FROM staff; c := a * 12; UPDATE t SET x = c"),
            (
                true,
                "FOR a, b IN SELECT id, pay FROM staff LOOP INSERT INTO t (x) VALUES (b); END LOOP",
            ),
            (true, "FOR r IN SELECT pay * 2 AS p FROM staff LOOP UPDATE t SET x = r.p; END LOOP"),
            (
                true,
                "IF true THEN c := (SELECT pay FROM staff); END IF; EXECUTE 'UPDATE t SET x = $1' USING c",
            ),
            (
                true,
                "EXECUTE 'SELECT pay FROM staff' INTO c; EXECUTE 'UPDATE t SET x = ' || quote_literal(c)",
            ),
            (true, "EXECUTE format('UPDATE %I SET x = %I * 12 FROM staff', 't', 'pay')"),
            (true, "EXECUTE $q$UPDATE t SET x = pay FROM staff WHERE 'a' = 'a'$q$"),
        ] {
            let found = column_assignments(&format!("DO $$ BEGIN {body}; END $$"));
            let [one] = &found[..] else { panic!("{body}: {found:?}") };
            assert!(one.table == "t" && one.source_tables.contains("staff"), "{body}: {one:?}");
            assert_eq!(one.source_columns.contains("pay"), is_copied, "{body}");
        }
    }
}
