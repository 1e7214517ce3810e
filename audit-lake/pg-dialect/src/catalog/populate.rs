//! Adapts PostgreSQL's built-in rows to the lake, and adds the lake's own tables.

use std::collections::HashMap;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::internal_datafusion_err;
use datafusion::error::Result;

use super::describe::OWNER_ROLE;
use super::{CatalogTable, PgCatalog};
use crate::values::{PgType, PgValue};
use crate::{functions, typing};

/// The OID of the schema `public`.
pub(super) const PUBLIC_SCHEMA_OID: i64 = 2_200;
/// The first OID that PostgreSQL assigns to user objects.
const FIRST_USER_OID: i64 = 16_384;
/// The OID of the schema `pg_catalog`.
pub(super) const PG_CATALOG_OID: i64 = 11;
/// Columns that hold integer arrays. `TEXTS` and `FUNCTIONS` list those that hold text arrays and
/// function references.
const INT_ARRAY_COLUMNS: &str = "conkey confkey conpfeqop conppeqop conffeqop confdelsetcols conexclop indkey indcollation indclass indoption polroles prattrs \
    proargtypes proallargtypes protrftypes stxkeys partattrs partclass partcollation extconfig tgattr";
const TEXT_ARRAY_COLUMNS: &str =
    "proargmodes proargnames proconfig setconfig stxkind evttags extcondition subpublications";
const REGPROC_COLUMNS: &str = "aggfnoid aggtransfn aggfinalfn amhandler amproc conproc oprcode oprrest oprjoin prosupport typsubscript typinput typoutput \
    typreceive typsend typmodin typmodout typanalyze rngcanonical rngsubdiff prsstart prstoken prsend prsheadline prslextype tmplinit tmpllexize";
/// Primary keys, as (table, key column).
const PRIMARY_KEYS: [(&str, &str); 3] =
    [("approvals", "approval_id"), ("sessions", "session_id"), ("statements", "statement_id")];
/// Foreign keys, as (referencing table, referenced table). They are not enforced, because retention
/// may have removed the referenced row.
const FOREIGN_KEYS: [(&str, &str); 4] = [
    ("access", "statements"),
    ("decisions", "statements"),
    ("disclosures", "statements"),
    ("statements", "sessions"),
];

