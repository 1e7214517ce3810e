//! The queries that read a database's catalog, and the parsers for their results.
//!
//! Every name in these queries, including operators, is qualified with `pg_catalog`, so a session's
//! `search_path` cannot substitute another object. Run [`CATALOG_QUERY`] with `search_path` set to
//! `pg_catalog` only. PostgreSQL then qualifies every other name in the view definitions that it
//! prints.

use std::collections::BTreeSet;

use serde::Deserialize;
use writ_model::catalog::{Catalog, Column, Function, Relation, RelationKind, Volatility};

mod built_ins;
mod implicit_code;
mod locked_definitions;

pub use built_ins::{BUILT_INS_FINGERPRINT_QUERY, BuiltInObjects};
pub use locked_definitions::{
    DefinitionOids, LOCAL_CATALOG_QUERY, LOCKED_DEFINITIONS_QUERY, OMITTED_DEFINITION,
    catalog_query_without, parse_locked_definition_oids,
};

/// Returns one row with one text column: the JSON input of [`parse_catalog`].
///
/// Rows are arrays in the field order of `RelationRow`, `ColumnRow` and `FunctionRow`. Temporary
/// relations are omitted, because each session reads its own with [`NAME_RESOLUTION_QUERY`]. System views
/// have no definitions. All functions are listed, including built-in ones, so that an unknown name
/// is not assumed to be built in (E2). The `implicit_code` key describes code that statements run
/// implicitly.
///
/// Printing a definition blocks on other sessions' locks. [`catalog_query_without`] omits the
/// definitions that would block.
pub const CATALOG_QUERY: &str =
    concat!(include_str!("relations.sql"), include_str!("implicit_code.sql"));

/// Applies the settings that [`CATALOG_QUERY`] needs, inside a client's transaction. Saves the
/// client's values for [`RESTORE_SETTINGS_SQL`].
pub const SAVE_AND_APPLY_SETTINGS_SQL: &str = r#"
SELECT pg_catalog.set_config('writ.search_path', pg_catalog.current_setting('search_path'), true),
  pg_catalog.set_config('writ.client_encoding', pg_catalog.current_setting('client_encoding'), true),
  pg_catalog.set_config('writ.quote_all_identifiers', pg_catalog.current_setting('quote_all_identifiers'), true),
  pg_catalog.set_config('writ.standard_conforming_strings',
    pg_catalog.current_setting('standard_conforming_strings'), true),
  pg_catalog.set_config('search_path', 'pg_catalog', true),
  pg_catalog.set_config('client_encoding', 'UTF8', true),
  pg_catalog.set_config('quote_all_identifiers', 'off', true),
  pg_catalog.set_config('standard_conforming_strings', 'on', true)
"#;

/// Restores the values saved by [`SAVE_AND_APPLY_SETTINGS_SQL`] for the rest of the transaction. The client's
/// session-level settings outlast the transaction as usual.
pub const RESTORE_SETTINGS_SQL: &str = r#"
SELECT pg_catalog.set_config('search_path', pg_catalog.current_setting('writ.search_path'), true),
  pg_catalog.set_config('client_encoding', pg_catalog.current_setting('writ.client_encoding'), true),
  pg_catalog.set_config('quote_all_identifiers', pg_catalog.current_setting('writ.quote_all_identifiers'), true),
  pg_catalog.set_config('standard_conforming_strings',
    pg_catalog.current_setting('writ.standard_conforming_strings'), true)
"#;

