//! Replaces the listed text of routines, triggers and views with their exact text.
//!
//! `information_schema` lists a body without the escapes of its literals, so that `'can''t'` becomes `'can't'`. Nobody can
//! tell from that where a literal ends. It lists a view without the character sets of its literals, and with `?` for some
//! characters. `SHOW CREATE` has the exact text, but needs one query for each object.

use std::collections::HashMap;

use super::{CatalogListing, TextRow};
use crate::quote_name;
use crate::syntax::lexer::{ServerVersion, tokenize};

/// The exact texts of the previous listing, by the rows that listed them.
#[derive(Debug, Default)]
pub struct ExactBodies(HashMap<TextRow, String>);

/// An object whose exact text is needed.
#[derive(Debug)]
pub struct MissingBody {
    /// The query that shows the text.
    pub query: String,
    listed: TextRow,
    is_view: bool,
}

fn may_be_inexact(row: &TextRow) -> bool {
    // MySQL lists a view that has WITH ROLLUP with calls of its internal functions.
    row.last().is_some_and(|text| text.contains(['\'', '"', '?']) || text.contains("rollup_"))
}

impl ExactBodies {
    /// Returns the objects of `listing` whose exact text is needed and not known.
    #[must_use]
    pub fn missing_bodies(&self, listing: &CatalogListing) -> Vec<MissingBody> {
        let [.., triggers, views, routines, _] = &listing.definitions;
        let mut missing = Vec::new();
        let mut add = |row: &TextRow, kind: &str, name_at: usize| {
            if let (Some(schema), Some(name)) = (row.first(), row.get(name_at))
                && may_be_inexact(row)
                && !self.0.contains_key(row)
            {
                let query =
                    format!("SHOW CREATE {kind} {}.{}", quote_name(schema), quote_name(name));
                missing.push(MissingBody { query, listed: row.clone(), is_view: kind == "VIEW" });
            }
        };

        triggers.iter().for_each(|row| add(row, "TRIGGER", 2));
        views.iter().for_each(|row| add(row, "VIEW", 1));
        for row in routines {
            if let Some(kind @ ("FUNCTION" | "PROCEDURE")) = row.get(2).map(String::as_str) {
                add(row, kind, 1);
            }
        }
        missing
    }

    /// Adds the `result` of an object's query. It is empty if the server has refused the query for good.
    pub fn add(&mut self, missing: MissingBody, result: &[TextRow]) {
        let row = result.first().map(Vec::as_slice).unwrap_or_default();
        let text = if missing.is_view {
            query_of_view(row)
        } else {
            row.get(2).zip(missing.listed.last()).and_then(|(it, listed)| body_of(it, listed))
        };
        self.0.insert(missing.listed, text.unwrap_or_default());
    }

    /// Puts the exact texts into `listing`, and forgets those that it no longer has. An unknown definition becomes empty,
    /// like that of a hidden object. A view also keeps its listed query.
    pub fn apply(&mut self, listing: &mut CatalogListing) {
        let mut known = std::mem::take(&mut self.0);
        let mut exact_text = |row: &TextRow| {
            if !may_be_inexact(row) {
                return row.last().cloned().unwrap_or_default();
            }
            let Some((listed, text)) = known.remove_entry(row) else { return String::new() };
            self.0.insert(listed, text.clone());
            text
        };

        let [.., triggers, views, routines, _] = &mut listing.definitions;
        for row in triggers.iter_mut().chain(routines) {
            let body = exact_text(row);
            row.pop();
            row.push(body);
        }
        for row in views {
            row.push(exact_text(row));
        }
    }
}

/// Returns the body in a `CREATE` statement. It ends the statement, and equals the `listed` one up to its first literal.
fn body_of(statement: &str, listed: &str) -> Option<String> {
    let start = listed.split(['\'', '"', '?']).next()?;
    let later_occurrences = listed.rmatches(start).count().saturating_sub(1);
    let (at, _) = statement.rmatch_indices(start).nth(later_occurrences)?;

    // The listed text is never longer than the exact one.
    let body = statement.get(at..)?;
    (body.len() >= listed.len()).then(|| body.to_owned())
}

/// Returns the query in a row of `SHOW CREATE VIEW`, unless its literals would mean something else in an ordinary session.
fn query_of_view(row: &[String]) -> Option<String> {
    let [_, statement, character_set, collation] = row else { return None };
    let is_converted = !character_set.starts_with("utf8") && !statement.is_ascii();
    let is_case_sensitive = collation.ends_with("_bin") || collation.ends_with("_cs");
    if is_converted || (is_case_sensitive && statement.contains('\'')) {
        return None;
    }

    let is_latin1 = false;
    let tokens = tokenize(statement.as_bytes(), ServerVersion::default(), is_latin1).ok()?;
    let start = tokens.find_keyword(0..tokens.len(), &["as"]) + 1;

    // The statement can end with `WITH CASCADED CHECK OPTION` or `WITH LOCAL CHECK OPTION`.
    let has_option = tokens.has_keywords(tokens.len().checked_sub(2)?, &["check", "option"]);
    let end = tokens.len().checked_sub(if has_option { 4 } else { 0 })?;
    Some(tokens.text(start..end).into_owned())
}
