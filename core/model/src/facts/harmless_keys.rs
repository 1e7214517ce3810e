//! Finds the values that a statement compares with a harmless key. They say which rows it was about, so its audit record
//! keeps them even if it omits all other values.

use std::collections::BTreeSet;

use crate::implicit_code::RelationConstraintKind;
use crate::{Catalog, ColumnRef, StatementFacts, StatementKind};

/// The longest value that is kept, in bytes.
pub const KEY_VALUE_BYTES_MAX: usize = 200;
/// The words after which a condition starts.
const CONDITION_STARTS: [&str; 5] = ["where", "on", "and", "or", "("];
const COMPARISON_OPERATORS: [&str; 7] = ["=", "<", ">", "<=", ">=", "<>", "!="];

/// The role of a token in a comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenRole {
    /// A string or a number.
    Literal,
    /// A parameter, with its position counted from 0.
    Parameter(u32),
    /// A name, a keyword or punctuation.
    Other,
}

/// A token of a statement, in any engine's syntax.
#[derive(Debug, Clone, Copy)]
pub struct SqlToken<'a> {
    /// The token as it is written.
    pub text: &'a str,
    /// Its role.
    pub role: TokenRole,
}

/// The names of a statement's key columns that are not sensitive, in lowercase.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HarmlessKeys(BTreeSet<String>);

/// The values that a statement compares with [`HarmlessKeys`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyValues {
    /// The positions of the literals among the tokens.
    pub literals: BTreeSet<usize>,
    /// The positions of the parameters that the statement uses for nothing else.
    pub parameters: BTreeSet<u32>,
}

impl HarmlessKeys {
    /// Returns the untagged primary, unique and foreign keys that a statement uses. Returns `None` if it has none, or if
    /// a name in its SQL could stand for another column.
    #[must_use]
    pub fn of_statement(
        facts: &StatementFacts,
        catalog: &Catalog,
        is_tagged: impl Fn(&ColumnRef) -> bool,
    ) -> Option<Self> {
        use RelationConstraintKind as C;
        use StatementKind as K;

        let only_uses_rows = facts
            .kinds
            .iter()
            .all(|it| matches!(it, K::Select | K::Insert | K::Update | K::Delete));
        if !only_uses_rows || !facts.opaque.is_empty() {
            return None;
        }

        let mut keys = BTreeSet::new();
        let mut tagged = BTreeSet::new();
        for used in facts.reads.iter().chain(&facts.writes) {
            let relation =
                catalog.relation_by_oid(used.oid).filter(|it| it.definition.is_none())?;
            let own = catalog.constraints(used.oid).filter(|it| it.relation == used.oid);
            let constraints =
                own.filter(|it| matches!(it.kind, C::Primary | C::Unique | C::Foreign));
            let key_numbers: BTreeSet<i16> =
                constraints.flat_map(|it| it.columns.iter().copied()).collect();

            for column in relation.columns.iter().filter(|it| used.columns.contains(&it.name)) {
                let name = ColumnRef {
                    schema: relation.schema.clone(),
                    relation: relation.name.clone(),
                    column: column.name.clone(),
                };
                if is_tagged(&name) {
                    tagged.insert(column.name.to_lowercase());
                } else if key_numbers.contains(&column.number) {
                    keys.insert(column.name.to_lowercase());
                }
            }
        }

        keys.retain(|name| !tagged.contains(name));
        (!keys.is_empty()).then_some(Self(keys))
    }

    /// Finds the values in the conditions `key = value`, `value = key`, `key = ANY (value)`, `key IN (values)` and
    /// `key BETWEEN value AND value`. Any comparison operator can take the place of `=`.
    #[must_use]
    pub fn find_values(&self, tokens: &[SqlToken<'_>]) -> KeyValues {
        let tokens = TokenList(tokens);
        if tokens.may_rename_columns() {
            return KeyValues::default();
        }

        let mut compared = BTreeSet::new();
        for at in 0..tokens.0.len() {
            let is_key = self.0.iter().any(|name| tokens.is(at, name));
            if is_key && tokens.starts_condition(at) {
                compared.extend(tokens.compared_values(at));
            } else if is_key {
                compared.extend(tokens.value_compared_from_left(at));
            }
        }

        let mut values = KeyValues::default();
        let mut other_parameters = BTreeSet::new();
        for (at, token) in tokens.0.iter().enumerate() {
            match (token.role, compared.contains(&at)) {
                (TokenRole::Literal, true) => _ = values.literals.insert(at),
                (TokenRole::Parameter(position), true) => _ = values.parameters.insert(position),
                (TokenRole::Parameter(position), false) => _ = other_parameters.insert(position),
                (TokenRole::Literal, false) | (TokenRole::Other, _) => {}
            }
        }
        values.parameters.retain(|position| !other_parameters.contains(position));
        values
    }
}

#[derive(Clone, Copy)]
struct TokenList<'t, 'a>(&'t [SqlToken<'a>]);

