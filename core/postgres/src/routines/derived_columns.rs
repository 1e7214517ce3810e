//! Finds columns that are derived from other columns: generated columns, defaults that read tables,
//! columns that triggers fill, and materialized views. A derived column is sensitive if its source
//! is.
//!
//! The effect of a trigger cannot be known exactly, so these rules apply to PL/pgSQL trigger
//! functions:
//!
//! - An assigned column derives from every column that the assignment names. If the assignment uses
//!   a declared variable, it derives from every column that the whole function names.
//! - A column counts as named if its name is a word of the body, and its relation is the trigger's
//!   own or is named too.
//! - A whole row (`NEW` or `OLD` without a column) names all of its columns.
//!
//! For triggers in other languages, only the classification of the stored values applies. For
//! writes to other tables, see `audit_triggers`.

use std::collections::BTreeSet;

use writ_model::implicit_code::{HookEvent, RelationHook};
use writ_model::lineage::{Derivation, DerivedColumn, SourceColumn, generated_columns};
use writ_model::{Catalog, Relation, RelationKind};

use crate::analyzer::{Analyzer, CodeTracker, NameResolver, ScriptEffects};
use crate::lineage::{self, ViewExpansion};
use crate::names::search_path::NameContext;
use crate::routines::audit_triggers::{FunctionWriteCache, StoredColumns, TriggerBodyScan};
use crate::syntax_tree::parse;

/// Returns every pair of derived column and source column in the catalog, sorted.
#[must_use]
pub fn derived_columns(catalog: &Catalog) -> Vec<DerivedColumn> {
    // E3: a definition that does not fit the caller's stack must not go unread.
    parse::on_large_stack(|| collect_derived_columns(catalog))
        .unwrap_or_else(|_| collect_derived_columns(catalog))
}

/// Finds every pair of derived column and source column, on the current stack.
fn collect_derived_columns(catalog: &Catalog) -> Vec<DerivedColumn> {
    // The catalog lists the columns that a generated column reads directly.
    let implicit_code = catalog.implicit_code();
    let mut derived = generated_columns(implicit_code);

    // The functions of defaults, generated columns and triggers can read further columns.
    let names = NameContext::default();
    let mut walk = Analyzer::new(catalog, &names, None);
    let Analyzer { code, resolver, script, .. } = &mut walk;
    for hook in &implicit_code.hooks {
        match hook.event {
            HookEvent::Default | HookEvent::Generated | HookEvent::Virtual => {
                add_column_default_sources(code, hook, &mut derived, resolver, script);
            }
            HookEvent::Trigger => add_trigger_sources(catalog, hook, &mut derived),
            _ => {}
        }
    }

    for relation in catalog.relations() {
        if relation.kind == RelationKind::MaterializedView {
            add_matview_sources(catalog, relation, &mut derived);
        }
    }

    derived.into_iter().collect()
}

/// Adds the columns that a default's function reads.
fn add_column_default_sources(
    code: &mut CodeTracker,
    hook: &RelationHook,
    found: &mut BTreeSet<DerivedColumn>,
    resolver: &mut NameResolver<'_>,
    script: &ScriptEffects,
) {
    let column = SourceColumn { relation: hook.relation, column: hook.column };
    let Some(body) = code.function_facts_if_read_only(hook.function, resolver, script) else {
        return;
    };
    for read in &body.reads {
        let Some(relation) = resolver.catalog.relation_by_oid(read.oid) else { continue };
        for from in relation.columns.iter().filter(|c| read.columns.contains(&c.name)) {
            let from = SourceColumn { relation: relation.oid, column: from.number };
            found.insert(DerivedColumn { column, from });
        }
    }
}

/// Adds the source columns of a materialized view.
fn add_matview_sources(catalog: &Catalog, view: &Relation, found: &mut BTreeSet<DerivedColumn>) {
    let Some(definition) = &view.definition else { return };
    let Some((columns, _)) =
        lineage::trace_view_definition(definition, catalog, ViewExpansion::Views)
    else {
        return;
    };
    for (column, made) in view.columns.iter().zip(columns) {
        let column = SourceColumn { relation: view.oid, column: column.number };
        if made.value.derivation != Derivation::Constant {
            found.extend(
                made.value.sources.iter().map(|from| DerivedColumn { column, from: *from }),
            );
        }
    }
}

