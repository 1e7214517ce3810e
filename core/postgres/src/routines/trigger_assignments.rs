//! Finds the assignments to the new row and to row variables in the tokens of a trigger function.

use std::collections::BTreeSet;

use crate::routines::body_tokens::{is_word, neighbor};

pub(super) struct TriggerAssignment<'a> {
    /// The column; `None` for the whole row.
    pub(super) target: Option<&'a str>,
    /// The tokens of the assigned value.
    pub(super) tokens: &'a [String],
}

/// Returns the statements that assign to NEW or to one of its columns.
pub(super) fn assignments_to_new(tokens: &[String]) -> Vec<TriggerAssignment<'_>> {
    // An alias of NEW, or a variable that the trigger returns, is the new row too.
    let mut other_names = BTreeSet::new();
    for (index, token) in tokens.iter().enumerate() {
        if neighbor(tokens, index, -1) == "return" || neighbor(tokens, index, 1) == "alias" {
            other_names.insert(token);
        }
    }

    let mut assignments = Vec::new();
    for statement in tokens.split(|token| token == ";") {
        for (index, token) in statement.iter().enumerate() {
            // A column of OLD can serve as a variable.
            let is_row = token == "old" || other_names.contains(token);
            if token == "new" || is_row && neighbor(statement, index, 1) == "." {
                assignments.extend(assignment_at(statement, index));
            }
        }
    }
    assignments
}

/// Returns the values, other than NEW and OLD themselves, that a trigger returns directly or through a variable.
pub(super) fn built_rows(tokens: &[String]) -> Vec<TriggerAssignment<'_>> {
    let statements = || tokens.split(|token| token == ";");

    let mut rows = Vec::new();
    for statement in statements() {
        let Some(keyword) = statement.iter().position(|token| token == "return") else { continue };
        let value = statement.get(keyword + 1..).unwrap_or_default();
        let [variable] = value else {
            rows.push(TriggerAssignment { target: None, tokens: value });
            continue;
        };

        for other in statements() {
            let uses = (0..other.len()).filter(|at| neighbor(other, *at, 0) == variable);
            let assignments =
                uses.filter_map(|at| assignment_at(other, at).or(initial_value_at(other, at)));
            rows.extend(assignments.filter(|it| it.target.is_none()));
        }
    }

    rows.retain(|row| !only_chooses_trigger_row(row.tokens));
    rows
}

/// Returns the initial value of the variable at token `index`, if `statement` declares it with one.
fn initial_value_at(statement: &[String], index: usize) -> Option<TriggerAssignment<'_>> {
    let is_declared = matches!(neighbor(statement, index, -1), "" | "declare");
    if !is_declared || !is_word(neighbor(statement, index, 1)) {
        return None;
    }
    let operator = statement.iter().position(|it| matches!(it.as_str(), ":=" | "=" | "default"))?;
    Some(TriggerAssignment { target: None, tokens: statement.get(operator + 1..)? })
}

/// Returns true for a value such as `COALESCE(NEW, OLD)`, or a CASE whose results are NEW, OLD and NULL.
fn only_chooses_trigger_row(value: &[String]) -> bool {
    let mut is_in_condition = false;
    value.iter().all(|token| {
        match token.as_str() {
            "case" | "when" => is_in_condition = true,
            "then" => is_in_condition = false,
            "new" | "old" | "null" | "coalesce" | "else" | "end" | "(" | ")" | "," => {}
            _ => return is_in_condition,
        }
        true
    })
}