/// Like [`SAVE_AND_APPLY_SETTINGS_SQL`], but for use after [`CREATE_SAVEPOINT_SQL`], where the client's values need not be
/// saved.
///
/// Also resets planner settings. If a client has forced parallel scans or disabled sequential
/// scans, [`CATALOG_QUERY`] can take many seconds.
pub const APPLY_PROBE_SETTINGS_SQL: &str = r#"
SELECT pg_catalog.set_config('search_path', 'pg_catalog', true),
  pg_catalog.set_config('client_encoding', 'UTF8', true),
  pg_catalog.set_config('quote_all_identifiers', 'off', true),
  pg_catalog.set_config('standard_conforming_strings', 'on', true),
  pg_catalog.set_config('max_parallel_workers_per_gather', '0', true),
  pg_catalog.set_config('jit', 'off', true),
  pg_catalog.set_config('enable_seqscan', 'on', true),
  pg_catalog.set_config('enable_indexscan', 'on', true),
  pg_catalog.set_config('enable_bitmapscan', 'on', true),
  pg_catalog.set_config('enable_hashjoin', 'on', true),
  pg_catalog.set_config('enable_mergejoin', 'on', true),
  pg_catalog.set_config('enable_nestloop', 'on', true),
  pg_catalog.set_config('enable_hashagg', 'on', true),
  pg_catalog.set_config('enable_sort', 'on', true)
"#;

/// Creates a savepoint, so that [`ROLLBACK_TO_SAVEPOINT_SQL`] can release a probe's locks and undo its settings
/// before the client's transaction ends.
pub const CREATE_SAVEPOINT_SQL: &str = "SAVEPOINT writ_probe";

/// Rolls back to the savepoint created by [`CREATE_SAVEPOINT_SQL`].
pub const ROLLBACK_TO_SAVEPOINT_SQL: &str = "ROLLBACK TO SAVEPOINT writ_probe";

/// Releases the savepoint created by [`CREATE_SAVEPOINT_SQL`]. A client savepoint with the same name becomes
/// visible again.
pub const RELEASE_SAVEPOINT_SQL: &str = "RELEASE SAVEPOINT writ_probe";

