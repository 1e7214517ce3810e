//! Access without Cedar: what a service or a group sees, how the rest is masked, and which schemas it owns.
//!
//! Declarations compile to ordinary rules in one generated policy file. That file also keeps them, in comments, so that
//! history, rollback and the two-administrator rule apply to them as to any other policy.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use writ_model::config::PolicyFile;
use writ_model::facts::VIEW_COMPUTES_ON_MASKS;
use writ_model::{
    DatabaseName, EnvironmentName, GroupName, MaskKind, PrincipalId, PrincipalKind, Tag,
};

use crate::ownership::check_schema_name;

/// The name of the generated policy file.
pub const DECLARED_FILE: &str = "declared.cedar";

const HEADER: &str =
    "// Generated from `access:` in writ.yaml, or by the console. Change it there.\n";
/// The start of a line that keeps one declaration, as JSON.
const DECLARATION_PREFIX: &str = "// declared: ";

/// The holds that do not apply to an owner's changes. Stored code is not among them.
const OWNER_EXEMPTIONS: [&str; 5] = [
    "pack.hold-destructive",
    "pack.hold-ddl",
    "pack.hold-unbounded",
    "pack.hold-many",
    "pack.hold-uncounted",
];
const MASKED_VIEW_HOLD: &str = "pack.hold-definitions-over-masks";
/// The kinds of object that an owner manages. It may also create the schema itself.
pub const OWNED_KINDS: [&str; 4] = ["table", "view", "index", "sequence"];

/// The access of one service or group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Declaration {
    /// The tags that it sees unmasked. `pii.*` stands for a whole family.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub sees: BTreeSet<String>,
    /// The mask for each tag, such as `hash`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub masks: BTreeMap<String, String>,
    /// The schemas in which it manages tables and views without an approval.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub owns: BTreeSet<String>,
    /// The databases in which all of this applies, as `NAME` or `ENVIRONMENT/NAME`. If empty, it applies in all.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub databases: BTreeSet<String>,
}

/// Declarations by their subject, which is `service:NAME` or the name of a group.
pub type Declarations = BTreeMap<String, Declaration>;

/// A declaration that cannot be compiled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("access of {subject}: {problem}")]
pub struct DeclarationError {
    subject: String,
    problem: String,
}

/// Returns the declarations from which the generated file in `files` was made.
#[must_use]
pub fn read_declarations(files: &[PolicyFile]) -> Declarations {
    let generated = files.iter().filter(|file| file.name == DECLARED_FILE);
    let lines = generated.flat_map(|file| file.text.lines());
    let stored = lines.filter_map(|line| line.strip_prefix(DECLARATION_PREFIX));
    stored.filter_map(|json| serde_json::from_str::<Declarations>(json).ok()).flatten().collect()
}

/// Returns `files` with the rules of `declarations` in place of any earlier generated ones.
pub fn with_declarations(
    files: &[PolicyFile],
    declarations: &Declarations,
) -> Result<Vec<PolicyFile>, DeclarationError> {
    let mut files = files.to_vec();
    files.retain(|file| file.name != DECLARED_FILE);
    if declarations.is_empty() {
        return Ok(files);
    }

    let mut subjects = Vec::new();
    for (name, declaration) in declarations {
        let error = |problem| DeclarationError { subject: name.clone(), problem };
        subjects.push(DeclaredSubject::new(name, declaration).map_err(error)?);
    }

    // An installation can replace the pack, and an exemption must name a rule that exists.
    let in_force = crate::with_default_pack(&files);
    let has_rule =
        |id: &str| in_force.iter().any(|file| file.text.contains(&format!("@id({id:?})")));

    let mut text = HEADER.to_owned();
    for subject in &subjects {
        let stored = serde_json::json!({ subject.name: subject.declaration });
        text += &format!("\n{DECLARATION_PREFIX}{stored}\n");
        text += &subject.sees_rule();
        text += &subject.mask_rules(&subjects);
        text += &subject.owner_rules(&subjects, has_rule);
    }
    files.push(PolicyFile { name: DECLARED_FILE.to_owned(), text });
    Ok(files)
}

