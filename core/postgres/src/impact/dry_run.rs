//! Decides whether a statement may run as a dry run, before anybody has approved it.
//!
//! A rollback must undo everything that it does, and its row counts and errors must not depend on
//! masked values (E3). All code that it can run is therefore analyzed. Anything that is not understood
//! prevents the dry run.

use std::collections::BTreeSet;

use writ_model::approval::impact::display_name;
use writ_model::catalog::FIRST_USER_OID;
use writ_model::implicit_code::{HookEvent, RelationConstraintKind, RelationHook};
use writ_model::{
    Catalog, ColumnMasks, Function, OpaqueReason, Relation, RelationKind, RelationUse,
    StatementFacts, StatementKind as Kind,
};

use super::{ImpactContext, qualified_name, relation_and_descendants};
use crate::mask_sql::mask;
use crate::masking::constraint_oracles;
use crate::routines::trigger_events::WriteEvents;
use crate::routines::trigger_writes::analyze_body;
use crate::sql_text::template::normalized_words;
use crate::syntax_tree::{limits, parse};
use crate::{NameContext, builtin_functions, relation_masks};

/// The most tables and functions that are checked for one statement.
const CHECKED_OBJECTS_MAX: usize = 10_000;

/// The statement kinds whose effects a rollback undoes and whose changes the server counts.
const ROLLBACK_SAFE_KINDS: [Kind; 6] =
    [Kind::Select, Kind::Insert, Kind::Update, Kind::Delete, Kind::Merge, Kind::Notify];

/// The data on which the result of a dry run depends.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DryRunScope {
    /// The relations whose rows can influence the counts.
    pub reads: BTreeSet<RelationUse>,
    /// The tables that it may write, also through foreign keys and triggers.
    written: BTreeSet<u32>,
    /// Those of them that have masked columns.
    masked: BTreeSet<u32>,
    /// The tables whose defaults the statement itself may use.
    default_tables: BTreeSet<u32>,
    /// The functions of the triggers that can fire.
    trigger_functions: BTreeSet<u32>,
}

/// A condition that the catalog snapshot cannot decide. The dry run is skipped if the query returns a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DryRunObstacle {
    /// A query on the system catalogs.
    pub query: String,
    /// The reason to give, as a clause.
    pub reason: &'static str,
}

impl DryRunScope {
    /// Returns the conditions to check in the database before the dry run.
    #[must_use]
    pub fn obstacles_to_check(&self) -> Vec<DryRunObstacle> {
        let any_of = |oids: &BTreeSet<u32>| {
            let oids: Vec<String> = oids.iter().map(ToString::to_string).collect();
            format!("ANY ('{{{}}}')", oids.join(","))
        };
        let written = any_of(&self.written);
        let masked = any_of(&self.masked);
        let defaulted = any_of(&self.default_tables);
        let fired = any_of(&self.trigger_functions);

        // A stored expression that calls nextval or setval.
        let advances = "::text ~ ':funcid (1574|1576|1765) '";
        let reads_rows = format!(
            "SELECT FROM pg_trigger WHERE tgrelid = {masked} AND tgfoid = {fired} AND num_nonnulls(tgqual, tgoldtable, tgnewtable) > 0"
        );
        let uses_sequence = format!(
            "SELECT FROM pg_trigger WHERE tgrelid = {written} AND tgqual{advances} \
             UNION ALL SELECT FROM pg_constraint WHERE conrelid = {written} AND conbin{advances} \
             UNION ALL SELECT FROM pg_attrdef WHERE adrelid = {defaulted} AND adbin{advances} \
             UNION ALL SELECT FROM pg_attribute JOIN pg_type t ON t.oid = atttypid WHERE attrelid = {defaulted} AND typdefaultbin{advances} \
             UNION ALL SELECT FROM pg_attribute JOIN pg_constraint ON contypid = atttypid WHERE attrelid = {written} AND NOT attisdropped AND conbin{advances} \
             UNION ALL SELECT FROM pg_attribute WHERE attrelid = {defaulted} AND attidentity <> ''"
        );

        vec![
            DryRunObstacle {
                query: reads_rows,
                reason: "a trigger may use data that is masked for the requester",
            },
            DryRunObstacle {
                query: uses_sequence,
                reason: "it may advance a sequence, which a rollback does not undo",
            },
        ]
    }
}