/// Returns one row with one text column, whose value changes whenever DDL changes the result of
/// [`CATALOG_QUERY`].
///
/// Each part counts the user-defined rows of a system catalog and sums a hash of every row's
/// version. The maximum `xmin` is not enough, because a transaction that began earlier may commit
/// later. ANALYZE creates no new row version, so the hash also covers the order of magnitude of
/// each row estimate, and whether a small table has no row, one row or more.
///
/// The cost is one pass over `pg_attribute`: about 1 to 3 ms with few tables, and 30 to 50 ms for a
/// thousand tables of ten columns on a busy machine.
pub const CATALOG_FINGERPRINT_QUERY: &str = r#"
SELECT pg_catalog.concat_ws(' ',
  pg_catalog.current_setting('server_version_num'),
  -- A newly preloaded module changes no catalog. PL/pgSQL is loaded by its first use, and its prefix is always reserved.
  (SELECT pg_catalog.sum(pg_catalog.hashtextextended(s.name, 0::pg_catalog.int8))
    FROM pg_catalog.pg_show_all_settings() AS s
    WHERE s.name OPERATOR(pg_catalog.~~) '%.%'::pg_catalog.text
      AND s.name OPERATOR(pg_catalog.!~~) 'plpgsql.%'::pg_catalog.text),
  (SELECT pg_catalog.concat_ws(':', pg_catalog.count(*), pg_catalog.sum(
      pg_catalog.hashtextextended(pg_catalog.concat_ws(':', c.xmin::pg_catalog.text,
        pg_catalog.round(pg_catalog.log(GREATEST(c.reltuples::pg_catalog.float8, 1::pg_catalog.float8))),
        CASE WHEN c.reltuples OPERATOR(pg_catalog.<=) 1::pg_catalog.float4
          THEN LEAST(pg_catalog.pg_stat_get_live_tuples(c.oid), 2::pg_catalog.int8) END),
        c.oid::pg_catalog.int8)))
    FROM pg_catalog.pg_class AS c
    WHERE c.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
      AND c.relkind OPERATOR(pg_catalog.=) ANY ('{r,p,v,m,f,S,c}'::pg_catalog."char"[])
      AND c.relpersistence OPERATOR(pg_catalog.<>) 't'::pg_catalog."char"),
  (SELECT pg_catalog.concat_ws(':', pg_catalog.count(*), pg_catalog.sum(pg_catalog.hashtextextended(
      a.xmin::pg_catalog.text,
      a.attrelid::pg_catalog.int8 OPERATOR(pg_catalog.*) 2048::pg_catalog.int8
        OPERATOR(pg_catalog.+) a.attnum::pg_catalog.int8)))
    FROM pg_catalog.pg_attribute AS a
    JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) a.attrelid
    WHERE a.attrelid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
      AND a.attnum OPERATOR(pg_catalog.>) 0::pg_catalog.int2
      AND c.relkind OPERATOR(pg_catalog.=) ANY ('{r,p,v,m,f,c}'::pg_catalog."char"[])
      AND c.relpersistence OPERATOR(pg_catalog.<>) 't'::pg_catalog."char"),
  (SELECT pg_catalog.concat_ws(':', pg_catalog.count(*), pg_catalog.sum(
      pg_catalog.hashtextextended(f.xmin::pg_catalog.text, f.oid::pg_catalog.int8)))
    FROM pg_catalog.pg_proc AS f WHERE f.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid),
  (SELECT pg_catalog.concat_ws(':', pg_catalog.count(*), pg_catalog.sum(
      pg_catalog.hashtextextended(r.xmin::pg_catalog.text, r.oid::pg_catalog.int8)))
    FROM pg_catalog.pg_rewrite AS r JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) r.ev_class
    WHERE r.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
      AND c.relpersistence OPERATOR(pg_catalog.<>) 't'::pg_catalog."char"),
  (SELECT pg_catalog.concat_ws(':', pg_catalog.count(*), pg_catalog.sum(
      pg_catalog.hashtextextended(s.xmin::pg_catalog.text, s.oid::pg_catalog.int8)))
    FROM pg_catalog.pg_statistic_ext AS s),
  (SELECT pg_catalog.concat_ws(':', pg_catalog.count(*), pg_catalog.sum(
      pg_catalog.hashtextextended(e.xmin::pg_catalog.text, e.oid::pg_catalog.int8)))
    FROM pg_catalog.pg_event_trigger AS e),
  (SELECT pg_catalog.concat_ws(':', pg_catalog.count(*), pg_catalog.sum(
      pg_catalog.hashtextextended(t.xmin::pg_catalog.text, t.oid::pg_catalog.int8)))
    FROM pg_catalog.pg_trigger AS t JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) t.tgrelid
    WHERE NOT t.tgisinternal AND c.relpersistence OPERATOR(pg_catalog.<>) 't'::pg_catalog."char"),
  (SELECT pg_catalog.concat_ws(':', pg_catalog.count(*), pg_catalog.sum(pg_catalog.hashtextextended(
      i.xmin::pg_catalog.text, i.inhrelid::pg_catalog.int8)))
    FROM pg_catalog.pg_inherits AS i JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) i.inhrelid
    WHERE c.relkind OPERATOR(pg_catalog.=) ANY ('{r,p,f}'::pg_catalog."char"[])
      AND c.relpersistence OPERATOR(pg_catalog.<>) 't'::pg_catalog."char"),
  (SELECT pg_catalog.concat_ws(':', pg_catalog.count(*), pg_catalog.sum(
      pg_catalog.hashtextextended(y.xmin::pg_catalog.text, y.oid::pg_catalog.int8)))
    FROM pg_catalog.pg_type AS y
    WHERE y.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
      AND y.typtype OPERATOR(pg_catalog.=) ANY ('{b,d,e,r,m}'::pg_catalog."char"[])
      AND y.typcategory OPERATOR(pg_catalog.<>) 'A'::pg_catalog."char"),
  (SELECT pg_catalog.concat_ws(':', pg_catalog.count(*), pg_catalog.sum(
      pg_catalog.hashtextextended(o.xmin::pg_catalog.text, o.oid::pg_catalog.int8)))
    FROM pg_catalog.pg_operator AS o WHERE o.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid),
  (SELECT pg_catalog.concat_ws(':', pg_catalog.count(*), pg_catalog.sum(
      pg_catalog.hashtextextended(k.xmin::pg_catalog.text, k.oid::pg_catalog.int8)))
    FROM pg_catalog.pg_cast AS k WHERE k.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid),
  (SELECT pg_catalog.concat_ws(':', pg_catalog.count(*), pg_catalog.sum(
      pg_catalog.hashtextextended(p.xmin::pg_catalog.text, p.oid::pg_catalog.int8)))
    FROM pg_catalog.pg_policy AS p WHERE p.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid),
  (SELECT pg_catalog.concat_ws(':', pg_catalog.count(*), pg_catalog.sum(
      pg_catalog.hashtextextended(k.xmin::pg_catalog.text, k.oid::pg_catalog.int8)))
    FROM pg_catalog.pg_constraint AS k
    LEFT JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) k.conrelid
    WHERE k.contype OPERATOR(pg_catalog.=) ANY ('{c,f}'::pg_catalog."char"[])
      AND k.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
      AND c.relpersistence IS DISTINCT FROM 't'::pg_catalog."char"),
  (SELECT pg_catalog.concat_ws(':', pg_catalog.count(*), pg_catalog.sum(
      pg_catalog.hashtextextended(x.xmin::pg_catalog.text, x.oid::pg_catalog.int8)))
    FROM pg_catalog.pg_attrdef AS x
    JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) x.adrelid
    WHERE c.relpersistence OPERATOR(pg_catalog.<>) 't'::pg_catalog."char"),
  (SELECT pg_catalog.concat_ws(':', pg_catalog.count(*), pg_catalog.sum(
      pg_catalog.hashtextextended(i.xmin::pg_catalog.text, i.indexrelid::pg_catalog.int8)))
    FROM pg_catalog.pg_index AS i
    JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) i.indexrelid
    WHERE i.indexrelid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
      AND i.indrelid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
      AND (i.indisunique OR i.indisexclusion OR i.indexprs IS NOT NULL OR i.indpred IS NOT NULL
        OR i.indnkeyatts OPERATOR(pg_catalog.>) 1::pg_catalog.int2)
      AND c.relnamespace OPERATOR(pg_catalog.<>) 99::pg_catalog.oid
      AND c.relpersistence OPERATOR(pg_catalog.<>) 't'::pg_catalog."char"),
  (SELECT pg_catalog.concat_ws(':', pg_catalog.count(*), pg_catalog.sum(pg_catalog.hashtextextended(
      pg_catalog.concat_ws(':', g.xmin::pg_catalog.text, e.xmin::pg_catalog.text), g.ftrelid::pg_catalog.int8)))
    FROM pg_catalog.pg_foreign_table AS g
    JOIN pg_catalog.pg_foreign_server AS e ON e.oid OPERATOR(pg_catalog.=) g.ftserver),
  (SELECT pg_catalog.string_agg(n.nspname::pg_catalog.text, ',' ORDER BY n.oid)
    FROM pg_catalog.pg_namespace AS n
    WHERE pg_catalog.left(n.nspname::pg_catalog.text, 3) OPERATOR(pg_catalog.<>) 'pg_')
)
"#;

