//! `pg_catalog` and `information_schema`, for client tools.
//!
//! The catalog combines PostgreSQL's built-in rows, from `data/pg_catalog`, with rows
//! for the lake's tables. It is built on first use and shared by all sessions.

pub(super) mod describe;
mod populate;
mod table;

use std::collections::BTreeMap;
use std::io::Cursor;
use std::sync::{Arc, LazyLock, OnceLock};

use async_trait::async_trait;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::ipc::reader::FileReader;
use datafusion::catalog::{MemTable, SchemaProvider, TableProvider};
use datafusion::common::internal_datafusion_err;
use datafusion::error::Result;
pub(super) use table::{CatalogRow, CatalogTable};

/// The queries that define views and table functions. Each follows a line `--- name`.
const VIEW_DEFINITIONS: &str = include_str!("views.sql");

/// The schemas of the lake's tables, by table name.
static LAKE_TABLE_SCHEMAS: OnceLock<BTreeMap<String, SchemaRef>> = OnceLock::new();

/// Lists each table's name with the contents of its Arrow IPC file.
macro_rules! exported {
    ($($name:ident)*) => {
        &[$((stringify!($name), include_bytes!(concat!("../../data/pg_catalog/", stringify!($name), ".feather")))),*]
    };
}

/// Tables that keep PostgreSQL's built-in rows.
static PREFILLED_TABLES: &[(&str, &[u8])] = exported!(
    pg_aggregate pg_am pg_amop pg_amproc pg_cast pg_collation pg_description pg_get_keywords pg_language pg_opclass pg_operator pg_opfamily pg_proc
    pg_range pg_tablespace pg_type
);
/// Tables that start empty.
static EMPTY_TABLES: &[(&str, &[u8])] = exported!(
    pg_constraint pg_index pg_attrdef pg_auth_members pg_conversion pg_db_role_setting pg_default_acl pg_depend pg_enum pg_event_trigger pg_extension
    pg_foreign_data_wrapper pg_foreign_server pg_foreign_table pg_inherits pg_init_privs pg_largeobject pg_largeobject_metadata
    pg_partitioned_table pg_policy pg_publication pg_publication_namespace pg_publication_rel pg_rewrite pg_seclabel pg_sequence pg_shdepend
    pg_shdescription pg_shseclabel pg_statistic pg_statistic_ext pg_statistic_ext_data pg_subscription pg_subscription_rel pg_trigger pg_ts_config
    pg_ts_dict pg_ts_parser pg_ts_template pg_user_mapping
);

/// Tables that have no file, with their columns: `name:type`, or just the name for
/// a `text` column.
const EXTRA_TABLE_DEFINITIONS: [(&str, &str); 3] = [
    ("pg_namespace", "oid:oid nspname nspowner:oid nspacl:text[]"),
    (
        "pg_class",
        "oid:oid relname relnamespace:oid reltype:oid reloftype:oid relowner:oid relam:oid relfilenode:oid reltablespace:oid relpages:int4 \
         reltuples:float4 relallvisible:int4 reltoastrelid:oid relhasindex:bool relisshared:bool relpersistence relkind relnatts:int2 \
         relchecks:int2 relhasrules:bool relhastriggers:bool relhassubclass:bool relrowsecurity:bool relforcerowsecurity:bool relispopulated:bool \
         relreplident relispartition:bool relrewrite:oid relfrozenxid:int4 relminmxid:int4 relacl:text[] reloptions:text[] relpartbound",
    ),
    (
        "pg_attribute",
        "attrelid:oid attname atttypid:oid attlen:int2 attnum:int2 attcacheoff:int4 atttypmod:int4 attndims:int2 attbyval:bool attalign attstorage \
         attcompression attnotnull:bool atthasdef:bool atthasmissing:bool attidentity attgenerated attisdropped:bool attislocal:bool \
         attinhcount:int2 attcollation:oid attstattarget:int2 attacl:text[] attoptions:text[] attfdwoptions:text[] attmissingval",
    ),
];

fn relation_names() -> impl Iterator<Item = &'static str> {
    PREFILLED_TABLES
        .iter()
        .chain(EMPTY_TABLES)
        .map(|(name, _)| *name)
        .chain(EXTRA_TABLE_DEFINITIONS.map(|(name, _)| name))
}

/// Returns true if `pg_catalog` has a table or view with this name.
pub(super) fn has_relation(name: &str) -> bool {
    relation_names().any(|known| known == name)
        || view_definition(&format!("pg_catalog.{name}")).is_some()
}