impl TokenList<'_, '_> {
    /// Returns true if the token at `at` is `word`, whatever its case and its quotes.
    fn is(self, at: usize, word: &str) -> bool {
        let token = self.0.get(at).filter(|it| it.role == TokenRole::Other);
        token.is_some_and(|it| it.text.trim_matches(['"', '`']).eq_ignore_ascii_case(word))
    }

    /// Returns true if a name in a condition can be an alias, and so stand for any value. That needs WITH, HAVING, or a
    /// parenthesis among the tables, as that of a derived table, a function or a list of column aliases.
    fn may_rename_columns(self) -> bool {
        let is_any = |at: usize, words: &[&str]| words.iter().any(|word| self.is(at, word));

        let mut lists_tables = false;
        for at in 0..self.0.len() {
            if is_any(at, &["with", "having"]) {
                return true;
            }
            if is_any(at, &["from", "join", "using", "update"]) {
                lists_tables = true;
            } else if is_any(at, &["where", "set"]) {
                lists_tables = false;
            }

            let is_in_condition =
                is_any(at.wrapping_sub(1), &["on", "and", "or", "in", "using", "("])
                    && !is_any(at + 1, &["select", "values", "table"]);
            if lists_tables && self.is(at, "(") && !is_in_condition {
                return true;
            }
        }
        false
    }

    /// Returns true if the column whose last name is at `at` is the whole left side of a condition.
    fn starts_condition(self, mut at: usize) -> bool {
        while at >= 2 && self.is(at - 1, ".") {
            at -= 2;
        }
        CONDITION_STARTS.iter().any(|word| self.is(at.wrapping_sub(1), word))
    }

