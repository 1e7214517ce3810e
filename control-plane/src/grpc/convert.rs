//! Conversions between protobuf messages and the state machine's types. Every field is handled by
//! name, and unknown values are errors.

use std::collections::BTreeSet;
use std::str::FromStr;
use writ_control_core::approvals::ApprovalCommand;
use writ_control_core::databases::DatabaseCommand;
use writ_control_core::fleet::FleetCommand;
use writ_control_core::identity::IdentityCommand;

use tonic::Status;
use writ_control_core::identity::password::{Salt, SealedKeys};
use writ_control_core::identity::review::ReviewedAccount;
use writ_control_core::{
    Approval, ApprovalRequest, ApprovalStatus, ChainError, Command, EventEnvelope, NodeKind,
    PendingLoginChange, RefusalKind, TouchedColumn, Vote, Waiter, policy,
};
use writ_model::config::Environment;
use writ_model::ids::IdError;
use writ_model::password::PasswordKeys;
use writ_model::pre_approval::{DigestList, PreApproval};
use writ_model::{
    ApprovalId, BindingDigest, ColumnRef, DurationMs, EnvironmentName, Epoch, GroupName,
    JointDigest, PrincipalId,
};
use writ_proto::convert::ConvertError;
use writ_proto::{passwords, v1};

use crate::leader::SubmitError;
use crate::pki::client_ca;

/// Default time that the sessions of a draining edge may continue.
const DRAIN_DEADLINE: DurationMs = DurationMs::from_seconds(5 * 60);
/// The largest integer that a float holds exactly; estimates beyond it are clamped.
const EXACT_FLOAT_MAX: f64 = 9_007_199_254_740_992.0;
/// Maximum length of the statement, and of its bind values, in an approval listing, in bytes.
const LISTED_TEXT_BYTES_MAX: usize = 1_024;
/// Maximum number of touched columns per approval in a listing.
const LISTED_COLUMNS_MAX: usize = 20;

pub(crate) fn invalid(error: impl std::fmt::Display) -> Status {
    Status::invalid_argument(error.to_string())
}

pub(crate) fn id<T: FromStr<Err = IdError>>(field: &str, text: &str) -> Result<T, Status> {
    text.parse().map_err(|e| invalid(format!("{field}: {e}")))
}

pub(crate) fn ids<T: FromStr<Err = IdError>, C: FromIterator<T>>(
    field: &str,
    texts: &[String],
) -> Result<C, Status> {
    texts.iter().map(|text| id(field, text)).collect()
}

pub(crate) fn some<T>(field: &'static str, value: Option<T>) -> Result<T, Status> {
    value.ok_or_else(|| invalid(ConvertError::Missing(field)))
}

fn model<W, M: TryFrom<W, Error = ConvertError>>(wire: W) -> Result<M, Status> {
    wire.try_into().map_err(invalid)
}

pub(crate) fn digest(bytes: &[u8]) -> Result<BindingDigest, Status> {
    bytes.try_into().map(BindingDigest).map_err(|_| invalid("binding_digest must be 32 bytes"))
}

pub(crate) fn node_kind(wire: i32) -> Result<NodeKind, Status> {
    match v1::NodeKind::try_from(wire) {
        Ok(v1::NodeKind::Edge) => Ok(NodeKind::Edge),
        Ok(v1::NodeKind::Lake) => Ok(NodeKind::Lake),
        Ok(v1::NodeKind::Unspecified) | Err(_) => Err(invalid(format!("unknown node kind {wire}"))),
    }
}

pub(crate) fn wire_kind(kind: NodeKind) -> v1::NodeKind {
    match kind {
        NodeKind::Edge => v1::NodeKind::Edge,
        NodeKind::Lake => v1::NodeKind::Lake,
    }
}

pub(crate) fn environment(text: &str) -> Result<Option<EnvironmentName>, Status> {
    if text.is_empty() { Ok(None) } else { id("environment", text).map(Some) }
}

/// The id for a follow-up request, and the time of the voter's login at an identity provider.
pub(crate) type VoteContext = (ApprovalId, Option<writ_model::Timestamp>);