/// The reason why a statement must not have a dry run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DryRunRefusal {
    /// The text is not a single statement that changes rows of permanent tables.
    #[error("only a single INSERT, UPDATE, DELETE or MERGE on permanent tables is measured")]
    NotSingleWrite,
    /// Part of the statement cannot be analyzed.
    #[error("Writ cannot analyze all of the statement")]
    Opaque,
    /// A table or function that the statement reaches is unsafe in a dry run. The text says why.
    #[error("{0}")]
    UnsafeObject(String),
    /// The code that the statement reaches exceeds the limits of the analysis.
    #[error("its triggers are too complex")]
    TooComplex,
}

/// Returns the scope of a statement's dry run, or the reason why it must not have one.
pub fn dry_run_scope(
    text: &str,
    facts: &StatementFacts,
    context: ImpactContext<'_>,
) -> Result<DryRunScope, DryRunRefusal> {
    let is_plain = facts.kinds.iter().all(|kind| ROLLBACK_SAFE_KINDS.contains(kind));
    if facts.statements != 1 || !is_plain || facts.writes.is_empty() {
        return Err(DryRunRefusal::NotSingleWrite);
    }
    if !facts.opaque.is_empty() {
        return Err(DryRunRefusal::Opaque);
    }

    let is_default_keyword = |word: &String| word == "default" || word == "insert";
    let uses_defaults = facts.kinds.contains(&Kind::Insert)
        || normalized_words(text).is_none_or(|words| words.iter().any(is_default_keyword));

    let run_check = || {
        let ImpactContext { catalog, names, masks, .. } = context;
        let mut check = RollbackCheck::new(CodeContext { catalog, names, masks }, true);
        check.scope.reads.extend(facts.writes.iter().cloned());
        if uses_defaults {
            for write in &facts.writes {
                check.scope.default_tables.extend(relation_and_descendants(catalog, write.oid));
            }
        }

        let result = check.check_statement(facts, None);
        if check.is_too_deep {
            return Ok(None);
        }
        Ok(Some(result.map(|()| check.scope)))
    };

    let Ok(result) = parse::with_enough_stack("", 0, run_check) else {
        return Err(DryRunRefusal::TooComplex);
    };
    result.map_err(DryRunRefusal::UnsafeObject)
}

/// Returns true if the query only changes rows, and a rollback undoes everything that it and its triggers do (E6).
/// `nextval` does not count as an effect: it leaves only a gap in a sequence.
#[must_use]
pub fn is_undone_by_rollback(
    facts: &StatementFacts,
    catalog: &Catalog,
    names: &NameContext,
) -> bool {
    // The catalog snapshot lacks the defaults and constraints of temporary tables.
    if !names.temp_relations.is_empty() || !facts.opaque.is_empty() {
        return false;
    }

    let other_safe_kinds = [Kind::CopyIn, Kind::Prepare, Kind::Set, Kind::Transaction];
    let is_safe =
        |kind: &Kind| ROLLBACK_SAFE_KINDS.contains(kind) || other_safe_kinds.contains(kind);
    if !facts.kinds.iter().all(is_safe) {
        return false;
    }
    if facts.writes.iter().any(|write| catalog.relation_by_oid(write.oid).is_none()) {
        return false;
    }

    let run_check = || {
        let masks = &ColumnMasks::default();
        let mut check = RollbackCheck::new(CodeContext { catalog, names, masks }, false);

        // PostgreSQL records no dependency on a built-in function, so any write may reach these.
        let are_built_ins_undone = catalog.implicit_code().volatile_built_ins.iter().all(|oid| {
            let function = catalog.function_by_oid(*oid);
            function.is_some_and(|function| check.is_compiled_call_undone(function))
        });
        let is_undone = are_built_ins_undone && check.check_statement(facts, None).is_ok();

        if check.is_too_deep {
            return Ok(None);
        }
        Ok(Some(is_undone))
    };
    parse::with_enough_stack("", 0, run_check).unwrap_or(false)
}

