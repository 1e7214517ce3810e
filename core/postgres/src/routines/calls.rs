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
    /// Analyses a function call in an expression.
    pub(crate) fn analyze_call(&mut self, call: &mut pb::FuncCall) {
        if !self.resolver.is_inside_view() && !self.clause.in_body {
            self.code.implicit_uses.calls.insert(call.location);
        }

        let name_parts = parse::strings(&call.funcname);
        let only_argument = match (name_parts.as_slice(), call.args.as_slice()) {
            ([_], [argument]) => Some(argument),
            _ => None,
        };
        self.record_call(&name_parts, only_argument);
        if let [name] = name_parts.as_slice() {
            let Self { resolver, script, clause, .. } = self;
            let still_reachable =
                qualify::qualify_function(resolver, name, call.location, script, clause);
            for oid in still_reachable {
                self.record_user_function_call(oid);
            }
        }

        let Self { resolver, script, collector, rewriter, clause, .. } = self;
        let name = name_parts.last().map_or("", String::as_str);
        if clause.in_body
            && matches!(name, "nextval" | "currval")
            && let Some(sequence) = call.args.first().and_then(parse::string_constant)
            && !sequence.contains('.')
        {
            let sequence = named_relations::normalize_identifier(sequence);
            if resolver.names.temp_relations.contains(&sequence) {
                collector.record_stale_name(&sequence);
            }
        }

        // Constant arguments take one lock, however many rows there are.
        if !call.args.iter().all(is_const_or_param) {
            collector.check_advisory_lock(name, resolver, clause);
        }
        let persists_data = persisted_reads::call_persists_data(name, &call.args);
        collector.record_persisted_rows(persists_data, clause);

        if name == "set_config" {
            collector.analyze_set_config(&call.args, resolver, script, clause);
        }
        if name == "current_setting" {
            collector.analyze_current_setting_call(&mut call.args, resolver, rewriter, clause);
        }

        call.children(self);
        if is_populate_record_function(name) {
            self.resolver.cast_to_row_type(call.args.first_mut());
        }
    }

    /// Records a call of the function `name`. `value` is its only argument, if it has exactly one.
    /// The call may then be a column reference or a cast.
    pub(crate) fn record_call(&mut self, name: &[String], value: Option<&pg_query::Node>) {
        let Self { resolver, script, collector, code, clause, .. } = self;
        let (schema, name) = match name {
            [name] => ("", name.as_str()),
            [schema, name] | [_, schema, name] => (schema.as_str(), name.as_str()),
            _ => return collector.mark_opaque(OpaqueReason::UnknownNode("a function name".into())),
        };

        collector.record_effects_by_function_name(name, resolver, clause);
        code.record_possible_cast(name, resolver);

        let reached = resolver.candidate_user_functions(schema, name, script);
        for function in &reached {
            self.record_user_function_call(*function);
        }

        let Self { resolver, collector, .. } = self;
        match reached.first() {
            Some(_) => {}
            None if !is_system_schema(schema) => {
                collector.facts.functions.insert(format!("{schema}.{name}"));
                collector.mark_opaque(OpaqueReason::UntrustedFunction(format!("{schema}.{name}")));
            }
            None => collector.record_builtin_call(schema, name, value, resolver),
        }
    }

    /// Treats `name` in `x.name` or `(x).name` as the call `name(x)`. Returns whether such a function exists.
    pub(crate) fn record_dot_notation_call(&mut self, name: &str) -> bool {
        let Self { resolver, collector, code, rewriter, clause, .. } = self;
        // A type name in this position is a cast.
        code.record_possible_cast(name, resolver);
        if name == "current_setting" {
            collector.analyze_current_setting_call(&mut [], resolver, rewriter, clause);
        }

        let is_builtin =
            resolver.catalog.functions_named(name).any(|f| is_system_schema(&f.schema));
        if is_builtin || !self.resolver.candidate_user_functions("", name, &self.script).is_empty()
        {
            self.record_call(&[name.to_owned()], None);
            let Self { resolver, collector, clause, .. } = self;
            collector.check_advisory_lock(name, resolver, clause);
            collector.record_persisted_rows(
                builtin_functions::exposes_args_to_other_sessions(name),
                clause,
            );
            return true;
        }

        let Self { resolver, collector, clause, .. } = self;
        if !resolver.catalog_has_builtins() {
            collector.record_effects_by_function_name(name, resolver, clause);
        }
        false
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
    /// Analyses `set_config(name, value, local)` like SET.
    fn analyze_set_config(
        &mut self,
        args: &[pg_query::Node],
        resolver: &NameResolver<'_>,
        script: &mut ScriptEffects,
        clause: &ClauseContext,
    ) {
        let has_named_args =
            args.iter().any(|arg| matches!(arg.node, Some(NodeEnum::NamedArgExpr(_))));
        let constant_name = args.first().and_then(settings::constant_setting_name);

        // A cast could turn the value into another name. Only a top-level parameter is one of Bind.
        let is_top_level = !clause.in_body && !resolver.is_inside_view();
        let parameter_index = match args.first().and_then(|arg| arg.node.as_ref()) {
            Some(NodeEnum::ParamRef(parameter)) if is_top_level && !has_named_args => {
                usize::try_from(parameter.number - 1).ok()
            }
            _ => None,
        };

        let parameters = &resolver.names.hints.parameters;
        if parameter_index.is_some() && matches!(parameters, ParameterValues::Unbound) {
            self.facts.settings.insert(UNBOUND_SETTING.to_owned());
            self.add_kind(StatementKind::Set, clause);
            return;
        }
        let bound_name = match (parameter_index, parameters) {
            (Some(index), ParameterValues::Bound(values)) => values.get(index).cloned().flatten(),
            _ => None,
        };

        if !has_named_args && let Some(setting) = constant_name.or(bound_name) {
            if guardrails::is_read_only_mode_setting(&setting) {
                self.add_session_effect(SessionEffect::ReadWrite);
            }
            self.record_setting_change(&setting, script, clause);
            let value = args.get(1).and_then(parse::string_constant);
            self.refuse_unsupported_encoding(&setting, value);
            return;
        }

        self.rare_sql.insert(RareSql::ComputedSettingName);
        self.invalidate_name_resolution(script);
        let reason = if parameter_index.is_some() {
            // A newer catalog would not help, so this is not a reason about the session.
            OpaqueReason::UnknownNode(
                "set_config with a parameter that is no setting's name, or beside a table,".into(),
            )
        } else {
            OpaqueReason::Session("set_config with a setting name that is not a constant".into())
        };
        self.mark_opaque(reason);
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
        if name == "setval" {
            // ALTER SEQUENCE … RESTART by another name.
            self.add_kind(StatementKind::Alter, clause);
        }
        if is_untrusted(name) {
            self.mark_opaque(OpaqueReason::UntrustedFunction(name.to_owned()));
        }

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