/// Returns one row of text columns that describes name resolution in the current session. See
/// [`NameResolutionRow`].
pub const NAME_RESOLUTION_QUERY: &str = include_str!("names.sql");

/// PostgreSQL's default `search_path`.
const DEFAULT_SEARCH_PATH: &str = "\"$user\", public";

/// The number of columns that [`NAME_RESOLUTION_QUERY`] returns.
const NAME_RESOLUTION_COLUMN_COUNT: usize = 8;

/// The state that determines name resolution in one session, as returned by [`NAME_RESOLUTION_QUERY`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameResolutionRow {
    /// `current_user`: the role whose privileges apply.
    pub role: String,
    /// `current_schemas(true)`: the existing schemas in lookup order, including the implicit
    /// `pg_catalog` and, if the session has created it, `pg_temp_N`. The list starts with `pg_temp`
    /// if unqualified objects would be created there.
    pub search_path: Vec<String>,
    /// Whether backslashes in plain string literals are ordinary characters.
    pub standard_conforming_strings: bool,
    /// The session's temporary relations. They shadow other relations with the same name.
    pub temp_relations: Vec<String>,
    /// Schemas in the `search_path` setting that do not exist or that this role cannot use.
    pub missing_schemas: Vec<String>,
    /// The schemas in the login role's own `search_path` setting. Defaults to `"$user", public`.
    pub login_path: Vec<String>,
    /// The temporary relations that run code: views, and tables with triggers or rules.
    pub temp_with_code: Vec<String>,
    /// PostgreSQL's name for the client encoding.
    pub client_encoding: String,
}

