//! Finds the tables that triggers write. The server reports neither those tables nor their rows (E11).

use std::collections::BTreeSet;
use std::ops::Range;

use writ_model::{OpaqueReason, RelationUse, StatementFacts, StatementKind};

use crate::analyzer::{merge_use, relation_use};
use crate::catalog::{MysqlCatalog, MysqlTable};
use crate::syntax::lexer::{TokenKind, Tokens, tokenize};
use crate::syntax::tokens::before;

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
    /// The tables to which rows are only added.
    pub(super) inserts: BTreeSet<RelationUse>,
    pub(super) changes: Vec<TriggerChange<'a>>,
    may_outlast_rollback: bool,
}

impl<'a> TriggerEffects<'a> {
    /// Adds the triggers that these kinds of change fire on `table`.
    pub(super) fn collect(
        &mut self,
        table: &'a MysqlTable,
        kinds: &ChangeKinds,
        catalog: &'a MysqlCatalog,
    ) {
        for [name, event, body] in &table.triggers {
            let is_fired = kinds.iter().any(|kind| kind.as_str().eq_ignore_ascii_case(event));
            if !is_fired {
                continue;
            }
            let is_new = self.fired.insert((&table.schema, name));
            if !is_new {
                continue;
            }

            // A body that cannot be read may write any table.
            let Ok(tokens) = tokenize(body.as_bytes(), catalog.version, false) else {
                self.may_outlast_rollback = true;
                continue;
            };
            let Some(writes) = find_writes(&tokens, &table.schema, catalog) else {
                self.may_outlast_rollback = true;
                continue;
            };

            for (table, kinds) in writes {
                self.may_outlast_rollback |= !table.is_transactional;
                if kinds.iter().all(|kind| *kind == StatementKind::Insert) {
                    self.inserts.insert(indirect_write(table));
                } else {
                    let deletes = kinds.contains(&StatementKind::Delete);
                    let assigned = assigned_names(&tokens);
                    self.changes.push(TriggerChange { table, deletes, assigned });
                }
                self.collect(table, &kinds, catalog);
            }
        }
    }

    pub(super) fn add_to_facts(&self, facts: &mut StatementFacts) {
        // Policy can permit a trigger by its name, as it can a function.
        let names = self.fired.iter().map(|(schema, name)| format!("{schema}.{name}"));
        facts.opaque.extend(names.map(OpaqueReason::UntrustedFunction));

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

/// Returns true if a string could be code. The server lists a body without the escapes of its literals, so a quote
/// in one literal can seem to start another.
fn may_hide_change_in_string(tokens: &Tokens) -> bool {
    let mut strings = (0..tokens.len()).filter(|at| tokens.kind(*at) == TokenKind::String);

    strings.any(|at| {
        let text = tokens.text(at..at + 1).to_ascii_lowercase();
        let words: Vec<_> =
            text.split(|it: char| !it.is_alphanumeric()).filter(|it| !it.is_empty()).collect();
        let is_verb =
            |word: &str| matches!(word, "insert" | "replace" | "update" | "delete" | "call");
        let starts_block =
            |word: &str| matches!(word, "then" | "do" | "begin" | "loop" | "repeat" | "atomic");

        (text.contains(';') && words.iter().any(|it| is_verb(it)))
            || words.windows(2).any(|it| matches!(it, [a, b] if starts_block(a) && is_verb(b)))
    })
}

/// Returns each table that a body may write. Returns `None` if it calls a procedure, or if a target is not known.
fn find_writes<'a>(
    tokens: &Tokens,
    schema: &str,
    catalog: &'a MysqlCatalog,
) -> Option<Vec<(&'a MysqlTable, ChangeKinds)>> {
    if tokens.limits_examined_rows() || may_hide_change_in_string(tokens) {
        return None;
    }

    let mut writes = Vec::new();
    for at in 0..tokens.len() {
        if tokens.keyword(at) == "call" {
            return None;
        }
        let Some((target_tokens, kinds)) = read_change_head(tokens, at) else { continue };

        let mut has_target = false;
        for name_start in target_tokens {
            if tokens.is_symbol(before(name_start), b'.') {
                continue;
            }
            let Some(name) = tokens.object_name(name_start) else { continue };
            let table_schema = name.schema.as_deref().unwrap_or(schema);
            if let Some(table) = catalog.table(table_schema, &name.name) {
                writes.push((table, kinds.iter().copied().collect()));
                has_target = true;
            }
        }
        if !has_target {
            return None;
        }
    }
    Some(writes)
}

/// If a change starts at `at`, returns the tokens that can name its targets, and its kinds.
fn read_change_head(
    tokens: &Tokens,
    at: usize,
) -> Option<(Range<usize>, &'static [StatementKind])> {
    use StatementKind as K;
    let find_end = |word: &str| {
        let is_end = |it: &usize| tokens.is_symbol(*it, b';') || tokens.keyword(*it) == word;
        tokens.top_level(at..tokens.len()).find(is_end).unwrap_or(tokens.len())
    };
    let inserted_table = || {
        let modifiers = ["low_priority", "delayed", "high_priority", "ignore", "into"];
        let name = tokens.skip_keywords(at + 1, &modifiers);
        name..name + 1
    };

    match tokens.keyword(at) {
        // These two are also functions.
        "insert" | "replace" if tokens.is_symbol(at + 1, b'(') => None,
        "insert" if tokens.keyword(find_end("update")) == "update" => {
            Some((inserted_table(), &[K::Insert, K::Update]))
        }
        "insert" => Some((inserted_table(), &[K::Insert])),
        "replace" => Some((inserted_table(), &[K::Insert, K::Delete])),
        "update" if matches!(tokens.keyword(before(at)), "key" | "for") => None,
        "update" => Some((at + 1..find_end("set"), &[K::Update])),
        "delete" => Some((at + 1..find_end("where"), &[K::Delete])),
        _ => None,
    }
}
