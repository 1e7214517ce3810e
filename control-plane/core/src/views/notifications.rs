//! Turns events into notifications, and routes them.
//!
//! A notification leaves Writ. It never contains SQL, bind values or free text that a user wrote.

use serde::Serialize;
use writ_model::detection::Severity;
use writ_model::text::pluralize;
use writ_model::{ApprovalId, EdgeId, EnvironmentName, GroupName, PrincipalKind, Timestamp};

use super::approvals::{describe_request, principal_label};
use crate::event::{Event, EventEnvelope};
use crate::state::ControlState;
use crate::types::actor::ActorName;
use crate::types::approvals::Approval;
use crate::types::approvals::request::ApprovalRequest;
use crate::types::identity::administrator_rule::RuleChangeCause;
use crate::types::notifications::{ChannelFilter, NotificationKind};

/// The facts of a notification that a program may act on. Absent facts are omitted.
#[allow(missing_docs)] // documented in docs/guides/notifications.md
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct NotificationFacts {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub environment: Option<EnvironmentName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub approval_id: Option<ApprovalId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requester: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub confirmer: Option<String>,
    #[serde(skip)]
    pub on_behalf_of: Vec<writ_model::PrincipalId>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub approvers: Vec<GroupName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<GroupName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decision: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decided_by: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub edge: Option<EdgeId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alert: Option<AlertFacts>,
}

/// The facts of an alert.
#[allow(missing_docs)] // documented in docs/guides/notifications.md
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AlertFacts {
    pub number: u64,
    pub rule: String,
    pub severity: Severity,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
}

/// A message for channels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notification {
    /// The id, which is the same for each delivery attempt and on each node.
    pub id: String,
    /// The kind.
    pub kind: NotificationKind,
    /// The time of the event.
    pub at: Timestamp,
    /// A few words, such as "Approval needed".
    pub title: String,
    /// One sentence. For an approval, it is the sentence that the inbox shows.
    pub summary: String,
    /// The path of the console page with the details.
    pub path: String,
    /// The time at which a new request expires.
    pub expires_at: Option<Timestamp>,
    /// The facts.
    pub facts: NotificationFacts,
}

/// The parts of a notification about an approval request that depend on the kind of event.
struct ApprovalHeadline {
    kind: NotificationKind,
    title: &'static str,
    /// The outcome, if the event decides the request.
    decision: Option<&'static str>,
    /// The deadline, if the notification asks for a confirmation or a vote.
    expires_at: Option<Timestamp>,
}

impl ApprovalHeadline {
    /// Returns the headline for an `event` about `request`, or `None` if it is not announced.
    fn for_event(event: &Event, request: Option<&ApprovalRequest>) -> Option<Self> {
        use NotificationKind as Kind;
        let notice = |kind, title| Self { kind, title, decision: None, expires_at: None };
        let prompt =
            |kind, title, deadline| Self { expires_at: Some(deadline), ..notice(kind, title) };
        let decided = |title, outcome| Self {
            decision: Some(outcome),
            ..notice(Kind::ApprovalDecided, title)
        };

        Some(match event {
            Event::ApprovalRequested { request, expires_at, .. } => {
                if request.access().is_some_and(|access| access.emergency) {
                    notice(Kind::EmergencyAccess, "Emergency access needs review")
                } else if request.confirm {
                    prompt(Kind::ConfirmationRequested, "Confirmation needed", *expires_at)
                } else {
                    prompt(Kind::ApprovalRequested, "Approval needed", *expires_at)
                }
            }
            // After the confirmation it is the approvers' turn, if the request needs any votes.
            Event::ApprovalConfirmed { expires_at, .. } if request?.quorum > 0 => {
                prompt(Kind::ApprovalRequested, "Approval needed", *expires_at)
            }
            Event::ApprovalAdvanced { expires_at, .. } => {
                prompt(Kind::ApprovalRequested, "Approval needed", *expires_at)
            }
            Event::ApprovalGranted { .. } => decided("Approved", "approved"),
            Event::ApprovalDenied { .. } => decided("Denied", "denied"),
            Event::ApprovalRevoked { .. } => decided("Revoked", "revoked"),
            Event::ApprovalExpired { .. } => notice(Kind::ApprovalExpired, "Expired"),
            Event::ApprovalCancelled { .. } => notice(Kind::ApprovalCancelled, "Cancelled"),
            _ => return None,
        })
    }
}

