//! Classifies PostgreSQL's built-in functions by what they can do and reveal.
//!
//! A function that is not known to be harmless is untrusted (E2). Functions that report server
//! activity, such as WAL positions and counters, leak information about the values that a write
//! replaced. Only principals without masks may call them (E3).

use std::collections::BTreeSet;
use std::sync::LazyLock;

use writ_model::catalog::{FIRST_USER_OID, Volatility};
use writ_model::{Catalog, Function};

/// Functions that are not IMMUTABLE and that anybody may call.
const HARMLESS_LIST: &str = include_str!("known/harmless.txt");
/// Functions that report server activity.
const SERVER_ACTIVITY_LIST: &str = include_str!("known/physical.txt");
/// Functions that a stored expression may call without an approval.
const STORED_EXPRESSION_ALLOWLIST: &str = include_str!("known/storable.txt");

/// Built-in functions that run a string as SQL, or read relations by name.
const DYNAMIC_SQL_FUNCTIONS: &[&str] = &[
    "query_to_xml",
    "query_to_xmlschema",
    "query_to_xml_and_xmlschema",
    "cursor_to_xml",
    "cursor_to_xmlschema",
    "table_to_xml",
    "table_to_xmlschema",
    "table_to_xml_and_xmlschema",
    "schema_to_xml",
    "schema_to_xmlschema",
    "schema_to_xml_and_xmlschema",
    "database_to_xml",
    "database_to_xmlschema",
    "database_to_xml_and_xmlschema",
    "ts_stat",
    "ts_rewrite",
    "dblink",
    "crosstab",
    "connectby",
    "xpath_table",
    "plpgsql_inline_handler",
    // Input functions that take a type oid. They may run the checks of a domain.
    "anycompatiblemultirange_in",
    "anycompatiblerange_in",
    "anymultirange_in",
    "anyrange_in",
    "array_in",
    "domain_in",
    "enum_in",
    "multirange_in",
    "range_in",
    "record_in",
];

/// Harmless functions whose arguments other sessions can observe. The author of a function that
/// calls them could learn its callers' data.
const ARGUMENT_EXPOSING_FUNCTIONS: &[&str] =
    &["pg_notify", "set_config", "setval", "pg_sleep", "pg_sleep_for", "pg_sleep_until"];

/// Returns true if other sessions can observe the arguments of this built-in function.
pub(crate) fn exposes_args_to_other_sessions(name: &str) -> bool {
    ARGUMENT_EXPOSING_FUNCTIONS.contains(&name) || name.contains("advisory")
}

/// Built-in functions that access files, other sessions, replication or server state.
const UNTRUSTED_FUNCTIONS: &[&str] = &[
    "pg_terminate_backend",
    "pg_cancel_backend",
    "pg_reload_conf",
    "pg_rotate_logfile",
    "pg_rotate_logfile_old",
    "pg_promote",
    "pg_switch_wal",
    "pg_create_restore_point",
    "pg_start_backup",
    "pg_stop_backup",
    "pg_backup_start",
    "pg_backup_stop",
    "pg_wal_replay_pause",
    "pg_wal_replay_resume",
    "pg_stat_file",
    "pg_current_logfile",
    "pg_file_write",
    "pg_file_rename",
    "pg_file_unlink",
    "pg_file_sync",
    "pg_sync_replication_slots",
    "pg_copy_logical_replication_slot",
    "pg_copy_physical_replication_slot",
    "pg_create_logical_replication_slot",
    "pg_create_physical_replication_slot",
    "pg_drop_replication_slot",
    "pg_replication_slot_advance",
    "pg_get_shmem_allocations",
    "pg_log_backend_memory_contexts",
    "pg_stat_reset",
    "pg_stat_reset_shared",
    "pg_stat_get_activity",
    "pg_stat_get_backend_activity",
    "pg_import_system_collations",
    "pg_nextoid",
    "pg_stop_making_pinned_objects",
    "pg_restore_relation_stats",
    "pg_restore_attribute_stats",
    "pg_clear_relation_stats",
    "pg_clear_attribute_stats",
    "pg_mcv_list_items",
    "pg_show_all_file_settings",
    "pg_hba_file_rules",
    "pg_ident_file_mappings",
    "pg_config",
    "pg_get_multixact_members",
    "pg_notify_trigger",
    "brin_summarize_new_values",
    "pg_extension_config_dump",
    "pg_stat_get_wal_receiver",
    "pg_stat_get_subscription",
    "fmgr_sql_validator",
    "fmgr_c_validator",
    "fmgr_internal_validator",
    "pg_event_trigger_ddl_commands",
    "binary_upgrade_create_empty_extension",
];

/// Name prefixes of further untrusted functions.
const UNTRUSTED_PREFIXES: &[&str] = &[
    "pg_read_",
    "pg_ls_",
    "lo_",
    "loread",
    "lowrite",
    "dblink_",
    "pg_logical_",
    "pg_replication_origin_",
    "binary_upgrade_",
    "pg_stat_reset_",
    "pg_wal_",
    "pg_file_",
    "plpgsql_",
    "pg_event_trigger_",
];

