//! The content of approval requests, and the updates that the control plane sends about them.

use std::sync::Arc;

use writ_model::approval::impact::{DryRunResult, Impact};
use writ_model::approval::script::Script;
use writ_model::approval::template::Template;
use writ_model::approval::{GrantBinding, SHOWN_TEXT_BYTES_MAX};
use writ_model::digest::DigestBuilder;
use writ_model::{
    ApprovalId, BindingDigest, DatabaseName, DurationMs, Epoch, HoldTerms, JointDigest, Timestamp,
    sqlstate,
};

use crate::decision::TouchedColumn;
use crate::diagnostic::DiagnosticMessage;

/// The SQL and bind values that approvers see.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ApproverView {
    /// The statement, and below it the prepared ones that it executes.
    pub statement: String,
    /// The bind values.
    pub values: String,
}

impl ApproverView {
    /// Returns a refusal if the view is too long to show. It is never truncated, because the
    /// important part may be at the end.
    #[must_use]
    pub fn too_long_refusal(&self) -> Option<DiagnosticMessage> {
        let (what, bytes) = match (self.statement.len(), self.values.len()) {
            (text, _) if text > SHOWN_TEXT_BYTES_MAX => ("text", text),
            (_, values) if values > SHOWN_TEXT_BYTES_MAX => ("list of bind values", values),
            _ => return None,
        };
        Some(DiagnosticMessage::error(
            sqlstate::TOO_LARGE,
            format!(
                "the statement needs an approval, but its {what} has {bytes} bytes: approvers must see all of it, and the limit is {SHOWN_TEXT_BYTES_MAX}"
            ),
            "split it into several statements, leave out comments, or load the data into a table of its own first and refer to that",
        ))
    }
}

/// A template that may run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApprovedTemplate {
    /// The id of its approval request.
    pub id: ApprovalId,
    /// The database in which it may run.
    pub database: DatabaseName,
    /// Its SQL.
    pub sql: String,
    /// Its terms.
    pub terms: Template,
    /// The time at which it expires.
    pub usable_until: Timestamp,
}

/// The purpose of an approval request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApprovalPurpose {
    /// The statement is held until the request is decided.
    Waits,
    /// The statement cannot wait, and fails with its request. The identical statement can run once after the approval.
    Retry,
    /// The statement is a run of an approved template.
    Template(Arc<ApprovedTemplate>),
    /// The statement belongs to the approved script that its session runs.
    InScript(ApprovalId),
    /// Proposes a template. No session waits.
    ProposeTemplate(Box<Template>),
    /// Proposes a script. No session waits.
    ProposeScript(Script),
    /// Starts an approved script.
    StartScript(ApprovalId, Script),
}

/// A request for approval of a statement, a script or a template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApprovalSubmission {
    /// The statement's number in the session. Updates carry it, so that an update for an older
    /// request is not applied to a newer one.
    pub number: u64,
    /// The idempotency key of the request.
    pub statement_id: String,
    /// Everything that the grant is bound to (C4).
    pub binding: GrantBinding,
    /// The SQL that would be forwarded, with masks applied. Row estimates use this and never the
    /// client's SQL (E3). Empty for a script or a proposed template.
    pub forwarded_text: Vec<u8>,
    /// The binding's digest.
    pub digest: BindingDigest,
    /// A digest that is equal for the identical statement in any session of the principal.
    pub joint_digest: JointDigest,
    /// The terms that policy set.
    pub terms: HoldTerms,
    /// The determining rules.
    pub rules: Vec<String>,
    /// The statement's kinds.
    pub kinds: Vec<&'static str>,
    /// The columns that it touches.
    pub columns: Vec<TouchedColumn>,
    /// The names of the objects that it changes, other than through `columns`.
    pub objects: Vec<String>,
    /// The full content shown to approvers.
    pub approver_view: ApproverView,
    /// The epoch under which the request is made.
    pub epoch: Epoch,
    /// The purpose of the request.
    pub purpose: ApprovalPurpose,
    /// The impact report, unless the statement is already approved.
    pub impact: Option<Impact>,
}

