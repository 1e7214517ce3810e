//! Parses the part of the catalog that describes implicitly executed code: function bodies,
//! operators, casts, domains, hooks and keys.
//!
//! Expressions are not parsed to find the functions, casts and operators that they call. PostgreSQL
//! records those in `pg_depend`, which omits only built-in functions.

use std::collections::BTreeMap;

use serde::Deserialize;
use writ_model::implicit_code::{
    ColumnDependency, DefinitionVersions, FunctionBody, HookEvent, ImplicitCode, OrderingIndex,
    RelationConstraint, RelationConstraintKind, RelationHook, TriggerEvents, UserCast, UserDomain,
    UserOperator, ViewInputs,
};

use super::CatalogError;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ImplicitCodeJson {
    functions: Vec<BodyRow>,
    operators: Vec<(String, String, u32)>,
    casts: Vec<(String, String, u32)>,
    domains: Vec<(String, String, Vec<u32>, Vec<u32>)>,
    type_names: Vec<String>,
    hooks: Vec<HookRow>,
    volatile_built_ins: Vec<u32>,
    built_in_calls: Vec<(u32, Vec<u32>)>,
    module_prefixes: Vec<String>,
    triggers: Vec<(u32, u32, u8, Vec<i16>, bool)>,
    dependencies: Vec<(u32, i16, u32, i16)>,
    keys: Vec<KeyRow>,
    ordering_indexes: Vec<(u32, String, Vec<i16>)>,
    compared_columns: Vec<(u32, i16)>,
    partition_columns: Vec<(u32, i16)>,
    #[serde(default)]
    dependents: Vec<(u32, u32)>,
    versions: VersionsJson,
    /// Without them, no view can be declared safe.
    #[serde(default)]
    view_inputs: ViewInputs,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct VersionsJson {
    functions: Vec<(u32, String)>,
    relations: Vec<(u32, String)>,
    definitions: Vec<(DefinitionKind, u32, String)>,
}

/// The kind of object that a printed definition belongs to.
#[derive(Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
enum DefinitionKind {
    View,
    Function,
}

#[derive(Deserialize)]
struct BodyRow(
    u32,
    Option<String>,
    bool,
    Vec<String>,
    Option<String>,
    Vec<String>,
    Option<String>,
    Vec<u32>,
    bool,
    bool,
);

#[derive(Deserialize)]
struct HookRow(u32, String, i16, u32, Option<String>);

#[derive(Deserialize)]
struct KeyRow(u32, String, String, Vec<i16>, u32, Vec<i16>, bool);

impl ImplicitCodeJson {
    /// Converts the rows of the catalog query to the model's types. Fails if a hook or a constraint
    /// is of an unknown kind.
    pub(super) fn into_model(self) -> Result<ImplicitCode, CatalogError> {
        let mut triggers = BTreeMap::<u32, Vec<_>>::new();
        for (relation, function, kinds, columns, is_deferrable) in self.triggers {
            let events = TriggerEvents { function, kinds, columns, is_deferrable };
            triggers.entry(relation).or_default().push(events);
        }

        let mut operators = Vec::new();
        for (schema, name, function) in self.operators {
            operators.push(UserOperator { schema, name, function });
        }

        let mut casts = Vec::new();
        for (source, target, function) in self.casts {
            casts.push(UserCast { source, target, function });
        }

        let mut domains = Vec::new();
        for (name, base, functions, types) in self.domains {
            domains.push(UserDomain { name, base, functions, types });
        }

        let mut dependencies = Vec::new();
        for (relation, column, source, source_column) in self.dependencies {
            dependencies.push(ColumnDependency { relation, column, source, source_column });
        }

        let mut ordering_indexes = Vec::new();
        for (relation, name, columns) in self.ordering_indexes {
            ordering_indexes.push(OrderingIndex { relation, name, columns });
        }

        Ok(ImplicitCode {
            triggers,
            functions: self.functions.into_iter().map(function_body_from_row).collect(),
            operators,
            casts,
            domains,
            type_names: self.type_names,
            hooks: self.hooks.into_iter().map(hook_from_row).collect::<Result<_, _>>()?,
            volatile_built_ins: self.volatile_built_ins,
            built_in_calls: self.built_in_calls.into_iter().collect(),
            module_prefixes: self.module_prefixes,
            dependencies,
            keys: self.keys.into_iter().map(constraint_from_row).collect::<Result<_, _>>()?,
            ordering_indexes,
            compared_columns: self.compared_columns,
            partition_columns: self.partition_columns,
            dependents: self.dependents,
            versions: versions_from_json(self.versions),
            view_inputs: self.view_inputs,
        })
    }
}

fn versions_from_json(json: VersionsJson) -> DefinitionVersions {
    let VersionsJson { functions, relations, definitions } = json;
    let (views, printed): (Vec<_>, Vec<_>) =
        definitions.into_iter().partition(|(sort, ..)| *sort == DefinitionKind::View);
    let by_oid = |rows: Vec<(DefinitionKind, u32, String)>| {
        rows.into_iter().map(|(_, oid, version)| (oid, version)).collect()
    };
    DefinitionVersions {
        functions: functions.into_iter().collect(),
        relations: relations.into_iter().collect(),
        views: by_oid(views),
        printed: by_oid(printed),
    }
}

fn function_body_from_row(row: BodyRow) -> FunctionBody {
    let BodyRow(oid, body, parsed, arguments, defaults, ..) = row;
    let BodyRow(.., settings, extension, support, trigger, has_scalar_args) = row;
    FunctionBody {
        oid,
        body,
        parsed,
        arguments,
        defaults,
        settings,
        extension,
        support,
        trigger,
        has_scalar_args,
    }
}

fn hook_from_row(row: HookRow) -> Result<RelationHook, CatalogError> {
    let HookRow(relation, event, column, function, arguments) = row;
    let event = match event.as_str() {
        "default" => HookEvent::Default,
        "generated" => HookEvent::Generated,
        "virtual" => HookEvent::Virtual,
        "write" => HookEvent::Write,
        "policy" => HookEvent::Policy,
        "trigger" => HookEvent::Trigger,
        "rule" => HookEvent::Rule,
        "forced" => HookEvent::Forced,
        "definition" => HookEvent::Definition,
        _ => return Err(CatalogError::Letter { attribute: "hook", code: event }),
    };
    let arguments = arguments.map_or_else(Vec::new, |hex| decode_trigger_args(&hex));
    Ok(RelationHook { relation, event, column, function, arguments })
}

/// Decodes hex-encoded `pg_trigger.tgargs`, a sequence of NUL-terminated strings.
fn decode_trigger_args(hex: &str) -> Vec<String> {
    let digit = |b: u8| char::from(b).to_digit(16).and_then(|d| u8::try_from(d).ok());
    let (pairs, _) = hex.as_bytes().as_chunks();
    let bytes: Vec<u8> =
        pairs.iter().filter_map(|[high, low]| Some(digit(*high)? << 4 | digit(*low)?)).collect();
    let text = String::from_utf8_lossy(&bytes).into_owned();
    text.strip_suffix('\0').map_or_else(Vec::new, |t| t.split('\0').map(str::to_owned).collect())
}

fn constraint_from_row(row: KeyRow) -> Result<RelationConstraint, CatalogError> {
    let KeyRow(relation, name, kind, columns, referenced, referenced_columns, has_action) = row;
    let kind = match kind.as_str() {
        "p" => RelationConstraintKind::Primary,
        "u" => RelationConstraintKind::Unique,
        "x" => RelationConstraintKind::Exclusion,
        "f" => RelationConstraintKind::Foreign,
        "c" => RelationConstraintKind::Check,
        "d" => RelationConstraintKind::DefaultPartition,
        _ => return Err(CatalogError::Letter { attribute: "constraint", code: kind }),
    };
    Ok(RelationConstraint {
        relation,
        name,
        kind,
        columns,
        referenced,
        referenced_columns,
        has_action,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trigger_arguments_are_decoded_from_hex() {
        assert_eq!(decode_trigger_args("61006200"), ["a", "b"]);
        assert_eq!(decode_trigger_args("6100"), ["a"]);
        assert_eq!(decode_trigger_args("00"), [""]);
        assert_eq!(decode_trigger_args(""), Vec::<String>::new());
    }

    #[test]
    fn unknown_hook_event_or_constraint_kind_is_an_error() {
        assert!(hook_from_row(HookRow(1, "later".into(), 0, 2, None)).is_err());
        assert!(
            constraint_from_row(KeyRow(1, "k".into(), "z".into(), vec![], 0, vec![], false))
                .is_err()
        );
    }
}
