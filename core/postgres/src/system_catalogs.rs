//! Lists the system catalog columns that hold secrets or user data.

/// One column: schema, relation, column.
pub type SystemColumn = (&'static str, &'static str, &'static str);

const PG_CATALOG: &str = "pg_catalog";
const INFORMATION_SCHEMA: &str = "information_schema";

/// The columns that contain passwords, connection strings, other sessions' statements, data samples
/// or planner statistics. Frequencies, widths and row order reveal values too (E3).
const SENSITIVE_COLUMNS: &[SystemColumn] = &[
    (PG_CATALOG, "pg_authid", "rolpassword"),
    (PG_CATALOG, "pg_shadow", "passwd"),
    (PG_CATALOG, "pg_statistic", "stawidth"),
    (PG_CATALOG, "pg_statistic", "stadistinct"),
    (PG_CATALOG, "pg_statistic", "stakind1"),
    (PG_CATALOG, "pg_statistic", "stakind2"),
    (PG_CATALOG, "pg_statistic", "stakind3"),
    (PG_CATALOG, "pg_statistic", "stakind4"),
    (PG_CATALOG, "pg_statistic", "stakind5"),
    (PG_CATALOG, "pg_statistic", "staop1"),
    (PG_CATALOG, "pg_statistic", "staop2"),
    (PG_CATALOG, "pg_statistic", "staop3"),
    (PG_CATALOG, "pg_statistic", "staop4"),
    (PG_CATALOG, "pg_statistic", "staop5"),
    (PG_CATALOG, "pg_statistic", "stacoll1"),
    (PG_CATALOG, "pg_statistic", "stacoll2"),
    (PG_CATALOG, "pg_statistic", "stacoll3"),
    (PG_CATALOG, "pg_statistic", "stacoll4"),
    (PG_CATALOG, "pg_statistic", "stacoll5"),
    (PG_CATALOG, "pg_statistic", "stanumbers1"),
    (PG_CATALOG, "pg_statistic", "stanumbers2"),
    (PG_CATALOG, "pg_statistic", "stanumbers3"),
    (PG_CATALOG, "pg_statistic", "stanumbers4"),
    (PG_CATALOG, "pg_statistic", "stanumbers5"),
    (PG_CATALOG, "pg_statistic", "stavalues1"),
    (PG_CATALOG, "pg_statistic", "stavalues2"),
    (PG_CATALOG, "pg_statistic", "stavalues3"),
    (PG_CATALOG, "pg_statistic", "stavalues4"),
    (PG_CATALOG, "pg_statistic", "stavalues5"),
    (PG_CATALOG, "pg_statistic_ext_data", "stxdndistinct"),
    (PG_CATALOG, "pg_statistic_ext_data", "stxddependencies"),
    (PG_CATALOG, "pg_statistic_ext_data", "stxdmcv"),
    (PG_CATALOG, "pg_statistic_ext_data", "stxdexpr"),
    (PG_CATALOG, "pg_stats", "avg_width"),
    (PG_CATALOG, "pg_stats", "n_distinct"),
    (PG_CATALOG, "pg_stats", "most_common_vals"),
    (PG_CATALOG, "pg_stats", "most_common_freqs"),
    (PG_CATALOG, "pg_stats", "histogram_bounds"),
    (PG_CATALOG, "pg_stats", "correlation"),
    (PG_CATALOG, "pg_stats", "most_common_elems"),
    (PG_CATALOG, "pg_stats", "most_common_elem_freqs"),
    (PG_CATALOG, "pg_stats", "elem_count_histogram"),
    (PG_CATALOG, "pg_stats", "range_length_histogram"),
    (PG_CATALOG, "pg_stats", "range_empty_frac"),
    (PG_CATALOG, "pg_stats", "range_bounds_histogram"),
    (PG_CATALOG, "pg_stats_ext", "n_distinct"),
    (PG_CATALOG, "pg_stats_ext", "dependencies"),
    (PG_CATALOG, "pg_stats_ext", "most_common_vals"),
    (PG_CATALOG, "pg_stats_ext", "most_common_val_nulls"),
    (PG_CATALOG, "pg_stats_ext", "most_common_freqs"),
    (PG_CATALOG, "pg_stats_ext", "most_common_base_freqs"),
    (PG_CATALOG, "pg_stats_ext_exprs", "avg_width"),
    (PG_CATALOG, "pg_stats_ext_exprs", "n_distinct"),
    (PG_CATALOG, "pg_stats_ext_exprs", "most_common_vals"),
    (PG_CATALOG, "pg_stats_ext_exprs", "most_common_freqs"),
    (PG_CATALOG, "pg_stats_ext_exprs", "histogram_bounds"),
    (PG_CATALOG, "pg_stats_ext_exprs", "correlation"),
    (PG_CATALOG, "pg_stats_ext_exprs", "most_common_elems"),
    (PG_CATALOG, "pg_stats_ext_exprs", "most_common_elem_freqs"),
    (PG_CATALOG, "pg_stats_ext_exprs", "elem_count_histogram"),
    (PG_CATALOG, "pg_stats_ext_exprs", "range_length_histogram"),
    (PG_CATALOG, "pg_stats_ext_exprs", "range_empty_frac"),
    (PG_CATALOG, "pg_stats_ext_exprs", "range_bounds_histogram"),
    (PG_CATALOG, "pg_attribute", "attmissingval"),
    (PG_CATALOG, "pg_user_mapping", "umoptions"),
    (PG_CATALOG, "pg_user_mappings", "umoptions"),
    (PG_CATALOG, "pg_subscription", "subconninfo"),
    (PG_CATALOG, "pg_stat_wal_receiver", "conninfo"),
    (PG_CATALOG, "pg_largeobject", "data"),
    (PG_CATALOG, "pg_stat_activity", "query"),
    (PG_CATALOG, "pg_prepared_statements", "statement"),
    (PG_CATALOG, "pg_cursors", "statement"),
    (PG_CATALOG, "pg_file_settings", "setting"),
    (PG_CATALOG, "pg_hba_file_rules", "options"),
    (PG_CATALOG, "pg_ident_file_mappings", "pg_username"),
    (INFORMATION_SCHEMA, "user_mapping_options", "option_value"),
    (INFORMATION_SCHEMA, "_pg_user_mappings", "umoptions"),
];

/// Returns the system catalog columns that should be masked like users' secrets.
#[must_use]
pub fn sensitive_system_columns() -> &'static [SystemColumn] {
    SENSITIVE_COLUMNS
}

