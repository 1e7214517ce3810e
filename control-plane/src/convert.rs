//! Conversions between protobuf messages and the state machine's types. Every field is handled by
//! name, and unknown values are errors.

use std::collections::BTreeSet;
use std::str::FromStr;
use writ_control_core::approvals::ApprovalCommand;
use writ_control_core::cluster::ClusterCommand;
use writ_control_core::databases::DatabaseCommand;
use writ_control_core::fleet::FleetCommand;
use writ_control_core::identity::IdentityCommand;

use tonic::Status;
use writ_control_core::identity::password::{Salt, SealedKeys};
use writ_control_core::identity::review::ReviewedAccount;
use writ_control_core::{ChainError, Command, EventEnvelope, NodeKind, RefusalKind, policy};
use writ_model::config::Environment;
use writ_model::ids::IdError;
use writ_model::password::PasswordKeys;
use writ_model::{
    ApprovalId, BindingDigest, ColumnRef, DurationMs, EnvironmentName, GroupName, PrincipalId,
};
use writ_proto::convert::ConvertError;
use writ_proto::{passwords, v1};

use crate::leader::SubmitError;
use crate::pki::client_ca;

/// Default time that the sessions of a draining edge may continue.
const DRAIN_DEADLINE: DurationMs = DurationMs::from_seconds(5 * 60);

pub(crate) fn invalid_argument(error: impl std::fmt::Display) -> Status {
    Status::invalid_argument(error.to_string())
}

pub(crate) fn parse_id<T: FromStr<Err = IdError>>(field: &str, text: &str) -> Result<T, Status> {
    text.parse().map_err(|e| invalid_argument(format!("{field}: {e}")))
}

pub(crate) fn parse_ids<T: FromStr<Err = IdError>, C: FromIterator<T>>(
    field: &str,
    texts: &[String],
) -> Result<C, Status> {
    texts.iter().map(|text| parse_id(field, text)).collect()
}

pub(crate) fn require_field<T>(field: &'static str, value: Option<T>) -> Result<T, Status> {
    value.ok_or_else(|| invalid_argument(ConvertError::Missing(field)))
}

pub(crate) fn to_model<W, M: TryFrom<W, Error = ConvertError>>(wire: W) -> Result<M, Status> {
    wire.try_into().map_err(invalid_argument)
}

pub(crate) fn parse_digest(bytes: &[u8]) -> Result<BindingDigest, Status> {
    bytes
        .try_into()
        .map(BindingDigest)
        .map_err(|_| invalid_argument("binding_digest must be 32 bytes"))
}

pub(crate) fn parse_node_kind(wire: i32) -> Result<NodeKind, Status> {
    match v1::NodeKind::try_from(wire) {
        Ok(v1::NodeKind::Edge) => Ok(NodeKind::Edge),
        Ok(v1::NodeKind::Lake) => Ok(NodeKind::Lake),
        Ok(v1::NodeKind::Unspecified) | Err(_) => {
            Err(invalid_argument(format!("unknown node kind {wire}")))
        }
    }
}

pub(crate) fn node_kind_to_proto(kind: NodeKind) -> v1::NodeKind {
    match kind {
        NodeKind::Edge => v1::NodeKind::Edge,
        NodeKind::Lake => v1::NodeKind::Lake,
    }
}

pub(crate) fn parse_environment(text: &str) -> Result<Option<EnvironmentName>, Status> {
    if text.is_empty() { Ok(None) } else { parse_id("environment", text).map(Some) }
}

/// The inputs of a vote that do not come from the voter's message.
pub(crate) struct VoteContext {
    /// The id for a request that the vote may create.
    pub(crate) follow_up: ApprovalId,
    /// The time of the voter's login at an identity provider.
    pub(crate) authenticated_at: Option<writ_model::Timestamp>,
}

