//! An approval request, its subject and the statuses that it can have (C4).

use serde::{Deserialize, Serialize};
use writ_model::approval::access::{OBSERVE_GROUP, RequestedAccess};
use writ_model::approval::deployment::RequestedDeployment;
use writ_model::approval::impact::Impact;
use writ_model::approval::script::Script;
use writ_model::approval::template::Template;
use writ_model::approval::{HIDDEN_VALUES_NOTE, OMITTED_SETTINGS_NOTE};
use writ_model::flow::ColumnFlow;
use writ_model::text::is_invisible_char;
use writ_model::{
    ApprovalStep, BindingDigest, DatabaseName, DelegationId, DurationMs, EnvironmentName, Epoch,
    GroupName, JointDigest, PrincipalId, PrincipalKind, RuleId, SessionId,
};

use crate::types::gate::ConfigChange;

/// The most characters of SQL and bind values that a message shows. Slack's limit for one text is 3,000.
const SHOWN_CHARS_MAX: usize = 2_000;
/// The most lines of SQL and bind values that a message shows, so that no part is far from the buttons.
const SHOWN_LINES_MAX: usize = 30;

/// A column that the held statement reads or writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TouchedColumn {
    /// The schema's name.
    pub schema: String,
    /// The relation's name.
    pub relation: String,
    /// The column's name.
    pub column: String,
    /// The column's classification tag. Empty if the column is not sensitive.
    pub tag: String,
    /// True if the statement writes the column.
    pub written: bool,
}

/// What an approval request is for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RequestSubject {
    /// One run of a statement.
    Statement {
        /// True if the statement has failed instead of waiting. The identical statement can then run once.
        cannot_wait: bool,
    },
    /// One run of several statements.
    Script(Script),
    /// Many runs of a parameterized statement.
    Template(Box<Template>),
    /// One run of a migration tool.
    Deployment(Box<RequestedDeployment>),
    /// Temporary membership in a group.
    Access(RequestedAccess),
    /// A change to the configuration.
    Config(Box<ConfigChange>),
}

impl RequestSubject {
    /// A statement whose session waits for the decision.
    pub const HELD_STATEMENT: Self = Self::Statement { cannot_wait: false };
    /// A statement that its client sends again after the approval.
    pub const RETRIED_STATEMENT: Self = Self::Statement { cannot_wait: true };
}

/// A request for an approval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalRequest {
    /// The statement id. Repeating a request with the same key creates no duplicate. For a deployment, it is the
    /// digest of the secret that identifies the run.
    pub idempotency_key: String,
    /// The principal that wants to run the statement.
    pub principal: PrincipalId,
    /// The principals that it acts for, nearest first, as reported by the edge.
    pub on_behalf_of: Vec<PrincipalId>,
    /// The session that sent the statement.
    pub session: SessionId,
    /// The database's environment.
    pub environment: EnvironmentName,
    /// The target database.
    pub database: DatabaseName,
    /// The database's owner.
    pub database_owner: String,
    /// The client's network address.
    pub client_address: String,
    /// The application name that the client reported.
    pub application_name: String,
    /// The SQL, for display. The digest covers the exact bytes.
    pub statement_text: String,
    /// The bind values, for display.
    pub bind_summary: String,
    /// The statement's kinds.
    pub kinds: Vec<String>,
    /// The columns that the statement reads or writes.
    pub columns: Vec<TouchedColumn>,
    /// The planner's estimate, in whole rows: a float would not survive JSON bit for bit (C1).
    pub rows_estimate: Option<u64>,
    /// Members of any of these groups may vote.
    pub approvers: Vec<GroupName>,
    /// The number of distinct approvers required.
    pub quorum: u32,
    /// How long the request waits for votes.
    pub expires: DurationMs,
    /// The reason why the statement is held.
    pub reason: String,
    /// The rules that hold the statement.
    pub rules: Vec<RuleId>,
    /// The epoch under which the edge decided to hold it.
    pub epoch: Epoch,
    /// The digest that the grant is bound to.
    pub binding_digest: BindingDigest,
    /// Like `binding_digest`, but without the session. Statements with equal digests are identical, so they
    /// may share a request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub merge_digest: Option<JointDigest>,
    /// What the request is for.
    #[serde(flatten)]
    pub subject: RequestSubject,
    /// True if each approver must log in at the identity provider after the request was made.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub step_up: bool,
    /// The estimated size of the only table that the statement writes, in rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table_rows: Option<u64>,
    /// The names of the objects that the statement changes besides `columns`: by DDL, or through
    /// foreign key actions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub objects: Vec<String>,
    /// True if the person behind the requester must confirm the statement before any vote.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub confirm: bool,
    /// The delegation under which the requester acts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delegation: Option<RequestDelegation>,
    /// The steps that must be complete, in order, before `approvers` vote.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_steps: Vec<ApprovalStep>,
    /// The impact report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub impact: Option<Box<Impact>>,
    /// The patterns of the ticket references that the rules require.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ticket_patterns: Vec<String>,
    /// The references that match them, separated by commas. Only the control plane sets this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ticket: Option<String>,
    /// True if the rules allow the statement to be shown and approved in Slack.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub approve_in_slack: bool,
}

impl ApprovalRequest {
    /// Returns true if the request is for SQL on one database, and so comes from an edge.
    #[must_use]
    pub fn has_statement(&self) -> bool {
        use RequestSubject as S;
        match self.subject {
            S::Statement { .. } | S::Script(_) | S::Template(_) => true,
            S::Deployment(_) | S::Access(_) | S::Config(_) => false,
        }
    }

