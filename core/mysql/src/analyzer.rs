//! The state of one statement's analysis, and the resolution of its table names.

use std::collections::BTreeSet;

use writ_model::facts::{SessionEffect, WriteExtent};
use writ_model::{OpaqueReason, RelationUse, StatementFacts, StatementKind};

use crate::catalog::{MysqlCatalog, MysqlTable, SYSTEM_SCHEMAS};
use crate::code_search::CodeSearch;
use crate::syntax::lexer::Tokens;
use crate::syntax::scan::{QueryScan, TableReference};
use crate::syntax::tokens::ObjectName;
use crate::{DiscardedData, NameScope, SessionEffects};

/// The tables of `information_schema` that hold only definitions. The others can show values or other sessions' SQL.
const DEFINITION_TABLES: [&str; 25] = [
    "character_sets",
    "check_constraints",
    "collation_character_set_applicability",
    "collations",
    "columns",
    "columns_extensions",
    "engines",
    "events",
    "files",
    "key_column_usage",
    "keywords",
    "parameters",
    "partitions",
    "plugins",
    "referential_constraints",
    "routines",
    "schemata",
    "session_variables",
    "statistics",
    "table_constraints",
    "tables",
    "triggers",
    "view_table_usage",
    "views",
    // Masking replaces this one with an empty table.
    "column_statistics",
];

/// The prefixes of the tables in `mysql` that hold no accounts, credentials or logs.
const READABLE_SERVER_TABLES: [&str; 5] = ["help_", "time_zone", "innodb_", "proc", "event"];

/// The object that a table's name refers to.
#[derive(Debug, Clone)]
pub(crate) enum ResolvedName<'a> {
    Table(&'a MysqlTable),
    /// A table of the server itself, with its schema and its name in lowercase.
    System(&'static str, String),
    Temporary,
    Unknown,
}

/// A reference to a table of the catalog.
#[derive(Debug, Clone)]
pub(crate) struct UsedTable<'a> {
    pub(crate) reference: TableReference,
    pub(crate) table: &'a MysqlTable,
    /// The columns that the statement may read through this reference.
    pub(crate) columns: BTreeSet<String>,
    /// True if the statement changes its rows through this reference.
    pub(crate) is_target: bool,
}

/// The reason why `EXPLAIN` is refused for a table with masked columns.
pub(crate) const PLAN_SHOWS_VALUES: &str = "a plan can show its values";

/// A use of a table that the masking rewrite cannot replace.
#[derive(Debug, Clone)]
pub(crate) enum IndirectUse<'a> {
    /// A query on the table is explained, and not run.
    Plan(&'a MysqlTable),
    /// A view reads these columns of a table.
    View(&'a MysqlTable, &'a MysqlTable, BTreeSet<String>),
    /// DDL names these columns, and looks at no others.
    Columns(&'a MysqlTable, BTreeSet<String>),
    /// The statement may use any column, for this reason.
    Whole(&'static str, &'a MysqlTable),
}

/// Returns the tables that `view` reads among these uses, each with the columns.
pub(crate) fn tables_behind<'u, 'a>(
    uses: &'u [IndirectUse<'a>],
    view: &MysqlTable,
) -> impl Iterator<Item = (&'a MysqlTable, &'u BTreeSet<String>)> {
    uses.iter().filter_map(|indirect| match indirect {
        IndirectUse::View(reader, table, columns) if reader.oid == view.oid => {
            Some((*table, columns))
        }
        IndirectUse::View(..)
        | IndirectUse::Plan(_)
        | IndirectUse::Columns(..)
        | IndirectUse::Whole(..) => None,
    })
}

pub(crate) struct StatementAnalyzer<'a> {
    pub(crate) tokens: &'a Tokens,
    pub(crate) catalog: &'a MysqlCatalog,
    pub(crate) names: &'a NameScope,
    pub(crate) facts: StatementFacts,
    pub(crate) session: SessionEffects,
    pub(crate) discards: BTreeSet<DiscardedData>,
    pub(crate) trigger_inserts: BTreeSet<RelationUse>,
    /// The triggers that the statement fires, as `schema.name`.
    pub(crate) fired_triggers: BTreeSet<String>,
    /// The procedure of a `CALL`, as `schema.name`, and what it can read.
    pub(crate) procedure: Option<(String, CodeSearch<'a>)>,
    pub(crate) scan: QueryScan,
    pub(crate) tables: Vec<UsedTable<'a>>,
    pub(crate) indirect: Vec<IndirectUse<'a>>,
    /// The references to tables of the server itself, with the name of each in lowercase.
    pub(crate) system_tables: Vec<(TableReference, String)>,
    /// The first table or statement that can show values or other sessions' SQL.
    pub(crate) server_data: Option<String>,
    /// The first table or command that shows only the server's counters.
    pub(crate) server_counters: Option<String>,
    /// The position of the word `STATUS` in `SHOW STATUS`.
    pub(crate) status_word: Option<usize>,
    /// True for `SHOW REPLICA STATUS`.
    pub(crate) shows_replica_status: bool,
    /// True for `SHOW PROCESSLIST`.
    pub(crate) shows_process_list: bool,
    /// True if a change selects at most one row by its key.
    pub(crate) changes_one_row: bool,
}

