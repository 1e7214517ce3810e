//! Conversions for the parts of an approval request: steps, templates, access and the impact report.

use writ_model::approval::access::{OBSERVE_GROUP, RequestedAccess, TemporaryMembership};
use writ_model::approval::deployment::{
    COMMAND_FAILED, COMMAND_SUCCEEDED, DeploymentRun, RequestedDeployment,
};
use writ_model::approval::digest_list::DigestList;
use writ_model::approval::impact::Impact;
use writ_model::approval::script::{Script, ScriptRun};
use writ_model::approval::template::Template;
use writ_model::engine::DatabaseEngine;
use writ_model::ids::IdError;
use writ_model::{ApprovalStep, DurationMs, Timestamp};

use crate::convert::{ConvertError, parse_id};
use crate::v1;

/// The metadata key of an error that says that a command needs a second administrator. Its value is the id
/// of the request. The value is empty if a policy was sent without a plan, so that no request was made.
pub const APPROVAL_METADATA_KEY: &str = "writ-approval";

fn parse_ids<T: std::str::FromStr<Err = IdError>, C: FromIterator<T>>(
    field: &'static str,
    texts: &[String],
) -> Result<C, ConvertError> {
    texts.iter().map(|text| parse_id(field, text)).collect()
}

fn to_strings<T: ToString>(values: impl IntoIterator<Item = T>) -> Vec<String> {
    values.into_iter().map(|value| value.to_string()).collect()
}

impl TryFrom<v1::TemporaryMembership> for TemporaryMembership {
    type Error = ConvertError;

    fn try_from(wire: v1::TemporaryMembership) -> Result<Self, ConvertError> {
        let v1::TemporaryMembership { request, group, until_micros } = wire;
        let request = parse_id("temporary.request", &request)?;
        let group = parse_id("temporary.group", &group)?;
        Ok(Self { request, group, until: Timestamp(until_micros) })
    }
}

impl From<&TemporaryMembership> for v1::TemporaryMembership {
    fn from(TemporaryMembership { request, group, until }: &TemporaryMembership) -> Self {
        Self { request: request.to_string(), group: group.to_string(), until_micros: until.0 }
    }
}

impl TryFrom<v1::RequestedAccess> for RequestedAccess {
    type Error = ConvertError;

    fn try_from(wire: v1::RequestedAccess) -> Result<Self, ConvertError> {
        let v1::RequestedAccess { group, duration_ms, emergency } = wire;
        Ok(Self { group: parse_id("group", &group)?, duration: DurationMs(duration_ms), emergency })
    }
}

impl From<&RequestedAccess> for v1::RequestedAccess {
    fn from(RequestedAccess { group, duration, emergency }: &RequestedAccess) -> Self {
        Self { group: group.to_string(), duration_ms: duration.0, emergency: *emergency }
    }
}

impl TryFrom<v1::ApprovalStep> for ApprovalStep {
    type Error = ConvertError;

    fn try_from(wire: v1::ApprovalStep) -> Result<Self, ConvertError> {
        let v1::ApprovalStep { approvers, quorum } = wire;
        Ok(Self { approvers: parse_ids("step.approvers", &approvers)?, quorum })
    }
}

impl From<&ApprovalStep> for v1::ApprovalStep {
    fn from(ApprovalStep { approvers, quorum }: &ApprovalStep) -> Self {
        Self { approvers: to_strings(approvers), quorum: *quorum }
    }
}

impl TryFrom<v1::Template> for Template {
    type Error = ConvertError;

    /// Converts a template, which is a statement that is approved in advance, from its wire format.
    fn try_from(wire: v1::Template) -> Result<Self, ConvertError> {
        let v1::Template {
            name,
            description,
            parameters,
            rows_max,
            runs_per_hour,
            lifetime_ms,
            groups,
            principals,
            search_path,
            definitions_digest,
        } = wire;

        // A template has exactly one digest, which covers all the objects that it uses.
        let definitions =
            DigestList::from_bytes(&definitions_digest).filter(|digests| digests.0.len() == 1);
        Ok(Self {
            name,
            description,
            parameters,
            rows_max,
            runs_per_hour,
            search_path,
            lifetime: DurationMs(lifetime_ms),
            groups: parse_ids("template.groups", &groups)?,
            principals: parse_ids("template.principals", &principals)?,
            definitions: definitions.ok_or(ConvertError::Missing("template.definitions"))?,
        })
    }
}

