//! Classifies settings by their effect on later statements, and protects the gateway's own
//! settings.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::{Catalog, OpaqueReason, StatementKind};

use crate::analyzer::{ClauseContext, FactCollector, MaskRewriter, NameResolver};
use crate::charset::Charset;
use crate::hints::{UNBOUND_SETTING, is_valid_setting_name};
use crate::masking::client_values;
use crate::names::scope::{RangeEntry, RangeSource};
use crate::statements::setting_names::{has_installed_extension_prefix, is_known_setting};
use crate::syntax_tree::parse;

/// The name prefix of the gateway's own settings.
pub(crate) const GATEWAY_SETTINGS_PREFIX: &str = "writ.";
/// The name prefix of the settings that no client may read.
const MASK_KEY_PREFIX: &str = "writ.mask";

/// The name prefixes of settings that print parse trees, plans or sort statistics. Plans reveal the
/// planner's estimates for masked values (E3).
const DEBUG_OUTPUT_PREFIXES: [&str; 7] = [
    "debug_print_",
    "auto_explain.",
    "trace_",
    "log_parser_stats",
    "log_planner_stats",
    "log_executor_stats",
    "log_statement_stats",
];

/// The effect of changing a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SettingEffect {
    /// No effect on name resolution or masks.
    Harmless,
    /// Name resolution or the lexer's rules change.
    Names,
    /// The role changes.
    Role,
    /// Code is loaded, or PostgreSQL's own protections are disabled.
    Server,
}

/// Classifies the setting `name`, which must be in lower case.
pub(crate) fn classify_setting(name: &str) -> SettingEffect {
    match name {
        "search_path"
        | "standard_conforming_strings"
        | "backslash_quote"
        | "escape_string_warning"
        | "client_encoding"
        | "names"
        | "temp_tablespaces"
        | "quote_all_identifiers" => SettingEffect::Names,
        "role" | "session_authorization" => SettingEffect::Role,
        "session_replication_role"
        | "allow_system_table_mods"
        | "allow_in_place_tablespaces"
        | "ignore_system_indexes"
        | "dynamic_library_path"
        | "local_preload_libraries"
        | "session_preload_libraries"
        | "zero_damaged_pages"
        // Off where columns are masked: a scan of an index alone gives rows in the order of what is masked (E3).
        | "enable_indexonlyscan"
        | "ignore_checksum_failure" => SettingEffect::Server,
        // The grammar's names for SET TRANSACTION and SET SESSION CHARACTERISTICS.
        "transaction" | "transaction snapshot" | "session characteristics" => SettingEffect::Harmless,
        // No setting has such a name, so fail closed.
        _ if !is_valid_setting_name(name) => SettingEffect::Server,
        _ if DEBUG_OUTPUT_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) => SettingEffect::Server,
        _ => SettingEffect::Harmless,
    }
}

/// Returns true if the setting `name`, in lower case, is refused unless the principal is a service without masks.
pub(crate) fn is_unlisted_setting(name: &str, catalog: &Catalog) -> bool {
    if name == UNBOUND_SETTING || classify_setting(name) != SettingEffect::Harmless {
        // Policy decides on these.
        return false;
    }
    !is_known_setting(name) || has_installed_extension_prefix(name, catalog)
}

/// Returns true if a client may pass the setting `name`, in lower case, at startup. These are the
/// settings that it may SET without restriction.
#[must_use]
pub fn is_startup_setting_allowed(name: &str) -> bool {
    name.split('.').count() <= 2
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.'))
        && !name.starts_with(GATEWAY_SETTINGS_PREFIX)
        && classify_setting(name) == SettingEffect::Harmless
        && is_known_setting(name)
}

/// Returns a setting name that is given as a constant. Returns `None` if a cast such as
/// `::varchar(3)` could change it.
pub(crate) fn constant_setting_name(node: &Node) -> Option<String> {
    let inner = match node.node.as_ref()? {
        NodeEnum::TypeCast(cast) => {
            let of = cast.type_name.as_ref()?;
            let plain = of.typmods.is_empty() && of.array_bounds.is_empty() && !of.setof;
            let names = parse::strings(&of.names);
            let text = matches!(names.last()?.as_str(), "text" | "varchar" | "name");
            if !plain || !text {
                return None;
            }
            cast.arg.as_deref()?
        }
        _ => node,
    };
    match inner.node.as_ref()? {
        NodeEnum::TypeCast(_) => None,
        _ => parse::string_constant(inner).map(str::to_ascii_lowercase),
    }
}

/// Returns true if a value is a parameter, which is safe to evaluate twice.
fn is_parameter(value: &Node) -> bool {
    match &value.node {
        Some(NodeEnum::ParamRef(_)) => true,
        Some(NodeEnum::TypeCast(cast)) => cast.arg.as_deref().is_some_and(is_parameter),
        _ => false,
    }
}

impl FactCollector {
    /// Marks a change of one of the gateway's own settings as opaque. They hold the mask key and
    /// the principal's identity, so a client must not choose them. `name` must be in lower case.
    pub(crate) fn refuse_gateway_setting_change(&mut self, name: &str) {
        if name.starts_with(GATEWAY_SETTINGS_PREFIX) {
            self.mark_opaque(OpaqueReason::Session(format!("only the gateway sets {name}")));
        }
    }

    /// Marks a switch to an unsupported client encoding as opaque, because later SQL could not be
    /// analysed (E1). `value` is the new value if it is a constant.
    pub(crate) fn refuse_unsupported_encoding(&mut self, setting: &str, value: Option<&str>) {
        if setting.eq_ignore_ascii_case("client_encoding")
            && let Some(name) =
                value.and_then(Charset::from_name).and_then(Charset::unsupported_name)
        {
            let known = Charset::supported_names();
            self.mark_opaque(OpaqueReason::Session(format!(
                "client_encoding {name} is not supported; use one of {known}"
            )));
        }
    }

