//! Row images: the SQL that installs them in a database, and the calls that read and undo changes (ADR 33).
//!
//! The edge's catalog lacks the table of images and the triggers that fill it. No statement can name that table, and no
//! analysis takes it for a copy.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use writ_decision::VisibleColumn;
use writ_model::facts::WriteExtent;
use writ_model::row_images::{ChangeFilter, ColumnsByTable, RowImageCall, UndoPlan};
use writ_model::{
    Catalog, Denial, DurationMs, OpaqueReason, Relation, RelationKind, RelationUse, StatementFacts,
    StatementKind,
};

use crate::NameContext;
use crate::hardening::hex_encoded_sql_text;
use crate::impact::row_images::SCHEMA;
pub use crate::impact::row_images::is_installed;

/// The built-in rule that refuses a call, or any other use of the images.
pub const ROW_IMAGES_RULE: &str = "row-images";
/// The comment by which Writ recognizes its schema.
const SCHEMA_COMMENT: &str = "Row images of Writ. Remove them with: writ changes disable";

/// Fails if the schema exists and is not Writ's.
fn own_schema_check() -> String {
    format!(
        "DO $$BEGIN
    IF EXISTS (SELECT FROM pg_namespace WHERE nspname = '{SCHEMA}' AND obj_description(oid, 'pg_namespace') IS DISTINCT FROM '{SCHEMA_COMMENT}') THEN
        RAISE 'the database has a schema {SCHEMA} that Writ has not created';
    END IF;
END$$;"
    )
}

/// Returns the script that installs the images, apart from each table's triggers. It needs the search path `pg_catalog`.
#[must_use]
pub fn install_script(retention: DurationMs, megabytes_max: u32) -> String {
    let seconds = retention.0 / 1_000;
    let bytes = u64::from(megabytes_max) * 1_000_000;
    let schema = format!(
        "DO $$BEGIN
    IF EXISTS (SELECT FROM pg_publication WHERE puballtables) THEN
        RAISE 'a publication FOR ALL TABLES would send the images to its subscribers; list its tables or schemas instead';
    END IF;
END$$;

CREATE SCHEMA IF NOT EXISTS {SCHEMA};
COMMENT ON SCHEMA {SCHEMA} IS '{SCHEMA_COMMENT}';
GRANT USAGE ON SCHEMA {SCHEMA} TO PUBLIC;

CREATE OR REPLACE FUNCTION writ.settings(OUT retention interval, OUT bytes_max bigint) LANGUAGE sql IMMUTABLE AS $$
    SELECT interval '{seconds} seconds', {bytes}::bigint
$$;
"
    );

    let parts = [
        &own_schema_check(),
        &schema,
        include_str!("capture.sql"),
        include_str!("reading.sql"),
        include_str!("undo.sql"),
        include_str!("samples.sql"),
        include_str!("privileges.sql"),
    ];
    parts.join("\n")
}

/// Returns the script that removes the images, their functions and their triggers.
#[must_use]
pub fn removal_script() -> String {
    format!("{}\nDROP SCHEMA IF EXISTS {SCHEMA} CASCADE;", own_schema_check())
}

/// Returns the refusal of a statement that calls a function of the images, or defines something in their schema. No rule
/// permits that, because the functions know no masks.
pub(crate) fn find_denial(
    facts: &StatementFacts,
    catalog: &Catalog,
    names: &NameContext,
) -> Option<Denial> {
    let is_own_function = |qualified: &str| {
        let name = qualified.strip_prefix(SCHEMA).and_then(|rest| rest.strip_prefix('.'));
        name.is_some_and(|name| catalog.functions_named(name).any(|it| it.schema == SCHEMA))
    };
    let calls_function = facts.functions.iter().any(|name| is_own_function(name))
        || facts.opaque.iter().any(|reason| is_own_function(reason.detail()));
    let defines_object = facts.ddl.schemas.iter().flatten().any(|schema| schema == SCHEMA);

    // The analysis does not resolve the name of every kind of object.
    let is_ddl =
        [StatementKind::Alter, StatementKind::Drop].iter().any(|it| facts.kinds.contains(it))
            || !facts.ddl.kinds.is_empty();
    if is_ddl && is_installed(catalog) && names.search_path.iter().any(|schema| schema == SCHEMA) {
        return Some(Denial {
            reason: format!(
                "the schema {SCHEMA} is reserved for row images, and is in this session's search path"
            ),
            next_step: format!("remove {SCHEMA} from search_path"),
        });
    }

    (calls_function || defines_object).then(|| Denial {
        reason: format!("the schema {SCHEMA} is reserved for row images"),
        next_step: "use `writ changes` and `writ undo`".to_owned(),
    })
}