impl ApprovalSubmission {
    /// Creates the request of statement `number`, which has nothing to forward yet.
    #[must_use]
    pub fn new(
        number: u64,
        statement_id: String,
        binding: GrantBinding,
        epoch: Epoch,
        content: RequestContent,
    ) -> Self {
        let RequestContent {
            purpose,
            terms,
            rules,
            kinds,
            columns,
            objects,
            approver_view,
            impact,
        } = content;

        Self {
            number,
            statement_id,
            digest: binding.digest(),
            joint_digest: binding.digest_without_session(),
            forwarded_text: Vec::new(),
            epoch,
            binding,
            terms,
            rules,
            kinds,
            columns,
            objects,
            approver_view,
            purpose,
            impact,
        }
    }

    /// Adds the SQL that would be forwarded, and [`crate::HoldPlan::context`].
    pub(crate) fn set_forwarded_text(&mut self, text: &[u8], context: &[u8; 32]) {
        self.forwarded_text = text.to_vec();

        let mut digest = DigestBuilder::new("writ identical statement v1");
        digest.field(&self.joint_digest.0).field(text).field(context);
        self.joint_digest = JointDigest(digest.finish());
    }

    /// Sets the row limit of a request whose engine has answered its dry run with [`DryRunResult::Estimated`].
    pub fn limit_to_estimate(&mut self, rows: Option<f64>) {
        let Some(Impact { dry_run: Some(result @ DryRunResult::Estimated { .. }), .. }) =
            &mut self.impact
        else {
            return;
        };

        let margin = self.terms.row_margin.unwrap_or_default();
        *result = match rows {
            Some(rows) => DryRunResult::Estimated { rows_max: margin.add_to(rows.round() as u64) },
            None => DryRunResult::not_measured("there is no row estimate"),
        };
    }
}

/// A change in the state of an approval request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApprovalUpdate {
    /// The request was created and is waiting for votes.
    Pending {
        /// The id of the request.
        id: ApprovalId,
        /// The time until the request expires.
        expires: DurationMs,
    },
    /// Nobody can approve the pending request, for this reason.
    LacksApprovers(String),
    /// This earlier approval covers the statement, so the grant may be used.
    Covered(ApprovalId),
    /// The request was not decided immediately. A session that blocks other sessions stops waiting.
    NotAtOnce,
    /// There are enough votes: the grant may be used.
    Granted,
    /// The grant was consumed for exactly this statement, which may now be forwarded.
    Used {
        /// The row limit that the approvers saw, if it comes from an estimate.
        rows_max: Option<u64>,
    },
    /// The request ended without a grant, or the grant does not cover the statement.
    Ended(String),
    /// The answer to a [`crate::FlowPublication`]. An error says why some edge may lack the tags.
    FlowsPublished(Result<(), String>),
}

/// The part of a request that does not depend on its session.
#[derive(Debug)]
pub struct RequestContent {
    /// The purpose of the request.
    pub purpose: ApprovalPurpose,
    /// The impact report.
    pub impact: Option<Impact>,
    /// The merged terms of its statements.
    pub terms: HoldTerms,
    /// The determining rules.
    pub rules: Vec<String>,
    /// The statements' kinds.
    pub kinds: Vec<&'static str>,
    /// The columns that they touch.
    pub columns: Vec<TouchedColumn>,
    /// The other objects that they change.
    pub objects: Vec<String>,
    /// The full content shown to approvers.
    pub approver_view: ApproverView,
}

/// The facts about an approval request that only the control plane knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestDetails {
    /// The request's id.
    pub id: String,
    /// The URL of its page, if there is a console.
    pub link: Option<String>,
    /// The denial of the previous request for the same statement, such as "apr-1 was denied by user:dora: too broad".
    pub earlier_denial: Option<String>,
    /// The reason why nobody can approve it, and what to do about that.
    pub missing_approvers: Option<String>,
}
