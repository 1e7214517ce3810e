//! Replaces a view with its definition, so that the tables inside can be masked (E3).
//!
//! The rows depend only on the masked tables. A column that the view computes from a mask would be a plausible
//! wrong answer, so it shows a mask itself (E10).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use writ_model::mask::ColumnMask;
use writ_model::{ColumnMasks, ColumnRef, MaskKind, OpaqueReason, StatementFacts};

use super::view_literals::ViewLiterals;
use super::{Edit, StatementMasker, TableMasks, expressions, splice};
use crate::NameScope;
use crate::analyzer::{IndirectUse, StatementAnalyzer, tables_behind};
use crate::catalog::MysqlTable;
use crate::column_uses::{possible_column, qualifier};
use crate::syntax::lexer::{TokenKind, Tokens, tokenize};
use crate::syntax::scan::QueryOutput;
use crate::syntax::tokens::{before, quote_name};

/// The most SQL that can stand for the views of one statement or definition, in bytes. Nested views can double it at each level.
const QUERY_BYTES_MAX: usize = 256 * 1024;
/// The most references to tables in that SQL.
const TABLE_COUNT_MAX: usize = 256;
/// The deepest nesting of views, and the most renames of a column through derived tables.
const DEPTH_MAX: usize = 16;
/// Without a limit, MariaDB ignores the `ORDER BY` of a derived table.
const NO_LIMIT: &str = " LIMIT 18446744073709551615";

/// The built-in functions whose result differs between the main login and a limited account.
const ACCOUNT_FUNCTIONS: [&str; 5] =
    ["current_role", "current_user", "session_user", "system_user", "user"];

/// The query that stands for a view.
pub(super) struct MaskedView {
    pub(super) query: String,
    /// The number of references to tables in `query`.
    table_count: usize,
    /// The view's columns that show a mask.
    pub(super) masks: TableMasks,
    /// The masked column of a table that each of those is computed from.
    pub(super) sources: BTreeMap<String, ColumnRef>,
    /// The masked columns that determine the view's rows.
    pub(super) computed_on: Vec<ColumnRef>,
    /// A masked column by which the view sorts its rows.
    pub(super) sorted_by: Option<ColumnRef>,
    pub(super) approvable: Vec<OpaqueReason>,
}

/// The views of one statement that could reveal masked values, by OID. An error is the reason why one cannot be replaced.
#[derive(Default)]
pub(super) struct MaskedViews(BTreeMap<u32, Result<MaskedView, String>>);

/// A mask, and the column of a table that has it.
#[derive(Clone)]
struct MaskSource {
    column: ColumnRef,
    mask: ColumnMask,
}

/// One item of a select list in a stored definition. The server gives each an alias.
struct SelectItem {
    value: Range<usize>,
    alias: String,
}

impl SelectItem {
    /// Returns true if the value is one column, perhaps with its qualifiers.
    fn is_column(&self, tokens: &Tokens) -> bool {
        tokens.skip_qualifiers(self.value.start) + 1 == self.value.end
    }

    /// Returns true if the item has a subquery, and another clause may use the item by its alias.
    fn is_reused_subquery(&self, tokens: &Tokens) -> bool {
        let is_use_of_alias = |at: usize| {
            possible_column(tokens, at).is_some_and(|name| name.eq_ignore_ascii_case(&self.alias))
                && qualifier(tokens, at).is_none()
        };
        self.value.clone().any(|at| tokens.keyword(at) == "select")
            && (0..tokens.len()).any(is_use_of_alias)
    }
}

impl MaskedViews {
    /// Builds the queries for the views that a statement lists.
    pub(super) fn of_statement(analyzer: &StatementAnalyzer<'_>, masks: &ColumnMasks) -> Self {
        let mut views = Self::default();
        if super::masks_user_data(masks) {
            views.add_listed_views(analyzer, masks, analyzer.names, 0);
        }
        views
    }

