//! Resolves column references, and records the columns that they read.
//!
//! A mistake here must not expose data (E7). Relations in FROM are replaced whatever this module finds. For the two cases that
//! have no replacement, it does not rely on its own choice between scopes:
//!
//! - In function bodies and views, a name counts as a read of everything that it could mean in any enclosing scope.
//! - A name that could mean a masked column of a write's target is either qualified with the inner relation that was chosen for
//!   it, so that PostgreSQL cannot choose otherwise, or it counts as a read of the target.
//!
//! The rewrite changes how a name is written only if the new spelling matches exactly the same entries. Otherwise PostgreSQL
//! could bind it to something that was never analysed.

use std::rc::Rc;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::OpaqueReason;

use crate::analyzer::{
    Analyzer, ClauseContext, FactCollector, MaskRewriter, NAME_COMPARISONS_MAX, NameResolver,
};
use crate::mask_sql::mask;
use crate::names::scope::{ColumnLookup, QueryLevel, RangeEntry, RangeSource, UNKNOWN_ALIAS};
use crate::syntax_tree::parse;

/// The work that the check of a rewrite may do, as a multiple of the limit for the client's SQL.
const REWRITE_CHECK_BUDGET_FACTOR: usize = 8;

/// The entries in scope that match a name, innermost first.
#[derive(Default)]
pub(crate) struct EntryMatches {
    /// The entries that PostgreSQL may choose.
    pub(crate) candidates: Vec<Rc<RangeEntry>>,
    /// The entries that an inner one shadows, according to this analysis.
    shadowed: Vec<Rc<RangeEntry>>,
}

impl EntryMatches {
    /// Returns the entries that a qualified reference counts as reading. `nearest` is the first
    /// candidate.
    ///
    /// A mistake about scopes must not expose data (E7). A shadowed entry therefore counts as read
    /// if the SQL cannot be rewritten, or if it is a write's target that could be reached.
    fn counted_as_read(
        &self,
        nearest: &RangeEntry,
        resolver: &NameResolver<'_>,
        rewriter: &MaskRewriter<'_>,
    ) -> Vec<&Rc<RangeEntry>> {
        let mut read_entries: Vec<&Rc<RangeEntry>> = self.candidates.iter().collect();
        for entry in &self.shadowed {
            let exposes_target = rewriter.masks.is_some() && entry.target && !nearest.replaced;
            if resolver.reads_all_scopes || exposes_target {
                read_entries.push(entry);
            }
        }
        read_entries
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Rc<RangeEntry>> {
        self.candidates.iter().chain(&self.shadowed)
    }
}

/// The columns in scope that match an unqualified name.
#[derive(Default)]
struct ColumnMatches {
    entries: EntryMatches,
    /// Whether the name is certain to be a column, and therefore not a whole row.
    is_column: bool,
    /// Whether an entry with unknown columns, or the select list, may supply the name.
    has_other_source: bool,
}

/// Returns whether every entry that the qualifier could mean is known to have the column `name`.
fn all_entries_have_column(entries: &EntryMatches, name: &str) -> bool {
    let has_column = |entry: &Rc<RangeEntry>| match entry.look_up_column(name) {
        ColumnLookup::Column(_) => {
            !matches!(entry.source, RangeSource::Relation { columns: None, .. })
        }
        ColumnLookup::Derived => true,
        ColumnLookup::System(_) | ColumnLookup::Maybe | ColumnLookup::None => false,
    };
    entries.all().all(has_column)
}

impl ColumnMatches {
    /// Adds the entries of `level` that have the column `name`, which an inner level shadows.
    fn add_shadowed_level(&mut self, level: &QueryLevel, name: &str) {
        for entry in level.entries.iter().filter(|entry| entry.unqualified) {
            if !matches!(entry.look_up_column(name), ColumnLookup::None | ColumnLookup::Maybe) {
                self.entries.shadowed.push(Rc::clone(entry));
            }
        }
    }

