//! The parameters and the bodies of stored functions and procedures.

use super::{MysqlCatalog, TextRow};

/// The kind of a routine. A function and a procedure can have the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RoutineKind {
    Function,
    Procedure,
}

#[derive(Debug)]
pub(crate) struct RoutineParameter {
    /// The name in lowercase.
    pub(crate) name: String,
    pub(crate) is_input: bool,
    pub(crate) is_output: bool,
}

/// A stored function or procedure.
#[derive(Debug)]
pub(crate) struct MysqlRoutine {
    pub(crate) schema: String,
    pub(crate) parameters: Vec<RoutineParameter>,
    /// The body. It is empty if the edge's account may not see it.
    body: String,
}

impl MysqlRoutine {
    /// Returns the routine that a trigger's body amounts to.
    pub(crate) fn without_parameters(schema: &str, body: &str) -> Self {
        Self { schema: schema.to_owned(), parameters: Vec::new(), body: body.to_owned() }
    }

    /// Returns true if the edge's account may not see the body.
    pub(crate) fn is_hidden(&self) -> bool {
        self.body.is_empty()
    }

    /// Returns the parts of the body between its semicolons. A part that cannot be read then hides no other.
    pub(crate) fn statements(&self) -> Vec<String> {
        let mut statements = Vec::new();
        let mut statement = String::new();
        let mut rest = self.body.as_str();

        while let Some(first) = rest.chars().next() {
            let length = match first {
                '\'' | '"' => literal_length(rest, first),
                '`' => length_through(rest, "`"),
                '#' => length_through(rest, "\n"),
                '-' if starts_line_comment(rest) => length_through(rest, "\n"),
                '/' if rest.starts_with("/*") => length_through(rest, "*/"),
                _ => first.len_utf8(),
            };

            let (part, after) = rest.split_at_checked(length).unwrap_or((rest, ""));
            match part {
                ";" => statements.push(std::mem::take(&mut statement)),
                _ => statement.push_str(part),
            }
            rest = after;
        }

        statements.push(statement);
        statements
    }
}

fn starts_line_comment(text: &str) -> bool {
    text.strip_prefix("--").is_some_and(|rest| rest.starts_with(char::is_whitespace))
}

/// Returns the length of `text` up to the end of the first `end` after its first byte.
fn length_through(text: &str, end: &str) -> usize {
    let found = text.get(1..).and_then(|rest| rest.find(end));
    found.map_or(text.len(), |at| 1 + at + end.len())
}

/// Returns the length of the literal at the start of `text`. A doubled quote counts as the start of another literal.
fn literal_length(text: &str, quote: char) -> usize {
    let mut characters = text.char_indices().skip(1);
    while let Some((at, character)) = characters.next() {
        if character == quote {
            return at + 1;
        }
        if character == '\\' {
            characters.next();
        }
    }
    text.len()
}

impl MysqlCatalog {
    /// Returns the routine that these names refer to.
    pub(crate) fn routine(
        &self,
        schema: &str,
        name: &str,
        kind: RoutineKind,
    ) -> Option<&MysqlRoutine> {
        self.routines.get(&(self.normalize_name(schema), name.to_lowercase(), kind))
    }

    /// Adds the rows of `information_schema.routines` and `information_schema.parameters`.
    pub(super) fn add_routines(&mut self, routines: &[TextRow], parameters: &[TextRow]) {
        for row in routines {
            let [schema, _, _, body] = row.as_slice() else { continue };
            let Some(key) = self.routine_key(row) else { continue };
            self.routines.insert(key, MysqlRoutine::without_parameters(schema, body));
        }

        for row in parameters {
            let [_, _, _, mode, name] = row.as_slice() else { continue };
            let routine = self.routine_key(row).and_then(|key| self.routines.get_mut(&key));
            // A function's result is listed as a parameter without a mode.
            if let Some(routine) = routine
                && !mode.is_empty()
            {
                routine.parameters.push(RoutineParameter {
                    name: name.to_lowercase(),
                    is_input: mode != "OUT",
                    is_output: mode != "IN",
                });
            }
        }
    }

    fn routine_key(&self, row: &TextRow) -> Option<(String, String, RoutineKind)> {
        let [schema, name, kind, ..] = row.as_slice() else { return None };
        let kind = match kind.as_str() {
            "FUNCTION" => RoutineKind::Function,
            "PROCEDURE" => RoutineKind::Procedure,
            _ => return None,
        };
        Some((self.normalize_name(schema), name.to_lowercase(), kind))
    }
}
