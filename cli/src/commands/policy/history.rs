//! Past policy sets and group memberships, from the event log: `writ policy history`, `diff` and `rollback`.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Value, json};
use writ_model::approval::access::TemporaryMembership;
use writ_model::config::{PolicyFile, policy_digest};
use writ_model::{ApprovalId, GroupName, Principal, PrincipalId, Timestamp};
use writ_node::text_diff;
use writ_policy::changed_files;
use writ_proto::v1;

use super::files;
use crate::args::PolicyApprovalArgs;
use crate::client::{self, AdminClient};
use crate::commands::databases::print_submit_result;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{format_time, print_result, print_rows};
use crate::settings::ClientSettings;

/// The events that change the inputs of decisions, or approve such a change.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum DecisionInputEvent {
    PoliciesApplied {
        files: Vec<PolicyFile>,
    },
    PrincipalAdded {
        principal: Principal,
    },
    PrincipalGroupsSet {
        id: PrincipalId,
        groups: BTreeSet<GroupName>,
    },
    PrincipalDisabled {
        id: PrincipalId,
    },
    AccessGranted {
        id: PrincipalId,
        request: ApprovalId,
        group: GroupName,
        until: Timestamp,
    },
    AccessRevoked {
        id: PrincipalId,
        request: ApprovalId,
    },
    ApprovalVoted {
        id: ApprovalId,
        vote: Vote,
    },
    ApprovalUsed {
        id: ApprovalId,
    },
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
struct Vote {
    approver: PrincipalId,
}

/// One policy set, without the default pack.
#[derive(Default)]
pub(super) struct PolicyVersion {
    epoch: u64,
    pub(super) applied_at: i64,
    applied_by: String,
    approved_by: Vec<PrincipalId>,
    pub(super) files: Vec<PolicyFile>,
}

/// The policy sets and the principals of all epochs.
#[derive(Default)]
pub(super) struct PolicyHistory {
    /// In order. Version 0 is the default pack alone.
    pub(super) versions: Vec<PolicyVersion>,
    /// The states of each principal, by the epoch in which they began.
    principals: BTreeMap<PrincipalId, BTreeMap<u64, Principal>>,
    /// The voters of the approvals that have not been used yet.
    voters: BTreeMap<ApprovalId, Vec<PrincipalId>>,
    /// The time and the actor of the last use of an approval, with its voters.
    last_used: Option<((i64, String), Vec<PrincipalId>)>,
}

impl PolicyHistory {
    pub(super) async fn load(admin: &mut AdminClient) -> Result<Self> {
        let mut history = Self { versions: vec![PolicyVersion::default()], ..Self::default() };
        let mut events =
            admin.list_events(v1::ListEventsRequest { from: 1, follow: false }).await?.into_inner();
        while let Some(event) = events.message().await? {
            if ["policies_", "principal_", "access_", "approval_voted", "approval_used"]
                .iter()
                .any(|start| event.kind.starts_with(start))
            {
                history.apply_event(
                    serde_json::from_str(&event.payload_json)
                        .map_err(super::installation::decode_error)?,
                    event,
                );
            }
        }
        Ok(history)
    }

    fn apply_event(
        &mut self,
        change: DecisionInputEvent,
        v1::Event { epoch, at_micros, actor, .. }: v1::Event,
    ) {
        use DecisionInputEvent as E;
        match change {
            E::PoliciesApplied { files } => {
                let used =
                    self.last_used.take().filter(|(by, _)| *by == (at_micros, actor.clone()));
                let approved_by = used.map(|(_, voters)| voters).unwrap_or_default();
                self.versions.push(PolicyVersion {
                    epoch,
                    applied_at: at_micros,
                    applied_by: actor,
                    approved_by,
                    files,
                })
            }
            E::ApprovalVoted { id, vote } => self.voters.entry(id).or_default().push(vote.approver),
            E::ApprovalUsed { id } => {
                self.last_used = self.voters.remove(&id).map(|it| ((at_micros, actor), it))
            }
            E::PrincipalAdded { principal } => {
                _ = self.principals.insert(principal.id.clone(), [(epoch, principal)].into())
            }
            E::PrincipalGroupsSet { id, groups } => {
                self.update_principal(&id, epoch, |it| it.groups = groups)
            }
            E::PrincipalDisabled { id } => {
                self.update_principal(&id, epoch, |it| it.temporary.clear())
            }
            E::AccessRevoked { id, request } => self
                .update_principal(&id, epoch, |it| it.temporary.retain(|it| it.request != request)),
            E::AccessGranted { id, request, group, until } => {
                self.update_principal(&id, epoch, |it| {
                    it.temporary.retain(|it| it.until.0 > at_micros);
                    it.temporary.push(TemporaryMembership { request, group, until });
                })
            }
            E::Other => {}
        }
    }

