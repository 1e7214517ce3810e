//! Analyses function calls, and decides which are known to be harmless.

use pg_query::{NodeEnum, protobuf as pb};
use writ_model::catalog::FIRST_USER_OID;
use writ_model::facts::SessionEffect;
use writ_model::{OpaqueReason, StatementKind};

use crate::analyzer::{Analyzer, ClauseContext, FactCollector, NameResolver, ScriptEffects};
use crate::builtin_functions::{
    self, FunctionDisclosure, is_system_schema, is_untrusted, runs_dynamic_sql,
};
use crate::hints::{ParameterValues, UNBOUND_SETTING};
use crate::mask_sql::mask::{self, quote_ident};
use crate::names::scope::{ColumnLookup, RangeSource};
use crate::rare_sql::RareSql;
use crate::resolve::qualify;
use crate::routines::named_relations;
use crate::statements::{guardrails, persisted_reads, settings};
use crate::syntax_tree::nodes::is_const_or_param;
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::Children;

/// Functions that build values of a row type from documents.
const POPULATE_RECORD_FUNCTIONS: &[&str] = &[
    "json_populate_record",
    "json_populate_recordset",
    "jsonb_populate_record",
    "jsonb_populate_recordset",
    "populate_record",
];

/// Returns true if a function builds rows of the type of its first argument.
pub(crate) fn is_populate_record_function(name: &str) -> bool {
    POPULATE_RECORD_FUNCTIONS.contains(&name)
}

impl Analyzer<'_> {
    /// Records the function that a call runs and the effects that it has, and then analyses its
    /// arguments. The call may be edited to keep it valid after masking.
    pub(crate) fn analyze_call(&mut self, call: &mut pb::FuncCall) {
        // A later check verifies that the analysis missed no call in the client's SQL, so the
        // location of each is recorded. Views and function bodies are not part of that text.
        let is_client_sql = !self.resolver.is_inside_view() && !self.clause.in_body;
        if is_client_sql {
            self.code.implicit_uses.calls.insert(call.location);
        }

        // An unqualified call with one argument may also be a column reference or a cast.
        let name_parts = parse::strings(&call.funcname);
        let only_argument = match (name_parts.as_slice(), call.args.as_slice()) {
            ([_], [argument]) => Some(argument),
            _ => None,
        };
        self.record_call(&name_parts, only_argument);

        // The search path may change before the call runs, so an unqualified name gets its schema.
        // If that is impossible, every function that it could reach counts as called.
        if let [unqualified] = name_parts.as_slice() {
            let Self { resolver, script, clause, .. } = self;
            let still_reachable =
                qualify::qualify_function(resolver, unqualified, call.location, script, clause);
            for oid in still_reachable {
                self.record_user_function_call(oid);
            }
        }

        // Some built-in functions have effects that depend on their arguments.
        let name = name_parts.last().map_or("", String::as_str);
        let Self { resolver, script, collector, rewriter, clause, .. } = self;
        collector.record_effects_of_arguments(name, &call.args, resolver, clause);
        match name {
            "set_config" => collector.analyze_set_config(&call.args, resolver, script, clause),
            "current_setting" => {
                collector.analyze_current_setting_call(&mut call.args, resolver, rewriter, clause);
            }
            _ => {}
        }

        // Analyse the arguments and the other subexpressions.
        call.children(self);

        // `json_populate_record(t, …)` and its relatives need the row type of `t`. That type is
        // lost if masking has replaced `t` with a subquery, so a cast restores it.
        if is_populate_record_function(name) {
            self.resolver.cast_to_row_type(call.args.first_mut());
        }
    }

    /// Records a call of the function whose name has these parts. `only_argument` is set if it has
    /// exactly one argument. The call may then be a column reference or a cast.
    pub(crate) fn record_call(
        &mut self,
        name_parts: &[String],
        only_argument: Option<&pg_query::Node>,
    ) {
        let Self { resolver, script, collector, code, clause, .. } = self;
        let (schema, name) = match name_parts {
            [name] => ("", name.as_str()),
            // The first of three parts is the database.
            [schema, name] | [_, schema, name] => (schema.as_str(), name.as_str()),
            _ => return collector.mark_opaque(OpaqueReason::UnknownNode("a function name".into())),
        };

        collector.record_effects_by_function_name(name, resolver, clause);
        code.record_possible_cast(name, resolver);

        // Overloads are not told apart, so every visible user-defined function counts as called.
        let user_functions = resolver.candidate_user_functions(schema, name, script);
        if !user_functions.is_empty() {
            for oid in user_functions {
                self.record_user_function_call(oid);
            }
            return;
        }

        // Any other function is a built-in, or is missing from the catalog and cannot be trusted.
        if is_system_schema(schema) {
            collector.record_builtin_call(schema, name, only_argument, resolver);
        } else {
            let qualified_name = format!("{schema}.{name}");
            collector.facts.functions.insert(qualified_name.clone());
            collector.mark_opaque(OpaqueReason::UntrustedFunction(qualified_name));
        }
    }

    /// Records the function call that `x.name` or `(x).name` may be. PostgreSQL reads that syntax
    /// as `name(x)` if `x` has no such column, so it must get the same checks as an ordinary call.
    ///
    /// Returns true if the catalog has a visible function called `name`.
    pub(crate) fn record_dot_notation_call(&mut self, name: &str) -> bool {
        let Self { resolver, script, collector, code, rewriter, clause, .. } = self;
        // A type name in this position is a cast.
        code.record_possible_cast(name, resolver);
        // The empty argument list stands for a setting name that is not known.
        if name == "current_setting" {
            collector.analyze_current_setting_call(&mut [], resolver, rewriter, clause);
        }

        let catalog = resolver.catalog;
        let is_builtin =
            catalog.functions_named(name).any(|function| is_system_schema(&function.schema));
        let exists = is_builtin || !resolver.candidate_user_functions("", name, script).is_empty();
        if !exists {
            // The catalog snapshot may omit the built-in functions. The name could then still be
            // one of them, so the effects that follow from the name alone are recorded.
            if !resolver.catalog_has_builtins() {
                collector.record_effects_by_function_name(name, resolver, clause);
            }
            return false;
        }

        self.record_call(&[name.to_owned()], None);

        // Two checks depend on the argument: whether the call takes an advisory lock for each row,
        // and whether it shows row data to other sessions. The argument is not known here, so it is
        // assumed to differ from row to row.
        let Self { resolver, collector, clause, .. } = self;
        collector.check_advisory_lock(name, resolver, clause);
        let persists_data = builtin_functions::exposes_args_to_other_sessions(name);
        collector.record_persisted_rows(persists_data, clause);
        true
    }
}