/// An error parsing the result of a catalog query.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CatalogError {
    /// The result is not the JSON that the query builds.
    #[error(
        "the database's catalog could not be read ({0}); check that the server is PostgreSQL 14 or later"
    )]
    Json(String),
    /// An unknown code, such as a `relkind` or `provolatile` added by a newer PostgreSQL.
    #[error("unknown {attribute} `{code}` in the database's catalog; upgrade the edge")]
    Letter {
        /// The attribute that the code describes.
        attribute: &'static str,
        /// The unknown code.
        code: String,
    },
    /// The row has an unexpected number of columns.
    #[error(
        "the name resolution query returned {found} columns instead of {NAME_RESOLUTION_COLUMN_COUNT}; upgrade the edge"
    )]
    Columns {
        /// The number of columns received.
        found: usize,
    },
    /// A column is NULL or is not hex-encoded UTF-8.
    #[error("column {column} of the name resolution query is NULL or malformed; upgrade the edge")]
    Text {
        /// The column number, starting at 1.
        column: usize,
    },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CatalogJson {
    server_version_num: u32,
    relations: Vec<RelationRow>,
    created_oids: BTreeSet<u32>,
    has_fixed_snapshot: bool,
    functions: Vec<FunctionRow>,
    implicit_code: Option<implicit_code::ImplicitCodeJson>,
}

#[derive(Deserialize)]
struct RelationRow(
    u32,
    String,
    String,
    String,
    String,
    Vec<ColumnRow>,
    Option<String>,
    Vec<u32>,
    bool,
    bool,
    f32,
);

#[derive(Deserialize)]
struct ColumnRow(i16, String, String, char, bool, bool);

#[derive(Deserialize)]
struct FunctionRow(u32, String, String, String, String, bool);

/// A parsed catalog, with the list of definitions that could not be read.
#[derive(Debug, Clone)]
pub struct ParsedCatalog {
    /// The catalog.
    pub catalog: Catalog,
    /// The definitions that were omitted from the result.
    pub omitted: DefinitionOids,
    /// The OIDs of relations created by the transaction that ran the query.
    pub created_oids: BTreeSet<u32>,
    /// True if that transaction has a fixed snapshot, and so misses later DDL by other sessions.
    pub has_fixed_snapshot: bool,
}

/// Parses the result of [`CATALOG_QUERY`].
pub fn parse_catalog(json: &str) -> Result<Catalog, CatalogError> {
    Ok(parse_partial_catalog(json, None)?.catalog)
}

/// Parses the result of [`catalog_query_without`]. Omitted definitions that have not changed are
/// copied from the previous catalog, `before`.
pub fn parse_partial_catalog(
    json: &str,
    before: Option<&Catalog>,
) -> Result<ParsedCatalog, CatalogError> {
    parse_catalog_with_built_ins(json, before, BuiltInObjects::default())
}

