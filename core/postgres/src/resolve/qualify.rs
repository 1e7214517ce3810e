//! Adds the schema to every unqualified relation name, and to ambiguous function names (E9).
//!
//! A statement is decided with the current meaning of its names, but PostgreSQL resolves them again
//! when it runs. In between, stored code may change the search path without the edge noticing, and
//! another session may create a relation in an earlier schema. A qualified name resolves to the object
//! that was decided on, or fails.

use std::collections::BTreeSet;
use std::ops::Range;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::OpaqueReason;

use crate::analyzer::state::{PendingQualifiers, SchemaQualifiers};
use crate::analyzer::{ClauseContext, FactCollector, NameResolver, ScriptEffects};
use crate::mask_sql::mask::quote_ident;
use crate::names::search_path::ResolvedRelation;
use crate::syntax_tree::nodes::is_relation_kind;
use crate::syntax_tree::parse;

/// Returns `text` with the schema qualifiers inserted.
pub(crate) fn insert_qualifiers(text: &str, places: &SchemaQualifiers) -> String {
    let mut out = String::with_capacity(text.len() + 16 * places.len());
    let mut from = 0;
    for (at, schema) in places {
        let Some(before) = text.get(from..*at) else { continue };
        out.push_str(before);
        out.push_str(&quote_ident(schema));
        out.push('.');
        from = *at;
    }
    out.push_str(text.get(from..).unwrap_or_default());
    out
}

/// Returns the byte ranges of the tokens of `text`, without comments.
fn token_ranges(text: &str) -> Vec<Range<usize>> {
    let all = pg_query::scan_tokens(text).unwrap_or_default().into_iter();
    all.filter(|it| !matches!(it.token(), pb::Token::SqlComment | pb::Token::CComment))
        .filter_map(|it| Some(usize::try_from(it.start).ok()?..usize::try_from(it.end).ok()?))
        .collect()
}

/// Maps an error position in `sent` back to `text`. Both count characters from 1. `sent` must have
/// the tokens of `text`, with qualifiers added.
#[must_use]
pub fn original_error_position(text: &str, sent: &str, position: usize) -> Option<usize> {
    let char_index = position.checked_sub(1)?;
    let (error_byte, _) = sent.char_indices().nth(char_index)?;
    let tokens = token_ranges(text);
    let sent_tokens = token_ranges(sent);

    // Walk both token lists in step, up to the token that has the error.
    let mut sent_index = 0;
    for (index, token) in tokens.iter().enumerate() {
        // Skip a qualifier and its dot, unless the client wrote them.
        let sent_qualifier = qualifier_at(sent, &sent_tokens, sent_index);
        if sent_qualifier.is_some() && sent_qualifier != qualifier_at(text, &tokens, index) {
            sent_index += 2;
        }

        let sent_token = sent_tokens.get(sent_index)?;
        if error_byte < sent_token.end {
            // If the token was respelled with another length, the error maps to its start.
            let mut original_byte = token.start;
            if sent_token.len() == token.len() {
                original_byte += error_byte.saturating_sub(sent_token.start);
            }
            let before_error = text.get(..original_byte)?;
            return Some(before_error.chars().count() + 1);
        }
        sent_index += 1;
    }
    None
}

/// Returns the text of token number `index` if a dot follows it.
fn qualifier_at<'t>(text: &'t str, tokens: &[Range<usize>], index: usize) -> Option<&'t str> {
    let precedes_dot = nth_token_text(text, tokens, index + 1) == Some(".");
    if precedes_dot { nth_token_text(text, tokens, index) } else { None }
}

/// Returns the byte offsets of the relation names in the DROP or COMMENT that `tokens` start with.
fn drop_or_comment_name_offsets(text: &str, tokens: &[Range<usize>]) -> Vec<usize> {
    let is = |at: usize, known: &str| {
        let word = tokens.get(at).and_then(|it| text.get(it.clone()));
        word.is_some_and(|word| word.eq_ignore_ascii_case(known))
    };
    let end = (0..tokens.len()).find(|at| is(*at, ";")).unwrap_or(tokens.len());
    // DROP or COMMENT ON, then [MATERIALIZED | FOREIGN] TABLE [IF EXISTS] a, b
    let kind = if is(0, "comment") { 2 } else { 1 };
    let kind = kind + usize::from(is(kind, "materialized") || is(kind, "foreign"));
    let kind = kind + usize::from(is(kind + 1, "concurrently"));
    let first = kind + if is(kind + 1, "if") && is(kind + 2, "exists") { 3 } else { 1 };
    // Or: TRIGGER name ON a
    let first =
        (first..end).find(|at| is(*at, "on") && !is(at - 1, ".")).map_or(first, |at| at + 1);
    let names = (first..end).filter(|at| *at == first || is(at - 1, ","));
    names.filter_map(|at| tokens.get(at)).map(|token| token.start).collect()
}

