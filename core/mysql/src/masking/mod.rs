//! Replaces each table that has masked columns with a derived table that computes the masks (E3), and refuses what cannot
//! be replaced.

mod changes;
mod computations;
mod expressions;
pub(crate) mod process_list;
mod result_names;
mod rewrite_check;
mod stored_code;
mod view_literals;
mod views;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use writ_model::mask::ColumnMask;
use writ_model::{ColumnMasks, ColumnRef, OpaqueReason};

pub(crate) use self::expressions::is_constant as is_constant_mask;
pub use self::expressions::replace_plausible_constants;
use self::stored_code::CodeExposure;
pub(crate) use self::views::depends_on_account;
use self::views::{MaskedView, MaskedViews};
use crate::analyzer::{IndirectUse, StatementAnalyzer, UsedTable};
use crate::catalog::{MysqlTable, TableColumn};
use crate::column_uses::is_wildcard;
use crate::syntax::lexer::{TokenKind, Tokens};
use crate::syntax::scan::{Clause, TableReference};
use crate::syntax::tokens::quote_name;
use crate::{SessionEffects, StatementAnalysis};

/// The column that stands for the server's counters. If it is masked, they are closed.
pub const SERVER_COUNTERS_COLUMN: (&str, &str, &str) =
    ("information_schema", "global_status", "variable_value");
/// The column that stands for the counters that measure no log, for plans, and for the process list without literals.
pub const SERVER_STATISTICS_COLUMN: (&str, &str, &str) =
    ("information_schema", "session_status", "variable_value");
/// The condition for the counters that `SERVER_STATISTICS_COLUMN` stands for. The size of a log record reveals the row that it changes.
const STATISTICS_CONDITION: &str = "Variable_name REGEXP '^(Aborted_|Com_|Connection|Created_tmp_|Innodb_buffer_pool_(pages|read|wait)|\
    Innodb_(deadlocks|history|row_lock)|Max_used_|Open|Queries|Questions|Select_|Slaves?_(connected|running)|Slow_queries|Sort_|Table_(locks|open)|Threads_|Uptime)'";
/// The condition for the counters that everybody may see. They count connections and commands, and no work on rows.
const CONNECTIONS_CONDITION: &str = "Variable_name REGEXP '^(Aborted_|Connections$|Max_used_connections|Open(ed)?_tables$|Questions$|\
    Slow_queries$|Ssl_|Threads_(cached|connected|created|running)$|Uptime)'";
/// The column that stands for the server's other data, such as its sessions' SQL. If anything is masked, it is closed.
pub const SERVER_DATA_COLUMN: (&str, &str, &str) = ("information_schema", "processlist", "info");

/// The masks of one table, by the name of the column.
type TableMasks = BTreeMap<String, ColumnMask>;

/// A range of bytes, and the SQL that replaces it.
pub(crate) struct Edit {
    pub(crate) range: Range<usize>,
    pub(crate) sql: String,
}

/// Returns true if a column of a user's table is masked.
#[must_use]
pub fn masks_user_data(masks: &ColumnMasks) -> bool {
    masks.iter().any(|(schema, ..)| schema != SERVER_DATA_COLUMN.0)
}

/// Applies edits that do not overlap.
pub(crate) fn splice(sql: &[u8], mut edits: Vec<Edit>) -> Vec<u8> {
    edits.sort_by_key(|edit| (edit.range.start, edit.range.end));
    let mut result = Vec::with_capacity(sql.len());
    let mut position = 0;
    for Edit { range, sql: text } in edits {
        result.extend_from_slice(sql.get(position..range.start).unwrap_or_default());
        result.extend_from_slice(text.as_bytes());
        position = range.end;
    }
    result.extend_from_slice(sql.get(position..).unwrap_or_default());
    result
}