/// Returns the gRPC status for a refused or failed command.
pub(crate) fn to_status(error: &SubmitError) -> Status {
    let text = error.to_string();
    match error {
        SubmitError::Refused(writ_control_core::Refusal::NoTag { suggestion, .. }) => {
            let mut status = Status::not_found(text);
            let key = writ_proto::SUGGESTED_TAG_METADATA_KEY;
            status
                .metadata_mut()
                .insert_bin(key, tonic::metadata::MetadataValue::from_bytes(suggestion.as_bytes()));
            status
        }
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

/// Converts a protobuf command. `vote_context` is used for votes and confirmations, and `seal`
/// encrypts password verifiers.
pub(crate) fn parse_command(
    wire: v1::Command,
    vote_context: VoteContext,
    seal: SealPasswordFn<'_>,
) -> Result<Command, Status> {
    use v1::command::Command as Wire;
    Ok(match require_field("command", wire.command)? {
        // `Apply` accepts these commands too, so their conversion is shared.
        wire @ (Wire::AddPrincipal(_)
        | Wire::SetGroups(_)
        | Wire::AddEnvironment(_)
        | Wire::AddDatabase(_)
        | Wire::DisablePrincipal(_)
        | Wire::OverrideClassification(_)
        | Wire::ResetClassification(_)
        | Wire::ApplyPolicies(_)
        | Wire::SetRuleOptions(_)
        | Wire::RevokeApproval(_)
        | Wire::RemoveDatabase(_)) => parse_declarative_command(wire)?,
        Wire::EnablePrincipal(v1::EnablePrincipal { id: text }) => {
            Command::Identity(IdentityCommand::EnablePrincipal { id: parse_id("id", &text)? })
        }
        Wire::VoteApproval(wire) => parse_vote(wire, vote_context)?,
        Wire::DeclareHarmless(v1::DeclareHarmless { id, reason }) => {
            ApprovalCommand::DeclareHarmless { id: parse_id("id", &id)?, reason }.into()
        }
        Wire::ConfirmApproval(wire) => parse_confirm(&wire, &vote_context)?,
        Wire::DrainEdge(v1::DrainEdge { id: text, deadline_ms, reason }) => {
            // Zero means that the client gave no deadline.
            let deadline = if deadline_ms == 0 { DRAIN_DEADLINE } else { DurationMs(deadline_ms) };
            Command::Fleet(FleetCommand::DrainEdge {
                name: parse_id("id", &text)?,
                deadline,
                reason,
            })
        }
        Wire::EndRun(v1::EndRun { id, exit_status }) => {
            Command::Identity(IdentityCommand::EndRun { id: parse_id("id", &id)?, exit_status })
        }
        Wire::ConfirmDerived(wire) => parse_confirmation(wire)?,
        Wire::RevokeToken(v1::RevokeToken { id }) => {
            Command::Identity(IdentityCommand::RevokeToken { id })
        }
        Wire::RevokeAllTokens(v1::RevokeAllTokens { principal }) => {
            Command::Identity(IdentityCommand::EndTokens { id: parse_id("principal", &principal)? })
        }
        Wire::ReviewAccess(wire) => parse_review(wire)?,
        Wire::ResumeEdge(v1::ResumeEdge { id: text }) => {
            Command::Fleet(FleetCommand::ResumeEdge { name: parse_id("id", &text)? })
        }
        Wire::SetPassword(wire) => parse_set_password(wire, seal)?,
        Wire::RemovePassword(v1::RemovePassword { id: text, number }) => {
            Command::Identity(IdentityCommand::RemovePassword {
                id: parse_id("id", &text)?,
                number,
            })
        }
        Wire::RemoveEdge(v1::RemoveEdge { id: text }) => Command::Fleet(FleetCommand::RemoveNode {
            name: parse_id("id", &text)?,
            completed_drain: None,
        }),
    })
}

/// Converts one of the commands that `Apply` accepts.
pub(crate) fn parse_declarative_command(wire: v1::command::Command) -> Result<Command, Status> {
    use v1::command::Command as Wire;
    Ok(match wire {
        Wire::AddPrincipal(v1::AddPrincipal { principal }) => {
            let principal = require_field("principal", principal)?;
            let principal = to_model(principal)?;
            Command::Identity(IdentityCommand::AddPrincipal { principal })
        }
        Wire::SetGroups(v1::SetGroups { id: text, groups }) => {
            let groups: BTreeSet<GroupName> = parse_ids("groups", &groups)?;
            Command::Identity(IdentityCommand::SetGroups { id: parse_id("id", &text)?, groups })
        }
        Wire::AddEnvironment(wire) => parse_set_environment(wire)?,
        Wire::AddDatabase(v1::AddDatabase { database }) => {
            let database = require_field("database", database)?;
            let database = to_model(database)?;
            Command::Databases(DatabaseCommand::SetDatabase { database })
        }
        Wire::RemoveDatabase(v1::RemoveDatabase { name }) => {
            Command::Databases(DatabaseCommand::RemoveDatabase { name: parse_id("name", &name)? })
        }
        Wire::DisablePrincipal(v1::DisablePrincipal { id: text }) => {
            Command::Identity(IdentityCommand::DisablePrincipal { id: parse_id("id", &text)? })
        }
        Wire::OverrideClassification(wire) => parse_tag_override(wire)?,
        Wire::ResetClassification(wire) => parse_tag_reset(wire)?,
        Wire::SetRuleOptions(v1::RuleOptions { open_groups, step_up }) => {
            let open_groups = match open_groups {
                Some(groups) => Some(parse_ids("open_groups", &groups.names)?),
                None => None,
            };
            ClusterCommand::SetRuleOptions { open_groups, step_up }.into()
        }
        Wire::ApplyPolicies(wire) => parse_apply_policies(wire)?,
        Wire::RevokeApproval(v1::RevokeApproval { id: text, reason }) => {
            Command::Approvals(ApprovalCommand::RevokeApproval {
                id: parse_id("id", &text)?,
                reason,
            })
        }
        _ => return Err(invalid_argument("this command cannot be combined with others")),
    })
}

/// Returns the plan that comes with a new policy, or an empty text.
pub(crate) fn policy_plan(wire: &v1::Command) -> String {
    match &wire.command {
        Some(v1::command::Command::ApplyPolicies(wire)) => wire.plan.clone(),
        _ => String::new(),
    }
}

fn parse_apply_policies(wire: v1::ApplyPolicies) -> Result<Command, Status> {
    let v1::PolicySet { files } = require_field("policies", wire.policies)?;
    let files = files.into_iter().map(Into::into).collect();
    Ok(Command::Policy(match wire.replaces {
        digest if digest.is_empty() => policy::PolicySetCommand::ApplyPolicies { files },
        digest => policy::PolicySetCommand::ReplacePolicies { files, digest },
    }))
}

fn parse_review(wire: v1::ReviewAccess) -> Result<Command, Status> {
    let account = |wire: v1::ReviewedAccount| {
        let v1::ReviewedAccount { id: text, groups, on_behalf_of, keep, note } = wire;
        let behind = (!on_behalf_of.is_empty()).then(|| parse_id("on_behalf_of", &on_behalf_of));
        Ok(ReviewedAccount {
            id: parse_id("id", &text)?,
            groups: parse_ids("groups", &groups)?,
            on_behalf_of: behind.transpose()?,
            keep,
            note,
        })
    };
    let accounts = wire.accounts.into_iter().map(account).collect::<Result<_, Status>>()?;
    Ok(Command::Identity(IdentityCommand::Review { accounts }))
}

fn parse_vote(wire: v1::VoteApproval, context: VoteContext) -> Result<Command, Status> {
    let VoteContext { follow_up, authenticated_at } = context;
    let v1::VoteApproval { id: text, approve, reason, sessions } = wire;
    let id = parse_id("id", &text)?;
    let sessions = (sessions > 0).then_some(sessions);
    let vote = ApprovalCommand::Vote { id, approve, sessions, reason, follow_up, authenticated_at };
    Ok(Command::Approvals(vote))
}

fn parse_confirm(wire: &v1::ConfirmApproval, context: &VoteContext) -> Result<Command, Status> {
    let id = parse_id("id", &wire.id)?;
    let authenticated_at = context.authenticated_at;
    Ok(Command::Approvals(ApprovalCommand::Confirm { id, authenticated_at }))
}

fn parse_set_environment(wire: v1::AddEnvironment) -> Result<Command, Status> {
    let environment: Environment = to_model(require_field("environment", wire.environment)?)?;
    if let Some(certificates) = &environment.logins.certificates {
        client_ca::check(&certificates.ca_pem)
            .map_err(|reason| invalid_argument(format!("invalid client CA: {reason}")))?;
    }
    Ok(Command::Databases(DatabaseCommand::SetEnvironment { environment }))
}

/// A function that encrypts the keys derived from a principal's password and a salt.
pub(crate) type SealPasswordFn<'a> =
    &'a dyn Fn(&PrincipalId, Salt, &PasswordKeys) -> Result<SealedKeys, Status>;

fn parse_set_password(wire: v1::SetPassword, seal: SealPasswordFn<'_>) -> Result<Command, Status> {
    let v1::SetPassword { id: text, salt, keys, environments } = wire;
    let environments = parse_ids("environments", &environments)?;
    let id = parse_id("id", &text)?;
    let salt = Salt(passwords::parse_salt("salt", &salt).map_err(invalid_argument)?);
    let keys = passwords::keys_from_wire(require_field("keys", keys)?).map_err(invalid_argument)?;
    let keys = seal(&id, salt, &keys)?;
    Ok(Command::Identity(IdentityCommand::SetPassword { id, salt, keys, environments }))
}

fn parse_column_ref(schema: String, relation: String, column: String) -> Result<ColumnRef, Status> {
    if schema.is_empty() || relation.is_empty() || column.is_empty() {
        return Err(invalid_argument("schema, relation and column must not be empty"));
    }
    Ok(ColumnRef { schema, relation, column })
}

fn parse_confirmation(wire: v1::ConfirmDerived) -> Result<Command, Status> {
    let v1::ConfirmDerived { database, job, names, kept, reason } = wire;
    let database = parse_id("database", &database)?;
    let job = parse_id("job", &job)?;
    Ok(Command::Databases(DatabaseCommand::ConfirmDerived { database, job, names, kept, reason }))
}

fn parse_tag_reset(wire: v1::ResetClassification) -> Result<Command, Status> {
    let v1::ResetClassification { database, schema, relation, column } = wire;
    let column = parse_column_ref(schema, relation, column)?;
    Ok(Command::Databases(DatabaseCommand::ResetClassification {
        database: parse_id("database", &database)?,
        column,
    }))
}

fn parse_tag_override(wire: v1::OverrideClassification) -> Result<Command, Status> {
    let v1::OverrideClassification {
        database,
        schema,
        relation,
        column,
        tag,
        reason,
        allow_missing_column: allow_unknown,
        allow_unknown_tag,
    } = wire;

    let column = parse_column_ref(schema, relation, column)?;
    let tag = if tag.is_empty() { None } else { Some(parse_id("tag", &tag)?) };
    Ok(Command::Databases(DatabaseCommand::OverrideClassification {
        database: parse_id("database", &database)?,
        column,
        tag,
        reason,
        allow_unknown,
        allow_unknown_tag,
    }))
}

/// Converts the report of the edge `edge`. One that has only a difference is completed from `state`.
pub(crate) fn parse_tag_report(
    state: &writ_control_core::ControlState,
    edge: &writ_model::EdgeId,
    wire: v1::ReportClassificationRequest,
) -> Result<Command, Status> {
    let v1::ReportClassificationRequest { classification, difference } = wire;
    let v1::DatabaseClassification { database, columns } =
        require_field("classification", classification)?;
    let database = parse_id("database", &database)?;
    let mut columns: Vec<_> = columns.into_iter().map(to_model).collect::<Result<_, _>>()?;

    if let Some(difference) = difference {
        let environment = state.nodes.get(edge).and_then(|node| node.environment.as_ref());
        let known = environment.and_then(|it| state.database_in_environment(it, &database));
        let stored = known.and_then(|(key, _)| state.classifications.get(&key));
        let stored = stored.map_or(&[][..], |stored| stored.detected.as_slice());
        columns = writ_proto::classification_reports::apply(stored, &columns, difference)
            .ok_or_else(|| {
                Status::failed_precondition("the stored classification differs; report all columns")
            })?;
    }
    Ok(Command::Databases(DatabaseCommand::ReportClassification { database, columns }))
}

pub(crate) fn to_strings<'a, T: ToString + 'a>(
    values: impl IntoIterator<Item = &'a T>,
) -> Vec<String> {
    values.into_iter().map(ToString::to_string).collect()
}

pub(crate) fn event_to_proto(envelope: &EventEnvelope) -> v1::Event {
    v1::Event {
        seq: envelope.seq.0,
        epoch: envelope.epoch.0,
        at_micros: envelope.at.0,
        actor: envelope.actor.to_string(),
        kind: envelope.event.kind(),
        payload_json: envelope.payload_json().to_owned(),
        previous_hash: envelope.previous_hash().0.to_vec(),
        hash: envelope.hash().0.to_vec(),
    }
}