impl From<&Template> for v1::Template {
    fn from(model: &Template) -> Self {
        let Template {
            name,
            description,
            parameters,
            rows_max,
            runs_per_hour,
            lifetime,
            groups,
            principals,
            search_path,
            definitions,
        } = model.clone();

        Self {
            name,
            description,
            parameters,
            rows_max,
            runs_per_hour,
            search_path,
            lifetime_ms: lifetime.0,
            groups: to_strings(groups),
            principals: to_strings(principals),
            definitions_digest: definitions.to_bytes(),
        }
    }
}

impl v1::Principal {
    /// Returns the groups for display. Those that are temporary at `now_micros` are marked.
    #[must_use]
    pub fn shown_groups(&self, now_micros: i64) -> Vec<String> {
        let temporary = self.temporary.iter().filter(|it| now_micros < it.until_micros);
        let marked = temporary.map(|it| format!("{} (temporary)", it.group));
        self.groups.iter().cloned().chain(marked).collect()
    }
}

impl v1::ApprovalRequest {
    /// Returns true if the request is for SQL on one database.
    #[must_use]
    pub fn has_statement(&self) -> bool {
        self.access.is_none() && self.config.is_none() && self.deployment_json.is_empty()
    }

    /// Returns the deployment that the request is for, if any.
    #[must_use]
    pub fn deployment(&self) -> Option<RequestedDeployment> {
        serde_json::from_str(&self.deployment_json).ok()
    }

    /// Returns the terms of the script that the request is for, if any.
    #[must_use]
    pub fn script(&self) -> Option<Script> {
        serde_json::from_str(&self.script_json).ok()
    }

    /// Returns true if no session waits for the request's approval.
    #[must_use]
    pub fn runs_later(&self) -> bool {
        self.cannot_wait || self.template.is_some() || !self.script_json.is_empty()
    }

    /// Returns the impact report, or `None` if there is none that this version can read.
    #[must_use]
    pub fn impact(&self) -> Option<Impact> {
        serde_json::from_str(&self.impact_json).ok()
    }

    /// Returns the number of rows that the dry run changed in all tables.
    #[must_use]
    pub fn measured_rows(&self) -> Option<u64> {
        Some(
            self.impact()?.measured()?.0.values().map(|it| it.total()).fold(0, u64::saturating_add),
        )
    }

    /// Returns the impact report with the database's owner, as programs receive it.
    #[must_use]
    pub fn impact_report_json(&self) -> Option<serde_json::Value> {
        let mut document = serde_json::to_value(self.impact()?).ok()?;
        document.as_object_mut()?.insert("owner".to_owned(), self.database_owner.as_str().into());
        Some(document)
    }

    /// Sets the impact report.
    #[must_use]
    pub fn with_impact(self, impact: Option<&Impact>) -> Self {
        let impact_json = impact.and_then(|it| serde_json::to_string(it).ok()).unwrap_or_default();
        Self { impact_json, ..self }
    }

    /// Returns all steps of the approval in order.
    #[must_use]
    pub fn steps(&self) -> Vec<ApprovalStep> {
        let last = v1::ApprovalStep { approvers: self.approvers.clone(), quorum: self.quorum };
        let all = self.earlier_steps.iter().cloned().chain([last]).filter(|it| it.quorum > 0);
        all.filter_map(|step| step.try_into().ok()).collect()
    }

    /// Returns the terms of the proposed template, as pairs of a title and a value.
    #[must_use]
    pub fn template_facts(&self) -> Vec<(&'static str, String)> {
        let Some(Ok(template)) = self.template.clone().map(Template::try_from) else {
            return Vec::new();
        };
        let Template { rows_max, runs_per_hour, .. } = template;
        let parameters = (1..).zip(&template.parameters).map(|(n, name)| format!("${n} is {name}"));
        vec![
            ("Description", template.description.clone()),
            ("Parameters", parameters.collect::<Vec<_>>().join(", ")),
            ("May use it", template.describe_allowed_users()),
            ("Limits", format!("{rows_max} rows per table and run, {runs_per_hour} runs per hour")),
            ("Valid for", template.lifetime.describe()),
        ]
    }