    /// Marks a read of the mask key settings as opaque. The principal's identity may be read.
    /// `name` must be in lower case.
    pub(crate) fn refuse_mask_key_read(&mut self, name: &str) {
        if name.starts_with(MASK_KEY_PREFIX) {
            self.mark_opaque(OpaqueReason::Session(format!("only the gateway reads {name}")));
        }
    }

    /// Keeps `current_setting(name)` from reading the settings that hold the secret key of the
    /// masks.
    ///
    /// A constant name is checked here. A parameter is rewritten so that PostgreSQL checks it at
    /// execution time. Any other name, except `pg_settings.name`, makes the statement opaque,
    /// meaning that its effects are unknown.
    pub(crate) fn analyze_current_setting_call(
        &mut self,
        args: &mut [Node],
        resolver: &mut NameResolver<'_>,
        rewriter: &mut MaskRewriter<'_>,
        clause: &ClauseContext,
    ) {
        let not_constant = "current_setting with a setting name that is not a constant";
        let Some(name) = args.first_mut() else {
            self.mark_opaque(OpaqueReason::Session(not_constant.to_owned()));
            return;
        };

        // A constant name can be checked now.
        if let Some(constant_name) = constant_setting_name(name) {
            self.refuse_mask_key_read(&constant_name);
            return;
        }
        // A name that comes from `pg_settings.name` is safe, because that view does not list the
        // key.
        if resolver.is_pg_settings_name_column_ref(name) {
            return;
        }

        // The check at execution time evaluates the name twice, which is safe only for a
        // parameter. A view or a function body cannot be rewritten.
        let is_stored_code = clause.in_body || resolver.is_inside_view();
        if is_stored_code || !is_parameter(name) {
            self.mark_opaque(OpaqueReason::Session(not_constant.to_owned()));
            return;
        }

        self.reads_bound_setting = true;
        // Only the analysis that applies masks rewrites the SQL.
        if rewriter.masks.is_some() {
            guard_setting_name(name, rewriter);
        }
    }

    /// Records a SET that is stored with a role, a database or a function.
    pub(crate) fn record_stored_setting(
        &mut self,
        set: Option<&pb::VariableSetStmt>,
        clause: &ClauseContext,
    ) {
        if let Some(set) = set {
            let name = set.name.to_ascii_lowercase();
            self.refuse_gateway_setting_change(&name);
            // Later sessions or calls would switch role without a decision.
            if classify_setting(&name) == SettingEffect::Role {
                self.add_kind(StatementKind::SetRole, clause);
            }
        }
    }

    /// Records the settings among a function's options.
    pub(crate) fn record_function_settings(&mut self, options: &[Node], clause: &ClauseContext) {
        for option in options {
            let Some(NodeEnum::DefElem(option)) = &option.node else { continue };
            if let Some(Some(NodeEnum::VariableSetStmt(set))) = option.arg.as_ref().map(|a| &a.node)
            {
                self.record_stored_setting(Some(set), clause);
            }
        }
    }

    /// Records the settings that a DDL statement stores.
    pub(crate) fn record_ddl_settings(&mut self, definition: &NodeEnum, clause: &ClauseContext) {
        match definition {
            NodeEnum::AlterRoleSetStmt(alter) => {
                self.record_stored_setting(alter.setstmt.as_ref(), clause)
            }
            NodeEnum::AlterDatabaseSetStmt(alter) => {
                self.record_stored_setting(alter.setstmt.as_ref(), clause)
            }
            NodeEnum::AlterFunctionStmt(alter) => {
                self.record_function_settings(&alter.actions, clause)
            }
            NodeEnum::AlterSystemStmt(alter) => {
                self.record_stored_setting(alter.setstmt.as_ref(), clause)
            }
            _ => {}
        }
    }
}

impl NameResolver<'_> {
    /// Returns true if `node` is `pg_settings.name`, as in psql's `\dconfig`.
    fn is_pg_settings_name_column_ref(&mut self, node: &Node) -> bool {
        let Some(NodeEnum::ColumnRef(column)) = &node.node else { return false };
        let fields = parse::strings(&column.fields);
        let [alias, name] = fields.as_slice() else { return false };
        let listed = |entry: &std::rc::Rc<RangeEntry>| {
            entry.renames.is_empty()
                && matches!(&entry.source, RangeSource::Relation { schema, name, .. }
                    if schema == "pg_catalog" && name == "pg_settings")
        };
        let entries = self.find_entries_and_mark_correlated(None, alias);
        name == "name" && !entries.candidates.is_empty() && entries.all().all(listed)
    }
}

/// Rewrites the argument `name` of `current_setting`, so that the server replaces the name of a
/// mask key setting by `writ.hidden`.
#[inline]
fn guard_setting_name(name: &mut Node, rewriter: &mut MaskRewriter<'_>) {
    rewriter.is_changed = true;

    // The placeholder $1000000 stands for the client's argument.
    let value = "($1000000)::pg_catalog.text";
    // PostgreSQL folds setting names this way. Other collations have other lower-case letters.
    let folded = format!("pg_catalog.lower({value} COLLATE pg_catalog.\"C\")");
    let guard_sql = format!(
        "CASE WHEN pg_catalog.starts_with({folded}, '{MASK_KEY_PREFIX}') \
         THEN 'writ.hidden' ELSE {value} END"
    );

    let Some(guarded) = client_values::fill_placeholders(&guard_sql, &[&*name]) else {
        rewriter.refuse_rewrite("cannot check the setting name that is passed to current_setting");
        return;
    };
    *name = guarded;
}