/// Rewrites an analyzed statement so that it returns masks in place of the values of masked
/// columns, and returns the result of the analysis. The caller adds the original SQL and its
/// literals.
///
/// If the statement cannot be masked, the result has `is_unmaskable` set, and `facts.opaque` has
/// the reason.
pub(crate) fn apply_masks(
    analyzer: StatementAnalyzer<'_>,
    masks: &ColumnMasks,
) -> StatementAnalysis {
    // Collect the edits to the SQL, or the reason why the statement cannot be masked.
    let views = MaskedViews::of_statement(&analyzer, masks);
    let mut masker = StatementMasker::new(&analyzer, masks, &views);
    let unmaskable_reason = if masks.is_empty() { None } else { masker.rewrite().err() };
    let is_unmaskable = unmaskable_reason.is_some();
    let shows_session_sql = masker.shows_session_sql();

    // A statement without edits is sent unchanged.
    let has_edits = !masker.edits.is_empty();
    let computed_on = if has_edits { masker.computed_columns() } else { Vec::new() };
    let StatementMasker { edits, approvable, insertable_masks, replaced_tables, .. } = masker;
    let masked_sql = if has_edits { Some(splice(&analyzer.tokens.sql, edits)) } else { None };

    // Analyze the new SQL too, so that a fault in the rewrite cannot leak a value. The check also
    // tells whether a mask is computed from the real value, as a partial mask is.
    let (mask_reads_real_values, rewrite_fault) = match &masked_sql {
        Some(sql) if !is_unmaskable => match rewrite_check::check_rewrite(&analyzer, sql, masks) {
            Ok(reads_real_values) => (reads_real_values, None),
            Err(fault) => (false, Some(fault)),
        },
        _ => (false, None),
    };

    // The server also handles real values when it changes rows or runs stored code. The caller
    // needs to know that, because an error message could quote them.
    let changes_masked_rows = changes::changes_masked_rows(&analyzer.facts, masks);
    let exposure = CodeExposure::of_statement(masks, &analyzer);

    let skipped_check = analyzer.find_skipped_constraint_check();
    let filters_replica_status = analyzer.shows_replica_status && !masks.is_empty();
    let StatementAnalyzer { mut facts, session, discards, trigger_inserts, procedure, .. } =
        analyzer;
    if procedure.is_some() && !is_unmaskable {
        stored_code::omit_denied_reads(&mut facts, masks);
    }
    // Policy sees the reason for a refusal, and the lesser leaks that it can approve.
    facts.opaque.extend(unmaskable_reason);
    facts.opaque.extend(approvable);
    facts.opaque.extend(exposure.untrusted_triggers);
    StatementAnalysis {
        facts,
        masked_sql,
        replaced_tables,
        is_unmaskable,
        computed_on,
        reads_real_values: changes_masked_rows || mask_reads_real_values,
        may_signal_masked_value: exposure.may_signal,
        rewrite_fault,
        insertable_masks,
        skipped_check,
        shows_session_sql,
        discards,
        trigger_inserts,
        session: SessionEffects { filters_replica_status, ..session },
        ..StatementAnalysis::default()
    }
}

struct StatementMasker<'m, 'a> {
    analyzer: &'m StatementAnalyzer<'a>,
    masks: &'m ColumnMasks,
    views: &'m MaskedViews,
    edits: Vec<Edit>,
    /// The ways in which the statement reveals something about masked values, which policy can approve.
    approvable: Vec<OpaqueReason>,
    /// See [`StatementAnalysis::insertable_masks`].
    insertable_masks: BTreeSet<String>,
    /// See [`StatementAnalysis::replaced_tables`].
    replaced_tables: BTreeMap<String, (String, String)>,
    has_window_function: bool,
    /// True if the SQL is a view's, whose reader cannot see what it does with a mask.
    is_view_definition: bool,
    /// True if the statement only asks for the plan of a query.
    is_plan: bool,
}

fn refusal(table: &MysqlTable, reason: &str) -> OpaqueReason {
    OpaqueReason::Rewrite(format!(
        "{}.{} has masked columns, and {reason}",
        table.schema, table.name
    ))
}