    /// Continues the search for the unqualified column `name` in one query level, by adding the
    /// level's FROM items (entries) that have the column to the candidates. Returns true if some
    /// entry of this level has the column or may have it.
    ///
    /// Also updates two flags. `has_other_source` means that something besides the candidates may
    /// supply the name. `is_column` means that the name is certainly a column, and not a whole row.
    fn add_visible_level(
        &mut self,
        level: &QueryLevel,
        name: &str,
        is_rewritten_sql: bool,
    ) -> bool {
        // In ORDER BY and similar clauses, the name may also mean an output column.
        self.has_other_source |= level.outputs_visible;

        let mut may_have_column = false;
        let mut has_ordinary_column = false;
        for entry in level.entries.iter().filter(|entry| entry.unqualified) {
            match entry.look_up_column(name) {
                ColumnLookup::None => continue,
                ColumnLookup::Maybe => self.has_other_source = true,
                // A system column is not certain: joins hide them, and views have none.
                ColumnLookup::System(_) => self.entries.candidates.push(Rc::clone(entry)),
                ColumnLookup::Column(_) | ColumnLookup::Derived => {
                    self.entries.candidates.push(Rc::clone(entry));
                    has_ordinary_column = true;
                }
            }
            may_have_column = true;
        }

        // Another possible source makes the match uncertain. That does not hold for rewritten SQL,
        // where each masking subquery counts as such a source but cannot make a name skip this
        // level.
        let is_certain = !self.has_other_source || is_rewritten_sql;
        // PostgreSQL may hide the matching entry from a clause that sees only part of the level.
        let is_visible = !level.partly_visible;
        self.is_column |= has_ordinary_column && is_certain && is_visible;
        may_have_column
    }
}

impl Analyzer<'_> {
    /// Finds the FROM items (entries) that a column reference can mean, and records what it reads
    /// from them. An unknown table name makes the statement opaque, meaning not fully analysed.
    ///
    /// The reference itself may be edited, so that it still resolves after masking has replaced its
    /// table with a subquery.
    pub(crate) fn resolve_column(&mut self, column: &mut pb::ColumnRef) {
        if !self.resolver.charge_budget_for_lookup(&mut self.collector, &mut self.rewriter) {
            return;
        }

        // A reference has the form `[[schema.]table.]name`, where the name may be `*`.
        let fields = parse::strings(&column.fields);
        let Some((last_field, qualifier)) = fields.split_last() else { return };
        let is_star = column.fields.last().is_some_and(|field| parse::as_string(field).is_none());
        let Some((table, before_table)) = qualifier.split_last() else {
            // There is no table name, so this is a bare `*` or a bare `name`.
            if is_star {
                self.record_star_reads();
            } else {
                self.resolve_unqualified_column(column, last_field);
            }
            return;
        };

        let schema = before_table.last().map(String::as_str);
        let entries = self.resolver.find_entries_and_mark_correlated(schema, table);
        let Some(nearest) = entries.candidates.first() else {
            self.collector.mark_opaque(OpaqueReason::UnknownColumn(fields.join(".")));
            return;
        };
        let name = if is_star { None } else { Some(last_field.as_str()) };
        self.resolve_qualified_column(&entries, name, &fields);

        // The subquery that `replaced` a table has an alias but no schema, so `schema.table.name`
        // must become `table.name`. If the shorter form matches more entries, PostgreSQL could pick
        // one that was not analysed, so the statement is refused.
        if nearest.replaced && schema.is_some() {
            let (entries_of_any_schema, _) = self.resolver.find_entries(None, table);
            if entries_of_any_schema.all().count() != entries.all().count() {
                self.rewriter.refuse_rewrite(format!(
                    "table name {table} is ambiguous; give one of the tables an alias"
                ));
            }
            column.fields.drain(..before_table.len());
        }
    }

    fn record_star_reads(&mut self) {
        let Some(level) = self.resolver.levels.last() else { return };
        for entry in level.entries.clone().iter().filter(|e| e.unqualified) {
            self.record_whole_row_read(entry);
        }
    }

