//! Adds schema qualifiers to relation names that could resolve differently at execution time.
//!
//! A statement is decided with the current meaning of its names, but PostgreSQL resolves them again
//! when it runs. In between, another session may create a missing schema of the search path, create
//! a view in an earlier schema, or drop a type and with it a temporary table. A qualified name
//! resolves to the relation that was decided on, or fails (E2, C4).
//!
//! With the role's default search path, `concurrent_ddl` prevents unnoticed shadowing, and the SQL
//! is left unchanged.

use std::collections::BTreeMap;

use pg_query::protobuf as pb;

use crate::analyzer::Analyzer;
use crate::masking::mask::quoted;
use crate::resolve::search_path::ResolvedRelation;

/// The schemas to insert, by the byte offset of the name that each qualifies.
pub(crate) type SchemaQualifiers = BTreeMap<usize, String>;

/// The schema qualifiers that the analyser has found to be needed.
#[derive(Debug, Default)]
pub(crate) struct PendingQualifiers {
    names: SchemaQualifiers,
    /// The qualifiers for DROP, whose names have no locations. The key is the 1-based statement
    /// number and the index of the name.
    dropped: BTreeMap<(u32, usize), String>,
}

impl PendingQualifiers {
    /// Returns all qualifiers by their byte offsets in `text`.
    pub(crate) fn places(self, text: &str, tree: &pb::ParseResult) -> SchemaQualifiers {
        let mut places = self.names;
        for ((statement, name), schema) in self.dropped {
            let raw =
                usize::try_from(statement).ok().and_then(|n| tree.stmts.get(n.checked_sub(1)?));
            let start = raw.and_then(|raw| usize::try_from(raw.stmt_location).ok());
            let at = start.and_then(|start| dropped_names(text, start).get(name).copied());
            places.extend(at.map(|at| (at, schema)));
        }
        places
    }
}

/// SQL with schema qualifiers inserted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QualifiedSql {
    /// The qualified SQL.
    pub text: String,
    /// The offset and length of each insertion, in characters of `text`.
    put_in: Vec<(usize, usize)>,
}

impl QualifiedSql {
    pub(crate) fn new(text: &str, places: &SchemaQualifiers) -> Self {
        let (mut put_in, mut from, mut at) = (Vec::new(), 0, 0);
        for (place, schema) in places {
            at += text.get(from..*place).map_or(0, |before| before.chars().count());
            let length = quoted(schema).chars().count() + 1;
            put_in.push((at, length));
            (from, at) = (*place, at + length);
        }
        Self { text: written(text, places), put_in }
    }

    /// Wraps replacement SQL for a statement that cannot fail, so that no error positions need
    /// mapping.
    #[must_use]
    pub fn instead(text: String) -> Self {
        Self { text, put_in: Vec::new() }
    }

    /// Maps an error position from PostgreSQL back to the original SQL. Both positions count
    /// characters from 1.
    #[must_use]
    pub fn position_before(&self, position: usize) -> usize {
        let earlier = self.put_in.iter().take_while(|(start, _)| *start < position);
        let moved: usize = earlier.map(|(start, length)| (*length).min(position - start - 1)).sum();
        position - moved
    }
}

/// Returns `text` with the schema qualifiers inserted.
pub(crate) fn written(text: &str, places: &SchemaQualifiers) -> String {
    let mut out = String::with_capacity(text.len() + 16 * places.len());
    let mut from = 0;
    for (at, schema) in places {
        let Some(before) = text.get(from..*at) else { continue };
        out.push_str(before);
        out.push_str(&quoted(schema));
        out.push('.');
        from = *at;
    }
    out.push_str(text.get(from..).unwrap_or_default());
    out
}