impl Notification {
    /// Returns the notification for an event, if it has one. `state` may be later than the event.
    #[must_use]
    pub fn from_event(state: &ControlState, envelope: &EventEnvelope) -> Option<Self> {
        match envelope.event.approval_id() {
            Some(id) => Self::from_approval_event(state, envelope, id),
            None => Self::from_admin_safeguard_event(state, envelope)
                .or_else(|| Self::from_edge_event(state, envelope))
                .or_else(|| Self::from_alert_event(state, envelope))
                .or_else(|| Self::from_review_event(envelope)),
        }
    }

    fn from_review_event(envelope: &EventEnvelope) -> Option<Self> {
        let Event::ReviewStarted { review, due_at, count: count @ 1.., reviewers } =
            &envelope.event
        else {
            return None;
        };

        let count = pluralize(*count, "membership");
        let period = due_at.since(envelope.at).describe();
        Some(Self {
            id: message_id(envelope),
            kind: NotificationKind::ReviewStarted,
            at: envelope.at,
            title: format!("Access review {review} started"),
            summary: format!("{count} must be kept or removed within {period}"),
            path: "/inbox/reviews".to_owned(),
            expires_at: None,
            facts: NotificationFacts {
                approvers: reviewers.iter().cloned().collect(),
                ..Default::default()
            },
        })
    }

    /// Returns the notification for an alert that was raised or closed, or `None` for any other
    /// event.
    fn from_alert_event(state: &ControlState, envelope: &EventEnvelope) -> Option<Self> {
        let (kind, number, source, finding) = match &envelope.event {
            Event::AlertRaised { number, source, finding } => {
                (NotificationKind::AlertRaised, number, source, &**finding)
            }
            Event::AlertClosed { number, .. } => {
                // The event has only the alert's number, so the details come from the state.
                let alert = state.alert(*number).ok()?;
                (NotificationKind::AlertClosed, number, &alert.source, &alert.finding)
            }
            _ => return None,
        };

        let is_closed = kind == NotificationKind::AlertClosed;
        let closer = if is_closed { Some(envelope.actor.to_string()) } else { None };
        let title = match &closer {
            Some(closer) => format!("Alert closed by {closer}"),
            None => source.title.clone(),
        };
        let alert = AlertFacts {
            number: *number,
            rule: source.rule.clone(),
            severity: source.severity,
            subject: finding.subject.as_ref().map(ToString::to_string),
        };

        Some(Self {
            id: message_id(envelope),
            kind,
            at: envelope.at,
            title,
            summary: finding.summary.clone(),
            path: format!("/alerts/{number}"),
            expires_at: None,
            facts: NotificationFacts {
                environment: finding.environment.clone(),
                database: finding.database.clone(),
                decided_by: closer,
                alert: Some(alert),
                ..Default::default()
            },
        })
    }