/// Returns the column names of a table, or `None` if the table does not exist.
pub(super) fn column_names(schema: &str, table: &str) -> Result<Option<Vec<String>>> {
    let of_lake = |all: &SchemaRef| all.fields().iter().map(|it| it.name().clone()).collect();
    let own = |table: &CatalogTable| table.columns().iter().map(|(name, _)| name.clone()).collect();
    Ok(match schema {
        "public" => LAKE_TABLE_SCHEMAS.get().and_then(|tables| tables.get(table)).map(of_lake),
        "pg_catalog" => PgCatalog::get()?.tables.get(table).map(own),
        _ => None,
    })
}

/// Returns the query that defines a view, given its schema-qualified name.
pub(super) fn view_definition(name: &str) -> Option<&'static str> {
    VIEW_DEFINITIONS.split("\n--- ").find_map(|view| view.strip_prefix(name)?.strip_prefix('\n'))
}

/// The contents of all catalog tables.
pub(super) struct PgCatalog {
    tables: BTreeMap<&'static str, CatalogTable>,
    /// The names of all PostgreSQL functions, by OID. Other catalog tables also refer to functions
    /// that cannot be called in the lake.
    functions: BTreeMap<i64, String>,
}

impl PgCatalog {
    pub(super) fn get() -> Result<&'static Self> {
        static IT: LazyLock<Result<PgCatalog>> = LazyLock::new(PgCatalog::new);
        LAKE_TABLE_SCHEMAS
            .get()
            .ok_or_else(|| internal_datafusion_err!("a worker has no catalog"))?;
        IT.as_ref()
            .map_err(|error| internal_datafusion_err!("could not build the catalog: {error}"))
    }

    /// Builds the catalog from PostgreSQL's built-in rows and the schemas of the lake's tables.
    fn new() -> Result<Self> {
        // Load the tables. Those that start empty take only their columns from their file.
        let mut tables = BTreeMap::new();
        for (name, file) in PREFILLED_TABLES {
            let reader = FileReader::try_new(Cursor::new(file), None)?;
            let schema = reader.schema();
            let batches = reader.collect::<Result<Vec<_>, _>>()?;
            tables.insert(*name, CatalogTable::from_batches(&schema, &batches)?);
        }
        for (name, file) in EMPTY_TABLES {
            let schema = FileReader::try_new(Cursor::new(file), None)?.schema();
            tables.insert(*name, CatalogTable::from_batches(&schema, &[])?);
        }
        for (name, columns) in EXTRA_TABLE_DEFINITIONS {
            tables.insert(name, CatalogTable::new(columns));
        }

        // Adapt the built-in rows to the lake. The conversion looks up functions by name, so they
        // are collected first.
        let mut catalog = Self { tables, functions: BTreeMap::new() };
        catalog.functions = catalog
            .rows("pg_proc")
            .map(|row| (row.int("oid"), row.text("proname").to_owned()))
            .collect();
        catalog.convert_array_and_regproc_columns();
        catalog.add_system_objects()?;

        let lake_tables = LAKE_TABLE_SCHEMAS.get().into_iter().flatten();
        catalog.add_lake_tables(lake_tables)?;

        // The rows are now final, and can be converted to the batches that DataFusion reads.
        for table in catalog.tables.values_mut() {
            table.build_record_batch()?;
        }
        Ok(catalog)
    }

    pub(super) fn rows(&self, table: &str) -> impl Iterator<Item = CatalogRow<'_>> {
        self.tables.get(table).into_iter().flat_map(CatalogTable::rows)
    }

    /// Returns the rows of `table` whose first column equals `number`.
    pub(super) fn rows_by_oid(
        &self,
        table: &str,
        number: i64,
    ) -> impl Iterator<Item = CatalogRow<'_>> {
        self.tables.get(table).into_iter().flat_map(move |table| table.rows_by_oid(number))
    }

    pub(super) fn row_by_oid(&self, table: &str, number: i64) -> Option<CatalogRow<'_>> {
        self.rows_by_oid(table, number).next()
    }
}

/// Exposes `pg_catalog` to DataFusion.
#[derive(Debug)]
pub struct CatalogSchemaProvider;

impl CatalogSchemaProvider {
    /// Creates the provider for a lake with these tables. Only the first call's tables are used,
    /// because all lakes have the same ones.
    pub fn for_tables(tables: BTreeMap<String, SchemaRef>) -> Arc<Self> {
        LAKE_TABLE_SCHEMAS.get_or_init(|| tables);
        Arc::new(Self)
    }
}

#[async_trait]
impl SchemaProvider for CatalogSchemaProvider {
    fn table_names(&self) -> Vec<String> {
        relation_names().map(str::to_owned).collect()
    }

    async fn table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        let Some(rows) = PgCatalog::get()?.tables.get(name).and_then(CatalogTable::record_batch)
        else {
            return Ok(None);
        };
        Ok(Some(Arc::new(MemTable::try_new(rows.schema(), vec![vec![rows]])?)))
    }

    fn table_exist(&self, name: &str) -> bool {
        has_relation(name)
    }
}