/// Returns the gRPC status for a refused or failed command.
pub(crate) fn status(error: &SubmitError) -> Status {
    let text = error.to_string();
    match error {
        SubmitError::Refused(refusal) => match refusal.kind() {
            RefusalKind::Forbidden => Status::permission_denied(text),
            RefusalKind::NotFound => Status::not_found(text),
            RefusalKind::Conflict => Status::failed_precondition(text),
            RefusalKind::Invalid => Status::invalid_argument(text),
        },
        SubmitError::Unavailable(_) => Status::unavailable(text),
        SubmitError::Unknown(_) => Status::unknown(text),
        SubmitError::Chain(ChainError::TooLarge { .. }) => Status::invalid_argument(text),
        SubmitError::Chain(_) => Status::internal(text),
    }
}

/// Converts a protobuf command. `fresh` is the id for an approval that the command may create.
/// `seal` encrypts password verifiers.
pub(crate) fn command(
    wire: v1::Command,
    vote_context: VoteContext,
    seal: SealPasswordFn<'_>,
) -> Result<Command, Status> {
    use v1::command::Command as Wire;
    Ok(match some("command", wire.command)? {
        Wire::AddPrincipal(v1::AddPrincipal { principal }) => {
            Command::Identity(IdentityCommand::AddPrincipal {
                principal: model(some("principal", principal)?)?,
            })
        }
        Wire::DisablePrincipal(v1::DisablePrincipal { id: text }) => {
            Command::Identity(IdentityCommand::DisablePrincipal { id: id("id", &text)? })
        }
        Wire::EnablePrincipal(v1::EnablePrincipal { id: text }) => {
            Command::Identity(IdentityCommand::EnablePrincipal { id: id("id", &text)? })
        }
        Wire::SetGroups(v1::SetGroups { id: text, groups }) => {
            let groups: BTreeSet<GroupName> = ids("groups", &groups)?;
            Command::Identity(IdentityCommand::SetGroups { id: id("id", &text)?, groups })
        }
        Wire::AddEnvironment(wire) => set_environment(wire)?,
        Wire::AddDatabase(v1::AddDatabase { database }) => {
            Command::Databases(DatabaseCommand::SetDatabase {
                database: model(some("database", database)?)?,
            })
        }
        Wire::RemoveDatabase(v1::RemoveDatabase { name }) => {
            Command::Databases(DatabaseCommand::RemoveDatabase { name: id("name", &name)? })
        }
        Wire::OverrideClassification(wire) => override_classification(wire)?,
        Wire::ResetClassification(wire) => reset_classification(wire)?,
        Wire::ApplyPolicies(wire) => apply_policies(wire)?,
        Wire::VoteApproval(wire) => vote(wire, vote_context)?,
        Wire::RevokeApproval(v1::RevokeApproval { id: text, reason }) => {
            Command::Approvals(ApprovalCommand::RevokeApproval { id: id("id", &text)?, reason })
        }
        Wire::DrainEdge(v1::DrainEdge { id: text, deadline_ms, reason }) => {
            let deadline = if deadline_ms == 0 { DRAIN_DEADLINE } else { DurationMs(deadline_ms) };
            Command::Fleet(FleetCommand::DrainEdge { name: id("id", &text)?, deadline, reason })
        }
        Wire::ConfirmInvitation(v1::ConfirmInvitation { invitation }) => {
            Command::Identity(IdentityCommand::ConfirmInvitation { invitation })
        }
        Wire::ConfirmLogins(v1::ConfirmLogins { change }) => {
            Command::Databases(DatabaseCommand::ConfirmLogins { change })
        }
        Wire::RevokeToken(v1::RevokeToken { id }) => {
            Command::Identity(IdentityCommand::RevokeToken { id })
        }
        Wire::EndTokens(v1::EndTokens { principal }) => {
            Command::Identity(IdentityCommand::EndTokens { id: id("principal", &principal)? })
        }
        Wire::ReviewAccess(wire) => review(wire)?,
        Wire::ResumeEdge(v1::ResumeEdge { id: text }) => {
            Command::Fleet(FleetCommand::ResumeEdge { name: id("id", &text)? })
        }
        Wire::SetPassword(wire) => set_password(wire, seal)?,
        Wire::RemovePassword(v1::RemovePassword { id: text, number }) => {
            Command::Identity(IdentityCommand::RemovePassword { id: id("id", &text)?, number })
        }
        Wire::RemoveEdge(v1::RemoveEdge { id: text }) => {
            Command::Fleet(FleetCommand::RemoveNode { name: id("id", &text)? })
        }
    })
}