    /// Records what `alias.name` reads, or `alias.*` if `name` is `None`.
    ///
    /// `entries` are the FROM items with that alias, innermost (nearest) first. `written` holds the
    /// parts of the reference as the client wrote it. Only the nearest entry can cause the
    /// reference to be rewritten. The others just count as read.
    fn resolve_qualified_column(
        &mut self,
        entries: &EntryMatches,
        name: Option<&str>,
        written: &[String],
    ) {
        let Some(nearest) = entries.candidates.first() else { return };
        // A mistake about scopes must not hide a read, so outer entries with this alias may count
        // too.
        let read_entries = entries.counted_as_read(nearest, &self.resolver, &self.rewriter);
        let Some(name) = name else {
            for entry in read_entries {
                self.record_whole_row_read(entry);
            }
            return;
        };

        // PostgreSQL reads `x.f` as the call `f(x)` if x has no column f.
        // PL/pgSQL does not: a variable has the field, or the function fails.
        let is_variable = entries.all().all(|entry| self.resolver.is_plpgsql_variable(entry));
        let may_be_call = !is_variable && !all_entries_have_column(entries, name);
        // `record_dot_notation_call` records the call, and returns whether such a function exists.
        let is_function = if may_be_call { self.record_dot_notation_call(name) } else { false };

        for (index, entry) in read_entries.into_iter().enumerate() {
            let is_nearest = index == 0;
            match entry.look_up_column(name) {
                ColumnLookup::Column(column) => {
                    self.record_column_read(entry, &column, is_nearest.then_some(written));
                }
                // The entry is a subquery, CTE or function, whose reads were recorded where it was
                // defined.
                ColumnLookup::Maybe | ColumnLookup::Derived => {}
                ColumnLookup::System(column)
                    if !is_function && !self.resolver.is_type_name(&column) =>
                {
                    let Self { resolver, collector, rewriter, clause, .. } = self;
                    resolver.resolve_system_column(
                        entry, &column, is_nearest, collector, rewriter, clause,
                    );
                }
                // The name may be a function of the whole row, or a cast of it, so all columns
                // count as read.
                ColumnLookup::System(_) | ColumnLookup::None => self.record_entry_read(entry, None),
            }
        }

        // A name that is neither a function nor a column of any candidate is unknown, so the
        // statement is marked as not fully analysed.
        let lacks_column =
            |entry: &Rc<RangeEntry>| entry.look_up_column(name) == ColumnLookup::None;
        if !is_function && entries.candidates.iter().all(lacks_column) {
            let qualified_name = format!("{}.{name}", nearest.alias);
            self.collector.mark_opaque(OpaqueReason::UnknownColumn(qualified_name));
        }
    }

    /// Records a use of the whole row as one value.
    fn record_whole_row_read(&mut self, entry: &RangeEntry) {
        if !entry.system_columns.is_empty() {
            self.rewriter.refuse_rewrite(
                "system columns cannot be combined with a whole-row reference to a masked relation",
            );
        }
        self.record_entry_read(entry, None);
    }

    /// Records a read of a column. In RETURNING, a masked column of the target is replaced by its mask if the target is the
    /// nearest match. `nearest` is then the reference as the client wrote it, which the mask repeats.
    fn record_column_read(&mut self, entry: &RangeEntry, column: &str, nearest: Option<&[String]>) {
        if let (true, Some(written)) = (self.clause.in_returning && entry.target, nearest)
            && let Some(masked) =
                self.resolver.build_mask_expression(entry, column, written, &self.rewriter)
        {
            self.rewriter.replacement = Some(masked);
            let shown = RangeEntry { target: false, ..entry.clone() };
            self.record_entry_read(&shown, Some(column));
            return;
        }
        self.record_entry_read(entry, Some(column));
    }

    /// Records what a bare `name` reads. It can mean a column of a FROM item (entry), or the whole
    /// row of the entry with that alias.
    ///
    /// For both meanings, the `candidates` are the entries that PostgreSQL may choose. The
    /// `shadowed` entries also match, but belong to outer queries and should be hidden by an inner
    /// match.
    fn resolve_unqualified_column(&mut self, reference: &mut pb::ColumnRef, name: &str) {
        let Self { resolver, collector, rewriter, .. } = self;
        let (columns, rows) = resolver.columns_and_rows_named(name, collector);

        // The table that a statement writes is not replaced by a masking subquery. If this analysis
        // wrongly took it for shadowed, the name could read its real values (E7). So the reference
        // is qualified with the inner entry's alias. If that fails, the shadowed entries count as
        // read.
        let exposes_target =
            resolver.shadows_masked_target(name, &columns.entries, &rows, rewriter);
        let mut reads_shadowed = resolver.reads_all_scopes;
        if exposes_target && !reads_shadowed {
            let is_bound = self.bind_to_inner_entry(reference, &columns, name);
            reads_shadowed = !is_bound;
        }

        let mut column_entries = columns.entries.candidates;
        let mut row_entries = rows.candidates;
        if reads_shadowed {
            column_entries.extend(columns.entries.shadowed);
            row_entries.extend(rows.shadowed);
        }

        // Record a read for every meaning that remains. Only the innermost (nearest) entry can
        // cause the reference to be rewritten.
        for (index, entry) in column_entries.iter().enumerate() {
            let is_nearest = index == 0;
            match entry.look_up_column(name) {
                ColumnLookup::Column(column) => {
                    let written = [name.to_owned()];
                    let nearest_reference = is_nearest.then_some(written.as_slice());
                    self.record_column_read(entry, &column, nearest_reference);
                }
                ColumnLookup::System(column) => {
                    let Self { resolver, collector, rewriter, clause, .. } = self;
                    resolver.resolve_system_column(
                        entry, &column, is_nearest, collector, rewriter, clause,
                    );
                }
                ColumnLookup::Derived | ColumnLookup::Maybe | ColumnLookup::None => {}
            }
        }
        for entry in &row_entries {
            self.record_whole_row_read(entry);
        }
    }

