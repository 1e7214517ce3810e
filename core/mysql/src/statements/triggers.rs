//! Finds the tables that triggers write. The server reports neither those tables nor their rows (E11).

use std::collections::BTreeSet;
use std::ops::Range;

use writ_model::{ColumnMasks, RelationUse, StatementFacts, StatementKind};

use crate::analyzer::{merge_use, relation_use};
use crate::catalog::{MysqlCatalog, MysqlTable, RoutineKind};
use crate::syntax::lexer::{Tokens, tokenize};
use crate::syntax::tokens::{ObjectName, before};

/// The kinds of change that a statement makes to a table.
type ChangeKinds = BTreeSet<StatementKind>;

/// A change that a trigger makes to existing rows.
pub(super) struct TriggerChange<'a> {
    pub(super) table: &'a MysqlTable,
    pub(super) deletes: bool,
    pub(super) assigned: BTreeSet<String>,
}

/// The effects of the triggers that a change fires, directly or through other triggers.
#[derive(Default)]
pub(super) struct TriggerEffects<'a> {
    /// The schema and the name of each trigger.
    fired: BTreeSet<(&'a str, &'a str)>,
    /// The addresses of the procedures that were read.
    called: BTreeSet<usize>,
    /// The tables to which rows are only added.
    pub(super) inserts: BTreeSet<RelationUse>,
    pub(super) changes: Vec<TriggerChange<'a>>,
    may_outlast_rollback: bool,
}

impl<'a> TriggerEffects<'a> {
    /// Adds the triggers that these kinds of change fire on `table`, and those that they fire.
    pub(super) fn collect(
        &mut self,
        table: &'a MysqlTable,
        kinds: &ChangeKinds,
        catalog: &'a MysqlCatalog,
    ) {
        // A trigger that the catalog lacks can write anything.
        self.may_outlast_rollback |= catalog.schemas_with_hidden_triggers.contains(&table.schema);

        for [name, event, body] in &table.triggers {
            let is_fired = kinds.iter().any(|kind| kind.as_str().eq_ignore_ascii_case(event));
            // Each trigger is examined once, which also ends a cycle of triggers.
            if is_fired && self.fired.insert((&table.schema, name)) {
                self.read_body(body, &table.schema, catalog);
            }
        }
    }

    /// Records the tables that a trigger writes, and follows the triggers that those writes fire.
    /// `body` is the trigger's SQL, and `schema` is the default schema for its names.
    ///
    /// Also sets `may_outlast_rollback` if a ROLLBACK might not undo one of the writes.
    fn read_body(&mut self, body: &str, schema: &str, catalog: &'a MysqlCatalog) {
        // If the writes cannot be determined, assume that one is to a non-transactional table.
        let is_latin1 = false;
        let tokens = tokenize(body.as_bytes(), catalog.version, is_latin1).ok();
        let Some(tokens) = tokens.filter(|tokens| tokens.len() > 0) else {
            self.may_outlast_rollback = true;
            return;
        };

        for at in (0..tokens.len()).filter(|at| tokens.keyword(*at) == "call") {
            self.read_procedure(tokens.object_name(at + 1), schema, catalog);
        }
        let Some(writes) = find_writes(&tokens, schema, catalog) else {
            self.may_outlast_rollback = true;
            return;
        };

        let named_tables = tables_named_in(&tokens, 0..tokens.len(), schema, catalog);
        let names_view = named_tables.iter().any(|table| table.definition.is_some());

        for (target, kinds) in writes {
            self.may_outlast_rollback |= !target.is_transactional;

            // New rows are recorded separately from changes to existing rows.
            let only_adds_rows = kinds.iter().all(|kind| *kind == StatementKind::Insert);
            if only_adds_rows {
                self.inserts.insert(indirect_write(target));
            } else {
                let deletes = kinds.contains(&StatementKind::Delete);
                let mut assigned = assigned_names(&tokens);
                // A view can give any name to a column.
                if names_view && !assigned.is_empty() {
                    assigned.extend(target.column_names());
                }
                self.changes.push(TriggerChange { table: target, deletes, assigned });
            }

            // The write fires the target's own triggers.
            self.collect(target, &kinds, catalog);
        }
    }

    /// Records the writes of the procedure that a body calls.
    fn read_procedure(
        &mut self,
        name: Option<ObjectName>,
        default_schema: &str,
        catalog: &'a MysqlCatalog,
    ) {
        const PROCEDURES_MAX: usize = 64;
        let procedure = name.and_then(|name| {
            catalog.routine(
                name.schema.as_deref().unwrap_or(default_schema),
                &name.name,
                RoutineKind::Procedure,
            )
        });

        match procedure {
            Some(procedure) if self.called.len() < PROCEDURES_MAX => {
                if self.called.insert(std::ptr::from_ref(procedure).addr()) {
                    self.read_body(procedure.body(), &procedure.schema, catalog);
                }
            }
            Some(_) | None => self.may_outlast_rollback = true,
        }
    }

    /// Returns `schema.name` for each trigger that fires.
    pub(super) fn fired_names(&self) -> impl Iterator<Item = String> {
        self.fired.iter().map(|(schema, name)| format!("{schema}.{name}"))
    }

    pub(super) fn add_to_facts(&self, facts: &mut StatementFacts) {
        facts.uncounted_changes |= self.may_outlast_rollback;
        for change in &self.changes {
            merge_use(&mut facts.writes, indirect_write(change.table));
        }
    }
}