/// Returns true if the current statement is the client's own SQL, and its names resolve as the
/// analysis assumes. If they may not, the statement is opaque.
fn can_qualify(
    resolver: &NameResolver<'_>,
    script: &ScriptEffects,
    clause: &ClauseContext,
) -> bool {
    !resolver.is_inside_view() && !clause.in_body && !script.names_changed
}

/// Returns true if a name that cannot be qualified may resolve in any schema, because stored code may have
/// changed the search path.
pub(crate) fn path_may_have_changed(resolver: &NameResolver<'_>) -> bool {
    resolver.catalog.may_set_search_path_unnoticed() && !resolver.names.hints.has_own_path
}

/// Records that the name at `location` is in `schema`, unless that is empty.
pub(crate) fn add_qualifier(
    resolver: &mut NameResolver<'_>,
    location: i32,
    schema: &str,
    script: &ScriptEffects,
    clause: &ClauseContext,
) {
    if let Ok(location) = usize::try_from(location)
        && !schema.is_empty()
        && can_qualify(resolver, script, clause)
    {
        resolver.qualifiers.names.insert(location, schema.to_owned());
    }
}

/// Marks the statement as opaque if `schema` is a numbered temporary schema, or looks like one. The
/// analysis takes every such name for the session's own, but the server may find another or none.
pub(crate) fn refuse_numbered_temp_schema(collector: &mut FactCollector, schema: &str) {
    if schema.starts_with("pg_temp") && schema != "pg_temp" {
        let why = format!("{schema} may not be this session's temporary schema; write pg_temp");
        collector.mark_opaque(OpaqueReason::Session(why));
    }
}

/// Returns true if a relation of any schema has this name, also a temporary one.
pub(crate) fn is_relation_name_in_use(resolver: &NameResolver<'_>, name: &str) -> bool {
    resolver.catalog.relations().iter().any(|it| it.name == name)
        || resolver.names.temp_relations.iter().any(|it| it == name)
}

/// Chooses the schema to insert before an unqualified relation name in DROP or COMMENT, so that the
/// server cannot resolve the name to another relation than the one that was authorized.
///
/// `object` is number `index` in the statement's list. The schema is recorded for the rewrite and
/// returned. Returns `None` if the object has no unqualified relation name, or cannot be qualified.
pub(crate) fn qualify_drop_or_comment_target(
    resolver: &mut NameResolver<'_>,
    index: usize,
    kind: pb::ObjectType,
    object: Option<&Node>,
    script: &ScriptEffects,
    collector: &mut FactCollector,
    clause: &ClauseContext,
) -> Option<String> {
    let name = unqualified_relation_of(object?, kind)?;
    let resolved = resolver.names.resolve_relation_name(resolver.catalog, "", name);

    // The only indexes that Writ knows are the session's temporary ones, so the schema of any other
    // index is unknown.
    if kind == pb::ObjectType::ObjectIndex && resolved != ResolvedRelation::Temporary {
        return None;
    }

    // The name may resolve to nothing now, but exist in a schema outside the search path. A change
    // of the path could then expose that relation. Qualifying the name with a schema in which it
    // was not found keeps it unresolved.
    let is_outside_path =
        resolved == ResolvedRelation::Unknown && is_relation_name_in_use(resolver, name);
    let schema = if is_outside_path {
        match resolver.names.creation_schema() {
            "" => "pg_temp".to_owned(),
            creation_schema => creation_schema.to_owned(),
        }
    } else {
        resolved_schema(name, resolved, script)?
    };

    if !can_qualify(resolver, script, clause) {
        return None;
    }
    // These names have no location in the parse tree, so they are identified by statement and
    // index.
    let statement_number = collector.facts.statements;
    resolver.qualifiers.by_list_index.insert((statement_number, index), schema.clone());
    Some(schema)
}

/// Returns the name of the relation or index that `object` is or belongs to, if it has no schema.
fn unqualified_relation_of(object: &Node, kind: pb::ObjectType) -> Option<&str> {
    use pb::ObjectType as T;
    let Some(NodeEnum::List(list)) = &object.node else { return None };
    let is_part_of_relation = matches!(
        kind,
        T::ObjectColumn
            | T::ObjectTabconstraint
            | T::ObjectTrigger
            | T::ObjectPolicy
            | T::ObjectRule
    );

    let name = match list.items.as_slice() {
        [name] if is_relation_kind(kind) || kind == T::ObjectIndex => name,
        [name, _part] if is_part_of_relation => name,
        _ => return None,
    };
    Some(parse::as_string(name).unwrap_or_default())
}