/// Returns the byte offsets of the names in the DROP statement at offset `start`.
fn dropped_names(text: &str, start: usize) -> Vec<usize> {
    let rest = text.get(start..).unwrap_or_default();
    let Ok(scanned) = pg_query::scan(rest) else { return Vec::new() };
    let words: Vec<(usize, &str)> = scanned
        .tokens
        .iter()
        .filter(|t| !matches!(t.token(), pb::Token::SqlComment | pb::Token::CComment))
        .filter_map(|t| {
            let (from, to) = (usize::try_from(t.start).ok()?, usize::try_from(t.end).ok()?);
            Some((start + from, rest.get(from..to)?))
        })
        .collect();
    let is = |at: usize, known: &str| {
        words.get(at).is_some_and(|(_, word)| word.eq_ignore_ascii_case(known))
    };
    // DROP [MATERIALIZED | FOREIGN] TABLE [IF EXISTS] a, b
    let kind = 1 + usize::from(is(1, "materialized") || is(1, "foreign"));
    let first = kind + if is(kind + 1, "if") && is(kind + 2, "exists") { 3 } else { 1 };
    let names = words.iter().enumerate().skip(first).take_while(|(_, (_, word))| *word != ";");
    names.filter(|(at, _)| *at == first || is(at - 1, ",")).map(|(_, (place, _))| *place).collect()
}

impl Analyzer<'_> {
    /// Records the schema that an unqualified name resolved to, if it needs a qualifier.
    pub(crate) fn settle_name(&mut self, relation: &pb::RangeVar, found: ResolvedRelation<'_>) {
        if !relation.schemaname.is_empty() || self.in_view() {
            return;
        }
        let schema = self.unsure_schema(&relation.relname, found);
        if self.in_body {
            // A function body cannot be rewritten, so an ambiguous name in it is unknown.
            let count = self.catalog.base().relations_named(&relation.relname).take(2).count();
            let others = count > usize::from(matches!(found, ResolvedRelation::Relation(_)));
            if schema.is_some() && others {
                self.meaning_changed(&relation.relname);
            }
            return;
        }
        if let (Some(schema), Ok(at)) = (schema, usize::try_from(relation.location)) {
            self.qualified.names.insert(at, schema);
        }
    }

    /// Like `settle_name`, for name number `at` of a DROP statement.
    pub(crate) fn settle_dropped(&mut self, at: usize, name: &str, found: ResolvedRelation<'_>) {
        if let Some(schema) = self.unsure_schema(name, found) {
            self.qualified.dropped.insert((self.facts.statements, at), schema);
        }
    }

    /// Returns the schema that a name resolved to, if it could resolve differently later.
    fn unsure_schema(&self, name: &str, found: ResolvedRelation<'_>) -> Option<String> {
        let made;
        let schema = match found {
            ResolvedRelation::Temporary => return Some("pg_temp".to_owned()),
            ResolvedRelation::Relation(found) => &found.schema,
            ResolvedRelation::System(schema) => schema,
            ResolvedRelation::Unknown => {
                made = self.made_schema(name)?;
                &made
            }
        };
        (!self.names.is_first(schema)).then(|| schema.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_those_of_the_text_as_it_was() {
        let text = "SELECT 'é', nothing FROM mine, other WHERE nowhere = 1";
        let places =
            ["mine", "other"].map(|name| (text.find(name).expect("there"), "pg_temp".into()));
        let qualified = QualifiedSql::new(text, &places.into());
        let at =
            |text: &str, word: &str| text[..text.find(word).expect("there")].chars().count() + 1;
        for word in ["nothing", "mine", "other", "nowhere"] {
            let sent = at(&qualified.text, word);
            assert_eq!(qualified.position_before(sent), at(text, word), "{word}");
        }
        let schema = at(&qualified.text, "\"pg_temp\"");
        assert_eq!(qualified.position_before(schema), at(text, "mine"));
    }

    #[test]
    fn the_names_of_a_drop_are_found() {
        for (text, names) in [
            ("DROP TABLE a", "a"),
            (
                "SELECT 1; drop table if exists a, /* , */ \"B\"\"c\" CASCADE; SELECT 2, 3",
                "a|\"B\"\"c\"",
            ),
            ("DROP MATERIALIZED VIEW IF EXISTS a,b", "a|b"),
        ] {
            let start = text.to_lowercase().find("drop").expect("a drop");
            let found: Vec<&str> = dropped_names(text, start)
                .into_iter()
                .map(|at| text[at..].split([',', ' ', ';']).next().expect("a word"))
                .collect();
            assert_eq!(found.join("|"), names);
        }
    }
}