    pub(super) fn replacement(&self, view: &MysqlTable) -> Option<&MaskedView> {
        self.0.get(&view.oid)?.as_ref().ok()
    }

    pub(super) fn obstacle(&self, view: &MysqlTable) -> Option<&str> {
        self.0.get(&view.oid)?.as_ref().err().map(String::as_str)
    }

    fn add_listed_views(
        &mut self,
        analyzer: &StatementAnalyzer<'_>,
        masks: &ColumnMasks,
        session: &NameScope,
        depth: usize,
    ) {
        for used in &analyzer.tables {
            let view = used.table;
            if !self.0.contains_key(&view.oid)
                && may_reveal_masked_value(view, &analyzer.indirect, masks)
            {
                // This entry also ends a cycle of views.
                self.0.insert(view.oid, Err("it is nested too deeply".to_owned()));
                if depth < DEPTH_MAX {
                    let built = self.build(view, analyzer, masks, session, depth + 1);
                    self.0.insert(view.oid, built);
                }
            }
        }
    }

    fn build(
        &mut self,
        view: &MysqlTable,
        user: &StatementAnalyzer<'_>,
        masks: &ColumnMasks,
        session: &NameScope,
        depth: usize,
    ) -> Result<MaskedView, String> {
        let tokens = exact_definition(view, user, session)?;
        let names = NameScope { database: Some(view.schema.clone()), ..NameScope::default() };
        let mut analyzer = StatementAnalyzer::new(&tokens, user.catalog, &names);
        analyzer.read_query(0, &mut BTreeSet::new());
        check_functions(view, &analyzer, session)?;
        self.add_listed_views(&analyzer, masks, session, depth);

        let mut masker = StatementMasker::new(&analyzer, masks, self);
        masker.is_view_definition = true;
        masker.rewrite().map_err(|reason| reason.detail().to_owned())?;

        let lists = masker.result_lists(view)?;
        let aliases = masker.masked_aliases();
        let mut masked = MaskedView {
            query: String::new(),
            table_count: masker.size_of_views().0 + analyzer.tables.len(),
            masks: TableMasks::new(),
            sources: BTreeMap::new(),
            computed_on: masker.columns_determining_rows(&lists, &aliases)?,
            sorted_by: masker.masked_sort_column(&lists, &aliases),
            approvable: std::mem::take(&mut masker.approvable),
        };

        // A plain column has its mask from its table. A computed one gets a constant, and NULL in place of a plausible 0.
        let mut constants = TableMasks::new();
        for (item, column) in lists.iter().flat_map(|list| list.iter().zip(&view.columns)) {
            let Some((_, source)) = masker.masked_values(item, &aliases).next() else { continue };
            if !item.is_column(&tokens) {
                let is_null = source.mask.kind == MaskKind::Null
                    || expressions::has_plausible_constant(column);
                let kind = if is_null { MaskKind::Null } else { MaskKind::Redact };
                constants.insert(column.name.clone(), ColumnMask { kind, ..source.mask.clone() });
            }
            masked.masks.insert(column.name.clone(), source.mask);
            masked.sources.insert(column.name.clone(), source.column);
        }

        let definition = splice(&tokens.sql, masker.edits);
        let first_list = lists.first().map(Vec::as_slice).unwrap_or_default();
        masked.query = outer_query(view, &analyzer, first_list, &constants, &definition);
        masked.masks.extend(constants);
        Ok(masked)
    }
}