/// The inputs for analyzing the code that a statement runs.
#[derive(Clone, Copy)]
struct CodeContext<'c> {
    catalog: &'c Catalog,
    names: &'c NameContext,
    masks: &'c ColumnMasks,
}

struct RollbackCheck<'c> {
    context: CodeContext<'c>,
    is_dry_run: bool,
    scope: DryRunScope,
    /// The pairs of function and table that were checked. 0 stands for none.
    seen: BTreeSet<(u32, u32)>,
    /// The writes that were checked.
    writes: BTreeSet<(u32, WriteEvents)>,
    is_too_deep: bool,
}

fn function_display_name(function: &Function) -> String {
    display_name(&format!("{}.{}", function.schema, function.name))
}

fn masked_data_refusal_message(what: &str) -> String {
    format!("{what} uses data that is masked for the requester")
}

impl<'c> RollbackCheck<'c> {
    fn new(context: CodeContext<'c>, is_dry_run: bool) -> Self {
        Self {
            context,
            is_dry_run,
            scope: Default::default(),
            seen: Default::default(),
            writes: Default::default(),
            is_too_deep: false,
        }
    }

    /// Checks everything that the statement, or a function body, reads, writes and calls. `row` is the
    /// table whose row the code can see.
    fn check_statement(
        &mut self,
        facts: &StatementFacts,
        row: Option<&Relation>,
    ) -> Result<(), String> {
        let catalog = self.context.catalog;
        self.scope.reads.extend(facts.reads.iter().cloned());
        for oid in facts.reads.iter().flat_map(|read| relation_and_descendants(catalog, read.oid)) {
            let on_read =
                |hook: &RelationHook| matches!(hook.event, HookEvent::Policy | HookEvent::Virtual);
            self.check_hooks(oid, on_read)?;
        }

        let events = WriteEvents::from_facts(facts, catalog);
        for write in &facts.writes {
            self.check_written_table(write.oid, &events)?;
        }

        for name in &facts.functions {
            let (schema, short_name) = name.split_once('.').unwrap_or_default();
            let mut overloads = catalog
                .functions_named(short_name)
                .filter(|function| function.schema == schema)
                .peekable();
            if overloads.peek().is_none() && schema != "pg_catalog" {
                return Err(format!("Writ cannot analyze the function {}", display_name(name)));
            }

            for function in overloads {
                // `check_written_table` has checked the triggers that can fire.
                if !catalog.implicit_code().is_trigger_function(function.oid) {
                    self.check_function(function, row)?;
                }
            }
        }

        Ok(())
    }