    /// Returns true if the request is for SQL that no session waits to run.
    #[must_use]
    pub fn runs_later(&self) -> bool {
        self.has_statement() && self.subject != RequestSubject::HELD_STATEMENT
    }

    /// Returns the copies of sensitive data into existing columns that the request decides. Most requests have none.
    #[must_use]
    pub fn exposures(&self) -> &[ColumnFlow] {
        self.impact.as_ref().map_or(&[], |impact| &impact.exposures)
    }

    /// Returns the script, if that is the subject.
    #[must_use]
    pub fn script(&self) -> Option<&Script> {
        let RequestSubject::Script(script) = &self.subject else { return None };
        Some(script)
    }

    /// Returns the template, if that is the subject.
    #[must_use]
    pub fn template(&self) -> Option<&Template> {
        let RequestSubject::Template(template) = &self.subject else { return None };
        Some(template)
    }

    /// Returns the deployment, if that is the subject.
    #[must_use]
    pub fn deployment(&self) -> Option<&RequestedDeployment> {
        let RequestSubject::Deployment(deployment) = &self.subject else { return None };
        Some(deployment)
    }

    /// Returns the temporary access, if that is the subject.
    #[must_use]
    pub fn access(&self) -> Option<&RequestedAccess> {
        let RequestSubject::Access(access) = &self.subject else { return None };
        Some(access)
    }

    /// Returns the configuration change, if that is the subject.
    #[must_use]
    pub fn config(&self) -> Option<&ConfigChange> {
        let RequestSubject::Config(config) = &self.subject else { return None };
        Some(config)
    }

    /// Returns all steps in order. There are none if a confirmation is enough.
    #[must_use]
    pub fn steps(&self) -> Vec<ApprovalStep> {
        ApprovalStep::with_final_step(&self.earlier_steps, &self.approvers, self.quorum)
    }

    /// Returns the groups of all steps.
    #[must_use]
    pub fn approver_groups(&self) -> Vec<&str> {
        let earlier = self.earlier_steps.iter().flat_map(|step| &step.approvers);
        earlier.chain(&self.approvers).map(GroupName::as_str).collect()
    }

    /// Returns the principal at the end of the requester's chain, if the request needs confirmation.
    #[must_use]
    pub fn confirmer(&self) -> Option<&PrincipalId> {
        self.confirm.then(|| self.on_behalf_of.last().unwrap_or(&self.principal))
    }

    /// Returns true if this is a request for observe mode.
    #[must_use]
    pub fn is_for_observe_mode(&self) -> bool {
        self.principal.kind() == PrincipalKind::Service
            && self.access().is_some_and(|it| it.group.as_str() == OBSERVE_GROUP)
    }

    /// Returns the reason why the request cannot be approved in Slack, or `None` if it can.
    ///
    /// A message has the request's SQL only if this is `None`.
    #[must_use]
    pub fn slack_approval_obstacle(&self) -> Option<&'static str> {
        match self.access() {
            _ if self.step_up => Some("its rule requires a fresh login"),
            _ if self.config().is_some() || self.is_for_observe_mode() => {
                Some("it changes the configuration")
            }
            _ if self.deployment().is_some() => Some("it gives a migration the owner's access"),
            _ if self.template().is_some() => Some("it adds a template"),
            Some(access) if access.emergency => Some("a review needs the requester's activity"),
            Some(_) => None,
            None if !self.approve_in_slack => Some("its rules do not allow its SQL in Slack"),
            None => self.slack_display_obstacle(),
        }
    }

    fn slack_display_obstacle(&self) -> Option<&'static str> {
        let text = format!("{}\n{}", self.statement_text, self.bind_summary).replace("\r\n", "\n");
        if text.chars().count() > SHOWN_CHARS_MAX || text.lines().count() > SHOWN_LINES_MAX {
            return Some("its SQL is too long to show in Slack");
        }
        if [HIDDEN_VALUES_NOTE, OMITTED_SETTINGS_NOTE].iter().any(|it| text.contains(it)) {
            return Some("some of its values or settings are not shown");
        }
        text.contains(is_invisible_char)
            .then_some("its SQL has characters that Slack would not show")
    }
}

/// The delegation of a request, as approvers see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestDelegation {
    /// The delegation's id.
    pub id: DelegationId,
    /// Its purpose.
    pub purpose: String,
}

/// The status of an approval, or of one session in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ApprovalStatus {
    /// Waiting for votes.
    Pending,
    /// The quorum was reached. The grant may be used once.
    Granted,
    /// An approver denied the request.
    Denied,
    /// The request was not decided, or the grant not used, in time.
    Expired,
    /// The requester cancelled the request or is gone.
    Cancelled,
    /// The grant was used.
    Used,
    /// The grant was revoked.
    Revoked,
}

impl ApprovalStatus {
    /// Returns true if the status can no longer change.
    #[must_use]
    pub fn is_final(self) -> bool {
        matches!(self, Self::Denied | Self::Expired | Self::Cancelled | Self::Revoked)
    }

    /// Returns true if the approval is pending or granted, and so can expire.
    #[must_use]
    pub fn can_expire(self) -> bool {
        matches!(self, Self::Pending | Self::Granted)
    }

    /// Returns the status's display name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Granted => "granted",
            Self::Denied => "denied",
            Self::Expired => "expired",
            Self::Cancelled => "cancelled",
            Self::Used => "used",
            Self::Revoked => "revoked",
        }
    }
}