/// Returns true if a message with this `context` comes from the undo function itself, which quotes no value. A message of
/// the application's triggers has further lines.
#[must_use]
pub fn is_refusal_of_undo(facts: &StatementFacts, context: &str) -> bool {
    let is_undo = facts.opaque.iter().any(|reason| matches!(reason, OpaqueReason::Undo(_)));
    is_undo && !context.contains('\n') && context.contains(" writ.undo(")
}

/// Turns a client's calls into statements.
pub struct CallPlanner<'a> {
    /// The catalog that the session sees.
    pub catalog: &'a Catalog,
    /// True if the principal may see the changes of others.
    pub sees_all_changes: bool,
    /// Returns the columns of a table that the principal may read, or `None` if it may not read the table.
    pub visible_columns: &'a dyn Fn(&'a Relation) -> Option<Vec<VisibleColumn<'a>>>,
}

impl<'a> CallPlanner<'a> {
    /// Returns the facts on which policy decides a call, and the SQL that the server gets in its place.
    pub fn plan(&self, call: &RowImageCall) -> Result<(StatementFacts, String), Denial> {
        if !is_installed(self.catalog) {
            return Err(Denial {
                reason: "this database has no row images".to_owned(),
                next_step: "ask an administrator to run `writ changes enable`".to_owned(),
            });
        }

        match call {
            RowImageCall::Changes(filter) => {
                let argument = json_sql(&self.server_filter(filter)?);
                let facts = facts_of_kind(StatementKind::Select);
                Ok((facts, format!("SELECT * FROM writ.changes({argument})")))
            }
            RowImageCall::ChangedRows(filter) => self.plan_changed_rows(filter),
            RowImageCall::Undo(plan) => self.plan_undo(plan),
        }
    }

    /// Returns the filter in the form of the database's functions.
    fn server_filter(
        &self,
        filter: &ChangeFilter,
    ) -> Result<serde_json::Map<String, Value>, Denial> {
        let table = filter.table.as_deref().map(|name| self.find_table(name)).transpose()?;

        let mut fields = json!(filter).as_object().cloned().unwrap_or_default();
        fields.insert("relation".to_owned(), json!(table.map(|it| it.oid)));
        fields.insert("is_own".to_owned(), json!(!self.sees_all_changes));
        Ok(fields)
    }

    /// A masked column is left out. Whether its old and new values differ would confirm a guess (E3).
    fn plan_changed_rows(&self, filter: &ChangeFilter) -> Result<(StatementFacts, String), Denial> {
        let table = self.find_table(filter.table.as_deref().unwrap_or_default())?;
        if table.row_security {
            return Err(Denial {
                reason: format!(
                    "{}.{} has row security, which its images lack",
                    table.schema, table.name
                ),
                next_step: "query the table itself".to_owned(),
            });
        }

        self.check_sources(&filter.sources)?;

        let readable = (self.visible_columns)(table).ok_or_else(|| Denial {
            reason: format!("you may not read {}.{}", table.schema, table.name),
            next_step: "ask an administrator for access".to_owned(),
        })?;
        let unmasked = readable.iter().filter(|it| it.mask_tag.is_none()).map(|it| it.column);
        let numbers: Vec<i16> = unmasked.clone().map(|column| column.number).collect();
        let shown: Vec<String> = unmasked.map(|column| column.name.clone()).collect();

        if let Some(name) = filter.row.keys().find(|name| !shown.contains(name)) {
            return Err(Denial {
                reason: format!(
                    "{}.{} has no column {name} that you see unmasked",
                    table.schema, table.name
                ),
                next_step: "select the row by its key".to_owned(),
            });
        }

        let names = table.columns.iter().map(|column| &column.name);
        let hidden: Vec<&String> = names.filter(|name| !shown.contains(name)).collect();
        let mut argument = self.server_filter(filter)?;
        argument.insert("columns".to_owned(), json!(numbers));

        // Each value is a column of its own, so that screening sees it as a query would return it.
        let to_columns =
            |at| format!(", old_values[{at}] AS old_{at}, new_values[{at}] AS new_{at}");
        let values: String = (1..=shown.len()).map(to_columns).collect();
        let sql = format!(
            "SELECT change, number, has_old, has_new, {} AS shown_columns, {} AS hidden_columns{values} FROM writ.changed_rows({})",
            json_sql(&shown),
            json_sql(&hidden),
            json_sql(&argument)
        );
        Ok((
            StatementFacts::for_plain_select(relation_use(table, shown.into_iter().collect())),
            sql,
        ))
    }