/// Returns the assignment whose target is the NEW at token `index` of `statement`, if there is one.
pub(super) fn assignment_at(statement: &[String], index: usize) -> Option<TriggerAssignment<'_>> {
    let (before, from_new) = statement.split_at_checked(index)?;
    let (target, after_target) = match from_new {
        [_new, dot, column, after @ ..] if dot == "." => (Some(column.as_str()), after),
        [_new, after @ ..] => (None, after),
        [] => return None,
    };

    // An assignment to an element or a field of a column fills that column.
    let is_part = matches!(neighbor(after_target, 0, 0), "[" | ".");
    let operator = after_target.iter().position(|token| token == ":=" || token == "=");
    let after_target = match operator {
        Some(operator) if is_part => after_target.get(operator..)?,
        _ => after_target,
    };

    // `=` assigns only at the start of a statement. Elsewhere, it is a comparison.
    let previous = before.last().map(String::as_str);
    let starts_statement = matches!(previous, None | Some("begin" | "then" | "else" | "loop"));
    if let [operator, value @ ..] = after_target
        && (operator == ":=" && !is_part
            || starts_statement && matches!(operator.as_str(), ":=" | "="))
    {
        return Some(TriggerAssignment { target, tokens: value });
    }

    // After INTO or FOR, the value can come from any part of the statement.
    let is_target = is_into_target(statement, index) || matches!(previous, Some("for" | "foreach"));
    is_target.then_some(TriggerAssignment { target, tokens: statement })
}

/// Returns true if the token at `at` is a target of an INTO clause that receives a query's result.
/// INSERT INTO does not count.
fn is_into_target(statement: &[String], at: usize) -> bool {
    let before = statement.get(..at).unwrap_or_default();
    let Some(into) = before.iter().rposition(|token| token == "into") else { return false };
    let stores = into.checked_sub(1).and_then(|at| before.get(at));
    let ends = ["from", "where", "using", "values", "select", "union", "group", "order", "limit"];
    let is_list = |token: &String| {
        token == "," || token == "." || is_word(token) && !ends.contains(&token.as_str())
    };
    !stores.is_some_and(|word| word == "insert" || word == "merge")
        && before.get(into + 1..).unwrap_or_default().iter().all(is_list)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routines::body_tokens::tokenize;

    fn assignments_as_text(text: &str) -> Vec<(Option<String>, String)> {
        let tokens = tokenize(text);
        assignments_to_new(&tokens)
            .into_iter()
            .map(|a| (a.target.map(str::to_owned), a.tokens.join(" ")))
            .collect()
    }

    #[test]
    fn trigger_assignments_to_the_new_row_are_found() {
        let own = |target: &str, made: &str| (Some(target.to_owned()), made.to_owned());
        assert_eq!(
            assignments_as_text("BEGIN NEW.a := lower(NEW.\"B\"); RETURN NEW; END"),
            [own("a", "lower ( new . b )")]
        );
        assert_eq!(
            assignments_as_text("BEGIN new.a = now(); RETURN NEW; END"),
            [own("a", "now ( )")]
        );
        assert_eq!(
            assignments_as_text("BEGIN IF NEW.a = 'x' THEN NEW.b = 1; END IF; RETURN NEW; END"),
            [own("b", "1")]
        );
        assert_eq!(assignments_as_text("BEGIN SELECT c INTO NEW.a FROM t; END").len(), 1);
        assert_eq!(
            assignments_as_text("BEGIN SELECT c, d INTO STRICT x, NEW.a FROM t; END").len(),
            1
        );
        assert_eq!(
            assignments_as_text("BEGIN EXECUTE 'SELECT 1' INTO NEW.a USING NEW.b; END").len(),
            1
        );
        // The table is another one.
        assert_eq!(
            assignments_as_text("BEGIN INSERT INTO log (id, s) VALUES (NEW.id, NEW::text); END"),
            []
        );
        assert_eq!(assignments_as_text("BEGIN SELECT c INTO x FROM t WHERE t.a = NEW.a; END"), []);
        assert_eq!(assignments_as_text("BEGIN NEW := f(NEW); END")[0].0, None);
        assert_eq!(assignments_as_text("BEGIN IF NEW.a = OLD.a THEN RETURN NULL; END IF; END"), []);
    }
}