/// Protects a call of the unqualified function `name` against a change of `search_path` between
/// analysis and execution, which could make it reach a namesake in another schema.
///
/// If there is such a namesake, the rewrite is told to insert the schema at `location`. Where that
/// is impossible, returns the oids of the namesakes, which the caller must treat as called too.
/// Otherwise, or in a view or a body with a known search path, returns an empty list.
pub(crate) fn qualify_function(
    resolver: &mut NameResolver<'_>,
    name: &str,
    location: i32,
    script: &ScriptEffects,
    clause: &ClauseContext,
) -> Vec<u32> {
    let catalog = resolver.catalog;
    let is_on_path = |schema: &str| resolver.names.effective_path().any(|entry| entry == schema);

    let mut outside_path: Vec<u32> = Vec::new();
    for function in catalog.functions_named(name) {
        // PostgreSQL never looks for a function in a temporary schema.
        if !is_on_path(&function.schema) && !function.schema.starts_with("pg_temp") {
            outside_path.push(function.oid);
        }
    }
    if outside_path.is_empty() {
        return Vec::new();
    }

    // A view's names were resolved when it was created. A function body cannot be rewritten, but
    // needs no qualifier as long as its search path is known.
    let has_known_path = clause.in_body && !path_may_have_changed(resolver);
    if resolver.is_inside_view() || has_known_path {
        return Vec::new();
    }

    // No single qualifier is right if the overloads are in several schemas of the path.
    let mut schemas_on_path: BTreeSet<&str> = BTreeSet::new();
    for function in catalog.functions_named(name) {
        if is_on_path(&function.schema) {
            schemas_on_path.insert(function.schema.as_str());
        }
    }
    if schemas_on_path.len() > 1 || !can_qualify(resolver, script, clause) {
        return outside_path;
    }

    // A name that the catalog does not list on the path is a built-in, or it does not exist.
    let schema = schemas_on_path.first().copied().unwrap_or("pg_catalog");
    add_qualifier(resolver, location, schema, script, clause);
    Vec::new()
}

/// Returns the schema that an unqualified name resolved to. Returns `None` if it is unknown, or if
/// the statement gives the name to a new relation.
fn resolved_schema(
    name: &str,
    found: ResolvedRelation<'_>,
    script: &ScriptEffects,
) -> Option<String> {
    match (found, script.new_relation_schema(name)) {
        (ResolvedRelation::Unknown, new) => new.map(str::to_owned),
        (_, Some(_)) => None,
        (ResolvedRelation::Temporary, None) => Some("pg_temp".to_owned()),
        (ResolvedRelation::Relation(found), None) => Some(found.schema.clone()),
        (ResolvedRelation::System(schema), None) => Some(schema.to_owned()),
    }
}

impl NameResolver<'_> {
    /// Ties an unqualified relation name to the schema that it `resolved` to, by recording a
    /// qualifier for the rewrite to insert. The server resolves the name again at execution, and
    /// could otherwise find another relation than the one that was authorized.
    ///
    /// Also counts the references to temporary relations.
    pub(crate) fn qualify_relation(
        &mut self,
        relation: &pb::RangeVar,
        resolved: ResolvedRelation<'_>,
        script: &ScriptEffects,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) {
        // The names in a view were resolved when it was created.
        if self.is_inside_view() {
            return;
        }

        // A name that has a schema needs no qualifier. But a numbered temporary schema, such as
        // `pg_temp_3`, may not be this session's, so the analysis cannot rely on it.
        let written_schema = &relation.schemaname;
        if !written_schema.is_empty() {
            if !self.names.search_path.contains(written_schema) {
                refuse_numbered_temp_schema(collector, written_schema);
            }
            if written_schema.starts_with("pg_temp") {
                self.qualifiers.temporary_uses += 1;
            }
            return;
        }

        let name = &relation.relname;
        let Some(schema) = resolved_schema(name, resolved, script) else { return };
        let is_temporary = schema.starts_with("pg_temp");
        if is_temporary {
            self.qualifiers.temporary_uses += 1;
        }
        if !clause.in_body {
            return add_qualifier(self, relation.location, &schema, script, clause);
        }

        // A stored function body cannot be rewritten. If another relation has the same name and
        // could take this one's place, the name is reported as unreliable (stale) instead.
        let own_count = usize::from(matches!(resolved, ResolvedRelation::Relation(_)));
        let has_namesake = self.catalog.relations_named(name).count() > own_count;
        if !has_namesake {
            return;
        }
        let may_resolve_elsewhere = is_temporary
            || !self.names.is_safe_from_shadowing(&schema)
            || path_may_have_changed(self);
        if may_resolve_elsewhere {
            collector.record_stale_name(name);
        }
    }
}