    /// Checks the implicit code of a written table, and the tables that its foreign keys change.
    fn check_written_table(&mut self, oid: u32, events: &WriteEvents) -> Result<(), String> {
        let CodeContext { catalog, masks, .. } = self.context;
        for member_oid in relation_and_descendants(catalog, oid) {
            let Some(table) = catalog.relation_by_oid(member_oid) else { continue };
            let is_new = self.writes.insert((table.oid, events.clone()));
            if !is_new {
                continue;
            }

            self.check_hooks(table.oid, |hook| events.can_fire(hook, catalog))?;
            let fired =
                catalog.relation_hooks(table.oid).filter(|hook| events.can_fire(hook, catalog));
            self.scope.trigger_functions.extend(fired.map(|hook| hook.function));
            self.scope.written.insert(table.oid);
            if !relation_masks(catalog, masks, table).is_empty() {
                self.scope.masked.insert(table.oid);
            }

            let keys = catalog
                .constraints(table.oid)
                .filter(|key| events.can_cascade() && key.referenced == table.oid);
            for key in keys {
                let Some(child) = catalog.relation_by_oid(key.relation) else { continue };
                // An action can also violate another constraint on the key's columns.
                let mut overlapping = catalog.constraints(child.oid).filter(|other| {
                    other.relation == child.oid
                        && other.columns.iter().any(|number| key.columns.contains(number))
                });
                let uses_masked_data = self.has_masked_column(table, &key.referenced_columns)
                    || overlapping.any(|other| self.has_masked_column(child, &other.columns));
                if uses_masked_data {
                    let child_name = display_name(&qualified_name(child));
                    return Err(masked_data_refusal_message(&format!(
                        "a foreign key of {child_name}"
                    )));
                }

                if key.has_action && key.kind == RelationConstraintKind::Foreign {
                    let key_columns =
                        child.columns.iter().filter(|column| key.columns.contains(&column.number));
                    self.scope.reads.insert(RelationUse {
                        oid: child.oid,
                        schema: child.schema.clone(),
                        name: child.name.clone(),
                        columns: key_columns.map(|column| column.name.clone()).collect(),
                        through_view: false,
                    });

                    let child_events = events.with_partition_moves(table).cascade_events();
                    self.check_written_table(child.oid, &child_events)?;
                }
            }
        }

        Ok(())
    }

    fn has_masked_column(&self, table: &Relation, numbers: &[i16]) -> bool {
        let masked = relation_masks(self.context.catalog, self.context.masks, table);
        table.columns.iter().any(|it| numbers.contains(&it.number) && masked.contains_key(&it.name))
    }

    fn check_hooks(
        &mut self,
        oid: u32,
        runs: impl Fn(&RelationHook) -> bool,
    ) -> Result<(), String> {
        let catalog = self.context.catalog;
        let Some(table) = catalog.relation_by_oid(oid) else { return Ok(()) };
        let name = || display_name(&qualified_name(table));
        if table.kind == RelationKind::ForeignTable {
            return Err(format!("{} is a foreign table, which a rollback may not restore", name()));
        }

        for hook in catalog.relation_hooks(oid).filter(|hook| runs(hook)) {
            if hook.event == HookEvent::Rule {
                return Err(format!("{} has a rule", name()));
            }

            if let Some(function) = catalog.function_by_oid(hook.function) {
                let row = if hook.event == HookEvent::Trigger { Some(table) } else { None };
                self.check_function(function, row)?;
            } else if hook.function != 0 {
                return Err(format!("Writ cannot analyze a function of {}", name()));
            }
        }
        Ok(())
    }

    fn is_compiled_call_undone(&self, function: &Function) -> bool {
        let is_pure_extension = || {
            let body = self.context.catalog.function_body(function.oid);
            body.is_some_and(|body| crate::compiled_functions::is_pure_computation(function, body))
        };
        match function.name.as_str() {
            "pg_notify" | "current_setting" | "uuidv4" | "uuidv7" => true,
            "nextval" | "currval" | "lastval" => !self.is_dry_run,
            // In a dry run, an extension's trigger could use masked values.
            _ => {
                builtin_functions::only_computes_or_reads(function)
                    || (!self.is_dry_run && is_pure_extension())
            }
        }
    }

