//! Analyses function calls, and decides which are known to be harmless.

use pg_query::{NodeEnum, protobuf as pb};
use writ_model::catalog::FIRST_USER_OID;
use writ_model::facts::SessionEffect;
use writ_model::{OpaqueReason, StatementKind};

use crate::analyzer::Analyzer;
use crate::builtin_functions;
use crate::builtin_functions::{FunctionDisclosure, is_dynamic, is_system_schema, is_untrusted};
use crate::hints::{ParameterValues, UNBOUND_SETTING};
use crate::masking::mask::quoted;
use crate::masking::{equality_filters, mask};
use crate::resolve::qualify;
use crate::resolve::scope::{ColumnLookup, RangeSource};
use crate::resolve::search_path::ResolvedRelation;
use crate::routines::named_relations;
use crate::statements::{guardrails, persisted_reads, settings};
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::Children;

/// Functions that build values of a row type from documents.
const POPULATING: &[&str] = &[
    "json_populate_record",
    "json_populate_recordset",
    "jsonb_populate_record",
    "jsonb_populate_recordset",
    "populate_record",
];

/// Returns true if a function builds rows of the type of its first argument.
pub(crate) fn makes_rows(name: &str) -> bool {
    POPULATING.contains(&name)
}

impl Analyzer<'_> {
    /// Analyses a function call in an expression.
    pub(crate) fn call(&mut self, call: &mut pb::FuncCall) {
        if !self.in_view() && !self.in_body {
            self.seen.calls.insert(call.location);
        }
        let name = parse::strings(&call.funcname);
        let value = match (name.as_slice(), call.args.as_slice()) {
            ([_], [value]) => Some(value),
            _ => None,
        };
        self.function_name(&name, value);
        if let [name] = name.as_slice() {
            qualify::function(self, name, call.location).into_iter().for_each(|oid| self.run(oid));
        }
        if self.in_body && name.last().is_some_and(|it| it == "nextval" || it == "currval") {
            let sequence =
                call.args.first().and_then(parse::constant).filter(|it| !it.contains('.'));
            let sequence = sequence.map(named_relations::identifier);
            if let Some(shadowed) = sequence.filter(|it| self.names.temp_relations.contains(it)) {
                self.meaning_changed(&shadowed);
            }
        }
        // Constant arguments take one lock, however many rows there are.
        if !call.args.iter().all(equality_filters::is_fixed) {
            self.advisory_lock(name.last().map_or("", String::as_str));
        }
        let kept = name.last().is_some_and(|name| persisted_reads::calls(name, &call.args));
        self.keeps_rows(kept);
        if name.last().is_some_and(|n| n == "set_config") {
            self.set_config(&call.args);
        }
        if name.last().is_some_and(|n| n == "current_setting") {
            self.current_setting(&mut call.args);
        }
        call.children(self);
        if name.last().is_some_and(|name| makes_rows(name)) {
            self.name_type_of_row(call.args.first_mut());
        }
    }

    /// Casts a whole-row argument back to its relation's row type if a subselect has replaced the
    /// relation, as in `json_populate_record(t, …)`.
    fn name_type_of_row(&mut self, row: Option<&mut pg_query::Node>) {
        let Some(row) = row else { return };
        let Some(NodeEnum::ColumnRef(named)) = &row.node else { return };
        let entry = match parse::strings(&named.fields).as_slice() {
            [alias] => self.sole_row(alias),
            _ => None,
        };
        let Some(entry) = entry.filter(|entry| entry.replaced && entry.places.is_empty()) else {
            return;
        };
        if let RangeSource::Relation { schema, name, .. } = &entry.source {
            let [alias, schema, name] = [&entry.alias, schema, name].map(|name| quoted(name));
            row.node = mask::expression(&format!("ROW({alias}.*)::{schema}.{name}"));
        }
    }

    /// Returns true if `name(row)` means `row.name`, which PostgreSQL tries before it looks for
    /// functions. Anything else is a call, possibly of a function that was just created.
    fn is_column_of(&mut self, name: &str, row: &pg_query::Node) -> bool {
        let Some(NodeEnum::ColumnRef(row)) = &row.node else { return false };
        let entry = match parse::strings(&row.fields).as_slice() {
            [alias] => self.entry(None, alias),
            _ => None,
        };
        entry.is_some_and(|entry| {
            !matches!(entry.hit(name), ColumnLookup::None | ColumnLookup::Maybe)
        })
    }

    /// Returns true if a type of this name exists, so that `name(value)` is a cast. Base types are
    /// recognised by their input functions.
    pub(crate) fn is_type(&self, name: &str) -> bool {
        let catalog = self.catalog;
        let last = |full: &str| full.rsplit('.').next().is_some_and(|last| last == name);
        let reads =
            |suffix: &str| catalog.functions_named(&format!("{name}{suffix}")).next().is_some();
        reads("_in")
            || reads("in")
            || catalog.behind().domains.iter().any(|domain| last(&domain.name))
            || catalog
                .relations()
                .any(|r| r.name == name || r.columns.iter().any(|c| last(&c.type_name)))
    }

    /// Returns the setting that `FROM pg_settings WHERE name = '…'` selects. Dump tools use this
    /// form to change a setting only if it exists.
    ///
    /// Only the built-in view is known to have one row per name and an exact comparison. Another
    /// relation of that name may contain anything.
    pub(crate) fn pins_setting(&mut self, select: &pb::SelectStmt) -> Option<String> {
        let [pg_query::Node { node: Some(NodeEnum::RangeVar(from)) }] =
            select.from_clause.as_slice()
        else {
            return None;
        };
        let Some(NodeEnum::AExpr(condition)) = &select.where_clause.as_deref()?.node else {
            return None;
        };
        // Built-in operators take precedence, unless the path lists another schema first.
        let first = self.names.path().find(|schema| !schema.starts_with("pg_temp"));
        let equal = parse::strings(&condition.name) == ["="] && first == Some("pg_catalog");
        let Some(NodeEnum::ColumnRef(column)) = &condition.lexpr.as_deref()?.node else {
            return None;
        };
        let named = parse::strings(&column.fields) == ["name"];
        let setting = condition.rexpr.as_deref().and_then(parse::constant)?;
        let may_be = equal && named && from.relname == "pg_settings" && from.alias.is_none();
        (may_be && self.is_of_server(from)).then(|| setting.to_ascii_lowercase())
    }

    /// Returns true if a name refers to a system relation, and not to a CTE or a user's relation.
    fn is_of_server(&mut self, relation: &pb::RangeVar) -> bool {
        let is_query = relation.schemaname.is_empty()
            && self.ctes.iter().any(|(name, _)| *name == relation.relname);
        !is_query
            && match self.resolve(relation) {
                ResolvedRelation::System(schema) => schema == "pg_catalog",
                ResolvedRelation::Relation(found) => found.oid < FIRST_USER_OID,
                ResolvedRelation::Temporary | ResolvedRelation::Unknown => false,
            }
    }

    /// Analyses `set_config(name, value, local)` like SET.
    fn set_config(&mut self, args: &[pg_query::Node]) {
        let named = args.iter().any(|a| matches!(a.node, Some(NodeEnum::NamedArgExpr(_))));
        let by_name = match args.first().map(|a| &a.node) {
            Some(Some(NodeEnum::ColumnRef(c))) => parse::strings(&c.fields) == ["name"],
            _ => false,
        };
        let pinned = self.pinned_setting.clone().filter(|_| by_name);
        let written = args.first().and_then(settings::written_name);
        // A cast could turn the value into another name. Only a top-level parameter is one of Bind.
        let parameter = match args.first().and_then(|it| it.node.as_ref()) {
            Some(NodeEnum::ParamRef(it)) if !named && !self.in_body && !self.in_view() => {
                usize::try_from(it.number - 1).ok()
            }
            _ => None,
        };
        let bound = match (parameter, &self.names.hints.parameters) {
            (Some(_), ParameterValues::Unbound) => {
                self.facts.settings.insert(UNBOUND_SETTING.to_owned());
                return self.kind(StatementKind::Set);
            }
            (Some(index), ParameterValues::Bound(values)) => values.get(index).cloned().flatten(),
            _ => None,
        };
        match written.or(pinned).or(bound) {
            Some(setting) if !named => {
                if guardrails::is_access_mode(&setting) {
                    self.effect(SessionEffect::ReadWrite);
                }
                self.setting(&setting);
                self.guard_charset(&setting, args.get(1).and_then(parse::constant));
            }
            // A newer catalog would not help, so this is not a reason about the session.
            None if parameter.is_some() => {
                self.names_change();
                self.opaque(OpaqueReason::UnknownNode(
                    "set_config with a parameter that is no setting's name, or beside a table,"
                        .into(),
                ));
            }
            _ => {
                self.names_change();
                self.opaque(OpaqueReason::Session(
                    "set_config with a setting name that is not a constant".into(),
                ));
            }
        }
    }

    /// Records that a setting changes.
    pub(crate) fn setting(&mut self, setting: &str) {
        self.guard_change(setting);
        self.facts.settings.insert(setting.to_owned());
        match settings::meaning(setting) {
            settings::SettingEffect::Harmless => self.kind(StatementKind::Set),
            settings::SettingEffect::Names => {
                self.kind(StatementKind::Set);
                self.names_change();
            }
            settings::SettingEffect::Role => {
                self.kind(StatementKind::SetRole);
                self.names_change();
            }
            settings::SettingEffect::Server => self.kind(StatementKind::Server),
        }
    }

    /// Records a call of the function `name`. `value` is its only argument, if it has exactly one.
    /// The call may then be a column reference or a cast.
    pub(crate) fn function_name(&mut self, name: &[String], value: Option<&pg_query::Node>) {
        let (schema, name) = match name {
            [name] => ("", name.as_str()),
            [schema, name] | [_, schema, name] => (schema.as_str(), name.as_str()),
            _ => return self.opaque(OpaqueReason::UnknownNode("a function name".into())),
        };
        self.by_name(name);
        self.see_call(name);
        let reached = self.user_functions(schema, name);
        for function in &reached {
            self.run(*function);
        }
        match reached.first() {
            Some(_) => {}
            None if !is_system_schema(schema) => {
                self.facts.functions.insert(format!("{schema}.{name}"));
                self.opaque(OpaqueReason::UntrustedFunction(format!("{schema}.{name}")));
            }
            None => self.system_function(schema, name, value),
        }
    }

    /// Returns true if the snapshot includes the built-in functions. It has all of them if it has
    /// `count`.
    pub(crate) fn lists_functions(&self) -> bool {
        self.catalog.functions_named("count").any(|f| is_system_schema(&f.schema))
    }

    fn system_function(&mut self, schema: &str, name: &str, value: Option<&pg_query::Node>) {
        let is_there = self.catalog.functions_named(name).any(|f| is_system_schema(&f.schema));
        if self.lists_functions() && !is_there {
            if !value.is_some_and(|value| self.is_column_of(name, value) || self.is_type(name)) {
                self.opaque(OpaqueReason::UntrustedFunction(name.to_owned()));
            }
            return;
        }
        let schema = if schema.is_empty() { "pg_catalog" } else { schema };
        self.facts.functions.insert(format!("{schema}.{name}"));
    }

    /// Records what a function's unqualified name implies, even if user-defined functions share
    /// that name.
    fn by_name(&mut self, name: &str) {
        if is_dynamic(name) {
            self.opaque(OpaqueReason::DynamicSql(name.to_owned()));
        }
        if name == "setval" {
            // ALTER SEQUENCE … RESTART by another name.
            self.kind(StatementKind::Alter);
        }
        if is_untrusted(name) || self.made_functions.contains(name) {
            self.opaque(OpaqueReason::UntrustedFunction(name.to_owned()));
        }
        match builtin_functions::tells(self.catalog, name) {
            FunctionDisclosure::Nothing => {}
            FunctionDisclosure::Work => {
                self.facts.functions.insert(format!("pg_catalog.{name}"));
            }
            FunctionDisclosure::Unknown => {
                self.opaque(OpaqueReason::UntrustedFunction(name.to_owned()))
            }
        }
    }

    /// Returns the user-defined functions that a call may resolve to.
    fn user_functions(&self, schema: &str, name: &str) -> Vec<u32> {
        if self.catalog.functions_named(name).next().is_none() {
            return Vec::new();
        }
        let path: Vec<&str> = self.names.path().collect();
        let reaches = |f: &&writ_model::Function| {
            let user = f.oid >= FIRST_USER_OID || !is_system_schema(&f.schema);
            let visible = if schema.is_empty() {
                self.names_changed || self.in_view() || path.contains(&f.schema.as_str())
            } else {
                f.schema == schema
            };
            user && visible
        };
        self.catalog.functions_named(name).filter(reaches).map(|f| f.oid).collect()
    }

    /// Treats `name` in `x.name` or `(x).name` as the call `name(x)`. Returns whether such a function exists.
    pub(crate) fn attribute_call(&mut self, name: &str) -> bool {
        // A type name in this position is a cast.
        self.see_call(name);
        if name == "current_setting" {
            self.current_setting(&mut []);
        }
        let is_made = self.made_functions.contains(name);
        let is_builtin = self.catalog.functions_named(name).any(|f| is_system_schema(&f.schema));
        if is_made || is_builtin || !self.user_functions("", name).is_empty() {
            self.function_name(&[name.to_owned()], None);
            self.advisory_lock(name);
            self.keeps_rows(builtin_functions::carries_away(name));
            return true;
        }
        if !self.lists_functions() {
            self.by_name(name);
        }
        false
    }
}