/// Adds to `derived` the columns that the trigger `hook` fills, each paired with the columns that
/// its value may come from. A column that is filled from sensitive data is sensitive too.
///
/// The function body is not parsed. A column counts as a source if its name occurs as a word.
fn add_trigger_sources(
    catalog: &Catalog,
    hook: &RelationHook,
    derived: &mut BTreeSet<DerivedColumn>,
) {
    let Some(relation) = catalog.relation_by_oid(hook.relation) else { return };
    let Some(function) = catalog.function_by_oid(hook.function) else { return };

    // This built-in trigger names its target and its sources in its arguments.
    if function.name.starts_with("tsvector_update_trigger") {
        add_tsvector_trigger_sources(relation, &hook.arguments, derived);
        return;
    }

    // Of the other triggers, only those in PL/pgSQL can be read.
    if function.language != "plpgsql" {
        return;
    }
    let Some(body) = catalog.function_body(hook.function) else { return };
    let Some(text) = body.body.as_deref() else { return };
    let tokens = tokenize(text);

    // `sources_of` maps the tokens of an assigned value to the columns that they name. Variables
    // are not followed, so a value that uses one may come from any column that the body names.
    let variables = declare_section_words(&tokens);
    let columns_in_body = mentioned_columns(catalog, relation, &tokens, &tokens);
    let sources_of = |value: &[String]| {
        if uses_variables(&variables, value) {
            columns_in_body.clone()
        } else {
            mentioned_columns(catalog, relation, value, value)
        }
    };

    // A trigger can store values in other tables, and in the new row of its own.
    let arguments = hook.arguments.as_slice();
    let cache = &FunctionWriteCache::default();
    let scan =
        TriggerBodyScan { catalog, trigger_table: relation, arguments, tokens: &tokens, cache };
    add_other_table_sources(&scan, sources_of, derived);
    add_new_row_sources(relation, &tokens, sources_of, derived);
}

/// Adds the columns that a trigger writes in other tables. `sources_of` returns the columns that a
/// value derives from.
fn add_other_table_sources(
    scan: &TriggerBodyScan<'_, '_>,
    sources_of: impl Fn(&[String]) -> BTreeSet<SourceColumn>,
    derived: &mut BTreeSet<DerivedColumn>,
) {
    let table = scan.trigger_table;
    for StoredColumns { columns, source_tokens, by_name, from_clause } in scan.written_columns() {
        // Keep only the trigger's own table: another named relation may be the audit table itself.
        let mut sources = sources_of(source_tokens);
        sources.retain(|from| from.relation == table.oid);

        // The FROM clause of an INSERT … SELECT says which other tables a value comes from.
        if !from_clause.is_empty() {
            sources.extend(mentioned_columns(scan.catalog, table, source_tokens, from_clause));
        }

        for &column in columns.iter().filter(|column| column.relation != table.oid) {
            // In a copy of a whole row, a column with a namesake derives only from that.
            let namesake =
                if by_name { same_named_column(scan.catalog, column, table) } else { None };
            for &from in &sources {
                if from != column && namesake.is_none_or(|namesake| from == namesake) {
                    derived.insert(DerivedColumn { column, from });
                }
            }
        }
    }
}

/// Adds the columns of NEW that the `body` of a trigger on `table` assigns. `sources_of` returns
/// the columns that a value derives from.
fn add_new_row_sources(
    table: &Relation,
    body: &[String],
    sources_of: impl Fn(&[String]) -> BTreeSet<SourceColumn>,
    derived: &mut BTreeSet<DerivedColumn>,
) {
    for TriggerAssignment { target, tokens: value } in assignments_to_new(body) {
        let sources = sources_of(value);
        for assigned in &table.columns {
            // An assignment without a target column assigns the whole row.
            if target.is_some_and(|name| name != assigned.name.to_lowercase()) {
                continue;
            }
            let column = SourceColumn { relation: table.oid, column: assigned.number };
            for &from in sources.iter().filter(|from| **from != column) {
                derived.insert(DerivedColumn { column, from });
            }
        }
    }
}

/// Returns the column of `own` that has the same name as `column`.
fn same_named_column(
    catalog: &Catalog,
    column: SourceColumn,
    own: &Relation,
) -> Option<SourceColumn> {
    let relation = catalog.relation_by_oid(column.relation)?;
    let name = &relation.columns.iter().find(|c| c.number == column.column)?.name;
    Some(SourceColumn { relation: own.oid, column: own.column(name)?.number })
}

/// Returns the columns that `tokens` name. They may belong to the trigger's table, or to a relation
/// that `context_tokens` name.
fn mentioned_columns(
    catalog: &Catalog,
    trigger_table: &Relation,
    tokens: &[String],
    context_tokens: &[String],
) -> BTreeSet<SourceColumn> {
    let words: BTreeSet<&str> = tokens.iter().map(String::as_str).collect();
    let context_words: BTreeSet<&str> = context_tokens.iter().map(String::as_str).collect();
    let has_whole_row = uses_whole_row(tokens);

    let mut mentioned = BTreeSet::new();
    for relation in catalog.relations().iter().filter(|relation| !relation.is_system()) {
        let is_trigger_table = relation.oid == trigger_table.oid;
        let is_named = context_words.contains(relation.name.to_lowercase().as_str());
        if !is_trigger_table && !is_named {
            continue;
        }

        // NEW or OLD as a whole row stands for all columns of the trigger's table.
        let uses_all_columns = is_trigger_table && has_whole_row;
        for column in &relation.columns {
            if uses_all_columns || words.contains(column.name.to_lowercase().as_str()) {
                mentioned.insert(SourceColumn { relation: relation.oid, column: column.number });
            }
        }
    }

    mentioned
}

