//! Replaces the listed bodies of routines and triggers with their exact text.
//!
//! `information_schema` lists a body without the escapes of its literals, so that `'can''t'` becomes `'can't'`. Nobody can
//! tell from that where a literal ends. `SHOW CREATE` has the exact text, but needs one query for each object.

use std::collections::HashMap;

use super::{CatalogListing, TextRow};
use crate::quote_name;

/// The exact bodies of the previous listing, by the rows that listed them.
#[derive(Debug, Default)]
pub struct ExactBodies(HashMap<TextRow, String>);

impl ExactBodies {
    /// Returns each row of `listing` whose exact body is needed and not known, with the query for it.
    #[must_use]
    pub fn missing_bodies(&self, listing: &CatalogListing) -> Vec<(TextRow, String)> {
        let [.., triggers, _, routines, _] = &listing.definitions;

        let mut missing = Vec::new();
        for row in triggers.iter().chain(routines) {
            let (kind, schema, name, body) = match row.as_slice() {
                [schema, _, name, _, body] => ("TRIGGER", schema, name, body),
                [schema, name, kind, body] if matches!(kind.as_str(), "FUNCTION" | "PROCEDURE") => {
                    (kind.as_str(), schema, name, body)
                }
                _ => continue,
            };
            if body.contains(['\'', '"']) && !self.0.contains_key(row) {
                let query =
                    format!("SHOW CREATE {kind} {}.{}", quote_name(schema), quote_name(name));
                missing.push((row.clone(), query));
            }
        }
        missing
    }

    /// Adds the `result` of the query that [`Self::missing_bodies`] has returned with `listed`.
    pub fn add(&mut self, listed: TextRow, result: &[TextRow]) {
        let Some(listed_body) = listed.last() else { return };
        let statement = result.first().and_then(|row| row.get(2)).map_or("", String::as_str);

        // The body ends the statement, and is the same in both texts up to its first literal.
        let start = listed_body.split(['\'', '"']).next().unwrap_or_default();
        let later_occurrences = listed_body.rmatches(start).count().saturating_sub(1);
        let found = statement.rmatch_indices(start).nth(later_occurrences);
        let body = found.and_then(|(at, _)| statement.get(at..)).unwrap_or(listed_body).to_owned();
        self.0.insert(listed, body);
    }

    /// Puts the exact bodies into `listing`, and forgets those that it no longer has.
    pub fn apply(&mut self, listing: &mut CatalogListing) {
        let mut known = std::mem::take(&mut self.0);
        let [.., triggers, _, routines, _] = &mut listing.definitions;

        for row in triggers.iter_mut().chain(routines) {
            if let Some((listed, body)) = known.remove_entry(row) {
                row.pop();
                row.push(body.clone());
                self.0.insert(listed, body);
            }
        }
    }
}