    /// Returns the notification for an event that turns the two-administrator rule on or off, or
    /// that disables an administrator. Returns `None` for any other event.
    fn from_admin_safeguard_event(state: &ControlState, envelope: &EventEnvelope) -> Option<Self> {
        let (title, summary) = match &envelope.event {
            Event::TwoAdministratorRuleSet { enabled, cause } => {
                let setting = if *enabled { "on" } else { "off" };
                let how = match cause {
                    RuleChangeCause::SecondAdministrator => {
                        "because there is a second administrator".to_owned()
                    }
                    RuleChangeCause::Command => format!("by {}", envelope.actor),
                    RuleChangeCause::Recovery => {
                        "by a recovery on a control plane machine".to_owned()
                    }
                };
                let title = format!("Two-administrator rule {setting}");
                (title, format!("the two-administrator rule was turned {setting} {how}"))
            }
            // Disabling an administrator needs no approval, so no request announces it.
            Event::PrincipalDisabled { id } => {
                let groups = state.groups_of(id);
                let is_admin = groups.iter().any(|group| group.as_str() == crate::GROUP_ADMINS);
                if !is_admin {
                    return None;
                }

                let summary =
                    format!("{} ended the logins of the administrator {id}", envelope.actor);
                ("Administrator's logins ended".to_owned(), summary)
            }
            _ => return None,
        };

        Some(Self {
            id: message_id(envelope),
            kind: NotificationKind::AdministratorRule,
            at: envelope.at,
            title,
            summary,
            path: SYSTEM_PAGE.to_owned(),
            expires_at: None,
            facts: NotificationFacts::default(),
        })
    }

    /// Returns the notification for an event about approval request `id`, or `None` if this kind of
    /// event causes no notification.
    fn from_approval_event(
        state: &ControlState,
        envelope: &EventEnvelope,
        id: &ApprovalId,
    ) -> Option<Self> {
        // The request may be missing, because the state retains only the most recent of the ended
        // approvals.
        let request = match &envelope.event {
            Event::ApprovalRequested { request, .. } => Some(&**request),
            _ => state.approvals.get(id).map(|approval| &approval.request),
        };
        let ApprovalHeadline { kind, title, decision, expires_at } =
            ApprovalHeadline::for_event(&envelope.event, request)?;

        // A decision names the principal that made it.
        let voter = match &envelope.actor {
            ActorName::Principal(voter) if decision.is_some() => Some(voter),
            _ => None,
        };
        let title = match voter {
            Some(voter) => format!("{title} by {}", principal_label(voter)),
            None => title.to_owned(),
        };

        let mut facts = request.map(request_facts).unwrap_or_default();
        facts.approval_id = Some(id.clone());
        facts.decision = decision;
        facts.decided_by = voter.map(ToString::to_string);

        // Some requests must first be confirmed by the person whom the requester acts for.
        // Approvers cannot vote before that, so they are named as recipients only afterwards.
        let is_unconfirmed = kind == NotificationKind::ConfirmationRequested
            || state.approvals.get(id).is_some_and(Approval::is_unconfirmed);
        if !is_unconfirmed && let Some(request) = request {
            facts.approvers = recipient_groups(kind, &envelope.event, request);
        }

        let summary = match request {
            Some(request) => describe_request(request),
            None => format!("request {id}"),
        };
        Some(Self {
            id: message_id(envelope),
            kind,
            at: envelope.at,
            title,
            summary,
            path: format!("/approvals/{id}"),
            expires_at,
            facts,
        })
    }

    /// Returns the notification for an event about the health of an edge or of its audit records,
    /// or `None` for any other event.
    fn from_edge_event(state: &ControlState, envelope: &EventEnvelope) -> Option<Self> {
        use NotificationKind as Kind;
        let (edge, kind, title, problem, path) = match &envelope.event {
            Event::EdgeFellSilent { name } => {
                (name, Kind::EdgeSilent, "Edge silent", EDGE_SILENT_TEXT, SYSTEM_PAGE)
            }
            Event::EdgeRecovered { name } => {
                (name, Kind::EdgeRecovered, "Edge recovered", EDGE_RECOVERED_TEXT, SYSTEM_PAGE)
            }
            Event::AuditGapReported { name, .. }
            | Event::NodeRemoved { name, gap: Some(_) }
            | Event::NodeEnrolled { name, gap: Some(_), .. } => {
                (name, Kind::AuditGap, "Audit gap", RECORDS_LOST_TEXT, GAPS_PAGE)
            }
            Event::RecordsDiverged { name, .. } => {
                (name, Kind::AuditGap, "Audit gap", RECORDS_DIVERGED_TEXT, SYSTEM_PAGE)
            }
            _ => return None,
        };

        let environment = state.nodes.get(edge).and_then(|node| node.environment.clone());
        let summary = match &environment {
            Some(name) => format!("{edge} in {name} {problem}"),
            None => format!("{edge} {problem}"),
        };

        Some(Self {
            id: message_id(envelope),
            kind,
            at: envelope.at,
            title: title.to_owned(),
            summary,
            path: path.to_owned(),
            expires_at: None,
            facts: NotificationFacts {
                environment,
                edge: Some(edge.clone()),
                ..Default::default()
            },
        })
    }