    /// Makes sure that a bare column `name` in a subquery means the subquery's own FROM item
    /// (entry), normally by rewriting `reference` to `alias.name`.
    ///
    /// The name also matches the table that the outer statement writes (the target), whose real
    /// values are not masked. Returns true if the name can no longer reach that table. Returns
    /// false, and changes nothing, if that cannot be guaranteed. `columns` holds the matches for
    /// `name`.
    fn bind_to_inner_entry(
        &mut self,
        reference: &mut pb::ColumnRef,
        columns: &ColumnMatches,
        name: &str,
    ) -> bool {
        // The name must certainly be a column of exactly one entry.
        let [entry] = columns.entries.candidates.as_slice() else { return false };
        if !columns.is_column {
            return false;
        }

        // A `replaced` entry is a masking subquery that Writ generated. It certainly has the
        // column, so the name needs no qualifier.
        if entry.replaced {
            return true;
        }

        // The alias must lead to this entry, and no other write target may have it too.
        let has_alias = !entry.alias.is_empty() && entry.alias != UNKNOWN_ALIAS;
        let (namesakes, _) = self.resolver.find_entries(None, &entry.alias);
        let is_nearest = namesakes.candidates.first().is_some_and(|first| Rc::ptr_eq(first, entry));
        let names_target = namesakes.all().any(|other| other.target && !Rc::ptr_eq(other, entry));
        if !has_alias || !is_nearest || names_target {
            return false;
        }

        // If the catalog is out of date and the column is missing, PostgreSQL reads `alias.name` as
        // the call `name(alias)`. That possible call must be recorded.
        self.record_dot_notation_call(name);

        let alias = pb::String { sval: entry.alias.clone() };
        reference.fields.insert(0, Node { node: Some(NodeEnum::String(alias)) });
        self.rewriter.is_changed = true;
        true
    }
}

