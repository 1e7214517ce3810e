//! The parameters and the bodies of stored functions and procedures.

use writ_model::OpaqueReason;

use super::{MysqlCatalog, TextRow};
use crate::syntax::lexer::{Lexer, ServerVersion};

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
    /// The name. It is empty for a trigger.
    pub(crate) name: String,
    pub(crate) parameters: Vec<RoutineParameter>,
    /// True for `SQL SECURITY INVOKER`.
    pub(crate) runs_as_invoker: bool,
    /// True if the server lists the routine without its body, because the main login may not see that.
    pub(crate) is_body_denied: bool,
    /// The body. It is empty if the edge's account may not see it, or if the edge cannot read its syntax.
    body: String,
}

impl MysqlRoutine {
    /// Returns the routine that a trigger's body amounts to.
    pub(crate) fn without_parameters(schema: &str, body: &str) -> Self {
        Self {
            schema: schema.to_owned(),
            name: String::new(),
            parameters: Vec::new(),
            runs_as_invoker: false,
            is_body_denied: body.is_empty(),
            body: body.to_owned(),
        }
    }

    pub(crate) fn body(&self) -> &str {
        &self.body
    }

    /// Returns true if the body is not known.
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

/// Returns a body that was written under `sql_mode` in the syntax of the default mode, or `None` if that is not possible.
pub(super) fn body_in_default_mode(
    body: &str,
    sql_mode: &str,
    version: ServerVersion,
) -> Option<String> {
    let has_mode = |name: &str| sql_mode.split(',').any(|mode| mode == name);
    if has_mode("ORACLE") || has_mode("MSSQL") {
        return None;
    }

    let body =
        if has_mode("NO_BACKSLASH_ESCAPES") { body.replace('\\', "\\\\") } else { body.to_owned() };
    if !has_mode("ANSI_QUOTES") || !body.contains('"') {
        return Some(body);
    }

    let is_latin1 = false;
    let lexer = Lexer::new(body.as_bytes(), version, is_latin1).with_ansi_quotes(true);
    String::from_utf8(lexer.read_all().ok()?.sql).ok()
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

    /// Returns the privilege that the main login needs to see the body of every routine, or `None` if it sees them all.
    #[must_use]
    pub fn missing_routine_privilege(&self) -> Option<&'static str> {
        let privilege =
            if self.version.is_mariadb { "SELECT ON mysql.proc" } else { "SHOW_ROUTINE ON *.*" };
        self.routines.values().any(|routine| routine.is_body_denied).then_some(privilege)
    }

    /// Returns the reason why a call is opaque. The server ignores accents in the name, so no rule can permit another spelling.
    pub(crate) fn reason_for_call(
        &self,
        schema: &str,
        name: &str,
        kind: RoutineKind,
    ) -> OpaqueReason {
        let qualified = format!("{schema}.{}", name.to_lowercase());
        if name.is_ascii() || self.routine(schema, name, kind).is_some() {
            return OpaqueReason::UntrustedFunction(qualified);
        }
        OpaqueReason::UnknownNode(format!("the unknown routine {qualified}"))
    }

    /// Adds the rows of `information_schema.routines` and `information_schema.parameters`.
    pub(super) fn add_routines(&mut self, routines: &[TextRow], parameters: &[TextRow]) {
        for row in routines {
            let [schema, name, _, security, sql_mode, listed] = row.as_slice() else { continue };
            let Some(key) = self.routine_key(row) else { continue };

            let body = body_in_default_mode(listed, sql_mode, self.version).unwrap_or_default();
            let mut routine = MysqlRoutine::without_parameters(schema, &body);
            routine.name.clone_from(name);
            routine.is_body_denied = listed.is_empty();
            routine.runs_as_invoker = security == "INVOKER";
            self.routines.insert(key, routine);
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
