//! Follows values through the variables and the constant dynamic SQL of a PL/pgSQL block.

use pg_query::protobuf::{DoStmt, Token as T};
use writ_decision::flows::Row;

use super::FlowTracer;
use crate::syntax_tree::limits::check_and_estimate_depth;
use crate::syntax_tree::nodes::plpgsql_do_block_body;
use crate::syntax_tree::parse;

/// The most times that a body with a loop is traced.
const LOOP_PASSES_MAX: usize = 4;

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

/// Returns the values of the string constants among `words`.
fn join_constants(words: &[Word<'_>]) -> String {
    let constants = words.iter().filter(|word| word.token == T::Sconst);
    constants.filter_map(|word| string_value(word.text)).collect::<Vec<_>>().join(" ")
}

/// Returns true if the verb or the target of the SQL that `execute` runs is in none of its string constants.
fn has_computed_target(execute: &[Word<'_>]) -> bool {
    let constants = join_constants(execute);
    let sql = reconstruct_dynamic_sql(execute).unwrap_or_default();
    let words = scan_words(&sql).unwrap_or_default();
    let is_computed = |word: &Word<'_>| !constants.contains(word.text);

    let after_target = [T::Select, T::Set, T::As, T::Using, T::Values];
    let head = split_before_any_token(&words, &after_target).map_or(&words[..], |(head, _)| head);
    words.is_empty() || head.iter().any(is_computed)
}

impl FlowTracer<'_> {
    /// Records what the statements of a DO block store.
    pub(super) fn trace_block(&mut self, block: &DoStmt) {
        if let Some((_, body)) = plpgsql_do_block_body(block) {
            self.trace_block_text(body);
        }
    }

    /// Records what the body of a block or a function stores. It is not parsed as PL/pgSQL: its SQL is found by keyword.
    pub(super) fn trace_block_text(&mut self, body: &str) {
        let Some(words) = scan_words(body) else { return };

        let mut executes =
            words.split(ends_statement).filter_map(|it| split_before_any_token(it, &[T::Execute]));
        if executes.any(|(_, execute)| has_computed_target(execute)) {
            self.trace.note_computed_sql(&join_constants(&words));
        }

        // The variables are the outermost level of the scope.
        self.scope.enter();
        let mut fetchable = Vec::new();

        // A loop can pass a value to an earlier statement, so the body is repeated while values reach new places.
        let has_loop = words.iter().any(|word| word.text.eq_ignore_ascii_case("loop"));
        for pass in 0..LOOP_PASSES_MAX {
            let variables = self.scope.innermost_sources();
            let flow_count = self.trace.count_stored_flows();
            self.trace_block_pass(&words, pass == 0, &mut fetchable);

            let is_settled = self.scope.innermost_sources() == variables
                && self.trace.count_stored_flows() == flow_count;
            if !has_loop || is_settled {
                break;
            }
        }
        self.scope.leave();
    }

    /// Traces each statement of a body once. DDL counts only in the first pass, because a repeated swap would undo itself.
    fn trace_block_pass(&mut self, words: &[Word<'_>], is_first: bool, fetchable: &mut Vec<Row>) {
        let is_call_conditional = self.trace.is_conditional;
        let mut open_branches = 0_usize;

        for statement in words.split(ends_statement) {
            open_branches = open_branches.saturating_add_signed(count_opened_branches(statement));
            self.trace.is_conditional = is_call_conditional || open_branches > 0;

            // If the SQL that EXECUTE runs can be reconstructed, it is traced in place of the EXECUTE.
            let expanded =
                split_before_any_token(statement, &[T::Execute]).and_then(|(before, execute)| {
                    Some(format!("{} {}", join_words(before), reconstruct_dynamic_sql(execute)?))
                });
            let expanded_words = expanded.as_deref().and_then(scan_words);

            for statement in expanded_words.as_deref().unwrap_or(statement).split(ends_statement) {
                if is_first || !is_definition(statement) {
                    self.trace_block_statement(statement, fetchable);
                }
            }
        }
        self.trace.is_conditional = is_call_conditional;
    }

    /// Traces one PL/pgSQL statement. `fetchable` has the results of all earlier queries, because any may be a cursor's.
    fn trace_block_statement(&mut self, words: &[Word<'_>], fetchable: &mut Vec<Row>) {
        if let Some((_, fetch)) = split_before_any_token(words, &[T::Fetch])
            && let Some((_, into)) = split_before_any_token(fetch, &[T::Into])
            && split_before_any_token(words, &[T::Select]).is_none()
        {
            let (variables, _) = split_target_variables(into);
            return fetchable.iter().for_each(|row| self.assign_variables(&variables, row));
        }

        if let Some((variable, value)) = split_assignment(words) {
            let row = self.trace_sql(&format!("SELECT {}", join_words(value)));
            return self.assign_variables(&[variable], &row);
        }

        // These statements evaluate an expression, which can call a function that writes.
        let is_evaluation =
            |word: &Word<'_>| matches!(identifier_name(word).as_str(), "perform" | "return");
        let evaluated = words.iter().position(is_evaluation).and_then(|at| words.get(at + 1..));
        if let Some(value) = evaluated.filter(|value| split_before_sql(value).is_none()) {
            self.trace_sql(&format!("SELECT {}", join_words(value)));
            return;
        }

        let Some((before, sql)) = split_before_sql(words) else { return };
        let (head, into) = split_before_variable_targets(sql);
        let (mut variables, tail) = split_target_variables(into);
        if let Some((_, for_loop)) = split_before_any_token(before, &[T::For]) {
            variables.extend(split_target_variables(for_loop).0);
        }

        let row = self.trace_sql(&join_words(&[head, tail].concat()));
        self.assign_variables(&variables, &row);
        fetchable.push(row);
    }

    fn trace_sql(&mut self, sql: &str) -> Row {
        let fits = check_and_estimate_depth(sql).is_ok_and(parse::fits_on_stack);
        let tree = fits.then(|| parse::parse(sql).ok()).flatten();
        match tree.and_then(|tree| tree.stmts.into_iter().next()) {
            Some(mut raw) => self.trace_optional_statement(raw.stmt.as_deref_mut()),
            None => Row::unknown(self.trace.unknown_sources()),
        }
    }

    /// Adds to the sources of variables. A single variable can be a record, which gets the whole row.
    fn assign_variables(&mut self, variables: &[String], row: &Row) {
        if let [record] = variables {
            return self.scope.add_record(record, row.clone());
        }
        for (position, variable) in variables.iter().enumerate() {
            self.scope.add_record(variable, Row::unknown(row.sources_at(position)));
        }
    }
}

fn is_definition(statement: &[Word<'_>]) -> bool {
    let verb = split_before_sql(statement).and_then(|(_, sql)| sql.first());
    verb.is_some_and(|word| matches!(word.token, T::Create | T::Alter | T::Drop))
}

/// Returns the number of IF and CASE statements that begin before a statement's SQL, or -1 for the end of one.
fn count_opened_branches(words: &[Word<'_>]) -> isize {
    let head = split_before_sql(words).map_or(words, |(before, _)| before);
    let count = |tokens: &[T]| head.iter().filter(|word| tokens.contains(&word.token)).count();
    match head {
        [Word { token: T::EndP, .. }, Word { token: T::IfP | T::Case, .. }] => -1,
        // A CASE expression has its END in the same statement.
        _ => count(&[T::IfP, T::Case]).saturating_sub(count(&[T::EndP])).cast_signed(),
    }
}

/// Returns the variable and the value of an assignment, or of a declaration, which has its type after the name.
fn split_assignment<'w, 'a>(words: &'w [Word<'a>]) -> Option<(String, &'w [Word<'a>])> {
    const STARTS: [T; 3] = [T::Declare, T::Then, T::Else];

    let operator = words.iter().position(|it| it.token == T::ColonEquals).or_else(|| {
        // `=` and DEFAULT have other meanings in SQL and in a condition.
        let head = split_before_sql(words).map_or(words, |(before, _)| before);
        let is_start = |word: &Word<'_>| STARTS.contains(&word.token);
        let conditions = split_before_any_token(head, &[T::Case]).map_or(head, |it| it.0);
        let start = conditions.iter().rposition(is_start).map_or(0, |at| at + 1);

        let first = head.get(start).map(identifier_name)?;
        let is_condition =
            ["if", "elsif", "elseif", "while", "when", "exit", "raise"].contains(&&*first);
        if is_condition {
            return None;
        }

        let is_operator =
            |at: &usize| matches!(head.get(*at), Some(Word { token: T::Ascii61 | T::Default, .. }));
        (start..head.len()).find(is_operator)
    })?;

    let (left, right) = words.split_at(operator);
    let variable = left.rsplit(|word| STARTS.contains(&word.token)).next()?.first()?;
    Some((identifier_name(variable), right.get(1..)?))
}

/// Splits a statement before its SQL, which can follow conditions or the head of a loop.
fn split_before_sql<'w, 'a>(words: &'w [Word<'a>]) -> Option<(&'w [Word<'a>], &'w [Word<'a>])> {
    const VERBS: [T; 10] = [
        T::Call,
        T::Select,
        T::With,
        T::Insert,
        T::Update,
        T::DeleteP,
        T::Merge,
        T::Create,
        T::Alter,
        T::Drop,
    ];

    // A query in parentheses is part of a condition, unless a loop runs over it.
    let mut depth = 0_i32;
    let position = words.iter().position(|word| {
        depth += i32::from(word.token == T::Ascii40) - i32::from(word.token == T::Ascii41);
        depth == 0 && VERBS.contains(&word.token)
    });
    if let Some(position) = position {
        return Some(words.split_at(position));
    }

    split_before_any_token(words, &[T::For])?;
    split_before_any_token(words, &[T::Ascii40])
}

/// Splits SQL before the INTO that names variables. The second part is empty if there is none.
fn split_before_variable_targets<'w, 'a>(sql: &'w [Word<'a>]) -> (&'w [Word<'a>], &'w [Word<'a>]) {
    let is_variable_into = |pair: &[Word<'_>]| matches!(pair, [previous, word] if word.token == T::Into && !matches!(previous.token, T::Insert | T::Merge));
    sql.split_at(sql.windows(2).position(is_variable_into).map_or(sql.len(), |at| at + 1))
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