/// Returns true if a view reads a masked column, or could return its rows in the order of one.
fn may_reveal_masked_value(
    view: &MysqlTable,
    indirect: &[IndirectUse<'_>],
    masks: &ColumnMasks,
) -> bool {
    tables_behind(indirect, view).any(|(table, columns)| {
        let Some(masks) = masks.masks_of_relation(&table.schema, &table.name) else { return false };
        columns.iter().chain(table.ordering_columns()).any(|name| masks.contains_key(name))
    })
}

/// Returns a view's query with the database before each table. Fails if the server could read it differently from the view.
fn exact_definition(
    view: &MysqlTable,
    user: &StatementAnalyzer<'_>,
    session: &NameScope,
) -> Result<Tokens, String> {
    const UNREADABLE: &str = "Writ cannot reproduce its literals exactly";
    let is_latin1 = false;
    let version = user.catalog.version;

    let definition = view.exact_definition.as_ref().ok_or(UNREADABLE)?;
    let qualified = crate::qualify_tables(definition.as_bytes(), version, &view.schema);
    let tokens = qualified.and_then(|sql| tokenize(&sql, version, is_latin1).ok());
    let tokens = tokens.ok_or(UNREADABLE)?;

    // The server converts or escapes such a literal when it shows the definition.
    let is_converted = |at: usize| {
        let introducer = tokens.keyword(before(at));
        tokens.kind(at) == TokenKind::String
            && introducer.starts_with('_')
            && !introducer.starts_with("_utf8")
            && tokens.text(at..at + 1).contains(|it: char| !it.is_ascii() || it == '\\')
    };
    if (0..tokens.len()).any(is_converted) {
        return Err("it has a literal in another character set".to_owned());
    }

    let literals = ViewLiterals {
        tokens: &tokens,
        collation: &view.literal_collation,
        statement: user.tokens,
    };
    literals.check_collation(&session.literal_collation)?;
    if session.reads_empty_string_as_null && definition.contains("''") {
        return Err(
            "it has an empty string, which this session's SQL mode reads as NULL".to_owned()
        );
    }
    Ok(tokens)
}

/// Returns true if a view could silently give a limited account other rows than the main login (E10).
pub(crate) fn depends_on_account(view: &StatementFacts) -> bool {
    let mut names = view.functions.iter().filter_map(|it| it.rsplit('.').next());
    names.any(|name| ACCOUNT_FUNCTIONS.contains(&name))
}

/// Fails if a function would have another meaning in the session's own SQL.
fn check_functions(
    view: &MysqlTable,
    definition: &StatementAnalyzer<'_>,
    session: &NameScope,
) -> Result<(), String> {
    if depends_on_account(&definition.facts) {
        return Err("it depends on the current account".to_owned());
    }

    let mut reasons = definition.facts.opaque.iter();
    let calls_stored_function = reasons.any(|it| matches!(it, OpaqueReason::UntrustedFunction(_)));
    if calls_stored_function && session.database.as_ref() != Some(&view.schema) {
        return Err(format!("it calls a stored function, which needs USE {}", view.schema));
    }
    Ok(())
}

/// Returns the query that gives the columns of the masked `definition` the view's names and masks.
fn outer_query(
    view: &MysqlTable,
    analyzer: &StatementAnalyzer<'_>,
    items: &[SelectItem],
    masks: &TableMasks,
    definition: &[u8],
) -> String {
    let inner = quote_name("view_rows");
    let mut columns = Vec::new();
    for (item, column) in items.iter().zip(&view.columns) {
        let value = match masks.get(&column.name) {
            Some(mask) => expressions::mask_sql(column, mask, analyzer.catalog.version),
            None => format!("{inner}.{}", quote_name(&item.alias)),
        };
        columns.push(format!("{value} AS {}", quote_name(&column.name)));
    }

    let tokens = analyzer.tokens;
    let has_clause = |words| tokens.find_keyword(0..tokens.len(), words) < tokens.len();
    let needs_limit = has_clause(&["order"]) && !has_clause(&["limit", "fetch", "offset"]);
    let limit = if needs_limit { NO_LIMIT } else { "" };
    let definition = String::from_utf8_lossy(definition);
    format!("SELECT {} FROM ({definition}{limit}) AS {inner}", columns.join(", "))
}

impl StatementMasker<'_, '_> {
    /// Fails if the statement would become too large to analyze again. Other sessions wait for that analysis.
    pub(super) fn check_size_of_views(&self) -> Result<(), OpaqueReason> {
        let (table_count, bytes) = self.size_of_views();
        if table_count > TABLE_COUNT_MAX || bytes > QUERY_BYTES_MAX {
            let limit = format!(
                "{TABLE_COUNT_MAX} tables or {QUERY_BYTES_MAX} bytes in views over masked columns"
            );
            return Err(OpaqueReason::Limit(limit));
        }
        Ok(())
    }

    /// Returns the number of tables and of bytes that replace the statement's views.
    fn size_of_views(&self) -> (usize, usize) {
        let views =
            self.analyzer.tables.iter().filter_map(|used| self.views.replacement(used.table));
        views.fold((0, 0), |(tables, bytes), view| {
            (tables + view.table_count, bytes + view.query.len())
        })
    }

    /// Returns the items of each select list whose rows have this use.
    fn select_lists(&self, output: QueryOutput) -> Vec<Vec<SelectItem>> {
        let StatementAnalyzer { tokens, scan, .. } = self.analyzer;
        let mut lists = Vec::new();
        for at in 0..tokens.len() {
            if tokens.keyword(at) != "select" || scan.place(at).output != output {
                continue;
            }

            let items = tokens.split_at_commas(self.select_list_after(at)).into_iter();
            let items = items.filter_map(|item| {
                let as_at = item.end.checked_sub(2).filter(|at| tokens.keyword(*at) == "as")?;
                Some(SelectItem {
                    value: item.start..as_at,
                    alias: tokens.exact_identifier(as_at + 1)?,
                })
            });
            lists.push(items.collect());
        }
        lists
    }

    /// Returns the select lists that fill a view's columns. A set operation has several.
    fn result_lists(&self, view: &MysqlTable) -> Result<Vec<Vec<SelectItem>>, String> {
        let lists = self.select_lists(QueryOutput::Statement);
        let first = lists.first().map(Vec::as_slice).unwrap_or_default();
        let aliases: BTreeSet<String> =
            first.iter().map(|item| item.alias.to_lowercase()).collect();

        let count = view.columns.len();
        if count == 0 || aliases.len() != count || lists.iter().any(|list| list.len() != count) {
            return Err("its query does not give each column a name of its own".to_owned());
        }
        Ok(lists)
    }

    /// Returns the columns of derived tables and CTEs that come from a mask, by their names in lowercase.
    fn masked_aliases(&self) -> BTreeMap<String, MaskSource> {
        let lists = self.select_lists(QueryOutput::OuterQuery);
        let mut aliases = BTreeMap::new();
        for _ in 0..DEPTH_MAX {
            let known_count = aliases.len();
            for item in lists.iter().flatten() {
                let first = self.masked_values(item, &aliases).next();
                aliases.extend(first.map(|(_, source)| (item.alias.to_ascii_lowercase(), source)));
            }
            if aliases.len() == known_count {
                break;
            }
        }
        aliases
    }

    /// Returns the position and the source of each mask that an item's value depends on.
    fn masked_values(
        &self,
        item: &SelectItem,
        aliases: &BTreeMap<String, MaskSource>,
    ) -> impl Iterator<Item = (usize, MaskSource)> {
        item.value.clone().filter_map(|at| Some((at, self.masked_value_at(at, aliases)?)))
    }

    fn masked_value_at(
        &self,
        at: usize,
        aliases: &BTreeMap<String, MaskSource>,
    ) -> Option<MaskSource> {
        let analyzer = self.analyzer;
        let name = analyzer.column_token(at)?;
        let may_own = analyzer.owners_of(at);

        for used in analyzer.tables.iter().filter(|used| may_own(used)) {
            if let Some(column) = used.table.column(name)
                && let Some(mask) = self.masks_of(used.table).and_then(|it| it.get(&column.name))
                && !(self.is_null_test(at) && expressions::keeps_null(column, mask))
            {
                let column = self.source_of(used.table, &column.name);
                return Some(MaskSource { column, mask: mask.clone() });
            }
        }

        let is_of_table = qualifier(analyzer.tokens, at).is_some_and(|alias| {
            analyzer.tables.iter().any(|used| used.reference.alias.eq_ignore_ascii_case(alias))
        });
        if is_of_table { None } else { aliases.get(name).cloned() }
    }

    /// Returns the masked columns on which a definition filters, joins or groups, or by which it chooses its first rows.
    ///
    /// A result item that computes on masks does not count, because it shows a mask. The search therefore runs on a copy
    /// in which such an item only selects the masked columns.
    fn columns_determining_rows(
        &self,
        lists: &[Vec<SelectItem>],
        aliases: &BTreeMap<String, MaskSource>,
    ) -> Result<Vec<ColumnRef>, String> {
        let StatementAnalyzer { tokens, catalog, names, .. } = self.analyzer;
        let mut edits = Vec::new();
        for item in lists.iter().flatten().filter(|item| !item.is_reused_subquery(tokens)) {
            let mut selected = Vec::new();
            for (at, _) in self.masked_values(item, aliases) {
                let start = if qualifier(tokens, at).is_some() { at - 2 } else { at };
                selected.push(tokens.text(start..at + 1));
            }
            if !selected.is_empty() {
                let sql = format!(" {} ", selected.join(", "));
                edits.push(Edit { range: tokens.span(item.value.clone()), sql });
            }
        }

        // If the result shows a mask, its order matters only with a limit.
        let order_at = tokens.find_keyword(0..tokens.len(), &["order"]);
        let limit_at = tokens.find_keyword(0..tokens.len(), &["limit", "fetch"]);
        if !edits.is_empty() && order_at < limit_at {
            edits.push(Edit { range: tokens.span(order_at..limit_at), sql: String::new() });
        }

        let is_latin1 = false;
        let copy = tokenize(&splice(&tokens.sql, edits), catalog.version, is_latin1)
            .map_err(|reason| reason.detail().to_owned())?;
        let mut analyzer = StatementAnalyzer::new(&copy, catalog, names);
        analyzer.read_query(0, &mut BTreeSet::new());

        let mut masker = StatementMasker::new(&analyzer, self.masks, self.views);
        masker.is_view_definition = true;
        let mut columns = masker.computed_columns();

        if limit_at < tokens.len() {
            columns.extend(self.masked_sort_column(lists, aliases));
        }
        Ok(columns)
    }

    /// Returns a masked column by which a definition sorts its result: by its name, or by an item's alias or position.
    /// Without `ORDER BY`, the order can be that of a nested view.
    fn masked_sort_column(
        &self,
        lists: &[Vec<SelectItem>],
        aliases: &BTreeMap<String, MaskSource>,
    ) -> Option<ColumnRef> {
        let StatementAnalyzer { tokens, tables, .. } = self.analyzer;
        let order_at = tokens.find_keyword(0..tokens.len(), &["order"]);
        if order_at == tokens.len() {
            return tables
                .iter()
                .find_map(|used| self.replacement_of(used.table)?.sorted_by.clone());
        }
        let keys = order_at..tokens.find_keyword(order_at..tokens.len(), &["limit", "fetch"]);

        let is_sort_key = |(index, item): &(usize, &SelectItem)| {
            keys.clone().any(|at| {
                let is_alias =
                    tokens.identifier(at).is_some_and(|it| it.eq_ignore_ascii_case(&item.alias));
                (is_alias && qualifier(tokens, at).is_none())
                    || tokens.text(at..at + 1) == (index + 1).to_string()
            })
        };
        let sorted_items =
            lists.iter().flat_map(|list| list.iter().enumerate()).filter(is_sort_key);
        let mut positions =
            sorted_items.flat_map(|(_, item)| item.value.clone()).chain(keys.clone());
        Some(positions.find_map(|at| self.masked_value_at(at, aliases))?.column)
    }
}
