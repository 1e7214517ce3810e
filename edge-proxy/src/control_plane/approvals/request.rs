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

/// Builds the message that asks the control plane to approve a held statement.
pub(super) fn build_approval_request(
    submission: &ApprovalSubmission,
    requester: &ApprovalRequester,
    rows_estimate: Option<f64>,
) -> v1::ApprovalRequest {
    let profile = &requester.profile;
    let delegation = profile.delegation.as_ref();
    let delegation_id = delegation.map(|delegation| delegation.id.to_string());
    let purpose = delegation.map(|delegation| delegation.purpose.clone());

    let request = v1::ApprovalRequest {
        idempotency_key: submission.statement_id.clone(),
        principal: profile.principal.to_string(),
        on_behalf_of: profile.on_behalf_of.iter().map(ToString::to_string).collect(),
        session: profile.session.to_string(),
        environment: profile.environment.to_string(),
        database: profile.database.to_string(),
        database_owner: requester.database_owner.clone(),
        client_address: profile.client_address.clone(),
        application_name: profile.application_name.clone(),
        statement_text: submission.approver_view.statement.clone(),
        bind_summary: submission.approver_view.values.clone(),
        kinds: submission.kinds.iter().map(ToString::to_string).collect(),
        columns: submission.columns.iter().cloned().map(column_to_proto).collect(),
        rows_estimate,
        approvers: submission.terms.approvers.iter().map(ToString::to_string).collect(),
        quorum: submission.terms.quorum,
        timeout_ms: submission.terms.expires.0,
        reason: submission.terms.reason.clone(),
        rules: submission.rules.clone(),
        epoch: submission.epoch.0,
        binding_digest: submission.digest.0.to_vec(),
        step_up: submission.terms.step_up,
        table_rows: requester.table_rows,
        objects: submission.objects.clone(),
        confirm: submission.terms.confirm,
        delegation: delegation_id.unwrap_or_default(),
        purpose: purpose.unwrap_or_default(),
        earlier_steps: submission.terms.earlier_steps.iter().map(Into::into).collect(),
        ticket_patterns: submission.terms.ticket_patterns.clone(),
        approve_in_slack: submission.terms.approve_in_slack,
        ..subject_fields(submission)
    };
    request.with_impact(submission.impact.as_ref())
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