fn apply_policies(wire: v1::ApplyPolicies) -> Result<Command, Status> {
    let v1::PolicySet { files } = some("policies", wire.policies)?;
    let files = files.into_iter().map(Into::into).collect();
    Ok(Command::Policy(policy::PolicySetCommand::ApplyPolicies { files }))
}

fn review(wire: v1::ReviewAccess) -> Result<Command, Status> {
    let account = |wire: v1::ReviewedAccount| {
        let v1::ReviewedAccount { id: text, groups, on_behalf_of, keep, note } = wire;
        let behind = (!on_behalf_of.is_empty()).then(|| id("on_behalf_of", &on_behalf_of));
        Ok(ReviewedAccount {
            id: id("id", &text)?,
            groups: ids("groups", &groups)?,
            on_behalf_of: behind.transpose()?,
            keep,
            note,
        })
    };
    let accounts = wire.accounts.into_iter().map(account).collect::<Result<_, Status>>()?;
    Ok(Command::Identity(IdentityCommand::Review { accounts }))
}

fn vote(
    wire: v1::VoteApproval,
    (follow_up, authenticated_at): VoteContext,
) -> Result<Command, Status> {
    let v1::VoteApproval { id: text, approve, reason, sessions } = wire;
    let (id, sessions) = (id("id", &text)?, (sessions > 0).then_some(sessions));
    let vote = ApprovalCommand::Vote { id, approve, sessions, reason, follow_up, authenticated_at };
    Ok(Command::Approvals(vote))
}

fn set_environment(wire: v1::AddEnvironment) -> Result<Command, Status> {
    let environment: Environment = model(some("environment", wire.environment)?)?;
    if let Some(certificates) = &environment.logins.certificates {
        client_ca::check(&certificates.ca_pem)
            .map_err(|reason| invalid(format!("invalid client CA: {reason}")))?;
    }
    Ok(Command::Databases(DatabaseCommand::SetEnvironment { environment }))
}

/// A function that encrypts the keys derived from a principal's password and a salt.
pub(crate) type SealPasswordFn<'a> =
    &'a dyn Fn(&PrincipalId, Salt, &PasswordKeys) -> Result<SealedKeys, Status>;

fn set_password(wire: v1::SetPassword, seal: SealPasswordFn<'_>) -> Result<Command, Status> {
    let v1::SetPassword { id: text, salt, keys, environments } = wire;
    let environments = ids("environments", &environments)?;
    let id = id("id", &text)?;
    let salt = Salt(passwords::salt("salt", &salt).map_err(invalid)?);
    let keys = passwords::keys(some("keys", keys)?).map_err(invalid)?;
    let keys = seal(&id, salt, &keys)?;
    Ok(Command::Identity(IdentityCommand::SetPassword { id, salt, keys, environments }))
}

fn column_ref(schema: String, relation: String, column: String) -> Result<ColumnRef, Status> {
    if schema.is_empty() || relation.is_empty() || column.is_empty() {
        return Err(invalid("schema, relation and column must not be empty"));
    }
    Ok(ColumnRef { schema, relation, column })
}

fn reset_classification(wire: v1::ResetClassification) -> Result<Command, Status> {
    let v1::ResetClassification { database, schema, relation, column } = wire;
    let column = column_ref(schema, relation, column)?;
    Ok(Command::Databases(DatabaseCommand::ResetClassification {
        database: id("database", &database)?,
        column,
    }))
}