    fn update_principal(
        &mut self,
        id: &PrincipalId,
        epoch: u64,
        change: impl FnOnce(&mut Principal),
    ) {
        if let Some(mut principal) = self.principal_at_epoch(id, u64::MAX).cloned() {
            change(&mut principal);
            self.principals.entry(id.clone()).or_default().insert(epoch, principal);
        }
    }

    /// Returns a principal as it was in `epoch`.
    pub(super) fn principal_at_epoch(&self, id: &PrincipalId, epoch: u64) -> Option<&Principal> {
        Some(self.principals.get(id)?.range(..=epoch).next_back()?.1)
    }

    /// Returns the number of the version that was in force in `epoch`.
    pub(super) fn version_at_epoch(&self, epoch: u64) -> usize {
        self.versions.partition_point(|it| it.epoch <= epoch).saturating_sub(1)
    }

    /// Returns the number of the version in force.
    pub(super) fn current_version(&self) -> usize {
        self.versions.len() - 1
    }

    fn previous_version(&self) -> Result<usize> {
        self.current_version().checked_sub(1).ok_or_else(|| {
            Failure::other("no policy has been applied yet, so there is no earlier version")
        })
    }

    fn version_files(&self, number: usize) -> Result<&[PolicyFile]> {
        let unknown =
            || Failure::other(format!("there is no version {number}; see `writ policy history`"));
        Ok(&self.versions.get(number).ok_or_else(unknown)?.files)
    }
}

/// Runs `writ policy history`.
pub(super) async fn list(settings: &ClientSettings) -> Result<CommandOutcome> {
    let history = PolicyHistory::load(&mut client::connect(settings).await?).await?;
    let row = |(number, pair): (usize, &[PolicyVersion])| {
        let (before, PolicyVersion { applied_at, applied_by, approved_by, files, epoch }) =
            (&pair[0].files, &pair[1]);
        let changes = changed_files(before, files).into_iter().map(|(name, texts)| match texts {
            (None, _) => format!("added {name}"),
            (_, None) => format!("removed {name}"),
            _ => format!("changed {name}"),
        });
        let changes: Vec<String> = changes.collect();
        json!({ "version": number, "at": format_time(*applied_at), "by": applied_by, "approved_by": approved_by, "epoch": epoch, "digest": policy_digest(files), "changes": changes })
    };
    let list: Vec<Value> = (1..).zip(history.versions.windows(2)).map(row).collect();
    let columns = [
        ("VERSION", "version"),
        ("APPLIED", "at"),
        ("BY", "by"),
        ("APPROVED BY", "approved_by"),
        ("DIGEST", "digest"),
        ("CHANGES", "changes"),
    ];
    print_rows(
        settings.format,
        &columns,
        &list,
        "no policy has been applied yet; the default pack is in force",
    );
    Ok(CommandOutcome::Done)
}

/// Runs `writ policy diff`. A single path is compared with the version in force.
pub(super) async fn diff(
    settings: &ClientSettings,
    from: Option<String>,
    to: Option<String>,
) -> Result<CommandOutcome> {
    let history = PolicyHistory::load(&mut client::connect(settings).await?).await?;
    let current = history.current_version().to_string();
    let (from, to) = match (from, to) {
        (Some(from), Some(to)) => (from, to),
        (Some(path), None) if path.parse::<usize>().is_err() => (current, path),
        (Some(from), None) => (from, current),
        (None, _) => (history.previous_version()?.to_string(), current),
    };
    let load = |name: &str| match name.parse() {
        Ok(number) => {
            Ok::<_, Failure>((format!("version {number}"), history.version_files(number)?.to_vec()))
        }
        Err(_) => Ok((name.to_owned(), files::read(&[name.into()])?)),
    };
    let ((from, before), (to, after)) = (load(&from)?, load(&to)?);
    let patch = text_diff::unified_diff(&from, &to, changed_files(&before, &after));
    let text = if patch.is_empty() {
        format!("{from} and {to} are the same")
    } else {
        patch.trim_end().to_owned()
    };
    print_result(settings.format, &text, &json!({ "from": from, "to": to, "diff": patch }));
    Ok(CommandOutcome::Done)
}

/// Runs `writ policy rollback`. The earlier files become a new version.
pub(super) async fn roll_back(
    settings: &ClientSettings,
    number: Option<usize>,
    approval: &PolicyApprovalArgs,
) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let history = PolicyHistory::load(&mut admin).await?;
    let number = number.map_or_else(|| history.previous_version(), Ok)?;
    let reply = super::submit_policy_set(
        (settings, &mut admin),
        history.version_files(number)?,
        policy_digest(history.version_files(history.current_version())?),
        approval,
    )
    .await?;
    print_submit_result(settings, &format!("the files of version {number} are in force"), reply)
}