/// Returns the filter of a `SHOW STATUS` from `at` as a condition, or `None` unless it only compares the counters' names.
/// The server may evaluate a condition on a value for every counter.
fn name_filter(tokens: &Tokens, at: usize) -> Option<String> {
    const WORDS: [&str; 7] = ["variable_name", "and", "in", "like", "not", "or", "regexp"];
    let is_allowed = |at: usize| match tokens.kind(at) {
        TokenKind::String | TokenKind::Symbol(b'=' | b',' | b'(' | b')') => true,
        _ => tokens.identifier(at).is_some_and(|word| WORDS.contains(&word)),
    };
    let rest = at + 1..tokens.len();
    let is_balanced = tokens.top_level(rest.clone()).all(|at| !tokens.is_symbol(at, b')'));

    match tokens.keyword(at) {
        _ if at == tokens.len() => Some("TRUE".to_owned()),
        _ if !is_balanced || !rest.clone().all(is_allowed) => None,
        "like" => Some(format!("Variable_name LIKE {}", tokens.text(rest))),
        "where" => Some(tokens.text(rest).into_owned()),
        _ => None,
    }
}

/// Returns the hint that keeps the optimizer from reading the rows in the order of masked values. It can be empty.
fn ignore_index_hint(table: &MysqlTable, masks: &TableMasks) -> String {
    let indexes = table
        .indexes
        .iter()
        .filter(|it| !it.is_invisible && it.columns.iter().any(|it| masks.contains_key(it)));
    match indexes.map(|it| quote_name(&it.name)).collect::<Vec<_>>().join(", ") {
        names if names.is_empty() => names,
        names => format!(" IGNORE INDEX ({names})"),
    }
}

impl<'m, 'a> StatementMasker<'m, 'a> {
    fn new(
        analyzer: &'m StatementAnalyzer<'a>,
        masks: &'m ColumnMasks,
        views: &'m MaskedViews,
    ) -> Self {
        let tokens = analyzer.tokens;
        Self {
            is_plan: analyzer.indirect.iter().any(|it| matches!(it, IndirectUse::Plan(_))),
            analyzer,
            masks,
            views,
            edits: Vec::new(),
            approvable: Vec::new(),
            insertable_masks: BTreeSet::new(),
            replaced_tables: BTreeMap::new(),
            is_view_definition: false,
            has_window_function: (0..tokens.len()).any(|at| tokens.keyword(at) == "over"),
        }
    }