/// The sensitive columns of one relation.
pub(crate) fn sensitive_columns_of(
    schema: &str,
    relation: &str,
) -> impl Iterator<Item = &'static str> {
    SENSITIVE_COLUMNS.iter().filter(move |c| c.0 == schema && c.1 == relation).map(|c| c.2)
}

/// The key columns of each statistics relation. Not every PostgreSQL version has every column.
const STATISTICS_SORT_KEYS: &[(&str, &[&str])] = &[
    ("pg_statistic", &["starelid", "staattnum", "stainherit"]),
    ("pg_statistic_ext_data", &["stxoid", "stxdinherit"]),
    ("pg_stats", &["schemaname", "tablename", "attname", "inherited"]),
    ("pg_stats_ext", &["statistics_schemaname", "statistics_name", "inherited"]),
    ("pg_stats_ext_exprs", &["statistics_schemaname", "statistics_name", "expr", "inherited"]),
];

/// Returns the columns to sort a relation by if its physical row order reveals data. Empty for
/// other relations.
pub(crate) fn order_hiding_sort_keys(schema: &str, relation: &str) -> &'static [&'static str] {
    let found =
        STATISTICS_SORT_KEYS.iter().find(|(name, _)| schema == PG_CATALOG && *name == relation);
    found.map(|(_, keys)| *keys).unwrap_or_default()
}