impl NameResolver<'_> {
    /// Charges the budget for comparing one name with all entries in scope. Returns false if the
    /// budget is exhausted.
    pub(crate) fn charge_budget_for_lookup(
        &mut self,
        collector: &mut FactCollector,
        rewriter: &mut MaskRewriter<'_>,
    ) -> bool {
        let level = |level: &crate::names::scope::QueryLevel| {
            1 + level.entries.iter().map(|entry| entry.lookup_cost()).sum::<usize>()
        };
        self.charge_budget(self.levels.iter().map(level).sum(), collector, rewriter)
    }

    /// Charges `work` to the query string's budget. Call it before any work that grows faster than
    /// the input. Returns false, and marks the statement as opaque, if the budget is exhausted.
    pub(crate) fn charge_budget(
        &mut self,
        work: usize,
        collector: &mut FactCollector,
        rewriter: &mut MaskRewriter<'_>,
    ) -> bool {
        self.comparisons = self.comparisons.saturating_add(work);
        // A rewrite has the client's references, and those of its subselects.
        let factor = if self.checks_rewrite { REWRITE_CHECK_BUDGET_FACTOR } else { 1 };
        let affordable = self.comparisons <= NAME_COMPARISONS_MAX * factor;
        if !affordable {
            let reason =
                OpaqueReason::Limit("too many column references across too many relations".into());
            if rewriter.masks.is_some() {
                // E3: the skipped work may have applied a mask.
                rewriter.refusal.get_or_insert_with(|| reason.clone());
            }
            collector.mark_opaque(reason);
        }
        affordable
    }

    fn build_mask_expression(
        &self,
        entry: &RangeEntry,
        column: &str,
        written: &[String],
        rewriter: &MaskRewriter<'_>,
    ) -> Option<NodeEnum> {
        let masks = rewriter.masks?;
        let RangeSource::Relation { schema, name, only, .. } = &entry.source else { return None };
        let relation = self.catalog.relation(schema, name)?;
        if relation.definition.is_some() {
            return None;
        }

        let mask =
            mask::effective_column_masks(self.catalog, masks, relation, *only).remove(column)?;
        let reference = mask::quote_reference(written);
        mask::parse_expression(&mask::checked_mask_sql(
            relation,
            relation.column(column)?,
            &mask,
            &reference,
            &rewriter.computed_keys,
        ))
    }

    /// Handles a reference to a system column, such as `ctid`, of the FROM item `entry`. Records
    /// the table as read, and adapts the reference if masking has replaced the table with a
    /// subquery.
    ///
    /// A name can match FROM items at several query levels. `is_nearest` is true for the innermost
    /// one.
    fn resolve_system_column(
        &self,
        entry: &RangeEntry,
        column: &str,
        is_nearest: bool,
        collector: &mut FactCollector,
        rewriter: &mut MaskRewriter<'_>,
        clause: &ClauseContext,
    ) {
        // PostgreSQL requires the SELECT privilege for a system column, even on the table that a
        // statement writes. So this counts as a read of the table, with no user columns.
        if let RangeSource::Relation { schema, name, only, .. } = &entry.source
            && let Some(relation) = self.catalog.relation(schema, name)
        {
            collector.record_read(relation, &[], *only, self, clause);
        }

        // Only the innermost match decides how the reference is rewritten.
        if !is_nearest {
            return;
        }

        // A subquery has only the system columns that it passes through. `entry.oid` is set if it
        // stands for a single table, so `tableoid` can be replaced with that constant.
        if let Some(oid) = entry.oid
            && column == "tableoid"
        {
            rewriter.replacement = mask::oid_constant(oid);
        } else if entry.replaced && !entry.system_columns.contains(&column) {
            rewriter.refuse_rewrite(format!("{column}: a masked relation has no system columns"));
        }
    }

    /// Returns true if `entry` is a variable of a PL/pgSQL function.
    fn is_plpgsql_variable(&self, entry: &Rc<RangeEntry>) -> bool {
        let variable_levels = self.levels.iter().filter(|level| level.has_variables);
        variable_levels.flat_map(|level| &level.entries).any(|variable| Rc::ptr_eq(variable, entry))
    }

    /// Returns the entries whose whole row an unqualified name can mean.
    fn whole_rows_named(&self, name: &str) -> EntryMatches {
        // An entry's own column of that name always takes precedence over its whole row.
        let has_column = |entry: &Rc<RangeEntry>| {
            entry.unqualified
                && matches!(entry.source, RangeSource::Relation { columns: Some(_), .. })
                && matches!(entry.look_up_column(name), ColumnLookup::Column(_))
        };

        let (mut rows, _) = self.find_entries(None, name);
        rows.candidates.retain(|entry| !has_column(entry));
        rows.shadowed.retain(|entry| !has_column(entry));
        rows
    }

    /// Returns true if a shadowed meaning of `name`, among `columns` or `rows`, is masked data of a
    /// write's target.
    fn shadows_masked_target(
        &self,
        name: &str,
        columns: &EntryMatches,
        rows: &EntryMatches,
        rewriter: &MaskRewriter<'_>,
    ) -> bool {
        let exposes_row =
            |entry: &Rc<RangeEntry>| self.is_masked_write_target(entry, None, rewriter);
        let exposes_column =
            |entry: &Rc<RangeEntry>| self.is_masked_write_target(entry, Some(name), rewriter);
        rewriter.masks.is_some()
            && (rows.shadowed.iter().any(exposes_row)
                || columns.shadowed.iter().any(exposes_column))
    }

    /// Searches the scopes for columns called `name`, from the innermost outwards. Marks the
    /// queries inside the outermost possible source as correlated.
    fn columns_named(&mut self, name: &str) -> ColumnMatches {
        let mut matches = ColumnMatches::default();
        let mut outermost_depth = self.levels.len();
        for (depth, level) in self.levels.iter().enumerate().rev() {
            if level.is_hidden {
                continue;
            }
            // Once an inner level certainly has the column, it shadows the outer levels.
            if matches.is_column {
                matches.add_shadowed_level(level, name);
                continue;
            }
            let may_be_source = matches.add_visible_level(level, name, self.checks_rewrite);
            if may_be_source {
                outermost_depth = depth;
            }
        }

        self.mark_correlated(outermost_depth);
        matches
    }

    /// Returns the columns and the whole rows that an unqualified name can mean. Marks the
    /// statement as opaque if the name has no meaning.
    fn columns_and_rows_named(
        &mut self,
        name: &str,
        collector: &mut FactCollector,
    ) -> (ColumnMatches, EntryMatches) {
        let columns = self.columns_named(name);
        let mut rows = self.whole_rows_named(name);

        // PostgreSQL looks for a column in all scopes first, and then for a whole row.
        if columns.is_column {
            rows.shadowed.append(&mut rows.candidates);
        } else if !rows.candidates.is_empty() {
            // This lookup marks the query as correlated if the row is from an enclosing query.
            self.nearest_entry(None, name);
        } else if columns.entries.candidates.is_empty() && !columns.has_other_source {
            collector.mark_opaque(OpaqueReason::UnknownColumn(name.to_owned()));
        }
        (columns, rows)
    }

    /// Returns whether `entry` cannot be replaced and has the masked column `column`. `None` stands for any column.
    fn is_masked_write_target(
        &self,
        entry: &RangeEntry,
        column: Option<&str>,
        rewriter: &MaskRewriter<'_>,
    ) -> bool {
        let (Some(masks), true) = (rewriter.masks, entry.target) else { return false };
        let RangeSource::Relation { schema, name, .. } = &entry.source else { return false };
        let Some(relation) = self.catalog.relation(schema, name) else { return false };
        let masked = mask::effective_column_masks(self.catalog, masks, relation, false);
        relation.definition.is_some()
            || match column.map(|column| entry.look_up_column(column)) {
                Some(ColumnLookup::Column(column)) => masked.contains_key(&column),
                Some(_) => false,
                None => !masked.is_empty(),
            }
    }

    /// Returns the entry whose whole row `name` is, if the name has no other meaning that is known.
    pub(crate) fn resolve_whole_row_reference(&mut self, name: &str) -> Option<Rc<RangeEntry>> {
        let is_column = self.columns_named(name).entries.all().next().is_some();
        let rows = self.find_entries_and_mark_correlated(None, name);
        if is_column || rows.all().count() != 1 {
            return None;
        }
        rows.candidates.first().cloned()
    }

    /// Returns the nearest entry of that name.
    pub(crate) fn nearest_entry(
        &mut self,
        schema: Option<&str>,
        alias: &str,
    ) -> Option<Rc<RangeEntry>> {
        self.find_entries_and_mark_correlated(schema, alias).candidates.into_iter().next()
    }

    /// Returns all entries of that name, and marks the current query as correlated with the nearest one.
    pub(crate) fn find_entries_and_mark_correlated(
        &mut self,
        schema: Option<&str>,
        alias: &str,
    ) -> EntryMatches {
        let (found, nearest_depth) = self.find_entries(schema, alias);
        self.mark_correlated(nearest_depth);
        found
    }

    fn find_entries(&self, schema: Option<&str>, alias: &str) -> (EntryMatches, usize) {
        let named = |e: &&Rc<RangeEntry>| e.alias == alias && schema.is_none_or(|s| s == e.schema);
        let mut found = EntryMatches::default();
        let mut nearest_depth = self.levels.len();
        let mut is_settled = false;
        for (depth, level) in self.levels.iter().enumerate().rev().filter(|(_, l)| !l.is_hidden) {
            let is_unknown = |e: &&Rc<RangeEntry>| schema.is_none() && e.alias == UNKNOWN_ALIAS;
            found.shadowed.extend(level.entries.iter().filter(is_unknown).cloned());
            let mut here = level.entries.iter().rev().filter(named).cloned().peekable();
            if here.peek().is_none() {
                continue;
            }
            if found.candidates.is_empty() {
                nearest_depth = depth;
            }
            if is_settled { &mut found.shadowed } else { &mut found.candidates }.extend(here);
            is_settled |= !level.partly_visible;
        }
        (found, nearest_depth)
    }

    /// Marks the queries nested in level `depth` as correlated: they run again for each of its
    /// rows.
    fn mark_correlated(&mut self, depth: usize) {
        self.levels.iter_mut().skip(depth + 1).for_each(|level| level.correlated = true);
    }

    /// Adds an entry to the current level.
    pub(crate) fn push_entry(&mut self, entry: RangeEntry) {
        if let Some(level) = self.levels.last_mut() {
            level.entries.push(Rc::new(entry));
        }
    }
}