/// Builds the edge's copy of a database's catalog from `json`, the result of the catalog query.
/// That query left out PostgreSQL's built-in objects, which the caller supplies in `built_ins`.
///
/// `before` is the previous catalog, if there is one.
pub fn parse_catalog_with_built_ins(
    json: &str,
    before: Option<&Catalog>,
    built_ins: BuiltInObjects,
) -> Result<ParsedCatalog, CatalogError> {
    let parsed: CatalogJson = serde_json::from_str(json).map_err(json_error)?;
    let CatalogJson { server_version_num, created_oids, has_fixed_snapshot, .. } = parsed;

    let BuiltInObjects { mut relations, mut functions } = built_ins;
    for row in parsed.relations {
        relations.push(relation_from_row(row)?);
    }
    for row in parsed.functions {
        functions.push(function_from_row(row)?);
    }

    // The order must not depend on whether the built-in objects were read or reused.
    relations.sort_by_key(|relation| relation.oid);
    functions.sort_by_key(|function| function.oid);

    // Implicit code is code that can run without being named in a statement, such as a trigger.
    let mut implicit_code = match parsed.implicit_code {
        Some(code_json) => Some(code_json.into_model()?),
        None => None,
    };
    // The query omits a definition if another session has locked an object that it references. Copy
    // those definitions from the previous catalog, where possible.
    let omitted = locked_definitions::fill_omitted_definitions(
        &mut relations,
        implicit_code.as_mut(),
        before,
    );

    let mut catalog = Catalog::new(server_version_num, relations, functions);
    if let Some(implicit_code) = implicit_code {
        catalog = catalog.with_implicit_code(implicit_code);
    }
    Ok(ParsedCatalog { catalog, omitted, created_oids, has_fixed_snapshot })
}

#[expect(clippy::needless_pass_by_value, reason = "map_err passes it so")]
fn json_error(error: serde_json::Error) -> CatalogError {
    CatalogError::Json(error.to_string())
}

/// Converts a row of the catalog query to a relation. Fails if its `pg_class.relkind` is unknown.
fn relation_from_row(row: RelationRow) -> Result<Relation, CatalogError> {
    let RelationRow(oid, schema, name, relkind, owner, columns, definition, parents, ..) = row;
    let RelationRow(.., has_triggers, row_security, row_estimate) = row;

    let kind = match relkind.as_str() {
        "r" => RelationKind::Table,
        "p" => RelationKind::PartitionedTable,
        "v" => RelationKind::View,
        "m" => RelationKind::MaterializedView,
        "f" => RelationKind::ForeignTable,
        "S" => RelationKind::Sequence,
        "c" => RelationKind::CompositeType,
        _ => return Err(CatalogError::Letter { attribute: "kind of relation", code: relkind }),
    };

    Ok(Relation {
        oid,
        schema,
        name,
        kind,
        owner,
        columns: columns.into_iter().map(column_from_row).collect(),
        definition,
        parents,
        has_triggers,
        row_security,
        row_estimate,
    })
}

fn column_from_row(row: ColumnRow) -> Column {
    let ColumnRow(number, name, type_name, type_category, not_null, generated) = row;
    Column { number, name, type_name, type_category, not_null, generated }
}

fn function_from_row(row: FunctionRow) -> Result<Function, CatalogError> {
    let FunctionRow(oid, schema, name, language, volatility, security_definer) = row;
    let volatility = match volatility.as_str() {
        "i" => Volatility::Immutable,
        "s" => Volatility::Stable,
        "v" => Volatility::Volatile,
        _ => return Err(CatalogError::Letter { attribute: "volatility", code: volatility }),
    };
    Ok(Function { oid, schema, name, language, volatility, security_definer })
}