fn override_classification(wire: v1::OverrideClassification) -> Result<Command, Status> {
    let v1::OverrideClassification { database, schema, relation, column, tag, reason, ahead } =
        wire;
    let column = column_ref(schema, relation, column)?;
    let tag = if tag.is_empty() { None } else { Some(id("tag", &tag)?) };
    Ok(Command::Databases(DatabaseCommand::OverrideClassification {
        database: id("database", &database)?,
        column,
        tag,
        reason,
        ahead,
    }))
}

/// Parses the digests of a pre-approval. Returns `None` for an ordinary request, whose statement is
/// held until it is approved.
fn ahead(statements: &[u8], footing: &[u8]) -> Result<Option<Box<PreApproval>>, Status> {
    let digests = |name: &str, bytes: &[u8]| {
        DigestList::from_bytes(bytes)
            .ok_or_else(|| invalid(format!("{name} must consist of 32-byte digests")))
    };
    if statements.is_empty() {
        return Ok(None);
    }
    let (statements, footing) = (digests("statements", statements)?, digests("footing", footing)?);
    Ok(Some(Box::new(PreApproval { statements, footing })))
}

pub(crate) fn report_classification(
    wire: v1::ReportClassificationRequest,
) -> Result<Command, Status> {
    let v1::ReportClassificationRequest { classification } = wire;
    let v1::DatabaseClassification { database, columns } = some("classification", classification)?;
    let columns = columns.into_iter().map(model).collect::<Result<_, _>>()?;
    Ok(Command::Databases(DatabaseCommand::ReportClassification {
        database: id("database", &database)?,
        columns,
    }))
}

// The value is between 0 and 2^53, so no bit is lost.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn rows(estimate: f64) -> u64 {
    if estimate.is_nan() { 0 } else { estimate.round().clamp(0.0, EXACT_FLOAT_MAX) as u64 }
}

fn touched_column(wire: v1::TouchedColumn) -> TouchedColumn {
    let v1::TouchedColumn { schema, relation, column, tag, written } = wire;
    TouchedColumn { schema, relation, column, tag, written }
}

pub(crate) fn approval_request(wire: v1::ApprovalRequest) -> Result<ApprovalRequest, Status> {
    let v1::ApprovalRequest {
        idempotency_key,
        principal,
        on_behalf_of,
        session,
        environment,
        database,
        database_owner,
        client_address,
        application_name,
        statement_text,
        bind_summary,
        kinds,
        columns,
        rows_estimate,
        approvers,
        quorum,
        expires_ms,
        reason,
        rules,
        epoch,
        binding_digest,
        joint_digest,
        statements,
        footing,
        change: _,
        place: _,
        places_after: _,
        step_up,
        table_rows,
        objects,
    } = wire;
    Ok(ApprovalRequest {
        idempotency_key,
        principal: id("principal", &principal)?,
        on_behalf_of: ids("on_behalf_of", &on_behalf_of)?,
        session: id("session", &session)?,
        environment: id("environment", &environment)?,
        database: id("database", &database)?,
        database_owner,
        client_address,
        application_name,
        statement_text,
        bind_summary,
        kinds,
        columns: columns.into_iter().map(touched_column).collect(),
        rows_estimate: rows_estimate.map(rows),
        approvers: ids("approvers", &approvers)?,
        quorum,
        expires: DurationMs(expires_ms),
        reason,
        rules: ids("rules", &rules)?,
        epoch: Epoch(epoch),
        binding_digest: digest(&binding_digest)?,
        joint_digest: match joint_digest.as_slice() {
            [] => None,
            bytes => Some(JointDigest(
                bytes.try_into().map_err(|_| invalid("joint_digest must be 32 bytes"))?,
            )),
        },
        ahead: ahead(&statements, &footing)?,
        step_up,
        table_rows,
        objects,
    })
}

pub(crate) fn texts<'a, T: ToString + 'a>(values: impl IntoIterator<Item = &'a T>) -> Vec<String> {
    values.into_iter().map(ToString::to_string).collect()
}