fn indirect_write(table: &MysqlTable) -> RelationUse {
    RelationUse { through_view: true, ..relation_use(table, BTreeSet::new()) }
}

/// Returns the names that a body may assign to.
fn assigned_names(tokens: &Tokens) -> BTreeSet<String> {
    let starts = (0..tokens.len()).filter(|at| {
        matches!(tokens.keyword(*at), "set" | "update") || tokens.is_symbol(*at, b',')
    });
    let names = starts.map(|at| tokens.skip_qualifiers(at + 1));
    let assigned =
        names.filter(|at| tokens.is_symbol(at + 1, b'=') || tokens.is_symbol(at + 1, b':'));
    assigned.filter_map(|at| tokens.exact_identifier(at)).collect()
}

/// Returns each table that the body of a trigger may write, with the kinds of change. A name
/// without a schema is in `default_schema`. Returns `None` if the writes cannot be determined.
fn find_writes<'a>(
    tokens: &Tokens,
    default_schema: &str,
    catalog: &'a MysqlCatalog,
) -> Option<Vec<(&'a MysqlTable, ChangeKinds)>> {
    // LIMIT ROWS EXAMINED can end a change halfway.
    if tokens.limits_examined_rows() {
        return None;
    }

    let mut writes = Vec::new();
    for at in 0..tokens.len() {
        let Some((target_tokens, kinds)) = read_change_head(tokens, at) else { continue };

        // Without a known target, the change writes a table that the catalog lacks.
        let targets = tables_named_in(tokens, target_tokens, default_schema, catalog);
        if targets.is_empty() {
            return None;
        }
        for target in targets {
            for table in tables_behind_target(target, catalog)? {
                writes.push((table, kinds.iter().copied().collect()));
            }
        }
    }
    Some(writes)
}

/// Returns `target`, or the tables that it reads if it is a view. Returns `None` if those are not known.
fn tables_behind_target<'a>(
    target: &'a MysqlTable,
    catalog: &'a MysqlCatalog,
) -> Option<Vec<&'a MysqlTable>> {
    if target.definition.is_none() {
        return Some(vec![target]);
    }

    let facts = crate::analyze_view(target, catalog, &ColumnMasks::default()).facts;
    let tables = facts.reads.iter().filter_map(|read| catalog.table(&read.schema, &read.name));
    facts.opaque.is_empty().then(|| tables.filter(|table| table.definition.is_none()).collect())
}

/// Returns every table of the catalog whose name is among the tokens in `range`.
fn tables_named_in<'a>(
    tokens: &Tokens,
    range: Range<usize>,
    default_schema: &str,
    catalog: &'a MysqlCatalog,
) -> Vec<&'a MysqlTable> {
    let name_starts = range.filter(|at| !tokens.is_symbol(before(*at), b'.'));
    name_starts
        .filter_map(|at| {
            let name = tokens.object_name(at)?;
            catalog.table(name.schema.as_deref().unwrap_or(default_schema), &name.name)
        })
        .collect()
}

/// If an INSERT, REPLACE, UPDATE or DELETE starts at token `at`, returns the range of tokens that
/// can name the tables that it writes, and the kinds of write. Returns `None` otherwise.
fn read_change_head(
    tokens: &Tokens,
    at: usize,
) -> Option<(Range<usize>, &'static [StatementKind])> {
    use StatementKind::{Delete, Insert, Update};
    let after_verb = at + 1;

    match tokens.keyword(at) {
        // INSERT() and REPLACE() are also functions.
        "insert" | "replace" if tokens.is_symbol(after_verb, b'(') => None,
        // With ON DUPLICATE KEY UPDATE, an INSERT also updates. The search stops at the end of the
        // statement, so the guard tests whether it found the word.
        "insert" if tokens.keyword(find_word_or_end(tokens, at, "update")) == "update" => {
            Some((insert_target(tokens, after_verb), &[Insert, Update]))
        }
        "insert" => Some((insert_target(tokens, after_verb), &[Insert])),
        // REPLACE deletes the existing rows that conflict with the new one.
        "replace" => Some((insert_target(tokens, after_verb), &[Insert, Delete])),

        // ON DUPLICATE KEY UPDATE and FOR UPDATE do not start a change.
        "update" if matches!(tokens.keyword(before(at)), "key" | "for") => None,
        // An UPDATE or a DELETE can have several targets before its next clause.
        "update" => Some((after_verb..find_word_or_end(tokens, at, "set"), &[Update])),
        "delete" => Some((after_verb..find_word_or_end(tokens, at, "where"), &[Delete])),
        _ => None,
    }
}

/// Returns the position of `word` in the statement that starts at `start`, or else its end.
fn find_word_or_end(tokens: &Tokens, start: usize, word: &str) -> usize {
    let is_match = |at: &usize| tokens.is_symbol(*at, b';') || tokens.keyword(*at) == word;
    tokens.top_level(start..tokens.len()).find(is_match).unwrap_or(tokens.len())
}

/// Returns the first token of the name of the table that an INSERT or a REPLACE writes.
fn insert_target(tokens: &Tokens, after_verb: usize) -> Range<usize> {
    let modifiers = ["low_priority", "delayed", "high_priority", "ignore", "into"];
    let name = tokens.skip_keywords(after_verb, &modifiers);
    name..name + 1
}