impl NameResolver<'_> {
    /// Casts a whole-row argument back to its relation's row type if a subselect has replaced the
    /// relation, as in `json_populate_record(t, …)`.
    fn cast_to_row_type(&mut self, row: Option<&mut pg_query::Node>) {
        let Some(row) = row else { return };
        let Some(NodeEnum::ColumnRef(named)) = &row.node else { return };
        let entry = match parse::strings(&named.fields).as_slice() {
            [alias] => self.resolve_whole_row_reference(alias),
            _ => None,
        };
        let Some(entry) = entry.filter(|entry| entry.replaced && entry.system_columns.is_empty())
        else {
            return;
        };
        if let RangeSource::Relation { schema, name, .. } = &entry.source {
            let [alias, schema, name] = [&entry.alias, schema, name].map(|name| quote_ident(name));
            row.node = mask::parse_expression(&format!("ROW({alias}.*)::{schema}.{name}"));
        }
    }

    /// Returns true if `name(row)` means `row.name`, which PostgreSQL tries before it looks for
    /// functions. Anything else is a call, possibly of a function that was just created.
    fn is_function_style_column_ref(&mut self, name: &str, row: &pg_query::Node) -> bool {
        let Some(NodeEnum::ColumnRef(row)) = &row.node else { return false };
        let entry = match parse::strings(&row.fields).as_slice() {
            [alias] => self.nearest_entry(None, alias),
            _ => None,
        };
        entry.is_some_and(|entry| {
            !matches!(entry.look_up_column(name), ColumnLookup::None | ColumnLookup::Maybe)
        })
    }

    /// Returns true if a type of this name exists, so that `name(value)` is a cast. Base types are
    /// recognised by their input functions.
    pub(crate) fn is_type_name(&self, name: &str) -> bool {
        let catalog = self.catalog;
        let last = |full: &str| full.rsplit('.').next().is_some_and(|last| last == name);
        let reads =
            |suffix: &str| catalog.functions_named(&format!("{name}{suffix}")).next().is_some();
        reads("_in")
            || reads("in")
            || catalog.implicit_code().domains.iter().any(|domain| last(&domain.name))
            || catalog
                .relations()
                .iter()
                .any(|r| r.name == name || r.columns.iter().any(|c| last(&c.type_name)))
    }

    /// Returns true if the snapshot includes the built-in functions. It has all of them if it has
    /// `count`.
    pub(crate) fn catalog_has_builtins(&self) -> bool {
        self.catalog.functions_named("count").any(|f| is_system_schema(&f.schema))
    }

    /// Returns the user-defined functions that a call may resolve to.
    fn candidate_user_functions(
        &self,
        schema: &str,
        name: &str,
        script: &ScriptEffects,
    ) -> Vec<u32> {
        if self.catalog.functions_named(name).next().is_none() {
            return Vec::new();
        }
        let path: Vec<&str> = self.names.effective_path().collect();
        let reaches = |f: &&writ_model::Function| {
            let user = f.oid >= FIRST_USER_OID || !is_system_schema(&f.schema);
            let visible = if schema.is_empty() {
                script.names_changed || self.is_inside_view() || path.contains(&f.schema.as_str())
            } else {
                f.schema == schema
            };
            user && visible
        };
        self.catalog.functions_named(name).filter(reaches).map(|f| f.oid).collect()
    }
}

