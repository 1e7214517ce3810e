//! Builds the message that requests an approval.

use writ_audit::SessionProfile;
use writ_enforcement::{ApprovalPurpose, ApprovalSubmission, TouchedColumn};
use writ_model::Catalog;
use writ_model::approval::impact::WriteCause;
use writ_model::config::Database;
use writ_proto::v1;

use super::ApprovalRequester;

/// Returns the size of the written table in the catalog, if the statement writes only one.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a positive estimate")]
fn written_table_size_estimate(ask: &ApprovalSubmission, catalog: &Catalog) -> Option<u64> {
    let mut written = ask.columns.iter().filter(|c| c.written).map(|c| (&c.schema, &c.relation));
    let table = written.next().filter(|first| written.all(|other| other == *first))?;
    let rows = catalog.relation(table.0, table.1)?.row_estimate;
    (rows > 0.0).then_some(rows as u64)
}

/// Returns the tables that foreign key actions may change because of the statement's writes.
fn cascaded_tables(ask: &ApprovalSubmission) -> Vec<String> {
    let writes = ask.impact.iter().flat_map(|impact| &impact.writes);
    writes.filter(|it| it.cause == WriteCause::ForeignKey).map(|it| it.table.clone()).collect()
}

impl ApprovalRequester {
    /// Describes the requester. Adds the tables that foreign key actions may change to the request's objects.
    pub(crate) fn for_request(
        ask: &mut ApprovalSubmission,
        profile: &SessionProfile,
        database: &Database,
        catalog: &Catalog,
    ) -> Self {
        ask.objects.extend(cascaded_tables(ask));
        Self {
            profile: profile.clone(),
            database_owner: database.owner.clone(),
            table_rows: written_table_size_estimate(ask, catalog),
        }
    }
}

pub(super) fn build_approval_request(
    ask: &ApprovalSubmission,
    requester: &ApprovalRequester,
    rows_estimate: Option<f64>,
) -> v1::ApprovalRequest {
    let profile = &requester.profile;
    let request = v1::ApprovalRequest {
        idempotency_key: ask.statement_id.clone(),
        principal: profile.principal.to_string(),
        on_behalf_of: profile.on_behalf_of.iter().map(ToString::to_string).collect(),
        session: profile.session.to_string(),
        environment: profile.environment.to_string(),
        database: profile.database.to_string(),
        database_owner: requester.database_owner.clone(),
        client_address: profile.client_address.clone(),
        application_name: profile.application_name.clone(),
        statement_text: ask.approver_view.statement.clone(),
        bind_summary: ask.approver_view.values.clone(),
        kinds: ask.kinds.iter().map(ToString::to_string).collect(),
        columns: ask.columns.iter().cloned().map(column_to_proto).collect(),
        rows_estimate,
        approvers: ask.terms.approvers.iter().map(ToString::to_string).collect(),
        quorum: ask.terms.quorum,
        timeout_ms: ask.terms.expires.0,
        reason: ask.terms.reason.clone(),
        rules: ask.rules.clone(),
        epoch: ask.epoch.0,
        binding_digest: ask.digest.0.to_vec(),
        step_up: ask.terms.step_up,
        table_rows: requester.table_rows,
        objects: ask.objects.clone(),
        confirm: ask.terms.confirm,
        delegation: profile.delegation.as_ref().map(|it| it.id.to_string()).unwrap_or_default(),
        purpose: profile.delegation.as_ref().map(|it| it.purpose.clone()).unwrap_or_default(),
        earlier_steps: ask.terms.earlier_steps.iter().map(Into::into).collect(),
        ticket_patterns: ask.terms.ticket_patterns.clone(),
        approve_in_slack: ask.terms.approve_in_slack,
        ..subject_fields(ask)
    };
    request.with_impact(ask.impact.as_ref())
}

/// Returns a request that has only the fields which say what it is for.
fn subject_fields(ask: &ApprovalSubmission) -> v1::ApprovalRequest {
    let script_json = |script| serde_json::to_string(script).unwrap_or_default();
    let mut request = v1::ApprovalRequest::default();

    match &ask.purpose {
        ApprovalPurpose::Waits | ApprovalPurpose::Retry => {
            request.merge_digest = ask.joint_digest.0.to_vec();
            request.cannot_wait = ask.purpose == ApprovalPurpose::Retry;
        }
        ApprovalPurpose::Template(template) => request.claimed_approval = template.id.to_string(),
        ApprovalPurpose::InScript(id) => request.claimed_approval = id.to_string(),
        ApprovalPurpose::ProposeTemplate(template) => request.template = Some((&**template).into()),
        ApprovalPurpose::ProposeScript(script) => request.script_json = script_json(script),
        ApprovalPurpose::StartScript(id, script) => {
            request.claimed_approval = id.to_string();
            request.script_json = script_json(script);
        }
    }
    request
}

fn column_to_proto(
    TouchedColumn { schema, relation, column, tag, written }: TouchedColumn,
) -> v1::TouchedColumn {
    v1::TouchedColumn { schema, relation, column, tag, written }
}