impl PendingQualifiers {
    /// Returns the schema qualifiers to insert into `text`, keyed by the byte offset of the name
    /// that each precedes. Fails if the offset of a name cannot be determined.
    ///
    /// They come from three collections. `names` already has offsets. `by_list_index` identifies
    /// the names in DROP and COMMENT by statement number and list position. `in_blocks` has offsets
    /// relative to the body of a DO block.
    pub(crate) fn into_offsets(
        self,
        text: &str,
        tree: &pb::ParseResult,
    ) -> Result<SchemaQualifiers, OpaqueReason> {
        let unplaced = |what: &str| OpaqueReason::UnknownNode(what.to_owned());
        let mut qualifiers = self.names;

        // The names in DROP and COMMENT have no locations, so they are found among the tokens. The
        // entries are sorted by statement, so each statement is scanned once.
        let tokens = if self.by_list_index.is_empty() { Vec::new() } else { token_ranges(text) };
        // Statement numbers start at 1, so 0 means that none has been scanned yet.
        let mut scanned_statement = 0;
        let mut name_offsets = Vec::new();
        for ((statement, name_index), schema) in self.by_list_index {
            if statement != scanned_statement {
                let start = Self::statement_start(tree, statement).unwrap_or(0);
                let first_token = tokens.partition_point(|token| token.start < start);
                let statement_tokens = tokens.get(first_token..).unwrap_or_default();
                name_offsets = drop_or_comment_name_offsets(text, statement_tokens);
                scanned_statement = statement;
            }
            let Some(&offset) = name_offsets.get(name_index) else {
                return Err(unplaced("this list of names"));
            };
            qualifiers.insert(offset, schema);
        }

        // A DO body is a string constant. Offsets in its value match those in `text` only between
        // dollar quotes, which have no escapes. A `$` in the inserted schema could end those
        // quotes.
        for ((constant_start, offset), schema) in self.in_blocks {
            let body_start = match Self::dollar_quoted_body_start(text, constant_start) {
                Some(body_start) if !schema.contains('$') => body_start,
                _ => return Err(unplaced("an unqualified name in a DO block without $$")),
            };
            qualifiers.insert(body_start + offset, schema);
        }

        Ok(qualifiers)
    }

    /// Returns the offset after the `$tag$` that opens the string constant at `constant_start`, or
    /// `None` if that constant is not in dollar quotes.
    fn dollar_quoted_body_start(text: &str, constant_start: usize) -> Option<usize> {
        let tag_length = text.get(constant_start..)?.strip_prefix('$')?.find('$')?;
        Some(constant_start + tag_length + "$$".len())
    }

    /// Returns the byte offset of the statement with this `number`, which starts at 1.
    fn statement_start(tree: &pb::ParseResult, number: u32) -> Option<usize> {
        let index = usize::try_from(number).ok()? - 1;
        usize::try_from(tree.stmts.get(index)?.stmt_location).ok()
    }
}

/// Returns the text of token number `index`.
fn nth_token_text<'t>(text: &'t str, tokens: &[Range<usize>], index: usize) -> Option<&'t str> {
    let range = tokens.get(index)?;
    text.get(range.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_positions_map_back_to_the_unqualified_sql() {
        let text = r"SELECT 'é', 'a\', m.nothing FROM mine m, app.other, third WHERE nowhere = 1";
        let places =
            ["mine", "third"].map(|name| (text.find(name).expect("there"), "pg_temp".into()));
        let sent = crate::convert_to_escape_strings(&insert_qualifiers(text, &places.into()))
            .expect("changed");
        let at =
            |text: &str, word: &str| text[..text.find(word).expect("there")].chars().count() + 1;
        let before = |word| original_error_position(text, &sent, at(&sent, word));
        for word in ["nothing", "mine", "app", "other", "third", "nowhere"] {
            assert_eq!(before(word), Some(at(text, word)), "{word}");
        }
        assert_eq!(before("\"pg_temp\""), Some(at(text, "mine")));
    }

    #[test]
    fn relation_names_are_located_in_drop_and_comment() {
        for (text, names) in [
            ("DROP TABLE a", "a"),
            ("drop table if exists a, /* , */ \"B\"\"c\" CASCADE; SELECT 2, 3", "a|\"B\"\"c\""),
            ("DROP MATERIALIZED VIEW IF EXISTS a,b", "a|b"),
            ("DROP INDEX CONCURRENTLY IF EXISTS a", "a"),
            ("DROP TABLE s.on, a", "s.on|a"),
            ("DROP TRIGGER IF EXISTS audit ON a CASCADE", "a"),
            ("COMMENT ON FOREIGN TABLE a IS 'on, b'", "a"),
            ("COMMENT ON COLUMN a.b IS NULL", "a.b"),
            ("COMMENT ON CONSTRAINT c ON a IS NULL", "a"),
        ] {
            let found: Vec<&str> = drop_or_comment_name_offsets(text, &token_ranges(text))
                .into_iter()
                .map(|at| text[at..].split([',', ' ', ';']).next().expect("a word"))
                .collect();
            assert_eq!(found.join("|"), names);
        }
    }
}