    /// Returns the position after the comparison operator that starts at `at`. An engine may split it into two tokens.
    fn end_of_operator(self, at: usize) -> Option<usize> {
        let is_part = |token: &&SqlToken<'_>| {
            token.role == TokenRole::Other && token.text.chars().all(|it| "<>=!".contains(it))
        };
        let parts: Vec<&str> =
            self.0.get(at..)?.iter().take_while(is_part).map(|it| it.text).collect();
        COMPARISON_OPERATORS.contains(&parts.concat().as_str()).then_some(at + parts.len())
    }

    /// Returns the position of the value in `value = column`, if that is a whole condition.
    fn value_compared_from_left(self, column_at: usize) -> Option<usize> {
        let mut name_at = column_at;
        while name_at >= 2 && self.is(name_at - 1, ".") {
            name_at -= 2;
        }
        let mut operator_starts = name_at.saturating_sub(2)..name_at;
        let operator_at = operator_starts.find(|at| self.end_of_operator(*at) == Some(name_at))?;
        let value_at = operator_at.checked_sub(1)?;

        // The AND of a BETWEEN starts no condition.
        let has_between = (0..value_at).any(|at| self.is(at, "between"));
        let is_start = self.starts_condition(value_at) && !has_between;
        let is_end = column_at + 1 == self.0.len()
            || [")", ";", "and", "or", "order", "limit"]
                .iter()
                .any(|it| self.is(column_at + 1, it));
        (is_start && is_end).then_some(value_at)
    }

    /// Returns the positions of the values with which the column at `column_at` is compared.
    fn compared_values(self, column_at: usize) -> Vec<usize> {
        let operator_at = column_at + 1 + usize::from(self.is(column_at + 1, "not"));
        if self.is(operator_at, "in") {
            return self.listed_values(operator_at + 2, ",");
        }
        if self.is(operator_at, "between") {
            return self.listed_values(operator_at + 1, "and").into_iter().take(2).collect();
        }

        let Some(value_at) = self.end_of_operator(operator_at) else { return Vec::new() };
        if self.is(value_at, "any") {
            return self.listed_values(value_at + 2, ",");
        }
        Vec::from_iter(self.end_of_value(value_at).map(|_| value_at))
    }

    /// Returns the positions of the values that follow each other from `at` on, with `separator` between them.
    fn listed_values(self, mut at: usize, separator: &str) -> Vec<usize> {
        let mut positions = Vec::new();
        while let Some(end) = self.end_of_value(at) {
            positions.push(at);
            if !self.is(end, separator) {
                break;
            }
            at = end + 1;
        }
        positions
    }

    /// Returns the position after the value at `at` and its cast, unless that value is only part of an expression.
    fn end_of_value(self, at: usize) -> Option<usize> {
        self.0.get(at).filter(|it| it.role != TokenRole::Other)?;
        let end = if self.is(at + 1, "::") { at + 3 } else { at + 1 };

        let Some(next) = self.0.get(end) else { return Some(end) };
        let is_delimiter =
            next.text.starts_with(|it: char| it.is_alphabetic() || "),;[".contains(it));
        (next.role == TokenRole::Other && is_delimiter).then_some(end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the kept values of SQL whose tokens are separated by spaces.
    fn kept(sql: &str) -> String {
        let to_token = |text| {
            let role = match str::strip_prefix(text, '$') {
                Some(number) => TokenRole::Parameter(number.parse().expect("a number")),
                None if str::starts_with(text, char::is_numeric) => TokenRole::Literal,
                None => TokenRole::Other,
            };
            SqlToken { text, role }
        };
        let tokens: Vec<SqlToken<'_>> = sql.split(' ').map(to_token).collect();
        let values = HarmlessKeys(["id".to_owned()].into()).find_values(&tokens);

        let literals = values.literals.iter().map(|at| tokens[*at].text.to_owned());
        literals
            .chain(values.parameters.iter().map(|it| format!("${it}")))
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn only_the_values_of_a_whole_comparison_with_the_key_are_kept() {
        for (sql, expected) in [
            ("UPDATE t SET ssn = 1 , id = 2 WHERE \"t\" . \"id\" = 3 AND ssn = 4", "3"),
            (
                "SELECT ssn FROM t WHERE ( id IN ( 1 , 2 , ssn , 3 ) OR ID = ANY ( $1 :: int [ ] ) )",
                "1 2 $1",
            ),
            ("SELECT id AS id FROM t WHERE id = $1 :: int AND ssn = $2 LIMIT 1", "$1"),
            ("SELECT ssn FROM t WHERE 1 = t . id OR ssn - 2 = id OR 3 = id + ssn", "1"),
            ("SELECT ssn FROM t WHERE ssn BETWEEN 1 AND 2 = id", ""),
            ("UPDATE t SET ssn = $1 WHERE id = $1", ""),
            ("SELECT ssn FROM t WHERE ssn - id = 1 OR id = 2 - ssn OR id < < 3", ""),
            (
                "SELECT ssn FROM t WHERE id > 1 AND id < = 2 AND 3 <> id AND 4 > = id AND ssn > 5",
                "1 2 3 4",
            ),
            ("SELECT ssn FROM t WHERE id BETWEEN 1 AND $1 AND 2 AND id NOT IN ( 3 )", "1 3 $1"),
            ("SELECT ssn FROM t WHERE id BETWEEN ssn AND 1 OR id NOT BETWEEN 2 AND 3 - ssn", "2"),
            (
                "SELECT 1 FROM t JOIN u ON ( t . id = u . t ) WHERE t . id IN ( SELECT t FROM v WHERE id = 5 )",
                "5",
            ),
            ("SELECT 1 FROM ( SELECT ssn id , id n FROM t ) d WHERE id = 5", ""),
            ("SELECT 1 FROM t c ( a , id ) WHERE id = 5", ""),
            ("WITH d ( id ) AS ( SELECT ssn FROM t ) SELECT 1 FROM d WHERE id = 5", ""),
            ("DELETE FROM t USING ( SELECT ssn id FROM t ) d WHERE d . id = 5", ""),
            ("SELECT ssn id FROM t HAVING ( id = 5 )", ""),
        ] {
            assert_eq!(kept(sql), expected, "{sql}");
        }
    }
}
