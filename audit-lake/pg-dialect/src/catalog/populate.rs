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

impl PgCatalog {
    fn table_mut(&mut self, name: &str) -> Result<&mut CatalogTable> {
        self.tables.get_mut(name).ok_or_else(|| internal_datafusion_err!("no {name}"))
    }

    /// Converts array columns from strings to arrays, and function columns from names to OIDs.
    pub(super) fn convert_array_and_regproc_columns(&mut self) {
        let numbers: HashMap<&str, i64> =
            self.functions.iter().map(|(number, name)| (name.as_str(), *number)).collect();
        let number = |name: &PgValue<'static>| {
            numbers.get(name.text().trim_start_matches("pg_catalog.")).copied().unwrap_or(0).into()
        };

        for table in self.tables.values_mut() {
            for (column, _) in table.columns().to_vec() {
                let is_among = |names: &str| names.split_whitespace().any(|name| name == column);
                if is_among(INT_ARRAY_COLUMNS) {
                    table.map_or_add_column(&column, PgType::Int4.array_type(), |value| {
                        parse_array_from_string(value, true)
                    });
                } else if is_among(TEXT_ARRAY_COLUMNS)
                    || column.ends_with("acl")
                    || column.ends_with("options")
                {
                    table.map_or_add_column(&column, PgType::Text.array_type(), |value| {
                        parse_array_from_string(value, false)
                    });
                } else if is_among(REGPROC_COLUMNS) {
                    table.map_or_add_column(&column, PgType::Oid, number);
                }
            }
        }
    }

    /// Adds the schemas and the catalog's own tables under PostgreSQL's OIDs, and removes rows for
    /// objects that the lake does not have.
    pub(super) fn add_system_objects(&mut self) -> Result<()> {
        for (number, name) in [
            (PG_CATALOG_OID, "pg_catalog"),
            (PUBLIC_SCHEMA_OID, "public"),
            (FIRST_USER_OID - 2, "information_schema"),
        ] {
            self.table_mut("pg_namespace")?.add_row_from_pairs(&format!(
                "oid={number} nspname={name} nspowner={} nspacl={{=U/{}}}",
                OWNER_ROLE.0, OWNER_ROLE.1
            ))?;
        }

        let numbers: HashMap<String, i64> = self
            .rows("pg_type")
            .map(|row| (row.text("typname").to_owned(), row.int("typrelid")))
            .collect();
        for (name, number) in
            super::relation_names().filter_map(|name| Some((name, *numbers.get(name)?)))
        {
            let columns = self.table_mut(name)?.columns().to_vec();
            self.add_relation(
                number,
                &format!("relname={name} relnamespace={PG_CATALOG_OID} relkind=r"),
                &columns,
            )?;
            if columns.first().is_some_and(|(first, _)| first == "oid") {
                // Tools join descriptions by it.
                self.table_mut(name)?.map_or_add_column("tableoid", PgType::Oid, |_| number.into());
            }
        }

        let is_of_relation = |kind: &str| {
            numbers.get(kind.trim_start_matches('_')).is_some_and(|relation| *relation != 0)
        };
        self.table_mut("pg_type")?.retain(|row| {
            row.int("typnamespace") == PG_CATALOG_OID && !is_of_relation(row.text("typname"))
        });

        // `\df` should list only functions that can be called.
        self.table_mut("pg_proc")?.retain(|row| {
            functions::has_function(row.text("proname"))
                || typing::is_special_cased_function(row.text("proname"))
        });
        self.table_mut("pg_language")?.retain(|row| row.int("lanispl") == 0);

        // psql 15 and 16 expect this locale column.
        self.table_mut("pg_collation")?
            .map_or_add_column("colliculocale", PgType::Text, |_| PgValue::Null);
        self.table_mut("pg_collation")?
            .retain(|row| ["default", "C", "POSIX", "ucs_basic"].contains(&row.text("collname")));

        Ok(())
    }

    fn add_relation(
        &mut self,
        number: i64,
        pairs: &str,
        columns: &[(String, PgType)],
    ) -> Result<()> {
        let all = format!(
            "relowner={} relpersistence=p relispopulated=t relreplident=d reltuples=-1 relacl={{=r/{}}}",
            OWNER_ROLE.0, OWNER_ROLE.1
        );
        self.table_mut("pg_class")?.add_row_from_pairs(&format!(
            "oid={number} relnatts={} {all} {pairs}",
            columns.len()
        ))?;

        for ((name, kind), place) in columns.iter().zip(1..) {
            let of_type = self.row_by_oid("pg_type", kind.to_wire().oid().into()).map(|it| {
                let [number, length, collation] = ["oid", "typlen", "typcollation"].map(|column| it.int(column));
                format!("atttypid={number} attlen={length} attcollation={collation} attstorage={} attalign={}", it.text("typstorage"), it.text("typalign"))
            });
            let all = "atttypmod=-1 attcacheoff=-1 attstattarget=-1 attislocal=t attidentity= attgenerated= attcompression=";
            self.table_mut("pg_attribute")?.add_row_from_pairs(&format!(
                "attrelid={number} attname={name} attnum={place} {all} {}",
                of_type.unwrap_or_default()
            ))?;
        }

        Ok(())
    }

    pub(super) fn add_lake_tables<'t>(
        &mut self,
        tables: impl Iterator<Item = (&'t String, &'t SchemaRef)>,
    ) -> Result<()> {
        let mut numbers = FIRST_USER_OID..;
        let mut known = HashMap::new();
        let mut next = || numbers.next().unwrap_or_default();
        for (name, schema) in tables {
            let number = next();
            let has_key = PRIMARY_KEYS.iter().any(|(table, _)| table == name);
            // psql looks for references only where a table has triggers.
            let is_related = FOREIGN_KEYS.iter().any(|(from, to)| from == name || to == name);
            let columns: Vec<_> = schema
                .fields()
                .iter()
                .map(|field| (field.name().clone(), PgType::from_arrow(field.data_type())))
                .collect();
            self.add_relation(number, &format!("relname={name} relnamespace={PUBLIC_SCHEMA_OID} relkind=r relhasindex={has_key} relhastriggers={is_related}"), &columns)?;
            known.insert(name.as_str(), (number, schema));
        }

        let place = |table: &str, column: &str| {
            known
                .get(table)
                .and_then(|(number, schema)| Some((*number, schema.index_of(column).ok()? + 1)))
        };
        for (table, column) in PRIMARY_KEYS {
            let (Some((number, at)), index) = (place(table, column), next()) else { continue };

            // A B-tree of one text, in the default collation.
            self.add_relation(
                index,
                &format!(
                    "relname={table}_pkey relnamespace={PUBLIC_SCHEMA_OID} relkind=i relam=403"
                ),
                &[(column.to_owned(), PgType::Text)],
            )?;
            self.table_mut("pg_index")?.add_row_from_pairs(&format!(
                "indexrelid={index} indrelid={number} indkey={{{at}}} indnatts=1 indnkeyatts=1 indcollation={{100}} indclass={{3126}} indoption={{0}} \
                 indisunique=t indisprimary=t indimmediate=t indisvalid=t indisready=t indislive=t"
            ))?;

            let all = format!(
                "connamespace={PUBLIC_SCHEMA_OID} conindid={index} conislocal=t connoinherit=t"
            );
            let constraints = self.table_mut("pg_constraint")?;
            constraints.add_row_from_pairs(&format!("{all} oid={} conname={table}_pkey contype=p conrelid={number} conkey={{{at}}} convalidated=t", next()))?;
            for (from, _) in FOREIGN_KEYS.into_iter().filter(|(_, to)| *to == table) {
                let Some((relation, its)) = place(from, column) else { continue };
                constraints.add_row_from_pairs(&format!(
                    "{all} oid={} conname={from}_{column}_fkey contype=f conrelid={relation} conkey={{{its}}} confrelid={number} confkey={{{at}}} \
                     confupdtype=a confdeltype=a confmatchtype=s",
                    next()
                ))?;
            }
        }

        Ok(())
    }
}
