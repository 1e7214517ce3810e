//! Finds the sources of one value, and the name of a result column.

use std::ops::Range;

use writ_decision::flows::{Row, Sources, TableName, ValueForm};

use super::{FlowTracer, inside, starts_query};
use crate::syntax::lexer::{TokenKind, Tokens};
use crate::syntax::words::is_never_a_name;

/// The name of the temporary table whose columns stand for the session's user variables.
const VARIABLES: &str = " variables";

/// The column of [`VARIABLES`] that stands for all system variables, and for the value that `LAST_INSERT_ID` keeps.
const SYSTEM_VARIABLES: &str = "@@";

/// The words after which a value must follow, so that the next name is not an alias.
const OPERATOR_WORDS: [&str; 22] = [
    "and", "or", "xor", "not", "is", "like", "rlike", "regexp", "between", "div", "mod", "collate",
    "escape", "binary", "interval", "case", "when", "then", "else", "over", "of", "for",
];

impl FlowTracer<'_> {
    /// Returns the sources of an expression: all columns in it, other than those that only select or order rows.
    pub(super) fn trace_value(&mut self, tokens: &Tokens, range: Range<usize>) -> Sources {
        let traced = self.descend(|tracer| {
            let mut sources = Sources::default();
            let mut at = range.start;
            while at < range.end {
                at = tracer.trace_operand(tokens, at..range.end, &mut sources);
            }
            sources
        });
        traced.unwrap_or_else(|| self.unknown_sources())
    }

    /// Adds the sources of the first operand in `rest`, and returns the position after it.
    fn trace_operand(
        &mut self,
        tokens: &Tokens,
        rest: Range<usize>,
        sources: &mut Sources,
    ) -> usize {
        let at = rest.start;
        let word = tokens.keyword(at);
        let is_call = tokens.is_symbol(at + 1, b'(');
        if let Some((function, open)) = self.find_stored_function(tokens, at) {
            self.traced_effects.insert((tokens.sql.as_ptr().addr(), at));
            sources.add(&self.trace_function_call(tokens, function, open));
            return tokens.skip_group(open);
        }

        match tokens.kind(at) {
            TokenKind::Symbol(b'(') => {
                sources.add(&self.trace_parentheses(tokens, at));
                return tokens.skip_group(at);
            }
            TokenKind::UserVariable if tokens.is_symbol(at + 1, b':') => {
                let value_end =
                    tokens.split_at_commas(rest.clone()).first().map_or(rest.end, |it| it.end);
                let value = self.trace_value(tokens, at + 3..value_end);
                self.traced_effects.insert((tokens.sql.as_ptr().addr(), at));
                self.assign_variable(tokens, at, &value);
                sources.add(&value);
                return value_end;
            }
            TokenKind::UserVariable => {
                sources.add(&self.read_variable(&variable_name(&tokens.text(at..at + 1))))
            }
            TokenKind::SystemVariable => sources.add(&self.read_variable(SYSTEM_VARIABLES)),

            TokenKind::Word if is_call && matches!(word, "count" | "exists" | "over") => {
                return tokens.skip_group(at + 1);
            }
            TokenKind::Word if is_call && matches!(word, "values" | "value") => {
                sources.add(&self.read_inserted_value(tokens, at + 2));
                return tokens.skip_group(at + 1);
            }
            // The function keeps its argument, as a variable does.
            TokenKind::Word if is_call && word == "last_insert_id" => {
                let value = self.trace_parentheses(tokens, at + 1);
                self.assign_system_variable(&value);
                sources.add(&self.read_variable(SYSTEM_VARIABLES));
                return tokens.skip_group(at + 1);
            }
            // An aggregate's own order is only an order. That of `WITHIN GROUP` has its values.
            TokenKind::Word
                if word == "order" && tokens.keyword(at.saturating_sub(2)) != "group" =>
            {
                return rest.end;
            }
            // The type of a cast is no column.
            TokenKind::Word if word == "as" => return at + 2,
            TokenKind::Word | TokenKind::Name if !is_call && !is_never_a_name(word) => {
                let last = tokens.skip_qualifiers(at);
                sources.add(&self.resolve_column(tokens, at..last + 1));
                return last + 1;
            }
            _ => {}
        }
        at + 1
    }

    fn trace_parentheses(&mut self, tokens: &Tokens, open: usize) -> Sources {
        let content = inside(tokens, open);
        let has_set_operation =
            tokens.find_keyword(content.clone(), &["union", "except", "intersect"]) < content.end;
        let is_query =
            !tokens.is_symbol(content.start, b'(') && starts_query(tokens, content.start);

        match is_query || has_set_operation {
            true => self.trace_query(tokens, content).all_sources(),
            false => self.trace_value(tokens, content),
        }
    }

    /// Returns the sources of `column`, `table.column` or `database.table.column`.
    fn resolve_column(&self, tokens: &Tokens, name: Range<usize>) -> Sources {
        let Some(column) = tokens.identifier(name.end - 1) else { return Sources::default() };
        let qualifier = if name.len() >= 3 { tokens.identifier(name.end - 3) } else { None };

        let may_name_row = false;
        let of_column = match qualifier {
            None => Some(self.scope.resolve(column, may_name_row)),
            Some(table) => self.scope.resolve_qualified(table, column),
        };
        let Some(variable) = self.local_variable(tokens, name.start) else {
            return of_column.unwrap_or_else(|| self.unknown_sources());
        };

        // The scopes of a routine's blocks are not followed, so the name can still be a column.
        let mut sources = of_column.unwrap_or_default();
        let field = qualifier.and_then(|_| variable.sources_named(column));
        sources.add(&field.unwrap_or_else(|| variable.all_sources()));
        sources.add(&variable.unnamed_sources());
        sources
    }

    /// Returns the sources of `VALUES(column)`, whose column is named at `at`.
    fn read_inserted_value(&self, tokens: &Tokens, at: usize) -> Sources {
        let Some(inserted) = &self.inserted else { return Sources::default() };
        let column = tokens.identifier(tokens.skip_qualifiers(at)).unwrap_or_default();
        inserted.sources_named(column).unwrap_or_else(|| inserted.unnamed_sources())
    }

    fn read_variable(&self, name: &str) -> Sources {
        let variables = self.trace.table_row(&TableName::temporary(VARIABLES), ValueForm::Real);
        variables.sources_named(name).unwrap_or_else(|| variables.unnamed_sources())
    }

    /// Records that some system variable gets a value with these sources.
    pub(super) fn assign_system_variable(&mut self, sources: &Sources) {
        self.trace.store(&TableName::temporary(VARIABLES), Some(SYSTEM_VARIABLES), sources);
    }

    /// Records that the user variable or the routine's variable at `at` gets a value with these sources.
    pub(super) fn assign_variable(&mut self, tokens: &Tokens, at: usize, sources: &Sources) {
        if tokens.kind(at) != TokenKind::UserVariable {
            return self.assign_local_variable(tokens, at, &Row::unknown(sources.clone()));
        }

        let name = variable_name(&tokens.text(at..at + 1));
        self.trace.store(&TableName::temporary(VARIABLES), Some(&name), sources);
    }
}