    /// Refuses a sample unless the principal could have read what its statement and its triggers have read.
    fn check_sources(&self, sources: &ColumnsByTable) -> Result<(), Denial> {
        for (name, columns) in sources {
            let is_named = |it: &&Relation| format!("{}.{}", it.schema, it.name) == *name;
            let mut relations = self.catalog.relations().iter().filter(is_named).peekable();

            let is_known = relations.peek().is_some();
            if !is_known || !relations.all(|relation| self.sees_unmasked(relation, columns)) {
                return Err(Denial {
                    reason: format!(
                        "the statement or one of its triggers reads data of {name} that is masked or closed for you, and its sample would reveal that"
                    ),
                    next_step: "decide on its row counts, or leave it to an approver who may read that data".to_owned(),
                });
            }
        }
        Ok(())
    }

    fn sees_unmasked(&self, relation: &'a Relation, columns: &BTreeSet<String>) -> bool {
        let Some(visible) = (self.visible_columns)(relation) else { return false };
        let is_unmasked = |name: &String| {
            visible.iter().any(|it| it.column.name == *name && it.mask_tag.is_none())
        };
        !relation.row_security && columns.iter().all(is_unmasked)
    }

    fn plan_undo(&self, plan: &UndoPlan) -> Result<(StatementFacts, String), Denial> {
        // The edge does not know which of these it needs, so policy and the impact report assume all.
        let mut facts = facts_of_kind(StatementKind::Update);
        facts.kinds.extend([StatementKind::Insert, StatementKind::Delete]);
        for name in &plan.tables {
            facts.writes.insert(relation_use(self.find_table(name)?, BTreeSet::new()));
        }

        // The function checks its own writes, so the edge sets no row limit.
        let numbers: Vec<String> = plan.changes.iter().map(i64::to_string).collect();
        facts.opaque.insert(OpaqueReason::Undo(numbers.join(", ")));
        facts.uncounted_changes = true;
        facts.rows.is_unmeasurable = true;

        Ok((facts, format!("SELECT writ.undo({}) AS change", json_sql(plan))))
    }

    /// Returns the only table with this name, which may lack its schema.
    fn find_table(&self, name: &str) -> Result<&'a Relation, Denial> {
        let is_meant = |relation: &&Relation| {
            let is_table = relation.kind == RelationKind::Table && !relation.is_system();
            is_table
                && (relation.name == name
                    || format!("{}.{}", relation.schema, relation.name) == name)
        };

        match Vec::from_iter(self.catalog.relations().iter().filter(is_meant)).as_slice() {
            [only] => Ok(only),
            _ => Err(Denial {
                reason: format!("{name:?} does not name exactly one table"),
                next_step: "write SCHEMA.TABLE; of a partitioned table, name a partition"
                    .to_owned(),
            }),
        }
    }
}

fn facts_of_kind(kind: StatementKind) -> StatementFacts {
    StatementFacts {
        kinds: [kind].into(),
        statements: 1,
        extent: WriteExtent::Bounded,
        ..StatementFacts::default()
    }
}

fn relation_use(table: &Relation, columns: BTreeSet<String>) -> RelationUse {
    RelationUse {
        oid: table.oid,
        schema: table.schema.clone(),
        name: table.name.clone(),
        columns,
        through_view: false,
    }
}

fn json_sql(value: &impl serde::Serialize) -> String {
    let text = serde_json::to_string(value).unwrap_or_default();
    format!("{}::pg_catalog.jsonb", hex_encoded_sql_text(&text))
}