// Estimates are clamped to what a float holds exactly where they come in.
#[allow(clippy::cast_precision_loss)]
fn float(rows: u64) -> f64 {
    rows as f64
}

fn wire_request(request: &ApprovalRequest) -> v1::ApprovalRequest {
    let columns = request.columns.iter().map(|c| v1::TouchedColumn {
        schema: c.schema.clone(),
        relation: c.relation.clone(),
        column: c.column.clone(),
        tag: c.tag.clone(),
        written: c.written,
    });
    v1::ApprovalRequest {
        idempotency_key: request.idempotency_key.clone(),
        principal: request.principal.to_string(),
        on_behalf_of: texts(&request.on_behalf_of),
        session: request.session.to_string(),
        environment: request.environment.to_string(),
        database: request.database.to_string(),
        database_owner: request.database_owner.clone(),
        client_address: request.client_address.clone(),
        application_name: request.application_name.clone(),
        statement_text: request.statement_text.clone(),
        bind_summary: request.bind_summary.clone(),
        kinds: request.kinds.clone(),
        columns: columns.collect(),
        rows_estimate: request.rows_estimate.map(float),
        approvers: texts(&request.approvers),
        quorum: request.quorum,
        expires_ms: request.expires.0,
        reason: request.reason.clone(),
        rules: texts(&request.rules),
        epoch: request.epoch.0,
        binding_digest: request.binding_digest.0.to_vec(),
        joint_digest: request.joint_digest.map(|digest| digest.0.to_vec()).unwrap_or_default(),
        // Approvers read the SQL. Edges receive the digests separately.
        statements: Vec::new(),
        footing: Vec::new(),
        change: String::new(),
        place: 0,
        places_after: 0,
        step_up: request.step_up,
        table_rows: request.table_rows,
        objects: request.objects.clone(),
    }
}

/// Converts a pre-approved change to the form that edges receive.
pub(crate) fn wire_change((approval, ahead): (&Approval, &PreApproval)) -> v1::ApprovedChange {
    v1::ApprovedChange {
        id: approval.id.to_string(),
        principal: approval.request.principal.to_string(),
        database: approval.request.database.to_string(),
        statements: ahead.statements.to_bytes(),
        footing: ahead.footing.to_bytes(),
        used: approval.places_used().into_iter().collect(),
        usable_until_micros: approval.expires_at.0,
    }
}

fn wire_status(status: ApprovalStatus) -> v1::ApprovalStatus {
    match status {
        ApprovalStatus::Pending => v1::ApprovalStatus::Pending,
        ApprovalStatus::Granted => v1::ApprovalStatus::Granted,
        ApprovalStatus::Denied => v1::ApprovalStatus::Denied,
        ApprovalStatus::Expired => v1::ApprovalStatus::Expired,
        ApprovalStatus::Cancelled => v1::ApprovalStatus::Cancelled,
        ApprovalStatus::Used => v1::ApprovalStatus::Used,
        ApprovalStatus::Revoked => v1::ApprovalStatus::Revoked,
    }
}

fn count(sessions: usize) -> u32 {
    u32::try_from(sessions).unwrap_or(u32::MAX)
}

/// Converts an approval for display to users, without the list of its sessions.
pub(crate) fn wire_approval(approval: &Approval) -> v1::Approval {
    let votes = approval.votes.iter().map(|vote| {
        let Vote { approver, approve, reason, at, sessions, generation: _ } = vote;
        v1::Vote {
            approver: approver.to_string(),
            approve: *approve,
            reason: reason.clone(),
            at_micros: at.0,
            sessions: sessions.unwrap_or_default(),
        }
    });
    let mut request = wire_request(&approval.request);
    request.rows_estimate = approval.seats.rows_estimate().map(float);
    v1::Approval {
        id: approval.id.to_string(),
        request: Some(request),
        status: wire_status(approval.status).into(),
        votes: votes.collect(),
        requested_at_micros: approval.requested_at.0,
        expires_at_micros: approval.expires_at.0,
        ended_reason: approval.ended_reason.clone(),
        waiting: count(approval.seats.count(ApprovalStatus::Pending)),
        joined: count(approval.seats.joined()),
        used: count(approval.seats.count(ApprovalStatus::Used)),
        follow_up: approval.follow_up.as_ref().map(ToString::to_string).unwrap_or_default(),
        ..v1::Approval::default()
    }
}