    /// Returns a query for the lake that lists who used the written tables in the last 30 days. Its
    /// columns are `actor_user`, `statements` and `last_used`.
    #[must_use]
    pub fn recent_table_users_query(&self) -> Option<String> {
        let literal = |text: &str| format!("'{}'", text.replace('\'', "''"));
        let writes = self.impact()?.writes;
        let tables =
            writes.iter().filter_map(|it| it.table.split_once('.')).map(|(schema, name)| {
                format!("(schema_name = {} AND relation_name = {})", literal(schema), literal(name))
            });
        let tables = tables.reduce(|all, one| format!("{all} OR {one}"))?;
        Some(format!(
            "SELECT actor_user, count(DISTINCT statement_id) AS statements, max(time) AS last_used FROM access \
             WHERE time > now() - INTERVAL '30 days' AND effect = 'forwarded' AND environment = {} AND database = {} \
             AND ({tables}) GROUP BY actor_user ORDER BY statements DESC, actor_user LIMIT 20",
            literal(&self.environment),
            literal(&self.database),
        ))
    }
}

impl v1::Approval {
    /// Returns the run of a script that has started.
    #[must_use]
    pub fn script_run(&self) -> Option<ScriptRun> {
        serde_json::from_str(&self.script_run_json).ok()
    }

    /// Says what a script that has started has committed.
    #[must_use]
    pub fn script_outcome(&self) -> Option<String> {
        Some(self.request.as_ref()?.script()?.describe_progress(self.script_run()?.progress))
    }

    /// Returns the run of a deployment that has started.
    #[must_use]
    pub fn deployment_run(&self) -> Option<DeploymentRun> {
        serde_json::from_str(&self.run_json).ok()
    }

    /// Returns `running`, `succeeded`, `failed` or `interrupted` for a deployment that has started.
    #[must_use]
    pub fn deployment_status(&self) -> Option<&'static str> {
        Some(match self.deployment_run()?.ended_at {
            None => "running",
            Some(_) if self.ended_reason == COMMAND_SUCCEEDED => "succeeded",
            Some(_) if self.ended_reason.starts_with(COMMAND_FAILED) => "failed",
            Some(_) => "interrupted",
        })
    }

    /// Returns the engine of a deployment's database.
    #[must_use]
    pub fn deployment_engine(&self) -> Option<DatabaseEngine> {
        self.request.as_ref()?.deployment()?.engine
    }

    /// Returns a query for the lake that lists the first `rows_max` statements of this deployment, without plain reads.
    #[must_use]
    pub fn deployment_statements_query(&self, rows_max: usize) -> String {
        // Only the functions that are not built in keep their schema.
        let mut functions = "functions".to_owned();
        for engine in DatabaseEngine::ALL {
            functions =
                format!("replace({functions}, '{}.', '')", engine.properties().built_in_schema);
        }

        format!(
            "SELECT lake_index, session_id, statement_text, command_tag, sqlstate, duration_us, ended_at FROM statements \
             WHERE delegation_id = '{}' AND time >= to_timestamp({}) \
             AND (statement_kinds NOT IN ('select', 'set') OR {functions} LIKE '%.%') \
             ORDER BY time, lake_index LIMIT {rows_max}",
            self.id.replace('\'', "''"),
            // The edge's clock may be behind.
            self.requested_at_micros / 1_000_000 - 3_600,
        )
    }

    /// Returns the change that the request is for, if it is a change to the configuration.
    #[must_use]
    pub fn config_change(&self) -> Option<&v1::ConfigChange> {
        self.request.as_ref()?.config.as_ref()
    }

    /// Returns the access that the request is for, if it is a request for temporary access.
    #[must_use]
    pub fn requested_access(&self) -> Option<&v1::RequestedAccess> {
        self.request.as_ref()?.access.as_ref()
    }

    /// Returns true if the request is for a service's observe mode.
    #[must_use]
    pub fn is_for_observe_mode(&self) -> bool {
        let is_service =
            self.request.as_ref().is_some_and(|it| it.principal.starts_with("service:"));
        is_service && self.requested_access().is_some_and(|it| it.group == OBSERVE_GROUP)
    }

    /// Returns true for emergency access that nobody has reviewed yet. Such a request never expires.
    #[must_use]
    pub fn awaits_review(&self) -> bool {
        self.status() == v1::ApprovalStatus::Pending
            && self.requested_access().is_some_and(|it| it.emergency)
    }
}