/// A valid declaration, with the Cedar that selects its requests. Cedar's strings are written as Rust's `Debug` writes them.
struct DeclaredSubject<'a> {
    name: &'a str,
    declaration: &'a Declaration,
    is_group: bool,
    /// The constraint on the principal.
    principal: String,
    /// The condition on the database, followed by `&&`. It is empty if any database matches.
    scope: String,
}

impl<'a> DeclaredSubject<'a> {
    fn new(name: &'a str, declaration: &'a Declaration) -> Result<Self, String> {
        let Declaration { sees, masks, owns, databases } = declaration;
        if sees.is_empty() && masks.is_empty() && owns.is_empty() {
            return Err("set at least one of sees, masks and owns".to_owned());
        }

        for pattern in sees.iter().chain(masks.keys()) {
            let tag = pattern.strip_suffix(".*").unwrap_or(pattern);
            tag.parse::<Tag>().map_err(|_| {
                format!("{pattern:?} is not a tag; write one such as pii.email or pii.*")
            })?;
        }
        for (tag, mask) in masks {
            mask.parse::<MaskKind>().map_err(|error| format!("the mask of {tag}: {error}"))?;
        }
        for schema in owns {
            check_schema_name(schema)?;
        }

        let is_group = !name.contains(':');
        let principal = match name.parse::<PrincipalId>() {
            Ok(id) if id.kind() == PrincipalKind::Service => {
                format!("principal == Service::{:?}", id.name())
            }
            _ if is_group && name.parse::<GroupName>().is_ok() => {
                format!("principal in Group::{name:?}")
            }
            _ => {
                return Err(
                    "name a service, such as service:etl, or a group, such as analysts".to_owned()
                );
            }
        };

        let conditions: Vec<String> =
            databases.iter().map(|it| database_condition(it)).collect::<Result<_, _>>()?;
        let scope = if conditions.is_empty() {
            String::new()
        } else {
            format!("({}) && ", conditions.join(" || "))
        };
        Ok(Self { name, declaration, is_group, principal, scope })
    }

    /// Returns the condition under which the subject sees a column, or `None` if it sees none.
    fn sees_condition(&self) -> Option<String> {
        let tags: Vec<String> =
            self.declaration.sees.iter().map(|tag| tag_condition(tag)).collect();
        (!tags.is_empty()).then(|| format!("{}({})", self.scope, tags.join(" || ")))
    }

    fn sees_rule(&self) -> String {
        let Self { name, principal, .. } = self;
        let Some(condition) = self.sees_condition() else { return String::new() };
        format!(
            r#"
// {name} sees these tags unmasked.
@id("declared.{name}.sees")
permit ({principal}, action == Action::"Unmasked", resource)
when {{ {condition} }};
"#
        )
    }

    fn mask_rules(&self, all: &[Self]) -> String {
        let Self { name, principal, scope, .. } = self;

        // A mask is a `forbid`. That of a group must not take away what a member sees for another reason.
        let mut exceptions = String::new();
        if self.is_group {
            exceptions += "\nunless { principal in Group::\"admins\" || (principal in Group::\"pii-readers\" && resource.tag like \"pii.*\") }";
            for other in all.iter().filter(|other| other.name != *name) {
                if let Some(condition) = other.sees_condition() {
                    exceptions += &format!("\nunless {{ {} && {condition} }}", other.principal);
                }
            }
        }

        let mut rules = String::new();
        for (tag, mask) in &self.declaration.masks {
            let id = tag.replace('*', "all");
            let condition = tag_condition(tag);
            rules += &format!(
                r#"
// {name} gets a mask for {tag}.
@id("declared.{name}.masks.{id}")
@mask({mask:?})
forbid ({principal}, action == Action::"Unmasked", resource)
when {{ {scope}{condition} }}{exceptions};
"#
            );
        }
        rules
    }