impl FactCollector {
    /// Records the effects of `set_config(name, value, local)`, which changes a setting as SET
    /// does.
    ///
    /// The effects depend on the setting's name. That is known if it is a constant, or a parameter
    /// whose value the client has bound. Otherwise, unless the value is still to be bound, the
    /// statement is marked opaque, meaning that its effects are unknown.
    fn analyze_set_config(
        &mut self,
        args: &[pg_query::Node],
        resolver: &NameResolver<'_>,
        script: &mut ScriptEffects,
        clause: &ClauseContext,
    ) {
        // With named arguments, the first one need not be the setting's name.
        let has_named_args =
            args.iter().any(|arg| matches!(arg.node, Some(NodeEnum::NamedArgExpr(_))));
        let name_arg = if has_named_args { None } else { args.first() };

        // If the name is a parameter such as `$1`, look up its bound value.
        let parameter_index =
            name_arg.and_then(|arg| Self::bind_parameter_index(arg, resolver, clause));
        let bound_name = match (parameter_index, &resolver.names.hints.parameters) {
            // The statement is only being prepared, and is analysed again once its values are
            // bound. Until then, a placeholder stands for the setting.
            (Some(_), ParameterValues::Unbound) => {
                self.facts.settings.insert(UNBOUND_SETTING.to_owned());
                self.add_kind(StatementKind::Set, clause);
                return;
            }
            (Some(index), ParameterValues::Bound(values)) => values.get(index).cloned().flatten(),
            _ => None,
        };

        // If the name is known, the call has the same effects as SET.
        let constant_name = name_arg.and_then(settings::constant_setting_name);
        if let Some(setting) = constant_name.or(bound_name) {
            if guardrails::is_read_only_mode_setting(&setting) {
                self.add_session_effect(SessionEffect::ReadWrite);
            }
            self.record_setting_change(&setting, script, clause);
            let value = args.get(1).and_then(parse::string_constant);
            self.refuse_unsupported_encoding(&setting, value);
            return;
        }

        // Otherwise any setting may change, including the search path.
        self.rare_sql.insert(RareSql::ComputedSettingName);
        self.invalidate_name_resolution(script);
        let is_parameter = parameter_index.is_some();
        self.mark_opaque(Self::unknown_setting_name_reason(is_parameter));
    }

    /// Returns the 0-based index of `arg` if it is a bare parameter that gets its value from Bind.
    /// Only those of the client's own SQL do. A cast could turn the value into another one.
    fn bind_parameter_index(
        arg: &pg_query::Node,
        resolver: &NameResolver<'_>,
        clause: &ClauseContext,
    ) -> Option<usize> {
        let is_client_sql = !clause.in_body && !resolver.is_inside_view();
        match &arg.node {
            Some(NodeEnum::ParamRef(parameter)) if is_client_sql => {
                usize::try_from(parameter.number - 1).ok()
            }
            _ => None,
        }
    }

