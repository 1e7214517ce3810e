//! Finds columns that are derived from other columns: generated columns, defaults that read tables,
//! columns that triggers fill, and materialized views. A derived column is sensitive if its source
//! is.
//!
//! The effect of a trigger cannot be known exactly. `trigger_reads` has the rules for the sources of
//! a value in a PL/pgSQL trigger function.
//!
//! For triggers in other languages, only the classification of the stored values applies. For
//! writes to other tables, see `audit_triggers`.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use writ_model::implicit_code::{HookEvent, RelationHook};
use writ_model::lineage::{Derivation, DerivedColumn, SourceColumn, generated_columns};
use writ_model::{Catalog, Relation, RelationKind};

use crate::analyzer::{Analyzer, CodeTracker, NameResolver, ScriptEffects};
use crate::lineage::{self, ViewExpansion};
use crate::names::search_path::NameContext;
use crate::routines::audit_triggers::{StoredColumns, TriggerBodyScan};
use crate::routines::body_tokens::{is_word, neighbor, tokenize};
use crate::routines::shared_columns::SharedColumns;
use crate::routines::trigger_reads::{CodeIndex, TriggerReads};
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
    let index = OnceCell::new();
    let mut shared = SharedColumns::new(catalog);
    for hook in &implicit_code.hooks {
        match hook.event {
            HookEvent::Default | HookEvent::Generated | HookEvent::Virtual => {
                add_column_default_sources(code, hook, &mut derived, resolver, script);
            }
            HookEvent::Trigger => {
                let index = index.get_or_init(|| CodeIndex::new(catalog));
                add_trigger_sources(index, &mut shared, hook, &mut derived);
            }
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
fn add_trigger_sources(
    index: &CodeIndex<'_>,
    shared: &mut SharedColumns<'_>,
    hook: &RelationHook,
    derived: &mut BTreeSet<DerivedColumn>,
) {
    let catalog = index.catalog;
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

    // A trigger can store values in any table, and in the new row of its own.
    let arguments = hook.arguments.as_slice();
    let reads = TriggerReads::new(index, relation, &tokens, arguments);
    let scan = TriggerBodyScan { catalog, trigger_table: relation, arguments, tokens: &tokens };
    let mut copies = BTreeSet::new();
    for write in scan.written_columns(index) {
        add_written_column_sources(&write, &reads, &mut copies);
    }
    for copy in copies {
        shared.add_through_views(copy, derived);
    }

    let mut assignments = assignments_to_new(&tokens);
    if may_replace_row(catalog, hook) {
        assignments.extend(built_rows(&tokens));
    }
    for filled in new_row_sources(&assignments, &reads) {
        shared.add_with_relatives(filled, derived);
    }
}

/// Returns true if PostgreSQL may store the row that the trigger returns.
fn may_replace_row(catalog: &Catalog, hook: &RelationHook) -> bool {
    const BEFORE_EACH_ROW: u8 = 0b11;
    const DISABLED: u8 = 0;

    let triggers = catalog.implicit_code().triggers.get(&hook.relation).into_iter().flatten();
    triggers
        .filter(|trigger| trigger.function == hook.function)
        .any(|it| it.kinds == DISABLED || it.kinds & BEFORE_EACH_ROW == BEFORE_EACH_ROW)
}

/// Adds the columns that a statement of a trigger writes.
fn add_written_column_sources(
    write: &StoredColumns<'_>,
    reads: &TriggerReads<'_, '_>,
    derived: &mut BTreeSet<DerivedColumn>,
) {
    let sources = reads.sources_of(write.source_tokens, write.statement);
    let read_by_code = reads.read_by_code(write.source_tokens);
    for &column in &write.columns {
        // In a copy of a whole row, a column with a namesake derives only from that. A function
        // or a view can give any name to what it reads.
        let name = reads.index.column_name(column);
        let is_namesake =
            |from: &SourceColumn| write.by_name && reads.index.column_name(*from) == name;
        let has_namesake = sources.iter().any(|from| *from != column && is_namesake(from))
            || write.by_name && column.relation == reads.table.oid;

        for from in sources.iter().filter(|from| **from != column) {
            if !has_namesake || is_namesake(from) || read_by_code.contains(from) {
                derived.insert(DerivedColumn { column, from: *from });
            }
        }
    }
}

/// Returns the columns of NEW that a trigger's `assignments` fill, with their sources.
fn new_row_sources(
    assignments: &[TriggerAssignment<'_>],
    reads: &TriggerReads<'_, '_>,
) -> BTreeSet<DerivedColumn> {
    let table = reads.table;
    let mut derived = BTreeSet::new();
    for TriggerAssignment { target, tokens: value } in assignments {
        let sources = reads.sources_of(value, value);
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
    derived
}

struct TriggerAssignment<'a> {
    /// The column; `None` for the whole row.
    target: Option<&'a str>,
    /// The tokens of the assigned value.
    tokens: &'a [String],
}

/// Returns the statements that assign to NEW or to one of its columns.
fn assignments_to_new(tokens: &[String]) -> Vec<TriggerAssignment<'_>> {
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
fn built_rows(tokens: &[String]) -> Vec<TriggerAssignment<'_>> {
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
fn assignment_at(statement: &[String], index: usize) -> Option<TriggerAssignment<'_>> {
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
}