    /// Returns the message that `writ channels test` sends.
    #[must_use]
    pub fn test_message(id: String, at: Timestamp, summary: String) -> Self {
        let kind = NotificationKind::ChannelTest;
        let title = "Test message".to_owned();
        let path = "/".to_owned();
        Self {
            id,
            kind,
            at,
            title,
            summary,
            path,
            expires_at: None,
            facts: NotificationFacts::default(),
        }
    }
}

/// Returns the groups that a message is for. A request for votes goes only to those whose turn it is.
fn recipient_groups(
    kind: NotificationKind,
    event: &Event,
    request: &ApprovalRequest,
) -> Vec<GroupName> {
    let steps = if kind == NotificationKind::ApprovalRequested { 1 } else { usize::MAX };
    match event {
        Event::ApprovalAdvanced { approvers, .. } => approvers.clone(),
        _ => request.steps().into_iter().take(steps).flat_map(|step| step.approvers).collect(),
    }
}

fn message_id(envelope: &EventEnvelope) -> String {
    format!("msg_{}", hex::encode(&envelope.hash().0[..16]))
}

const EDGE_RECOVERED_TEXT: &str = "is reporting again";
const RECORDS_LOST_TEXT: &str = "may have lost audit records";
const EDGE_SILENT_TEXT: &str = "has stopped reporting to the control plane";
const RECORDS_DIVERGED_TEXT: &str = "has audit records that differ from those in the lake";
const SYSTEM_PAGE: &str = "/system";
const GAPS_PAGE: &str = "/audit/completeness";

impl ChannelFilter {
    /// Returns true if a channel with this filter receives `message`.
    #[must_use]
    pub fn matches(&self, message: &Notification) -> bool {
        if message.kind == NotificationKind::AdministratorRule {
            return true;
        }
        let Self { environments, groups, events } = self;
        let NotificationFacts { environment, approvers, owner, .. } = &message.facts;
        // An emergency also needs an approver, and a request or an alert without an environment applies in every environment.
        let is_emergency = message.kind == NotificationKind::EmergencyAccess;
        let is_everywhere =
            environment.is_none() && (!approvers.is_empty() || message.kind.is_about_alert());
        (events.is_empty()
            || events.contains(&message.kind)
            || is_emergency && events.contains(&NotificationKind::ApprovalRequested))
            && (environments.is_empty()
                || is_everywhere
                || environment.iter().any(|it| environments.contains(it)))
            && (groups.is_empty() || approvers.iter().chain(owner).any(|it| groups.contains(it)))
    }
}

/// Returns the facts that say who made `request`, and for which database.
fn request_facts(request: &ApprovalRequest) -> NotificationFacts {
    let mut facts = NotificationFacts {
        confirmer: request.confirmer().map(ToString::to_string),
        on_behalf_of: request.on_behalf_of.clone(),
        requester: Some(request.principal.to_string()),
        ..Default::default()
    };
    if request.has_statement() || request.deployment().is_some() {
        facts.environment = Some(request.environment.clone());
        facts.database = Some(request.database.to_string());
    }

    // Nobody watches a service wait, so the group that owns the database is told too.
    if request.has_statement() && request.principal.kind() == PrincipalKind::Service {
        facts.owner = request.database_owner.parse().ok();
    }
    facts
}
