//! The steps for column tags, the policy and templates.

use std::path::Path;

use serde_json::{Value, json};
use writ_model::approval::template::TemplateProposal;
use writ_model::config::{PolicyFile, policy_digest};
use writ_model::database_reference::qualified_name;
use writ_policy::ReferenceKind as Kind;
use writ_proto::v1::command::Command;
use writ_proto::v1::{self, ApprovalStatus};

use super::file::{DatabaseSpec, Manifest};
use super::plan::{Action, Step, change_from_command, declared_principals};
use crate::client::AdminClient;
use crate::commands::approvals::templates;
use crate::commands::databases::split_column_path;
use crate::commands::policy::files;
use crate::failure::{Failure, Result};

/// The reason of the tags that the file owns. Other tags, such as those of a deployment's copies, are never removed.
const TAG_REASON: &str = "declared in writ.yaml";
const HARMLESS_TAG: &str = "harmless";

/// A template to propose, and its database.
pub(super) type TemplateStep = Step<(String, TemplateProposal)>;

/// Iterates over the environment, name and settings of each database.
fn declared_databases(
    manifest: &Manifest,
) -> impl Iterator<Item = (&String, &String, &DatabaseSpec)> {
    let environments = manifest.environments.iter().flatten();
    environments.flat_map(|(environment, spec)| {
        spec.iter().flat_map(|it| &it.databases).map(move |(name, spec)| (environment, name, spec))
    })
}

/// Returns the names that a policy may use because the file declares them.
pub(super) fn declared_names(manifest: &Manifest) -> Vec<(Kind, String)> {
    let mut names: Vec<_> =
        declared_principals(manifest).into_keys().map(|id| (Kind::Principal, id)).collect();
    let mapped = manifest.identity_providers.iter().flatten().flat_map(|it| &it.1.groups);
    names.extend(
        manifest.groups.iter().flatten().chain(mapped).map(|it| (Kind::Group, it.0.clone())),
    );
    names
        .extend(manifest.environments.iter().flatten().map(|it| (Kind::Environment, it.0.clone())));
    for (_, name, spec) in declared_databases(manifest) {
        names.push((Kind::Database, name.clone()));
        names.extend(spec.columns.values().map(|tag| (Kind::Tag, tag.clone())));
    }
    names
}

/// Returns the steps that set the column tags in the file, and reset those that it no longer has.
pub(super) async fn column_tag_steps(
    admin: &mut AdminClient,
    manifest: &Manifest,
) -> Result<Vec<Step>> {
    let mut steps = Vec::new();
    for (environment, name, spec) in declared_databases(manifest) {
        let database = qualified_name(environment, name);
        let classifications = fetch_classifications(admin, &database).await?;

        for (path, tag) in &spec.columns {
            let old = classifications.iter().find(|old| column_path(old) == *path);
            steps.push(set_tag_step(&database, path, tag, old)?);
        }

        // Only tags that came from the file are reset. Their reason identifies them.
        for old in classifications {
            if old.reason == TAG_REASON && !spec.columns.contains_key(&column_path(&old)) {
                steps.push(reset_tag_step(&database, old));
            }
        }
    }

    Ok(steps)
}

/// Returns the column's name as the file writes it: `schema.relation.column`.
fn column_path(column: &v1::ColumnClassification) -> String {
    format!("{}.{}.{}", column.schema, column.relation, column.column)
}

/// Returns the step that gives `tag` to the column at `path`, whose classification is now `old`.
fn set_tag_step(
    database: &str,
    path: &str,
    tag: &str,
    old: Option<&v1::ColumnClassification>,
) -> Result<Step> {
    if tag.is_empty() {
        return Err(Failure::usage(format!(
            "{path} has an empty tag; to unmask it, write {HARMLESS_TAG}"
        )));
    }

    // The control plane represents a harmless column by an empty tag.
    let stored_tag = if tag == HARMLESS_TAG { "" } else { tag };
    let old_tag = match old {
        None => "unclassified",
        Some(old) if old.tag.is_empty() => HARMLESS_TAG,
        Some(old) => old.tag.as_str(),
    };

    let [schema, relation, column] = split_column_path(path)?;
    let classification = v1::OverrideClassification {
        database: database.to_owned(),
        schema,
        relation,
        column,
        tag: stored_tag.to_owned(),
        reason: TAG_REASON.to_owned(),
        allow_missing_column: false,
        allow_unknown_tag: false,
    };
    let change = change_from_command(Command::OverrideClassification(classification));

    let label = format!("tag of {path} in {database}");
    let detail = if old_tag == tag {
        format!("{tag}, now set by hand")
    } else {
        format!("{old_tag} → {tag}")
    };
    Ok(Step { action: Action::Change, label, details: vec![detail], change })
}

/// Returns the step that removes the override `old`, so that its column is classified
/// automatically again.
fn reset_tag_step(database: &str, old: v1::ColumnClassification) -> Step {
    let path = column_path(&old);
    let v1::ColumnClassification { schema, relation, column, .. } = old;
    let reset = v1::ResetClassification { database: database.to_owned(), schema, relation, column };
    let change = change_from_command(Command::ResetClassification(reset));
    Step::remove(format!("tag of {path} in {database}"), change)
}

async fn fetch_classifications(
    admin: &mut AdminClient,
    database: &str,
) -> Result<Vec<v1::ColumnClassification>> {
    let request = v1::ShowClassificationRequest { database: database.to_owned() };
    match admin.show_classification(request).await {
        // The database is new, or its own step reports its invalid name.
        Err(status)
            if matches!(status.code(), tonic::Code::NotFound | tonic::Code::InvalidArgument) =>
        {
            Ok(Vec::new())
        }
        reply => Ok(reply?.into_inner().columns),
    }
}