/// Converts an approval for a listing. Long statements are truncated, because listings may be
/// requested often.
pub(crate) fn wire_listed_approval(approval: &Approval) -> v1::Approval {
    let mut listed = wire_approval(approval);
    if let Some(request) = &mut listed.request {
        for text in [&mut request.statement_text, &mut request.bind_summary] {
            if text.len() > LISTED_TEXT_BYTES_MAX {
                text.truncate(text.floor_char_boundary(LISTED_TEXT_BYTES_MAX));
                text.push('…');
                text.shrink_to_fit();
            }
        }
        request.columns.truncate(LISTED_COLUMNS_MAX);
        request.objects.clear();
    }
    listed
}

/// Converts an approval, including each of its sessions.
pub(crate) fn wire_whole_approval(approval: &Approval) -> v1::Approval {
    let sessions = approval.seats.iter().map(|seat| v1::WaitingSession {
        session: seat.who.session.to_string(),
        edge: seat.who.edge.to_string(),
        client_address: seat.who.client_address.clone(),
        application_name: seat.who.application_name.clone(),
        status: wire_status(seat.status).into(),
        requested_at_micros: seat.asked_at.0,
    });
    v1::Approval { sessions: sessions.collect(), ..wire_approval(approval) }
}

/// Converts an approval from the viewpoint of one of its sessions.
pub(crate) fn wire_seat(approval: &Approval, seat: &Waiter) -> v1::Approval {
    v1::Approval {
        request: Some(wire_request(&seat.who.request(&approval.request))),
        status: wire_status(seat.status).into(),
        requested_at_micros: seat.asked_at.0,
        ended_reason: in_other_words(seat.status, &seat.ended_reason).to_owned(),
        ..wire_approval(approval)
    }
}

/// Strips from `reason` the prefix that the edge adds itself: "denied by …", or "it was revoked".
fn in_other_words(status: ApprovalStatus, reason: &str) -> &str {
    let rest = match status {
        ApprovalStatus::Denied => reason
            .strip_prefix("denied by ")
            .and_then(|rest| rest.split_once(": "))
            .map(|said| said.1),
        ApprovalStatus::Revoked => reason.strip_prefix("revoked "),
        _ => None,
    };
    rest.unwrap_or(reason)
}

/// Converts a change of login methods that awaits confirmation by another administrator.
pub(crate) fn wire_logins(
    environment: &EnvironmentName,
    waiting: &PendingLoginChange,
) -> v1::WaitingLogins {
    let PendingLoginChange { event: _, by, logins, expires_at } = waiting;
    v1::WaitingLogins {
        change: waiting.name(environment),
        environment: environment.to_string(),
        by: by.to_string(),
        logins: Some(logins.into()),
        expires_at_micros: expires_at.0,
    }
}

pub(crate) fn wire_event(envelope: &EventEnvelope) -> v1::Event {
    v1::Event {
        seq: envelope.seq.0,
        at_micros: envelope.at.0,
        actor: envelope.actor.to_string(),
        kind: envelope.event.kind(),
        payload_json: envelope.payload_json().to_owned(),
        previous_hash: envelope.previous_hash().0.to_vec(),
        hash: envelope.hash().0.to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_is_told_once_how_its_approval_ended() {
        let said = [
            (ApprovalStatus::Denied, "denied by user:ben: no: not today", "no: not today"),
            (
                ApprovalStatus::Revoked,
                "revoked by user:ben: wrong table",
                "by user:ben: wrong table",
            ),
            (ApprovalStatus::Cancelled, "denied by nobody: x", "denied by nobody: x"),
        ];
        for (status, reason, words) in said {
            assert_eq!(in_other_words(status, reason), words);
        }
    }
}
