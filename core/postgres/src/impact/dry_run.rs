//! Decides whether a statement may run as a dry run, before anybody has approved it.
//!
//! A rollback must undo everything that it does, and its row counts and errors must not depend on
//! masked values (E3). All code that it can run is therefore analyzed. Anything that is not understood
//! prevents the dry run.

use std::collections::BTreeSet;

use writ_model::approval::impact::display_name;
use writ_model::catalog::FIRST_USER_OID;
use writ_model::implicit_code::{
    HookEvent, RelationConstraint, RelationConstraintKind, RelationHook,
};
use writ_model::{
    Catalog, ColumnMasks, Function, OpaqueReason, Relation, RelationKind, RelationUse,
    StatementFacts, StatementKind as Kind,
};

use super::trigger_rows::row_columns_read;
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
    /// Those of the reads with which the actions of foreign keys find their rows.
    pub(super) key_reads: BTreeSet<RelationUse>,
    /// The reads of the triggers and functions that it runs, including those of OLD and NEW.
    pub(super) code_reads: BTreeSet<RelationUse>,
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
    /// Returns the conditions to check in the database before the dry run. Each is a query on the
    /// system catalogs, and the dry run is skipped if one returns a row.
    #[must_use]
    pub fn obstacles_to_check(&self) -> Vec<DryRunObstacle> {
        vec![
            DryRunObstacle {
                query: self.triggers_seeing_masked_data_sql(),
                reason: "a trigger may use data that is masked for the requester",
            },
            DryRunObstacle {
                query: self.sequence_uses_sql(),
                reason: "it may advance a sequence, which a rollback does not undo",
            },
        ]
    }

    /// Returns a query for the triggers that can see masked values through their WHEN condition or
    /// their transition tables.
    fn triggers_seeing_masked_data_sql(&self) -> String {
        let masked = any_oid_sql(&self.masked);
        let fired = any_oid_sql(&self.trigger_functions);
        format!(
            "SELECT FROM pg_trigger WHERE tgrelid = {masked} AND tgfoid = {fired} AND num_nonnulls(tgqual, tgoldtable, tgnewtable) > 0"
        )
    }

    /// Returns a query for the table and the name of each column that the WHEN condition of a fired trigger reads.
    pub(super) fn condition_reads_sql(&self) -> String {
        let written = any_oid_sql(&self.written);
        let fired = any_oid_sql(&self.trigger_functions);

        // The number 0 stands for the whole row.
        format!(
            "SELECT nspname || '.' || relname, attname FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid \
             JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_attribute ON attrelid = tgrelid AND attnum > 0 AND NOT attisdropped \
             WHERE tgrelid = {written} AND tgfoid = {fired} AND tgqual::text ~ (':varattno (0|' || attnum || ') ')"
        )
    }

    /// Returns a query for the definitions through which the statement may advance a sequence.
    fn sequence_uses_sql(&self) -> String {
        let written = any_oid_sql(&self.written);
        let defaulted = any_oid_sql(&self.default_tables);
        // This matches a stored expression that calls nextval or setval, by the functions' OIDs.
        let advances = "::text ~ ':funcid (1574|1576|1765) '";

        // The branches cover, in order: trigger conditions, table constraints, column defaults,
        // domain defaults, domain constraints and identity columns.
        format!(
            "SELECT FROM pg_trigger WHERE tgrelid = {written} AND tgqual{advances} \
             UNION ALL SELECT FROM pg_constraint WHERE conrelid = {written} AND conbin{advances} \
             UNION ALL SELECT FROM pg_attrdef WHERE adrelid = {defaulted} AND adbin{advances} \
             UNION ALL SELECT FROM pg_attribute JOIN pg_type t ON t.oid = atttypid WHERE attrelid = {defaulted} AND typdefaultbin{advances} \
             UNION ALL SELECT FROM pg_attribute JOIN pg_constraint ON contypid = atttypid WHERE attrelid = {written} AND NOT attisdropped AND conbin{advances} \
             UNION ALL SELECT FROM pg_attribute WHERE attrelid = {defaulted} AND attidentity <> ''"
        )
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

/// Decides whether a statement may have a dry run, which executes it before anyone has approved it
/// and then rolls it back. Returns the data that the run depends on, or the reason for refusing.
///
/// A rollback must undo everything that the statement does, and its row counts and errors must not
/// depend on masked values.
pub fn dry_run_scope(
    text: &str,
    facts: &StatementFacts,
    context: ImpactContext<'_>,
) -> Result<DryRunScope, DryRunRefusal> {
    let is_rollback_safe = facts.kinds.iter().all(|kind| ROLLBACK_SAFE_KINDS.contains(kind));
    let is_single_write = facts.statements == 1 && !facts.writes.is_empty();
    if !is_single_write || !is_rollback_safe {
        return Err(DryRunRefusal::NotSingleWrite);
    }
    // Nothing can be proved about a statement that the analysis did not fully understand.
    if !facts.opaque.is_empty() {
        return Err(DryRunRefusal::Opaque);
    }

    // Check all code that the statement can run, and collect the tables that it reaches. The
    // closure returns `None` if the stack is too small, and is then run again on a larger one.
    let uses_defaults = may_use_column_defaults(text, facts);
    let run_check = || {
        let ImpactContext { catalog, names, masks, .. } = context;
        let is_dry_run = true;
        let mut check = RollbackCheck::new(CodeContext { catalog, names, masks }, is_dry_run);

        // The rows of the written tables influence the counts, so those tables count as read.
        check.scope.reads.extend(facts.writes.iter().cloned());
        if uses_defaults {
            for write in &facts.writes {
                check.scope.default_tables.extend(relation_and_descendants(catalog, write.oid));
            }
        }

        let result = check.check_statement(facts, None);
        if check.is_too_deep {
            return None;
        }
        Some(result.map(|()| check.scope))
    };

    match run_with_enough_stack(run_check) {
        Some(Ok(scope)) => Ok(scope),
        Some(Err(reason)) => Err(DryRunRefusal::UnsafeObject(reason)),
        None => Err(DryRunRefusal::TooComplex),
    }
}

/// Returns true if a statement may give a column its default value.
fn may_use_column_defaults(text: &str, facts: &StatementFacts) -> bool {
    let is_default_keyword = |word: &String| word == "default" || word == "insert";
    facts.kinds.contains(&Kind::Insert)
        || normalized_words(text).is_none_or(|words| words.iter().any(is_default_keyword))
}

/// Runs `check`, which returns `None` if the stack is too small. It is then run again on a large
/// stack. Returns `None` if that fails too.
fn run_with_enough_stack<T: Send>(check: impl Fn() -> Option<T> + Sync) -> Option<T> {
    parse::with_enough_stack("", 0, || Ok(check())).ok()
}

/// Returns true if the query only changes rows, and a rollback undoes everything that it and its
/// triggers do (E6). `nextval` does not count as an effect: it leaves only a gap in a sequence.
#[must_use]
pub fn is_undone_by_rollback(
    facts: &StatementFacts,
    catalog: &Catalog,
    names: &NameContext,
) -> bool {
    // The catalog snapshot lacks the defaults and constraints of temporary tables.
    if !names.temp_relations.is_empty() {
        return false;
    }

    // The effects of opaque code, and of a write to a table outside the snapshot, are unknown.
    let writes_unknown_table =
        facts.writes.iter().any(|write| catalog.relation_by_oid(write.oid).is_none());
    if !facts.opaque.is_empty() || writes_unknown_table {
        return false;
    }

    let other_safe_kinds = [Kind::CopyIn, Kind::Prepare, Kind::Set, Kind::Transaction];
    for kind in &facts.kinds {
        if !ROLLBACK_SAFE_KINDS.contains(kind) && !other_safe_kinds.contains(kind) {
            return false;
        }
    }

    // Check all code that the query can run. No masks are passed, because only its effects matter
    // here. The closure returns `None` if the stack is too small, and is then run on a larger one.
    let run_check = || {
        let masks = &ColumnMasks::default();
        let is_dry_run = false;
        let mut check = RollbackCheck::new(CodeContext { catalog, names, masks }, is_dry_run);

        // Stored expressions, such as defaults, can call volatile built-in functions. PostgreSQL
        // does not record which table depends on those, so all that the catalog lists must be safe.
        let are_built_ins_undone = catalog.implicit_code().volatile_built_ins.iter().all(|oid| {
            let function = catalog.function_by_oid(*oid);
            function.is_some_and(|function| check.is_compiled_call_undone(function))
        });
        let is_undone = are_built_ins_undone && check.check_statement(facts, None).is_ok();

        if check.is_too_deep {
            return None;
        }
        Some(is_undone)
    };
    run_with_enough_stack(run_check).unwrap_or(false)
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

/// Returns an SQL expression that follows `=` and matches any of `oids`.
fn any_oid_sql(oids: &BTreeSet<u32>) -> String {
    let oids: Vec<String> = oids.iter().map(ToString::to_string).collect();
    format!("ANY ('{{{}}}')", oids.join(","))
}

/// Returns true if reading a relation can run `hook`.
fn runs_on_read(hook: &RelationHook) -> bool {
    matches!(hook.event, HookEvent::Policy | HookEvent::Virtual)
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

    /// Checks that a rollback undoes all code that a statement or a function body can run. For a
    /// dry run, that code must not use masked data either. An error says what is unsafe.
    ///
    /// The relations that are reached are added to `self.scope`. `trigger_table` is the table whose
    /// row the code can see as OLD and NEW, if any.
    fn check_statement(
        &mut self,
        facts: &StatementFacts,
        trigger_table: Option<&Relation>,
    ) -> Result<(), String> {
        let catalog = self.context.catalog;

        // A read can run the code of row security policies and of virtual columns.
        self.scope.reads.extend(facts.reads.iter().cloned());
        for read in &facts.reads {
            for oid in relation_and_descendants(catalog, read.oid) {
                self.check_hooks(oid, runs_on_read)?;
            }
        }

        // A write can run triggers, defaults, constraints and foreign key actions.
        let events = WriteEvents::from_facts(facts, catalog);
        for write in &facts.writes {
            self.check_written_table(write.oid, &events)?;
        }

        // The facts name a function without its argument types, so every overload is checked.
        for name in &facts.functions {
            let (schema, short_name) = name.split_once('.').unwrap_or_default();
            let overloads: Vec<&Function> = catalog
                .functions_named(short_name)
                .filter(|function| function.schema == schema)
                .collect();
            if overloads.is_empty() && schema != "pg_catalog" {
                return Err(format!("Writ cannot analyze the function {}", display_name(name)));
            }

            for function in overloads {
                // `check_written_table` has checked the triggers that can fire.
                if !catalog.implicit_code().is_trigger_function(function.oid) {
                    self.check_function(function, trigger_table)?;
                }
            }
        }

        Ok(())
    }

    /// Checks that a rollback undoes the code that a write to table `oid` runs, such as its
    /// triggers and defaults (its hooks). Follows the foreign keys that carry the write to other
    /// tables.
    ///
    /// `events` are the ways in which the table is written. An error says what is unsafe.
    fn check_written_table(&mut self, oid: u32, events: &WriteEvents) -> Result<(), String> {
        let CodeContext { catalog, masks, .. } = self.context;
        for member_oid in relation_and_descendants(catalog, oid) {
            let Some(table) = catalog.relation_by_oid(member_oid) else { continue };

            // Foreign keys and triggers can form cycles, so each write is checked only once.
            let is_new = self.writes.insert((table.oid, events.clone()));
            if !is_new {
                continue;
            }

            self.check_hooks(table.oid, |hook| events.can_fire(hook, catalog))?;

            // The catalog snapshot lacks some details. `self.scope` lists the functions and tables
            // that must be checked in the database itself before a dry run.
            for hook in catalog.relation_hooks(table.oid) {
                if events.can_fire(hook, catalog) {
                    self.scope.trigger_functions.insert(hook.function);
                }
            }
            self.scope.written.insert(table.oid);
            if !relation_masks(catalog, masks, table).is_empty() {
                self.scope.masked.insert(table.oid);
            }

            // A change to existing rows involves the foreign keys that reference them.
            if !events.can_cascade() {
                continue;
            }
            for key in catalog.constraints(table.oid) {
                if key.referenced == table.oid {
                    self.check_referencing_key(table, key, events)?;
                }
            }
        }

        Ok(())
    }

    /// Checks that a foreign key to the written table `parent` is safe in a run that is rolled
    /// back, and follows the write that its action makes.
    ///
    /// `events` are the ways in which `parent` is written. An error says what is unsafe.
    fn check_referencing_key(
        &mut self,
        parent: &Relation,
        key: &RelationConstraint,
        events: &WriteEvents,
    ) -> Result<(), String> {
        let Some(child) = self.context.catalog.relation_by_oid(key.relation) else { return Ok(()) };

        // The errors and row counts of a dry run must not depend on masked values.
        if self.has_masked_column(parent, &key.referenced_columns)
            || self.overlaps_masked_constraint(child, &key.columns)
        {
            let subject = format!("a foreign key of {}", display_name(&qualified_name(child)));
            return Err(masked_data_refusal_message(&subject));
        }

        // Only a referential action, such as CASCADE, changes the referencing table.
        if !key.has_action || key.kind != RelationConstraintKind::Foreign {
            return Ok(());
        }

        // The action reads the key's columns to find the rows to change.
        let key_columns =
            child.columns.iter().filter(|column| key.columns.contains(&column.number));
        let read = RelationUse {
            oid: child.oid,
            schema: child.schema.clone(),
            name: child.name.clone(),
            columns: key_columns.map(|column| column.name.clone()).collect(),
            through_view: false,
        };
        self.scope.key_reads.insert(read.clone());
        self.scope.reads.insert(read);

        // An UPDATE that moves a row to another partition deletes it from the first one, which can
        // also trigger the key's action.
        let child_events = events.with_partition_moves(parent).cascade_events();
        self.check_written_table(child.oid, &child_events)
    }

    /// Returns true if a constraint of `table` uses one of `key_columns` and a masked column. A
    /// foreign key's action can violate any constraint on the key's columns.
    fn overlaps_masked_constraint(&self, table: &Relation, key_columns: &[i16]) -> bool {
        self.context.catalog.constraints(table.oid).any(|constraint| {
            constraint.relation == table.oid
                && constraint.columns.iter().any(|number| key_columns.contains(number))
                && self.has_masked_column(table, &constraint.columns)
        })
    }

    fn has_masked_column(&self, table: &Relation, numbers: &[i16]) -> bool {
        let masked = relation_masks(self.context.catalog, self.context.masks, table);
        table.columns.iter().any(|it| numbers.contains(&it.number) && masked.contains_key(&it.name))
    }

    /// Checks that a rollback undoes the hooks of the relation `oid`. A hook is code that runs
    /// without being named, such as a trigger or a default.
    ///
    /// `can_run` selects the hooks that the statement can run. An error says what is unsafe.
    fn check_hooks(
        &mut self,
        oid: u32,
        can_run: impl Fn(&RelationHook) -> bool,
    ) -> Result<(), String> {
        let catalog = self.context.catalog;
        let Some(table) = catalog.relation_by_oid(oid) else { return Ok(()) };
        let table_name = || display_name(&qualified_name(table));
        if table.kind == RelationKind::ForeignTable {
            let name = table_name();
            return Err(format!("{name} is a foreign table, which a rollback may not restore"));
        }

        for hook in catalog.relation_hooks(oid) {
            if !can_run(hook) {
                continue;
            }

            // The effect of a rule is not analyzed.
            if hook.event == HookEvent::Rule {
                return Err(format!("{} has a rule", table_name()));
            }

            // The OID 0 means that the hook calls no function. Any other must be in the catalog.
            let has_function = hook.function != 0;
            if let Some(function) = catalog.function_by_oid(hook.function) {
                // Only a trigger receives the table's row, as OLD and NEW.
                let trigger_table = (hook.event == HookEvent::Trigger).then_some(table);
                self.check_function(function, trigger_table)?;
            } else if has_function {
                return Err(format!("Writ cannot analyze a function of {}", table_name()));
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

    /// Checks that a rollback undoes a call of `function`, and that the call uses no masked data.
    /// `trigger_table` is set if the function runs as a trigger. An error says what is unsafe.
    fn check_function(
        &mut self,
        function: &Function,
        trigger_table: Option<&Relation>,
    ) -> Result<(), String> {
        // Functions can be recursive, so each is checked only once per table.
        let table_oid = trigger_table.map_or(0, |table| table.oid);
        let is_new = self.seen.insert((function.oid, table_oid));
        if !is_new {
            return Ok(());
        }

        // Built-in and C functions have no body to analyze, and must be known to be safe.
        let is_compiled =
            function.oid < FIRST_USER_OID || matches!(&*function.language, "c" | "internal");
        if is_compiled {
            if self.is_compiled_call_undone(function) {
                return Ok(());
            }
            let name = function_display_name(function).replace("pg_catalog.", "");
            return Err(format!("a rollback may not undo {name}()"));
        }

        let Some((body, facts)) = self.analyze_body_within_limits(function) else {
            let name = function_display_name(function);
            return Err(format!("Writ cannot analyze the function {name}"));
        };
        let row_read = trigger_table.map(|table| row_columns_read(table, body));
        if self.may_body_use_masked_data(&facts) || self.reads_masked_field(row_read.as_ref()) {
            let subject = format!("the function {}", function_display_name(function));
            return Err(masked_data_refusal_message(&subject));
        }

        self.scope.code_reads.extend(facts.reads.iter().cloned());
        self.scope.code_reads.extend(row_read.filter(|read| !read.columns.is_empty()));

        // The body's own reads, writes and calls are checked like those of a statement.
        self.check_statement(&facts, None)
    }

    /// Returns the source and the facts of a function's body. Returns `None` if the body is not
    /// fully understood, or if it exceeds the limit on total work or the size of the stack.
    fn analyze_body_within_limits(
        &mut self,
        function: &Function,
    ) -> Option<(&'c str, StatementFacts)> {
        let CodeContext { catalog, names, .. } = self.context;
        if self.seen.len() >= CHECKED_OBJECTS_MAX {
            return None;
        }

        let body = catalog.function_body(function.oid)?.body.as_deref()?;
        let depth = limits::check_and_estimate_depth(body).ok()?;
        self.is_too_deep |= !parse::fits_on_stack(depth);
        if self.is_too_deep {
            return None;
        }

        let facts = analyze_body(function, body, catalog, names)?;
        self.is_body_understood(&facts, body).then_some((body, facts))
    }

    /// Returns true if `facts` describe everything that a function's body does, and the body has
    /// only kinds of statement that a rollback undoes.
    fn is_body_understood(&self, facts: &StatementFacts, body: &str) -> bool {
        // Variables look like unknown columns. `check_statement` checks the functions one by one.
        let is_acceptable = |reason: &OpaqueReason| match reason {
            OpaqueReason::UntrustedFunction(name) => facts.functions.contains(name),
            other => matches!(other, OpaqueReason::UnknownColumn(_)),
        };
        facts.opaque.iter().all(is_acceptable)
            && facts.kinds.iter().all(|kind| ROLLBACK_SAFE_KINDS.contains(kind))
            && !self.may_use_domain_with_user_code(body)
    }

    /// Returns true if the outcome of a function's body may depend on masked values.
    fn may_body_use_masked_data(&self, facts: &StatementFacts) -> bool {
        let CodeContext { catalog, masks, .. } = self.context;
        let has_masks_and_row_security = |used: &RelationUse| {
            let Some(table) = catalog.relation_by_oid(used.oid) else { return false };
            table.row_security && !relation_masks(catalog, masks, table).is_empty()
        };
        mask::reads_masked_column(catalog, masks, facts)
            || !constraint_oracles::probed_constraints(catalog, masks, facts).is_empty()
            || masks.leaked_bits_per_changed_row(facts) > 0
            || facts.reads.iter().chain(&facts.writes).any(has_masks_and_row_security)
    }

    /// Returns true if `row_read`, a trigger's read of OLD and NEW, includes a masked column.
    fn reads_masked_field(&self, row_read: Option<&RelationUse>) -> bool {
        let CodeContext { catalog, masks, .. } = self.context;
        let Some(read) = row_read else { return false };
        let Some(table) = catalog.relation_by_oid(read.oid) else { return true };

        relation_masks(catalog, masks, table).keys().any(|name| read.columns.contains(name))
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
}
