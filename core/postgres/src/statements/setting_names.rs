//! The settings that a client may change (C9).
//!
//! The list has the settings of PostgreSQL 14 to 18 that affect only a session's own statements. It leaves out those for
//! logging and for PostgreSQL's developers.

use writ_model::Catalog;

/// The allowed settings, separated by white space.
const ALLOWED_SETTINGS: &str = "
    application_name array_nulls backend_flush_after bytea_output check_function_bodies
    client_connection_check_interval client_min_messages commit_siblings constraint_exclusion
    cpu_index_tuple_cost cpu_operator_cost cpu_tuple_cost cursor_tuple_fraction datestyle deadlock_timeout
    default_statistics_target default_table_access_method default_tablespace default_text_search_config
    default_toast_compression default_transaction_deferrable default_transaction_isolation
    default_transaction_read_only default_with_oids effective_cache_size effective_io_concurrency
    extra_float_digits from_collapse_limit geqo gin_fuzzy_search_limit gin_pending_list_limit
    hash_mem_multiplier icu_validation_level idle_in_transaction_session_timeout idle_session_timeout
    intervalstyle io_combine_limit jit jit_above_cost jit_inline_above_cost jit_optimize_above_cost
    join_collapse_limit lc_messages lc_monetary lc_numeric lc_time lock_timeout maintenance_io_concurrency
    maintenance_work_mem max_parallel_maintenance_workers max_parallel_workers max_parallel_workers_per_gather
    min_parallel_index_scan_size min_parallel_table_scan_size parallel_leader_participation parallel_setup_cost
    parallel_tuple_cost password_encryption plan_cache_mode random_page_cost recursive_worktable_factor
    restrict_nonsystem_relation_kind row_security seed seq_page_cost
    ssl_renegotiation_limit statement_timeout stats_fetch_consistency synchronize_seqscans synchronous_commit
    tcp_keepalives_count tcp_keepalives_idle tcp_keepalives_interval tcp_user_timeout temp_buffers timezone
    timezone_abbreviations track_io_timing transaction_deferrable transaction_isolation transaction_read_only
    transaction_timeout transform_null_equals vacuum_buffer_usage_limit work_mem xmlbinary xmloption

    hnsw.ef_search hnsw.iterative_scan hnsw.max_scan_tuples ivfflat.iterative_scan ivfflat.max_probes
    ivfflat.probes pg_trgm.similarity_threshold pg_trgm.strict_word_similarity_threshold
    pg_trgm.word_similarity_threshold
";

/// The beginnings of the names in families of allowed settings.
const ALLOWED_FAMILIES: [&str; 5] =
    ["enable_", "geqo_", "vacuum_cost_", "vacuum_freeze_", "vacuum_multixact_freeze_"];

/// The prefixes of Writ, and of modules that can be loaded without an extension of that name.
const RESERVED_PREFIXES: &str = "
    anon auth_delay auto_explain babelfishpg_tsql citus columnar credcheck cron google_columnar_engine hnsw hypopg
    ivfflat neon passwordcheck pgaudit pglogical pgsodium pgtle plperl plpgsql pltcl plv8 postgis postgres_fdw
    rds sepgsql set_user supautils timescaledb writ
";

fn is_listed(list: &str, name: &str) -> bool {
    list.split_ascii_whitespace().any(|listed| listed == name)
}

/// Returns true if `name`, in lower case, is on the allow-list or has a prefix that is not reserved.
pub(super) fn is_known_setting(name: &str) -> bool {
    if is_listed(ALLOWED_SETTINGS, name) {
        return true;
    }
    match name.split_once('.') {
        Some((prefix, _)) => !prefix.starts_with("pg_") && !is_listed(RESERVED_PREFIXES, prefix),
        None => ALLOWED_FAMILIES.iter().any(|family| name.starts_with(family)),
    }
}

/// Returns true if `name` belongs to an installed extension or a loaded module, and is not on the allow-list.
#[must_use]
pub fn has_installed_extension_prefix(name: &str, catalog: &Catalog) -> bool {
    let Some((prefix, _)) = name.split_once('.') else { return false };
    let code = catalog.implicit_code();
    let extensions = code.functions.iter().filter_map(|function| function.extension.as_deref());
    let extension_prefixes = extensions.map(|extension| extension.trim_start_matches("pg_"));
    let mut prefixes = extension_prefixes.chain(code.module_prefixes.iter().map(String::as_str));

    !is_listed(ALLOWED_SETTINGS, name) && prefixes.any(|reserved| reserved == prefix)
}