    fn masks_of(&self, table: &MysqlTable) -> Option<&'m TableMasks> {
        match self.replacement_of(table) {
            Some(view) => Some(&view.masks),
            None => self.masks.masks_of_relation(&table.schema, &table.name),
        }
    }

    /// Returns the masked column of a table for which a column of `table` stands. They differ only for a view.
    fn source_of(&self, table: &MysqlTable, column: &str) -> ColumnRef {
        let source = self.replacement_of(table).and_then(|view| view.sources.get(column));
        source.cloned().unwrap_or_else(|| ColumnRef {
            schema: table.schema.clone(),
            relation: table.name.clone(),
            column: column.to_owned(),
        })
    }

    /// Returns the query that stands for each reference to a view, unless the statement must use the view itself.
    fn replacement_of(&self, view: &MysqlTable) -> Option<&'m MaskedView> {
        let replacement = self.views.replacement(view)?;
        self.obstacle_in_statement(view).is_none().then_some(replacement)
    }

    /// Returns the reason why the statement does more with a view than to select from it.
    fn obstacle_in_statement(&self, view: &MysqlTable) -> Option<&'static str> {
        let StatementAnalyzer { tables, indirect, scan, .. } = self.analyzer;
        let is_used_whole = indirect
            .iter()
            .any(|it| matches!(it, IndirectUse::Whole(_, table) if table.oid == view.oid));

        if tables.iter().any(|used| used.table.oid == view.oid && used.is_target) {
            Some("the statement changes it")
        } else if self.is_plan {
            Some(crate::analyzer::PLAN_SHOWS_VALUES)
        } else if !scan.locks.is_empty() || scan.has_period_clause {
            Some("the statement has a locking clause or a period")
        } else {
            is_used_whole.then_some("the statement uses it outside a list of tables")
        }
    }

    /// Collects in `self.edits` the changes to the SQL that replace each table with masked columns
    /// by a subquery that masks them. A table that the statement changes is checked instead. Fails
    /// if the statement could still show a real value.
    fn rewrite(&mut self) -> Result<(), OpaqueReason> {
        let analyzer = self.analyzer;

        // `opaque` lists what the analysis did not understand, and any of it could read a masked
        // column. Policy can permit a function by its name and approve stored code, so those two
        // are left to policy. Anything else is refused if user data is masked.
        for reason in &analyzer.facts.opaque {
            let is_left_to_policy =
                matches!(reason, OpaqueReason::UntrustedFunction(_) | OpaqueReason::StoredCode(_));
            if !is_left_to_policy && masks_user_data(self.masks) {
                return Err(reason.clone());
            }
        }

        // Values can also appear in the server's own data, and through views, plans and DDL.
        self.mask_server_activity()?;
        self.check_procedure()?;
        self.check_size_of_views()?;
        for indirect in &analyzer.indirect {
            self.check_indirect_use(indirect)?;
        }
        for (reference, name) in &analyzer.system_tables {
            self.mask_statistics(reference, name)?;
        }

        for used in &analyzer.tables {
            self.mask_table(used)?;
        }

        // Adapt the rest of the statement to the tables that were replaced.
        self.shorten_column_names();
        self.keep_result_names();

        // The edits are UTF-8, which the server would misread in a latin1 session.
        if analyzer.names.is_latin1 && self.edits.iter().any(|edit| !edit.sql.is_ascii()) {
            let reason = "the definition of a table or a view has characters outside ASCII, so the session must use utf8mb4";
            return Err(OpaqueReason::Rewrite(reason.into()));
        }
        Ok(())
    }

    /// Replaces a reference to a table with masked columns, or checks it if the statement changes
    /// its rows.
    fn mask_table(&mut self, used: &UsedTable<'_>) -> Result<(), OpaqueReason> {
        // A foreign key can lead to a masked column even if this table has none.
        if used.is_target {
            self.check_foreign_keys(used);
        }

        if let Some(view) = self.replacement_of(used.table) {
            self.approvable.extend_from_slice(&view.approvable);
            self.replace_reference(&used.reference, &view.query);
            self.note_replaced_table(used);
            return Ok(());
        }

        let Some(masks) = self.masks_of(used.table) else { return Ok(()) };
        if self.analyzer.scan.has_period_clause {
            return Err(refusal(used.table, "FOR SYSTEM_TIME and FOR PORTION OF cannot be masked"));
        }

        // A scan returns the rows in their storage order, which would compare masked values.
        if used.table.storage_order_columns().any(|column| masks.contains_key(column)) {
            let name = format!("{}.{}", used.table.schema, used.table.name);
            self.approvable.push(OpaqueReason::Comparison(name));
        }

        if used.is_target {
            self.check_change(used, masks)?;
        } else {
            self.replace_table(used, masks);
        }
        Ok(())
    }

    fn lists_processes(&self) -> bool {
        let StatementAnalyzer { shows_process_list, system_tables, .. } = self.analyzer;
        *shows_process_list
            || system_tables.iter().any(|(_, it)| process_list::is_activity_table(it))
    }

    /// Returns true if the statement can show the SQL of other sessions, and no mask removes its literals.
    fn shows_session_sql(&self) -> bool {
        let StatementAnalyzer { server_data, shows_replica_status, .. } = self.analyzer;
        (self.lists_processes() || server_data.is_some() || *shows_replica_status)
            && !masks_user_data(self.masks)
            && !self.hides(SERVER_DATA_COLUMN)
    }

    fn hides(&self, (schema, relation, _): (&str, &str, &str)) -> bool {
        self.masks.masks_of_relation(schema, relation).is_some()
    }

    /// Returns true unless the principal may see the server's statistics, as a DBA may.
    fn hides_statistics(&self) -> bool {
        self.hides(SERVER_STATISTICS_COLUMN) && self.hides(SERVER_COUNTERS_COLUMN)
    }

    /// Handles a statement that reads the server's own data, counters or process list, all of which
    /// can reveal masked values. Fails, or adds an edit that leaves out the revealing parts.
    fn mask_server_activity(&mut self) -> Result<(), OpaqueReason> {
        let analyzer = self.analyzer;
        let reveals_data = |source: &str| {
            let reason = format!("{source} can show masked values or the SQL of other sessions");
            OpaqueReason::Rewrite(reason)
        };

        if let Some(source) = analyzer.server_data.as_deref() {
            return Err(reveals_data(source));
        }
        // The process list is available only to a principal who may see statistics, such as a DBA.
        if self.lists_processes() && self.hides_statistics() {
            return Err(reveals_data("the process list"));
        }
        if analyzer.shows_replica_status && self.hides_statistics() {
            return Err(reveals_data("SHOW REPLICA STATUS"));
        }

        // If the counters are masked for this principal, at most SHOW STATUS can run, and
        // it is restricted to the counters that reveal no values.
        if let Some(source) = &analyzer.server_counters
            && self.hides(SERVER_COUNTERS_COLUMN)
        {
            self.restrict_counters(source)?;
        }

        // SHOW PROCESSLIST is replaced by a query that omits the literals of other sessions.
        if analyzer.shows_process_list {
            let whole_statement = analyzer.tokens.span(0..analyzer.tokens.len());
            let sql = process_list::show_query(analyzer.catalog.version);
            self.edits.push(Edit { range: whole_statement, sql });
        }
        Ok(())
    }

    /// Restricts `SHOW STATUS` to the counters that reveal no values. Fails for any other `source` of counters.
    fn restrict_counters(&mut self, source: &str) -> Result<(), OpaqueReason> {
        let tokens = self.analyzer.tokens;
        let name_filter =
            self.analyzer.status_word.and_then(|at| Some((at, name_filter(tokens, at + 1)?)));
        let Some((status_at, filter)) = name_filter else {
            let reason = format!("{source} has counters that can reveal masked values");
            return Err(OpaqueReason::Rewrite(reason));
        };
        let condition =
            if self.hides_statistics() { CONNECTIONS_CONDITION } else { STATISTICS_CONDITION };

        self.edits.push(Edit {
            range: tokens.span(status_at..tokens.len()),
            sql: format!("STATUS WHERE {condition} AND ({filter})"),
        });
        Ok(())
    }

    /// Checks an indirect use of a table, such as one by a view, by DDL or by EXPLAIN. Masking
    /// replaces a table's name in the SQL with a subquery, which does not protect such a use.
    ///
    /// Fails if the use can show the real value of a masked column. If it can show only the order
    /// of those values, it is added to `self.approvable`, for policy to approve.
    fn check_indirect_use(&mut self, indirect: &IndirectUse<'_>) -> Result<(), OpaqueReason> {
        let table = match indirect {
            IndirectUse::View(_, table, _)
            | IndirectUse::Columns(table, _)
            | IndirectUse::Plan(table)
            | IndirectUse::Whole(_, table) => table,
        };
        let Some(masks) = self.masks.masks_of_relation(&table.schema, &table.name) else {
            return Ok(());
        };
        let is_masked = |column: &String| masks.contains_key(column);

        match indirect {
            // The statement may use any column.
            IndirectUse::Whole(reason, _) => Err(refusal(table, reason)),

            // A plan can show values, so it is allowed only for a principal who may see statistics.
            // `replace_table` then leaves the masked columns out of the plan.
            IndirectUse::Plan(_) if !self.hides_statistics() => Ok(()),
            IndirectUse::Plan(_) => Err(refusal(table, crate::analyzer::PLAN_SHOWS_VALUES)),

            // DDL looks only at the columns that it names.
            IndirectUse::Columns(_, columns) if columns.iter().any(is_masked) => {
                Err(refusal(table, "the definition names one of them"))
            }
            IndirectUse::Columns(..) => Ok(()),

            IndirectUse::View(view, ..) if self.replacement_of(view).is_some() => Ok(()),
            IndirectUse::View(view, _, columns) => {
                let name = format!("{}.{}", view.schema, view.name);
                if columns.iter().any(is_masked) {
                    let obstacle = self.obstacle_in_statement(view).or(self.views.obstacle(view));
                    let because = obstacle.map(|it| format!(" because {it}")).unwrap_or_default();
                    let reason =
                        format!("the view {name} cannot be masked{because}; use the table");
                    return Err(refusal(table, &reason));
                }

                // The view can return its rows in the order of an index or of partitions, and no
                // hint can prevent that. On a masked column, that shows how the real values sort.
                if table.ordering_columns().any(is_masked) {
                    self.approvable.push(OpaqueReason::Comparison(name));
                }
                Ok(())
            }
        }
    }

    /// Hides the parts of `information_schema` that describe the values of masked columns.
    /// `reference` refers to the server's table `table_name`.
    fn mask_statistics(
        &mut self,
        reference: &TableReference,
        table_name: &str,
    ) -> Result<(), OpaqueReason> {
        // A table of server activity is replaced by a query that omits the literals of its SQL.
        if let Some(query) = process_list::table_query(self.analyzer.catalog.version, table_name) {
            self.replace_reference(reference, &query);
        }

        if table_name == "partitions" && self.masks_a_partition_column() {
            let reason = "information_schema.partitions counts the rows of masked values";
            return Err(OpaqueReason::Rewrite(reason.into()));
        }

        // mysqldump fails if it cannot read the histograms, so it gets an empty result instead.
        if table_name == "column_statistics" && masks_user_data(self.masks) {
            let query = "SELECT * FROM information_schema.column_statistics LIMIT 0";
            self.replace_reference(reference, query);
        }
        Ok(())
    }

    /// Returns true if any table is partitioned by a masked column.
    fn masks_a_partition_column(&self) -> bool {
        self.masks.iter().any(|(schema, table_name, column, _)| {
            let table = self.analyzer.catalog.table(schema, table_name);
            table.is_some_and(|table| table.partition_columns.contains(column))
        })
    }

    fn replace_reference(&mut self, reference: &TableReference, query: &str) {
        let select = if reference.is_table_statement { "SELECT * FROM " } else { "" };
        let sql = format!(" {select}({query}) AS {} ", quote_name(&reference.alias));
        self.edits.push(Edit { range: self.analyzer.tokens.span(reference.tokens.clone()), sql });
    }

    /// Replaces a reference to a table with a derived table (a subquery in FROM) that selects a
    /// mask in place of each masked column. The rest of the statement then cannot see the real
    /// values.
    fn replace_table(&mut self, used: &UsedTable<'_>, masks: &TableMasks) {
        let UsedTable { reference, table, .. } = used;
        let select_list = self.masked_select_list(used, masks);
        let table_name = format!("{}.{}", quote_name(&table.schema), quote_name(&table.name));
        let partition = self.analyzer.tokens.text(reference.partition.clone());

        // Under LOCK TABLES, the table must have the alias with which it was locked. But MariaDB
        // 10.11 can crash on a window function if a derived table has the same alias as its own
        // table.
        let suffix = if self.has_window_function || self.is_view_definition { "_rows" } else { "" };
        let inner_alias = quote_name(&format!("{}{suffix}", reference.alias));

        // An index on a masked column would return the rows in the order of the real values.
        let hint = ignore_index_hint(table, masks);

        // FOR UPDATE on the outer query does not lock the rows of a derived table. If a locking
        // clause covers this table, the derived table repeats it. One without aliases covers all.
        let lowercase_alias = reference.alias.to_ascii_lowercase();
        let row_lock = self.analyzer.scan.locks.iter().find(|lock| {
            let covers_table = lock.aliases.is_empty() || lock.aliases.contains(&lowercase_alias);
            lock.query == reference.query && covers_table
        });
        let lock_clause = row_lock.map_or("", |lock| &lock.sql);

        let query = format!(
            "SELECT {select_list} FROM {table_name} {partition} AS {inner_alias}{hint} {lock_clause}"
        );
        self.replace_reference(reference, &query);
        self.note_replaced_table(used);
    }

    fn note_replaced_table(&mut self, UsedTable { reference, table, .. }: &UsedTable<'_>) {
        // The results of an alias that stands for two tables name neither.
        let mut namesakes =
            self.analyzer.tables.iter().filter(|it| it.reference.alias == reference.alias);
        if namesakes.all(|it| it.table.oid == table.oid) {
            let name = (table.schema.clone(), table.name.clone());
            self.replaced_tables.insert(reference.alias.clone(), name);
        }
    }

    /// Returns a select list of the table's columns, with a mask in place of each masked column.
    fn masked_select_list(&self, used: &UsedTable<'_>, masks: &TableMasks) -> String {
        let tokens = self.analyzer.tokens;
        let has_wildcard = || {
            used.reference.is_table_statement || (0..tokens.len()).any(|at| is_wildcard(tokens, at))
        };

        let mut items: Vec<String> = Vec::new();
        for column in &used.table.columns {
            // A `*` would select an invisible column from the derived table. Such a column is
            // therefore listed only if the statement names it, and has no `*`.
            let is_listed =
                !column.is_invisible || (used.columns.contains(&column.name) && !has_wildcard());
            if is_listed {
                items.push(self.select_item(used.table, column, masks));
            }
        }
        items.join(", ")
    }

    /// Returns the item that stands for `column` in a select list: its name, or its mask.
    fn select_item(&self, table: &MysqlTable, column: &TableColumn, masks: &TableMasks) -> String {
        let name = quote_name(&column.name);
        let Some(mask) = masks.get(&column.name) else { return name };

        let analyzer = self.analyzer;
        let version = analyzer.catalog.version;
        // mysqldump marks its queries with this option.
        let is_dump = analyzer.tokens.has_keywords(0, &["select", "sql_no_cache"]);

        let expression = if self.is_plan {
            // A plan can show the values that an expression reads, so it gets a constant.
            let constant = expressions::redacted_constant(column, mask, version);
            constant.unwrap_or_else(|| "NULL".to_owned())
        } else if is_dump
            && let Some(unique_mask) = expressions::unique_mask_sql(table, column, masks)
        {
            // A dump with equal values in a unique index could not be restored.
            unique_mask
        } else {
            expressions::mask_sql(column, mask, version)
        };
        format!("{expression} AS {name}")
    }

    /// Changes `database.table.column` to `table.column`, because a derived table belongs to no database.
    fn shorten_column_names(&mut self) {
        let StatementAnalyzer { tokens, tables, catalog, .. } = self.analyzer;
        for at in (0..tokens.len())
            .filter(|at| tokens.is_symbol(at + 1, b'.') && tokens.is_symbol(at + 3, b'.'))
        {
            let named =
                tokens.object_name(at).and_then(|it| catalog.table(it.schema.as_ref()?, &it.name));
            let is_replaced = |table: &&MysqlTable| {
                self.masks_of(table).is_some()
                    && tables.iter().any(|it| it.table.oid == table.oid && !it.is_target)
            };
            if named.filter(is_replaced).is_some()
                && self.analyzer.scan.place(at).clause != Clause::TableName
            {
                self.edits.push(Edit { range: tokens.span(at..at + 2), sql: " ".to_owned() });
            }
        }
    }
}