    /// Returns why a call of `set_config` with an unknown setting name is opaque.
    fn unknown_setting_name_reason(is_parameter: bool) -> OpaqueReason {
        if is_parameter {
            // A newer catalog would not help, so this is not a reason about the session.
            OpaqueReason::UnknownNode(
                "set_config with a parameter that is no setting's name, or beside a table,".into(),
            )
        } else {
            OpaqueReason::Session("set_config with a setting name that is not a constant".into())
        }
    }

    /// Records three effects that a call of the function `name` can have, depending on its `args`:
    /// it may name a sequence ambiguously, take many advisory locks, or pass row data to a place
    /// that outlives the statement.
    fn record_effects_of_arguments(
        &mut self,
        name: &str,
        args: &[pg_query::Node],
        resolver: &mut NameResolver<'_>,
        clause: &ClauseContext,
    ) {
        // `nextval('s')` in a function body resolves `s` at run time, so a temporary relation of
        // that name would take its place. Such a name is reported as unreliable (stale).
        if clause.in_body
            && matches!(name, "nextval" | "currval")
            && let Some(argument) = args.first().and_then(parse::string_constant)
            && !argument.contains('.')
        {
            let sequence = named_relations::normalize_identifier(argument);
            if resolver.names.temp_relations.contains(&sequence) {
                self.record_stale_name(&sequence);
            }
        }

        // An advisory lock function can take one lock for each row, unless its arguments are
        // constant. `check_advisory_lock` ignores other functions.
        if !args.iter().all(is_const_or_param) {
            self.check_advisory_lock(name, resolver, clause);
        }
        let persists_data = persisted_reads::call_persists_data(name, args);
        self.record_persisted_rows(persists_data, clause);
    }

    /// Records that a setting changes.
    pub(crate) fn record_setting_change(
        &mut self,
        setting: &str,
        script: &mut ScriptEffects,
        clause: &ClauseContext,
    ) {
        self.refuse_gateway_setting_change(setting);
        self.facts.settings.insert(setting.to_owned());
        match settings::classify_setting(setting) {
            settings::SettingEffect::Harmless => self.add_kind(StatementKind::Set, clause),
            settings::SettingEffect::Names => {
                self.add_kind(StatementKind::Set, clause);
                self.invalidate_name_resolution(script);
            }
            settings::SettingEffect::Role => {
                self.add_kind(StatementKind::SetRole, clause);
                self.invalidate_name_resolution(script);
            }
            settings::SettingEffect::Server => self.add_kind(StatementKind::Server, clause),
        }
    }

    fn record_builtin_call(
        &mut self,
        schema: &str,
        name: &str,
        value: Option<&pg_query::Node>,
        resolver: &mut NameResolver<'_>,
    ) {
        let is_there = resolver.catalog.functions_named(name).any(|f| is_system_schema(&f.schema));
        if resolver.catalog_has_builtins() && !is_there {
            if !value.is_some_and(|value| {
                resolver.is_function_style_column_ref(name, value) || resolver.is_type_name(name)
            }) {
                self.mark_opaque(OpaqueReason::UntrustedFunction(name.to_owned()));
            }
            return;
        }
        let schema = if schema.is_empty() { "pg_catalog" } else { schema };
        self.facts.functions.insert(format!("{schema}.{name}"));
    }

    /// Records what a function's unqualified name implies, even if user-defined functions share
    /// that name.
    fn record_effects_by_function_name(
        &mut self,
        name: &str,
        resolver: &NameResolver<'_>,
        clause: &ClauseContext,
    ) {
        if runs_dynamic_sql(name) {
            self.mark_opaque(OpaqueReason::DynamicSql(name.to_owned()));
        }
        // `setval` has the same effect as ALTER SEQUENCE … RESTART.
        if name == "setval" {
            self.add_kind(StatementKind::Alter, clause);
        }
        if is_untrusted(name) {
            self.mark_opaque(OpaqueReason::UntrustedFunction(name.to_owned()));
        }

        // A built-in function may reveal information about the server's work.
        match builtin_functions::classify_disclosure(resolver.catalog, name) {
            FunctionDisclosure::Nothing => {}
            FunctionDisclosure::Work => {
                self.facts.functions.insert(format!("pg_catalog.{name}"));
            }
            FunctionDisclosure::Unknown => {
                self.mark_opaque(OpaqueReason::UntrustedFunction(name.to_owned()))
            }
        }
    }
}