pub(super) async fn policy_step(admin: &mut AdminClient, proposed: &[PolicyFile]) -> Result<Step> {
    let in_force = files::fetch_active(admin).await?;
    let diff = writ_node::text_diff::unified_diff(
        "in force",
        "proposed",
        writ_policy::changed_files(&in_force, proposed),
    );
    let policies = Some(v1::PolicySet { files: proposed.iter().map(Into::into).collect() });
    let apply =
        v1::ApplyPolicies { policies, replaces: policy_digest(&in_force), plan: String::new() };
    let details = if diff.is_empty() { "the order of the files changes" } else { &diff }
        .lines()
        .map(str::to_owned)
        .collect();
    Ok(Step {
        action: Action::Change,
        label: "policy".to_owned(),
        details,
        change: change_from_command(Command::ApplyPolicies(apply)),
    })
}

/// Returns the step that sets the options of the two-administrator rule. An absent option keeps its value.
pub(super) async fn two_admin_options_step(
    admin: &mut AdminClient,
    spec: &super::file::RuleSpec,
) -> Result<Step> {
    let old =
        admin.cluster_status(v1::Empty {}).await?.into_inner().rule_options.unwrap_or_default();
    let names = spec.open_groups.iter().flatten().cloned().collect();
    let new = v1::RuleOptions {
        open_groups: spec
            .open_groups
            .as_ref()
            .map(|_| v1::GroupList { names })
            .or_else(|| old.open_groups.clone()),
        step_up: spec.step_up.or(old.step_up),
    };

    let [before, after] = [&old, &new].map(crate::commands::cluster::two_admin_options_json);
    Ok(Step::create_or_update(
        "two-administrator rule".to_owned(),
        Some(&before),
        &after,
        change_from_command(Command::SetRuleOptions(new)),
    ))
}

/// Compares the template files in `directory` with the control plane's open templates, which are
/// those that are approved or waiting for approval.
///
/// Returns the templates to propose because they are new or changed, and the steps that revoke the
/// open templates without a file.
pub(super) async fn template_steps(
    admin: &mut AdminClient,
    directory: &Path,
) -> Result<(Vec<TemplateStep>, Vec<Step>)> {
    let mut open_templates = fetch_open_templates(admin).await?;

    let mut proposals = Vec::new();
    for path in files::files_with_suffix(directory, &[".yaml", ".yml"])? {
        let (database, proposal) = templates::read_proposal(&path)?;
        let name = &proposal.template.name;
        let new_settings = template_settings(&(&proposal.template).into(), &proposal.sql);

        // Take this template's versions out of the list.
        let old_settings: Vec<Value> = open_templates
            .extract_if(.., |open| open.is_version_of(name, &database))
            .map(|open| template_settings(&open.template, &open.request.statement_text))
            .collect();

        // Propose the template unless an identical version is already open.
        if !old_settings.contains(&new_settings) {
            let label = format!("template {name} in {database}");
            let change = (database, proposal);
            let step = Step::create_or_update(label, old_settings.last(), &new_settings, change);
            proposals.push(step);
        }
    }

    // The templates that are left have no file.
    let revocations = open_templates.into_iter().map(OpenTemplate::into_revocation).collect();
    Ok((proposals, revocations))
}

/// A template whose approval request is pending or granted.
struct OpenTemplate {
    /// The ID of the approval request.
    id: String,
    template: v1::Template,
    request: v1::ApprovalRequest,
}

impl OpenTemplate {
    /// Returns true if this is the template `name` in `database`, whose name may be qualified.
    fn is_version_of(&self, name: &str, database: &str) -> bool {
        let request = &self.request;
        let is_same_database = request.database == database
            || qualified_name(&request.environment, &request.database) == database;
        self.template.name == name && is_same_database
    }

    /// Returns the step that revokes this template.
    fn into_revocation(self) -> Step {
        let label = format!("template {} in {}", self.template.name, self.request.database);
        let revoke =
            v1::RevokeApproval { id: self.id, reason: "it is not in writ.yaml".to_owned() };
        Step::remove(label, change_from_command(Command::RevokeApproval(revoke)))
    }
}

/// Fetches the templates that are pending or granted, each with its complete SQL.
async fn fetch_open_templates(admin: &mut AdminClient) -> Result<Vec<OpenTemplate>> {
    let list_request = v1::ListApprovalsRequest { all: true, recent: 0 };
    let approvals = admin.list_approvals(list_request).await?.into_inner().approvals;

    let mut open_templates = Vec::new();
    for listed in approvals {
        let is_open = matches!(listed.status(), ApprovalStatus::Pending | ApprovalStatus::Granted);
        if is_open && let Some(template) = listed.request.and_then(|request| request.template) {
            // The list has only the start of the SQL.
            let show_request = v1::ShowApprovalRequest { id: listed.id.clone() };
            let reply = admin.show_approval(show_request).await?;
            let request = reply.into_inner().request.unwrap_or_default();
            open_templates.push(OpenTemplate { id: listed.id, template, request });
        }
    }
    Ok(open_templates)
}

/// Returns the terms and the SQL of a template, by which two of its versions are compared.
fn template_settings(template: &v1::Template, sql: &str) -> Value {
    let mut value = templates::template_terms_json(template);
    value["sql"] = json!(sql);
    value
}