/// Parses an array that the library stores as a string: `[1, 2]`, `1 2` or `{a,b}`.
fn parse_array_from_string(value: &PgValue<'static>, of_numbers: bool) -> PgValue<'static> {
    let items = value
        .text()
        .split([' ', ',', '[', ']', '{', '}', '\'', '"'])
        .filter(|item| !item.is_empty());
    let item = |item: &str| {
        if of_numbers { item.parse::<i64>().ok().into() } else { PgValue::from(item.to_owned()) }
    };
    if value.is_null() { PgValue::Null } else { items.map(item).collect() }
}

/// The column of a primary or foreign key.
struct KeyColumn {
    table: &'static str,
    column: &'static str,
    table_oid: i64,
    /// The column's 1-based position in its table.
    position: usize,
}

impl KeyColumn {
    /// Finds a column in `tables`, which maps the name of each table to its OID and schema.
    fn locate(
        tables: &HashMap<&str, (i64, &SchemaRef)>,
        table: &'static str,
        column: &'static str,
    ) -> Option<Self> {
        let (table_oid, schema) = tables.get(table)?;
        let position = schema.index_of(column).ok()? + 1;
        Some(Self { table, column, table_oid: *table_oid, position })
    }
}

impl PgCatalog {
    fn table_mut(&mut self, name: &str) -> Result<&mut CatalogTable> {
        self.tables.get_mut(name).ok_or_else(|| internal_datafusion_err!("no {name}"))
    }

    /// Gives the catalog's columns the types that clients expect. The built-in rows store arrays as
    /// strings, and `regproc` columns (references to functions) as function names. This converts
    /// them to real arrays and to OIDs.
    pub(super) fn convert_array_and_regproc_columns(&mut self) {
        let oids_by_name: HashMap<&str, i64> =
            self.functions.iter().map(|(oid, name)| (name.as_str(), *oid)).collect();
        let to_function_oid = |value: &PgValue<'static>| {
            let name = value.text().trim_start_matches("pg_catalog.");
            // An unknown function gets OID 0, which means "no object".
            let oid = oids_by_name.get(name).copied().unwrap_or(0);
            oid.into()
        };

        for table in self.tables.values_mut() {
            for (column, _) in table.columns().to_vec() {
                // The constants list column names, separated by whitespace. Access control lists
                // and options are text arrays in every table.
                let is_listed_in =
                    |names: &str| names.split_whitespace().any(|name| name == column);
                let is_text_array = is_listed_in(TEXT_ARRAY_COLUMNS)
                    || column.ends_with("acl")
                    || column.ends_with("options");
                let is_int_array = is_listed_in(INT_ARRAY_COLUMNS);

                if is_int_array || is_text_array {
                    let element_type = if is_int_array { PgType::Int4 } else { PgType::Text };
                    table.map_or_add_column(&column, element_type.array_type(), |value| {
                        parse_array_from_string(value, is_int_array)
                    });
                } else if is_listed_in(REGPROC_COLUMNS) {
                    table.map_or_add_column(&column, PgType::Oid, to_function_oid);
                }
            }
        }
    }

    /// Adds the schemas and the catalog's own tables under PostgreSQL's OIDs, and removes rows for
    /// objects that the lake does not have.
    ///
    /// The catalog starts as a copy of PostgreSQL's built-in rows. New rows are written as
    /// space-separated `column=value` pairs.
    pub(super) fn add_system_objects(&mut self) -> Result<()> {
        let (owner_oid, owner_name) = OWNER_ROLE;
        let schemas = [
            (PG_CATALOG_OID, "pg_catalog"),
            (PUBLIC_SCHEMA_OID, "public"),
            (FIRST_USER_OID - 2, "information_schema"),
        ];
        for (oid, name) in schemas {
            let pairs =
                format!("oid={oid} nspname={name} nspowner={owner_oid} nspacl={{=U/{owner_name}}}");
            self.table_mut("pg_namespace")?.add_row_from_pairs(&pairs)?;
        }

        // Each catalog table must be listed in `pg_class` under its usual OID. We find that OID in
        // `pg_type`: a table has a row type of the same name, whose `typrelid` is the table's OID.
        let relation_oids: HashMap<String, i64> = self
            .rows("pg_type")
            .map(|row| (row.text("typname").to_owned(), row.int("typrelid")))
            .collect();
        for name in super::relation_names() {
            let Some(&oid) = relation_oids.get(name) else { continue };
            let columns = self.table_mut(name)?.columns().to_vec();
            let pairs = format!("relname={name} relnamespace={PG_CATALOG_OID} relkind=r");
            self.add_relation(oid, &pairs, &columns)?;

            // Tools join descriptions by `tableoid`, so each table that is keyed by OID needs that
            // column.
            let is_keyed_by_oid = columns.first().is_some_and(|(column, _)| column == "oid");
            if is_keyed_by_oid {
                self.table_mut(name)?.map_or_add_column("tableoid", PgType::Oid, |_| oid.into());
            }
        }

        self.remove_unavailable_objects(&relation_oids)
    }

    /// Removes the types, functions, languages and collations that the lake does not have.
    /// `relation_oids` maps each type's name to its `typrelid`.
    fn remove_unavailable_objects(&mut self, relation_oids: &HashMap<String, i64>) -> Result<()> {
        // The row types of tables are removed, and so are their array types, whose names start with
        // `_`.
        let is_row_type = |type_name: &str| {
            let element_name = type_name.trim_start_matches('_');
            relation_oids.get(element_name).is_some_and(|oid| *oid != 0)
        };
        self.table_mut("pg_type")?.retain(|row| {
            row.int("typnamespace") == PG_CATALOG_OID && !is_row_type(row.text("typname"))
        });

        // `\df` should list only functions that can be called.
        self.table_mut("pg_proc")?.retain(|row| {
            let name = row.text("proname");
            functions::has_function(name) || typing::is_special_cased_function(name)
        });

        // The lake has no procedural languages.
        self.table_mut("pg_language")?.retain(|row| row.int("lanispl") == 0);

        let collations = self.table_mut("pg_collation")?;
        // psql 15 and 16 expect this locale column.
        collations.map_or_add_column("colliculocale", PgType::Text, |_| PgValue::Null);
        let kept_collations = ["default", "C", "POSIX", "ucs_basic"];
        collations.retain(|row| kept_collations.contains(&row.text("collname")));

        Ok(())
    }

    /// Adds a relation to `pg_class` and its columns to `pg_attribute`. `pairs` holds further
    /// values for the `pg_class` row, as space-separated `column=value` pairs.
    fn add_relation(&mut self, oid: i64, pairs: &str, columns: &[(String, PgType)]) -> Result<()> {
        let (owner_oid, owner_name) = OWNER_ROLE;
        let class_defaults = format!(
            "relowner={owner_oid} relpersistence=p relispopulated=t relreplident=d reltuples=-1 relacl={{=r/{owner_name}}}"
        );
        let class_row = format!("oid={oid} relnatts={} {class_defaults} {pairs}", columns.len());
        self.table_mut("pg_class")?.add_row_from_pairs(&class_row)?;

        let attribute_defaults = "atttypmod=-1 attcacheoff=-1 attstattarget=-1 attislocal=t attidentity= attgenerated= attcompression=";
        for ((name, column_type), position) in columns.iter().zip(1..) {
            // A column takes its storage properties from the row of its type in `pg_type`.
            let type_oid = column_type.to_wire().oid();
            let type_pairs = match self.row_by_oid("pg_type", type_oid.into()) {
                Some(type_row) => format!(
                    "atttypid={} attlen={} attcollation={} attstorage={} attalign={}",
                    type_row.int("oid"),
                    type_row.int("typlen"),
                    type_row.int("typcollation"),
                    type_row.text("typstorage"),
                    type_row.text("typalign")
                ),
                None => String::new(),
            };

            let attribute_row = format!(
                "attrelid={oid} attname={name} attnum={position} {attribute_defaults} {type_pairs}"
            );
            self.table_mut("pg_attribute")?.add_row_from_pairs(&attribute_row)?;
        }

        Ok(())
    }

    /// Adds the lake's tables to the schema `public`, together with their primary and foreign keys.
    pub(super) fn add_lake_tables<'t>(
        &mut self,
        tables: impl Iterator<Item = (&'t String, &'t SchemaRef)>,
    ) -> Result<()> {
        let mut free_oids = FIRST_USER_OID..;
        let mut next_oid = || free_oids.next().unwrap_or_default();

        // Add all tables first, because the keys refer to them by OID.
        let mut added_tables = HashMap::new();
        for (name, schema) in tables {
            let oid = next_oid();
            self.add_lake_table(oid, name, schema)?;
            added_tables.insert(name.as_str(), (oid, schema));
        }

        // Add each primary key, and then the foreign keys that reference it. As in PostgreSQL, a
        // primary key consists of an index and a constraint, each with its own OID.
        for (table, column) in PRIMARY_KEYS {
            let index_oid = next_oid();
            let Some(primary_key) = KeyColumn::locate(&added_tables, table, column) else {
                continue;
            };
            self.add_primary_key_index(&primary_key, index_oid)?;
            self.add_primary_key_constraint(next_oid(), &primary_key, index_oid)?;

            // A foreign key has the same column name as the primary key that it references.
            for (from_table, to_table) in FOREIGN_KEYS {
                if to_table == table
                    && let Some(foreign_key) = KeyColumn::locate(&added_tables, from_table, column)
                {
                    self.add_foreign_key_constraint(
                        next_oid(),
                        &foreign_key,
                        &primary_key,
                        index_oid,
                    )?;
                }
            }
        }

        Ok(())
    }

    /// Adds one of the lake's tables to the schema `public`, without its keys.
    fn add_lake_table(&mut self, oid: i64, name: &str, schema: &SchemaRef) -> Result<()> {
        let has_key = PRIMARY_KEYS.iter().any(|(table, _)| *table == name);
        // psql looks for references only where a table has triggers.
        let is_related = FOREIGN_KEYS.iter().any(|(from, to)| *from == name || *to == name);
        let columns: Vec<_> = schema
            .fields()
            .iter()
            .map(|field| (field.name().clone(), PgType::from_arrow(field.data_type())))
            .collect();

        let pairs = format!(
            "relname={name} relnamespace={PUBLIC_SCHEMA_OID} relkind=r relhasindex={has_key} relhastriggers={is_related}"
        );
        self.add_relation(oid, &pairs, &columns)
    }

    /// Adds the index of a primary key: a B-tree on one text column, in the default collation.
    fn add_primary_key_index(&mut self, key: &KeyColumn, index_oid: i64) -> Result<()> {
        let KeyColumn { table, column, table_oid, position } = *key;
        let pairs =
            format!("relname={table}_pkey relnamespace={PUBLIC_SCHEMA_OID} relkind=i relam=403");
        self.add_relation(index_oid, &pairs, &[(column.to_owned(), PgType::Text)])?;
        self.table_mut("pg_index")?.add_row_from_pairs(&format!(
        "indexrelid={index_oid} indrelid={table_oid} indkey={{{position}}} indnatts=1 indnkeyatts=1 indcollation={{100}} indclass={{3126}} indoption={{0}} \
             indisunique=t indisprimary=t indimmediate=t indisvalid=t indisready=t indislive=t"
    ))
    }

    /// Adds the constraint that makes `key` a primary key.
    fn add_primary_key_constraint(
        &mut self,
        oid: i64,
        key: &KeyColumn,
        index_oid: i64,
    ) -> Result<()> {
        let KeyColumn { table, table_oid, position, .. } = *key;
        let pairs = format!(
            "oid={oid} conname={table}_pkey contype=p conrelid={table_oid} conkey={{{position}}} convalidated=t"
        );
        self.add_key_constraint(index_oid, &pairs)
    }

    /// Adds the constraint by which `from` references the primary key `to`.
    fn add_foreign_key_constraint(
        &mut self,
        oid: i64,
        from: &KeyColumn,
        to: &KeyColumn,
        index_oid: i64,
    ) -> Result<()> {
        let KeyColumn { table, column, table_oid, position } = *from;
        let KeyColumn { table_oid: to_oid, position: to_position, .. } = *to;
        let pairs = format!(
            "oid={oid} conname={table}_{column}_fkey contype=f conrelid={table_oid} conkey={{{position}}} confrelid={to_oid} confkey={{{to_position}}} \
             confupdtype=a confdeltype=a confmatchtype=s"
        );
        self.add_key_constraint(index_oid, &pairs)
    }

    /// Adds a row to `pg_constraint`, with the values that all keys share and those in `pairs`.
    fn add_key_constraint(&mut self, index_oid: i64, pairs: &str) -> Result<()> {
        self.table_mut("pg_constraint")?.add_row_from_pairs(&format!(
        "connamespace={PUBLIC_SCHEMA_OID} conindid={index_oid} conislocal=t connoinherit=t {pairs}"
    ))
    }
}