/// Marks a statement as one that can do anything.
pub(crate) fn mark_unknown(facts: &mut StatementFacts, reason: OpaqueReason) {
    if facts.kinds.is_empty() {
        facts.kinds.insert(StatementKind::Unknown);
    }
    facts.opaque.insert(reason);
    facts.session.extend([SessionEffect::Names, SessionEffect::Definitions]);
    facts.uncounted_changes = true;
}

pub(crate) fn relation_use(table: &MysqlTable, columns: BTreeSet<String>) -> RelationUse {
    RelationUse {
        oid: table.oid,
        schema: table.schema.clone(),
        name: table.name.clone(),
        columns,
        through_view: false,
    }
}

/// Adds a use to a set that has one entry for each table.
pub(crate) fn merge_use(uses: &mut BTreeSet<RelationUse>, mut added: RelationUse) {
    let known =
        uses.iter().find(|it| (&it.schema, &it.name) == (&added.schema, &added.name)).cloned();
    if let Some(known) = known.and_then(|it| uses.take(&it)) {
        added.columns.extend(known.columns);
        added.through_view &= known.through_view;
    }
    uses.insert(added);
}

pub(crate) fn system_schema(name: &str) -> Option<&'static str> {
    SYSTEM_SCHEMAS.into_iter().find(|it| it.eq_ignore_ascii_case(name))
}

/// Returns true if a statement with these facts may show what masks on server activity hide.
#[must_use]
pub fn may_read_server_activity(facts: &StatementFacts) -> bool {
    let is_activity = |read: &RelationUse| match system_schema(&read.schema) {
        Some("information_schema") => !DEFINITION_TABLES.contains(&read.name.as_str()),
        schema => schema.is_some(),
    };
    facts.kinds.contains(&StatementKind::Explain) || facts.reads.iter().any(is_activity)
}

impl<'a> StatementAnalyzer<'a> {
    pub(crate) fn new(tokens: &'a Tokens, catalog: &'a MysqlCatalog, names: &'a NameScope) -> Self {
        Self {
            tokens,
            catalog,
            names,
            facts: StatementFacts {
                statements: 1,
                extent: WriteExtent::Bounded,
                ..StatementFacts::default()
            },
            session: SessionEffects::default(),
            discards: BTreeSet::new(),
            trigger_inserts: BTreeSet::new(),
            fired_triggers: BTreeSet::new(),
            procedure: None,
            scan: QueryScan::default(),
            tables: Vec::new(),
            indirect: Vec::new(),
            system_tables: Vec::new(),
            server_data: None,
            server_counters: None,
            status_word: None,
            shows_replica_status: false,
            shows_process_list: false,
            changes_one_row: false,
        }
    }

    pub(crate) fn add_kind(&mut self, kind: StatementKind) {
        self.facts.kinds.insert(kind);
    }

    /// Returns the schema and the name of an object. Without a default database, the schema can be empty.
    pub(crate) fn full_name(&self, name: &ObjectName) -> (String, String) {
        let schema = name.schema.as_deref().or(self.names.database.as_deref()).unwrap_or_default();
        (self.catalog.normalize_name(schema), self.catalog.normalize_name(&name.name))
    }

    pub(crate) fn resolve(&self, name: &ObjectName) -> ResolvedName<'a> {
        let full = self.full_name(name);
        match (self.catalog.table(&full.0, &full.1), system_schema(&full.0)) {
            (Some(table), _) => ResolvedName::Table(table),
            // Another spelling can be a user's schema, which the catalog queries may have left out.
            (None, Some(schema)) if schema == full.0 || schema == "information_schema" => {
                ResolvedName::System(schema, full.1.to_ascii_lowercase())
            }
            (None, _) if self.names.temporary_tables.contains(&full) => ResolvedName::Temporary,
            (None, _) => ResolvedName::Unknown,
        }
    }

    pub(crate) fn add_unknown_table(&mut self, name: &ObjectName) {
        let (schema, name) = self.full_name(name);
        let shown = if schema.is_empty() { name } else { format!("{schema}.{name}") };
        self.facts.opaque.insert(OpaqueReason::UnknownRelation(shown));
    }

    /// Records a read of a table of the server itself.
    pub(crate) fn read_system_table(&mut self, schema: &'static str, name: &str) {
        let is_readable =
            READABLE_SERVER_TABLES.iter().any(|it| name.starts_with(it)) && name != "procs_priv";
        if schema == "mysql" && !is_readable {
            self.facts
                .opaque
                .insert(OpaqueReason::UnknownNode(format!("the server's table mysql.{name}")));
        } else if matches!(name, "global_status" | "session_status") {
            self.server_counters.get_or_insert_with(|| format!("{schema}.{name}"));
        } else if schema != "information_schema" || !DEFINITION_TABLES.contains(&name) {
            self.server_data.get_or_insert_with(|| format!("{schema}.{name}"));
        }
        add_system_read(&mut self.facts, schema, name);
    }
}

pub(crate) fn add_system_read(facts: &mut StatementFacts, schema: &str, name: &str) {
    let schema = schema.to_owned();
    let name = name.to_owned();
    merge_use(
        &mut facts.reads,
        RelationUse { oid: 0, schema, name, columns: BTreeSet::new(), through_view: false },
    );
}

/// Returns true if a CTE or a temporary table with this name could be confused with a table.
pub(crate) fn shadows_table(catalog: &MysqlCatalog, schema: &str, name: &str) -> bool {
    let name = name.to_lowercase();
    system_schema(schema).is_some()
        || catalog.tables_of(schema).any(|it| it.name.to_lowercase() == name)
}