    fn check_function(
        &mut self,
        function: &Function,
        row: Option<&Relation>,
    ) -> Result<(), String> {
        let CodeContext { catalog, names, masks } = self.context;
        let is_new = self.seen.insert((function.oid, row.map_or(0, |table| table.oid)));
        if !is_new {
            return Ok(());
        }

        let is_compiled =
            function.oid < FIRST_USER_OID || matches!(&*function.language, "c" | "internal");
        if is_compiled {
            if self.is_compiled_call_undone(function) {
                return Ok(());
            }
            let name = function_display_name(function).replace("pg_catalog.", "");
            return Err(format!("a rollback may not undo {name}()"));
        }

        let cannot_analyze =
            || format!("Writ cannot analyze the function {}", function_display_name(function));
        if self.seen.len() >= CHECKED_OBJECTS_MAX {
            return Err(cannot_analyze());
        }
        let body = catalog.function_body(function.oid).and_then(|code| code.body.as_deref());
        let text = body.ok_or_else(cannot_analyze)?;

        let depth = limits::check_and_estimate_depth(text).map_err(|_| cannot_analyze())?;
        self.is_too_deep |= !parse::fits_on_stack(depth);
        if self.is_too_deep {
            return Err(cannot_analyze());
        }
        let facts = analyze_body(function, text, catalog, names).ok_or_else(cannot_analyze)?;

        // Variables look like unknown columns. Functions are checked one by one below.
        let is_followed = |reason: &OpaqueReason| match reason {
            OpaqueReason::UntrustedFunction(name) => facts.functions.contains(name),
            other => matches!(other, OpaqueReason::UnknownColumn(_)),
        };
        if !facts.opaque.iter().all(is_followed)
            || !facts.kinds.iter().all(|kind| ROLLBACK_SAFE_KINDS.contains(kind))
            || self.may_use_domain_with_user_code(text)
        {
            return Err(cannot_analyze());
        }

        let has_masks_and_row_security = |used: &RelationUse| {
            let Some(table) = catalog.relation_by_oid(used.oid) else { return false };
            table.row_security && !relation_masks(catalog, masks, table).is_empty()
        };
        let may_use_masked_data = mask::reads_masked_column(catalog, masks, &facts)
            || !constraint_oracles::probed_constraints(catalog, masks, &facts).is_empty()
            || masks.leaked_bits_per_changed_row(&facts) > 0
            || facts.reads.iter().chain(&facts.writes).any(has_masks_and_row_security)
            || row.is_some_and(|table| self.trigger_may_read_masked_column(table, text));
        if may_use_masked_data {
            let subject = format!("the function {}", function_display_name(function));
            return Err(masked_data_refusal_message(&subject));
        }

        self.check_statement(&facts, None)
    }

    /// Returns true if a body may have a variable whose domain runs a user-defined function.
    fn may_use_domain_with_user_code(&self, text: &str) -> bool {
        let text = text.to_lowercase();
        let domains = &self.context.catalog.implicit_code().domains;
        let mut checked = domains.iter().filter(|domain| !domain.functions.is_empty());
        checked.any(|domain| {
            let name = domain.name.rsplit('.').next().unwrap_or_default().trim_matches('"');
            [&name.to_lowercase(), "%type", "%rowtype"].iter().any(|word| text.contains(word))
        })
    }

    /// Returns true if a trigger's body may read a masked column of OLD or NEW. Returning the row is
    /// not a read.
    fn trigger_may_read_masked_column(&self, table: &Relation, text: &str) -> bool {
        let masked = relation_masks(self.context.catalog, self.context.masks, table);
        if masked.is_empty() {
            return false;
        }

        let Some(words) = normalized_words(text) else { return true };
        let is_row = |word: &str| matches!(word.trim_matches('"'), "new" | "old");
        let is_open = |field: &str| {
            let name = field.trim_matches('"');
            name.chars().all(|c| c.is_alphanumeric() || c == '_') && !masked.contains_key(name)
        };

        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let mut rest = words.as_slice();
        loop {
            rest = match rest {
                [] => return false,
                ["return", row, ";", rest @ ..] if is_row(row) => rest,
                ["return", "coalesce", "(", "new", ",", "old", ")", ";", rest @ ..] => rest,
                [row, ".", field, rest @ ..] if is_row(row) && is_open(field) => rest,
                [word, ..] if is_row(word) || is_numbered_or_escaped_name(word) => return true,
                [_, rest @ ..] => rest,
            };
        }
    }
}

/// Returns true if a word could name a variable in another way: by its number, or with escapes.
fn is_numbered_or_escaped_name(word: &str) -> bool {
    word.get(1..).is_some_and(|rest| {
        rest.starts_with("&\"") || word.starts_with('$') && rest.parse::<u32>().is_ok()
    })
}