    fn owner_rules(&self, all: &[Self], has_rule: impl Fn(&str) -> bool) -> String {
        let Self { name, principal, scope, .. } = self;
        if self.declaration.owns.is_empty() {
            return String::new();
        }

        let schemas: Vec<&str> = self.declaration.owns.iter().map(String::as_str).collect();
        let list = schemas.join(", ");
        let is_inside = format!(
            "{scope}!context.delegation.isAgent && {schemas:?}.containsAll(context.changed_schemas)"
        );
        let objects = format!(
            "({OWNED_KINDS:?}.containsAll(context.objects) || (context.objects == [\"schema\"] && context.kinds == [\"create\"]))"
        );
        let changes_inside = format!("{is_inside} && !context.changed_schemas.isEmpty()");

        // A service can own schemas through several declarations, each of which holds DDL outside its own.
        let overlaps = |other: &&Self| other.name == *name || other.is_group || self.is_group;
        let owners = all.iter().filter(|other| !other.declaration.owns.is_empty()).filter(overlaps);
        let mut holds: Vec<String> =
            OWNER_EXEMPTIONS.into_iter().filter(|id| has_rule(id)).map(str::to_owned).collect();
        holds.extend(owners.map(|other| format!("declared.{}.hold-elsewhere", other.name)));
        let holds = holds.join(", ");

        let mut rules = format!(
            r#"
// {name} owns {list}.
@id("declared.{name}.owns")
@owns("{list}")
permit ({principal}, action in [Action::"Define", Action::"Write"], resource)
when {{
  {is_inside} &&
  {objects}
}};

// {name} changes the tables and views in {list} without an approval.
@id("declared.{name}.no-approval")
@exempt_from("{holds}")
@max_rows_affected("unlimited")
permit ({principal}, action == Action::"WithoutApproval", resource)
when {{
  {changes_inside} &&
  {objects}
}};

// A service that owns schemas needs an approval for any other DDL.
@id("declared.{name}.hold-elsewhere")
@approvers("dba")
@reason("{name} manages only the tables and views in {list}; any other change of the schema waits for a DBA")
forbid ({principal}, action == Action::"WithoutApproval", resource)
when {{ {scope}principal is Service && context.protected && context.permanent_ddl }};
"#
        );
        if has_rule(MASKED_VIEW_HOLD) {
            rules += &format!(
                r#"
// The views in {list} may show masked columns. Each reader still gets their own masks.
@id("declared.{name}.views")
@exempt_from("{MASKED_VIEW_HOLD}")
permit ({principal}, action == Action::"WithoutApproval", resource)
when {{ {changes_inside} && context.objects == ["view"] }}
unless {{ context.opaqueDetails.contains({VIEW_COMPUTES_ON_MASKS:?}) }};

// {name} may define such views.
@id("declared.{name}.views-over-masks")
permit ({principal}, action == Action::"RunOpaque", resource)
when {{ {changes_inside} && context.objects == ["view"] }};
"#
            );
        }
        rules
    }
}

fn tag_condition(pattern: &str) -> String {
    let operator = if pattern.ends_with('*') { "like" } else { "==" };
    format!("resource.tag {operator} {pattern:?}")
}

fn database_condition(reference: &str) -> Result<String, String> {
    let invalid = |_| format!("{reference:?} is not a database; write NAME or ENVIRONMENT/NAME");
    let Some((environment, name)) = reference.split_once('/') else {
        reference.parse::<DatabaseName>().map_err(invalid)?;
        return Ok(format!("context.database == {reference:?}"));
    };

    environment.parse::<EnvironmentName>().map_err(invalid)?;
    name.parse::<DatabaseName>().map_err(invalid)?;
    Ok(format!("(context.environment == {environment:?} && context.database == {name:?})"))
}