/// Returns true if NEW or OLD is used as a whole row, other than in `RETURN NEW`.
fn uses_whole_row(tokens: &[String]) -> bool {
    tokens.iter().enumerate().any(|(at, token)| {
        let is_row = matches!(token.as_str(), "new" | "old");
        let next = tokens.get(at + 1).map(String::as_str);
        let field = next == Some(".") && tokens.get(at + 2).is_some_and(|t| t != "*");
        let target = next == Some(":=");
        let returned = at.checked_sub(1).and_then(|b| tokens.get(b)).is_some_and(|t| t == "return");
        is_row && !field && !target && !returned
    })
}

/// Returns the words of a function's DECLARE section, which include the names of its variables.
fn declare_section_words(body: &[String]) -> BTreeSet<&String> {
    let Some(start) = body.iter().position(|t| t == "declare") else { return BTreeSet::new() };
    let end = body.iter().position(|t| t == "begin").unwrap_or(body.len());
    let declared = body.get(start + 1..end).unwrap_or(body);
    declared.iter().filter(|t| is_word(t) && *t != "new" && *t != "old").collect()
}

/// Returns true if an assignment uses one of `variables`.
fn uses_variables(variables: &BTreeSet<&String>, assignment: &[String]) -> bool {
    assignment.iter().any(|token| variables.contains(token))
}

struct TriggerAssignment<'a> {
    /// The column; `None` for the whole row.
    target: Option<&'a str>,
    /// The tokens of the assigned value.
    tokens: &'a [String],
}

/// Returns the statements that assign to NEW or to one of its columns.
fn assignments_to_new(tokens: &[String]) -> Vec<TriggerAssignment<'_>> {
    let mut assignments = Vec::new();
    for statement in tokens.split(|token| token == ";") {
        for (index, token) in statement.iter().enumerate() {
            if token == "new" {
                assignments.extend(assignment_at(statement, index));
            }
        }
    }
    assignments
}

/// Returns the assignment whose target is the NEW at token `index` of `statement`, if there is one.
fn assignment_at(statement: &[String], index: usize) -> Option<TriggerAssignment<'_>> {
    let (before, from_new) = statement.split_at_checked(index)?;
    let (target, after_target) = match from_new {
        [_new, dot, column, after @ ..] if dot == "." => (Some(column.as_str()), after),
        [_new, after @ ..] => (None, after),
        [] => return None,
    };

    // `=` assigns only at the start of a statement. Elsewhere, it is a comparison.
    let previous = before.last().map(String::as_str);
    let starts_statement = matches!(previous, None | Some("begin" | "then" | "else" | "loop"));
    if let [operator, value @ ..] = after_target
        && (operator == ":=" || (starts_statement && operator == "="))
    {
        return Some(TriggerAssignment { target, tokens: value });
    }

    // After INTO, the value can come from any part of the statement.
    is_into_target(statement, index).then_some(TriggerAssignment { target, tokens: statement })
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

fn is_word(token: &str) -> bool {
    token.starts_with(|c: char| c.is_alphabetic() || c == '_')
}

/// Splits a body into lower-case words and punctuation, with `:=` as one token. Quotes are dropped
/// and the contents of strings count as words, because dynamic SQL names columns there.
pub(crate) fn tokenize(text: &str) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    let mut word = String::new();
    for c in text.chars().chain(std::iter::once(' ')) {
        if c.is_alphanumeric() || c == '_' {
            word.extend(c.to_lowercase());
            continue;
        }
        if !word.is_empty() {
            found.push(std::mem::take(&mut word));
        }
        match (c, found.last_mut()) {
            ('=', Some(last)) if last == ":" => last.push('='),
            (c, _) if c.is_whitespace() || matches!(c, '\'' | '"' | '$') => {}
            (c, _) => found.push(c.to_string()),
        }
    }
    found
}

/// Adds the sources of the column that a `tsvector_update_trigger` fills.
fn add_tsvector_trigger_sources(
    relation: &Relation,
    arguments: &[String],
    found: &mut BTreeSet<DerivedColumn>,
) {
    let [target, _configuration, indexed @ ..] = arguments else { return };
    let Some(target) = relation.column(target) else { return };
    let column = SourceColumn { relation: relation.oid, column: target.number };
    for source in indexed.iter().filter_map(|name| relation.column(name)) {
        let from = SourceColumn { relation: relation.oid, column: source.number };
        found.insert(DerivedColumn { column, from });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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

    #[test]
    fn uses_of_whole_rows_and_declared_variables_are_detected() {
        assert!(uses_whole_row(&tokenize("NEW.a := to_jsonb(NEW)")));
        assert!(!uses_whole_row(&tokenize("NEW.a := NEW.b; RETURN NEW")));
        let body = tokenize("DECLARE v text; BEGIN v := NEW.b; NEW.a := v; END");
        assert!(uses_variables(&declare_section_words(&body), &tokenize("v")));
        assert!(!uses_variables(&declare_section_words(&body), &tokenize("now()")));
    }
}