/// Parses the row returned by [`NAME_RESOLUTION_QUERY`], which reads the session state that
/// determines what the names in a statement refer to: the role, the search path and the temporary
/// tables. Lists are JSON, and most columns are hex-encoded because the client encoding is not
/// known yet.
pub fn parse_name_resolution_row(
    columns: &[Option<&[u8]>],
) -> Result<NameResolutionRow, CatalogError> {
    let [
        role,
        search_path,
        conforming_strings,
        temp_relations,
        path_setting,
        temp_with_code,
        login_setting,
        encoding,
    ] = columns
    else {
        return Err(CatalogError::Columns { found: columns.len() });
    };

    // The first argument of each decoder is the column number that its error reports.
    let role = decode_hex_column(1, *role)?;
    let search_path_json = decode_hex_column(2, *search_path)?;
    let search_path: Vec<String> = serde_json::from_str(&search_path_json).map_err(json_error)?;

    // PostgreSQL silently leaves a schema out of the effective path if it cannot be used. Find
    // those schemas by comparing that path with the `search_path` setting. Implicit schemas do not
    // count: most databases have no schema named after the role.
    let is_implicit =
        |schema: &str| matches!(schema, "$user" | "pg_catalog") || schema.starts_with("pg_temp");
    let path_setting = decode_hex_column(5, *path_setting)?;
    let mut missing_schemas =
        writ_postgres::parse_search_path(&path_setting).ok_or(CatalogError::Text { column: 5 })?;
    missing_schemas.retain(|schema| !is_implicit(schema) && !search_path.contains(schema));

    // Find the path that is configured for the login role. A role without a setting of its own has
    // the default path, and `$user` stands for the role's name.
    let login_setting = match login_setting {
        Some(_) => decode_hex_column(7, *login_setting)?,
        None => DEFAULT_SEARCH_PATH.to_owned(),
    };
    let mut login_path =
        writ_postgres::parse_search_path(&login_setting).ok_or(CatalogError::Text { column: 7 })?;
    for schema in &mut login_path {
        if schema.as_str() == "$user" {
            schema.clone_from(&role);
        }
    }

    let standard_conforming_strings = decode_text_column(3, *conforming_strings)? == "on";
    let temp_relations_json = decode_hex_column(4, *temp_relations)?;
    let temp_relations = serde_json::from_str(&temp_relations_json).map_err(json_error)?;
    let temp_with_code_json = decode_hex_column(6, *temp_with_code)?;
    let temp_with_code = serde_json::from_str(&temp_with_code_json).map_err(json_error)?;
    let client_encoding = decode_text_column(8, *encoding)?.to_owned();

    Ok(NameResolutionRow {
        role,
        search_path,
        standard_conforming_strings,
        temp_relations,
        missing_schemas,
        login_path,
        temp_with_code,
        client_encoding,
    })
}