/// Read-only functions that are exempt from the prefixes above.
const UNTRUSTED_PREFIX_EXCEPTIONS: &[&str] =
    &["pg_wal_lsn_diff", "pg_event_trigger_table_rewrite_oid"];

pub(crate) fn is_system_schema(schema: &str) -> bool {
    schema.is_empty() || schema == "pg_catalog" || schema == "information_schema"
}

pub(crate) fn is_untrusted(name: &str) -> bool {
    let prefixed = UNTRUSTED_PREFIXES.iter().any(|p| name.starts_with(p));
    UNTRUSTED_FUNCTIONS.contains(&name)
        || (prefixed && !UNTRUSTED_PREFIX_EXCEPTIONS.contains(&name))
}

/// Volatile functions whose side effects are harmless.
const HARMLESS_VOLATILE_FUNCTIONS: &[&str] = &[
    "clock_timestamp",
    "gen_random_uuid",
    "nextval",
    "random",
    "suppress_redundant_updates_trigger",
    "timeofday",
    "tsvector_update_trigger",
    "tsvector_update_trigger_column",
    "unique_key_recheck",
];

/// Returns true if a built-in function only computes or reads, whatever its arguments are.
///
/// Such a function may implement an operator, a cast or an aggregate, where its arguments are not
/// visible. Functions that read a setting or take a lock do not qualify, because they are judged by
/// their arguments.
pub(crate) fn only_computes_or_reads(function: &Function) -> bool {
    let name = function.name.as_str();
    let changes = function.volatility == Volatility::Volatile
        && !HARMLESS_VOLATILE_FUNCTIONS.contains(&name)
        && !name.starts_with("RI_FKey_");
    !changes
        && !matches!(name, "set_config" | "current_setting")
        && !runs_dynamic_sql(name)
        && !is_untrusted(name)
        && !reports_server_activity(name)
}

/// Returns true if a function runs a string as SQL.
pub(crate) fn runs_dynamic_sql(name: &str) -> bool {
    DYNAMIC_SQL_FUNCTIONS.contains(&name)
}

/// Returns true if a line of a list file is a comment.
pub(crate) fn is_comment(line: &str) -> bool {
    line.starts_with('#')
}

/// The words of a list, without its comments.
pub(crate) fn parse_list_file(list: &'static str) -> impl Iterator<Item = &'static str> {
    list.lines().filter(|line| !is_comment(line)).flat_map(str::split_whitespace)
}

/// The lists are long, and a bulk INSERT may call something in every row.
static HARMLESS_NAMES: LazyLock<BTreeSet<&str>> =
    LazyLock::new(|| parse_list_file(HARMLESS_LIST).collect());
static SERVER_ACTIVITY_NAMES: LazyLock<BTreeSet<&str>> =
    LazyLock::new(|| parse_list_file(SERVER_ACTIVITY_LIST).collect());
static SERVER_ACTIVITY_PREFIXES: LazyLock<Vec<&str>> = LazyLock::new(|| {
    parse_list_file(SERVER_ACTIVITY_LIST).filter_map(|name| name.strip_suffix('*')).collect()
});

/// Returns true if a stored expression may call the built-in functions of this name without an approval.
pub(crate) fn is_allowed_in_stored_expression(name: &str) -> bool {
    parse_list_file(STORED_EXPRESSION_ALLOWLIST).any(|word| word == name)
}

fn is_harmless(name: &str) -> bool {
    HARMLESS_NAMES.contains(name)
}

/// Returns true if a function reports WAL, positions, buffers, statistics or counters.
pub(crate) fn reports_server_activity(name: &str) -> bool {
    !is_harmless(name)
        && (SERVER_ACTIVITY_NAMES.contains(name)
            || SERVER_ACTIVITY_PREFIXES.iter().any(|beginning| name.starts_with(beginning)))
}

/// The information that the built-in functions of one name can reveal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FunctionDisclosure {
    /// Only what follows from their arguments, the catalog, the session and the time.
    Nothing,
    /// Server activity, such as the cost of writes.
    Work,
    /// The function is not classified.
    Unknown,
}

/// Returns what the built-in functions called `name` can reveal. If the snapshot has no functions,
/// volatility is unknown, and an unlisted function is assumed to reveal nothing.
pub(crate) fn classify_disclosure(catalog: &Catalog, name: &str) -> FunctionDisclosure {
    if reports_server_activity(name) {
        return FunctionDisclosure::Work;
    }
    let is_own = |f: &&Function| is_system_schema(&f.schema) && f.oid < FIRST_USER_OID;
    let mut own = catalog.functions_named(name).filter(is_own);
    let computes = own.all(|f| f.volatility == Volatility::Immutable);
    if computes || is_harmless(name) {
        FunctionDisclosure::Nothing
    } else {
        FunctionDisclosure::Unknown
    }
}