fn variable_name(written: &str) -> String {
    written.replace(['`', '\'', '"'], "").to_lowercase()
}

/// Splits an item of a select list into its value and its name. The name is `None` if it is not certain.
pub(super) fn read_item_name(
    tokens: &Tokens,
    item: Range<usize>,
) -> (Range<usize>, Option<String>) {
    let Some(last) = item.clone().last() else { return (item, None) };
    if tokens.skip_qualifiers(item.start) == last {
        return (item, tokens.exact_identifier(last));
    }

    let name = match tokens.kind(last) {
        // A name with an escape or a quote in it is not worth decoding.
        TokenKind::String => {
            let text = tokens.text(last..last + 1);
            let inner = text.get(1..text.len() - 1).filter(|it| !it.contains(['\\', '\'', '"']));
            inner.map(str::to_owned)
        }
        _ => tokens.exact_identifier(last),
    };
    // The server removes blanks and control characters from the start of an alias.
    let name =
        name.map(|it| it.trim_start_matches(|c: char| c == ' ' || c.is_control()).to_owned());

    if tokens.keyword(last - 1) == "as" {
        (item.start..last - 1, name)
    } else if name.is_some() && is_implicit_alias(tokens, &item) {
        (item.start..last, name)
    } else {
        (item.clone(), name_from_text(&tokens.text(item)))
    }
}

/// Returns the name of an expression without an alias, which is its text. The server shortens or replaces some texts, and
/// names a column in parentheses after that column.
fn name_from_text(text: &str) -> Option<String> {
    const NAME_BYTES_MAX: usize = 64;

    let is_kept = text.len() <= NAME_BYTES_MAX
        && text.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ')
        && !text.starts_with(['(', '+', '{']);
    is_kept.then(|| text.to_owned())
}

/// Returns true if the last token of a select item, which is a name or a string, follows a complete value.
fn is_implicit_alias(tokens: &Tokens, item: &Range<usize>) -> bool {
    let last = item.end - 1;
    let count = |word: &str| {
        tokens.top_level(item.clone()).filter(|at| tokens.keyword(*at) == word).count()
    };

    let follows_value = match tokens.kind(last - 1) {
        TokenKind::Symbol(symbol) => symbol == b')',
        TokenKind::Word => !OPERATOR_WORDS.contains(&tokens.keyword(last - 1)),
        TokenKind::Name | TokenKind::Number | TokenKind::String | TokenKind::UserVariable => true,
        TokenKind::SystemVariable | TokenKind::End => false,
    };

    // These end a value although they could be names: a string after a type or another string, the END of CASE, and the unit
    // of an interval.
    let word = tokens.keyword(last);
    let is_part_of_value = match tokens.kind(last) {
        TokenKind::String => !tokens.is_symbol(last - 1, b')'),
        _ if word == "end" => count("end") <= count("case"),
        _ => is_never_a_name(word) || (count("interval") > 0 && is_time_unit(word)),
    };
    follows_value && !is_part_of_value
}

fn is_time_unit(word: &str) -> bool {
    const UNITS: [&str; 9] =
        ["microsecond", "second", "minute", "hour", "day", "week", "month", "quarter", "year"];
    UNITS.contains(&word.strip_prefix("sql_tsi_").unwrap_or(word))
}