/// Decodes hex-encoded UTF-8. The query uses hex so that its result is the same in every
/// `client_encoding`.
fn decode_hex_column(column: usize, value: Option<&[u8]>) -> Result<String, CatalogError> {
    let digits = decode_text_column(column, value)?.as_bytes();
    let digit =
        |byte: &u8| char::from(*byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let byte = |pair: &[u8]| match pair {
        [high, low] => Some(digit(high)? << 4 | digit(low)?),
        _ => None,
    };
    let bytes: Option<Vec<u8>> = digits.chunks(2).map(byte).collect();
    bytes.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or(CatalogError::Text { column })
}

fn decode_text_column(column: usize, value: Option<&[u8]>) -> Result<&str, CatalogError> {
    value.and_then(|v| std::str::from_utf8(v).ok()).ok_or(CatalogError::Text { column })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: &str = r#"{"server_version_num":150018,"created_oids":[],"has_fixed_snapshot":false,
        "relations":[
          [16390,"public","people","p","dana",[[1,"id","integer","N",true,false],
            [3,"mail","character varying(80)","S",false,true]],null,[],true,true,-1],
          [16400,"public","people_1","r","dana",[],null,[16390],false,false,1e+06],
          [16410,"public","mails","v","dana",[]," SELECT 1;",[],false,false,0]],
        "functions":[[16420,"public","f","sql","s",true]]}"#;

    #[test]
    fn catalog_json_parses_into_relations_columns_and_functions() {
        let catalog = parse_catalog(SMALL).expect("readable");
        assert_eq!(catalog.server_version_num, 150_018);
        let people = catalog.relation("public", "people").expect("there");
        assert_eq!((people.kind, people.oid), (RelationKind::PartitionedTable, 16_390));
        assert!(people.has_triggers && people.row_security && people.row_estimate < 0.0);
        let mail = people.column("mail").expect("there");
        assert_eq!((mail.number, mail.type_category, mail.generated), (3, 'S', true));
        assert_eq!(catalog.child_relation_oids(16_390), [16_400]);
        let view = catalog.relation("public", "mails").expect("there");
        assert_eq!(view.definition.as_deref(), Some(" SELECT 1;"));
        let function = catalog.functions_named("f").next().expect("there");
        assert!(function.security_definer && function.volatility == Volatility::Stable);
    }

    #[test]
    fn unknown_kind_or_field_in_catalog_json_is_an_error() {
        let kind = SMALL.replace(r#""people","p""#, r#""people","z""#);
        assert!(
            matches!(parse_catalog(&kind), Err(CatalogError::Letter { code, .. }) if code == "z")
        );
        let volatility = SMALL.replace(r#""sql","s""#, r#""sql","x""#);
        assert!(matches!(parse_catalog(&volatility), Err(CatalogError::Letter { .. })));
        let field = SMALL.replacen('{', r#"{"more":1,"#, 1);
        assert!(matches!(parse_catalog(&field), Err(CatalogError::Json(_))));
        assert!(matches!(parse_catalog("[]"), Err(CatalogError::Json(_))));
    }

    fn names_row(temp: &str, strings: &str) -> [Option<Vec<u8>>; NAME_RESOLUTION_COLUMN_COUNT] {
        let hex = |text: &str| text.bytes().map(|byte| format!("{byte:02x}")).collect::<String>();
        let path = hex(r#"["pg_temp_3","pg_catalog","a\"b"]"#);
        let role = hex("dána");
        let setting = hex("\"a\"\"b\", later");
        let temp = hex(temp);
        let login = hex("\"$user\", public");
        [role, path, strings.into(), temp.clone(), setting, temp, login, "SJIS".into()]
            .map(|text| Some(text.into_bytes()))
    }

    fn parse_row(columns: &[Option<Vec<u8>>]) -> Result<NameResolutionRow, CatalogError> {
        parse_name_resolution_row(&columns.iter().map(Option::as_deref).collect::<Vec<_>>())
    }

    #[test]
    fn name_resolution_row_is_parsed_into_its_fields() {
        let row = parse_row(&names_row(r#"["orders"]"#, "off")).expect("readable");
        assert_eq!((&*row.role, &*row.client_encoding), ("dána", "SJIS"));
        assert_eq!(row.search_path, ["pg_temp_3", "pg_catalog", "a\"b"]);
        assert!(!row.standard_conforming_strings);
        assert_eq!(
            (&row.temp_relations, &row.temp_with_code),
            (&vec!["orders".to_owned()], &vec!["orders".to_owned()])
        );
        assert_eq!(row.missing_schemas, ["later"]);
        assert_eq!(row.login_path, ["dána", "public"]);
    }

    #[test]
    fn incomplete_or_malformed_name_resolution_row_is_an_error() {
        let full = names_row("[]", "on");
        assert_eq!(parse_row(&full[..4]), Err(CatalogError::Columns { found: 4 }));
        let mut null = full.clone();
        null[1] = None;
        assert_eq!(parse_row(&null), Err(CatalogError::Text { column: 2 }));
        for odd in [&b"6af6"[..], b"6", b"j\xf6rg"] {
            let mut names = full.clone();
            names[0] = Some(odd.to_vec());
            assert_eq!(parse_row(&names), Err(CatalogError::Text { column: 1 }));
        }
        assert!(matches!(parse_row(&names_row("{}", "on")), Err(CatalogError::Json(_))));
    }

    #[test]
    fn every_function_in_the_queries_is_qualified() {
        // A session may have put a schema of its own before pg_catalog; see the module's text.
        for query in [
            CATALOG_QUERY,
            CATALOG_FINGERPRINT_QUERY,
            BUILT_INS_FINGERPRINT_QUERY,
            NAME_RESOLUTION_QUERY,
            LOCKED_DEFINITIONS_QUERY,
        ] {
            for (at, _) in query.match_indices('(') {
                let before = query.get(..at).expect("a boundary");
                let word =
                    before.rsplit(|c: char| !(c.is_alphanumeric() || "_.".contains(c))).next();
                let word = word.expect("rsplit yields at least one");
                let keyword = word.chars().all(|c| c.is_uppercase());
                assert!(keyword || word.starts_with("pg_catalog."), "unqualified: {word}");
            }
        }
    }
}
