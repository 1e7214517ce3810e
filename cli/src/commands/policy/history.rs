//! Past policy sets and group memberships, from the event log: `writ policy history`, `diff` and `rollback`.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Value, json};
use writ_model::approval::access::TemporaryMembership;
use writ_model::config::{PolicyFile, policy_digest};
use writ_model::{ApprovalId, GroupName, Principal, PrincipalId, Timestamp};
use writ_proto::v1;

use super::files;
use crate::client::{self, AdminClient};
use crate::commands::databases::done;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{moment, rows, sentence};
use crate::settings::ClientSettings;

/// The events that change the inputs of decisions.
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
    #[serde(other)]
    Other,
}

/// One policy set, without the default pack.
#[derive(Default)]
pub(super) struct PolicyVersion {
    epoch: u64,
    pub(super) at: i64,
    by: String,
    pub(super) files: Vec<PolicyFile>,
}

/// The policy sets and the principals of all epochs.
pub(super) struct PolicyHistory {
    /// In order. Version 0 is the default pack alone.
    pub(super) versions: Vec<PolicyVersion>,
    /// The states of each principal, by the epoch in which they began.
    principals: BTreeMap<PrincipalId, BTreeMap<u64, Principal>>,
}

impl PolicyHistory {
    pub(super) async fn load(admin: &mut AdminClient) -> Result<Self> {
        let mut history =
            Self { versions: vec![PolicyVersion::default()], principals: BTreeMap::new() };
        let mut events =
            admin.list_events(v1::ListEventsRequest { from: 1, follow: false }).await?.into_inner();
        while let Some(event) = events.message().await? {
            if ["policies_", "principal_", "access_"]
                .iter()
                .any(|start| event.kind.starts_with(start))
            {
                history.apply(
                    serde_json::from_str(&event.payload_json)
                        .map_err(super::installation::unread)?,
                    event,
                );
            }
        }
        Ok(history)
    }

    fn apply(
        &mut self,
        change: DecisionInputEvent,
        v1::Event { epoch, at_micros, actor, .. }: v1::Event,
    ) {
        use DecisionInputEvent as E;
        match change {
            E::PoliciesApplied { files } => {
                self.versions.push(PolicyVersion { epoch, at: at_micros, by: actor, files })
            }
            E::PrincipalAdded { principal } => {
                _ = self.principals.insert(principal.id.clone(), [(epoch, principal)].into())
            }
            E::PrincipalGroupsSet { id, groups } => {
                self.change(&id, epoch, |it| it.groups = groups)
            }
            E::PrincipalDisabled { id } => self.change(&id, epoch, |it| it.temporary.clear()),
            E::AccessRevoked { id, request } => {
                self.change(&id, epoch, |it| it.temporary.retain(|it| it.request != request))
            }
            E::AccessGranted { id, request, group, until } => self.change(&id, epoch, |it| {
                it.temporary.retain(|it| it.until.0 > at_micros);
                it.temporary.push(TemporaryMembership { request, group, until });
            }),
            E::Other => {}
        }
    }

    fn change(&mut self, id: &PrincipalId, epoch: u64, change: impl FnOnce(&mut Principal)) {
        if let Some(mut principal) = self.principal(id, u64::MAX).cloned() {
            change(&mut principal);
            self.principals.entry(id.clone()).or_default().insert(epoch, principal);
        }
    }

    /// Returns a principal as it was in `epoch`.
    pub(super) fn principal(&self, id: &PrincipalId, epoch: u64) -> Option<&Principal> {
        Some(self.principals.get(id)?.range(..=epoch).next_back()?.1)
    }

    /// Returns the number of the version that was in force in `epoch`.
    pub(super) fn number_in(&self, epoch: u64) -> usize {
        self.versions.partition_point(|it| it.epoch <= epoch).saturating_sub(1)
    }

    /// Returns the number of the version in force.
    pub(super) fn current(&self) -> usize {
        self.versions.len() - 1
    }

    fn previous(&self) -> Result<usize> {
        self.current().checked_sub(1).ok_or_else(|| {
            Failure::no("no policy has been applied yet, so there is no earlier version")
        })
    }

    fn files(&self, number: usize) -> Result<&[PolicyFile]> {
        let unknown =
            || Failure::no(format!("there is no version {number}; see `writ policy history`"));
        Ok(&self.versions.get(number).ok_or_else(unknown)?.files)
    }
}

/// Returns the names of the files that were added, changed or removed, each with its text before and after.
fn changed_files(
    before: &[PolicyFile],
    after: &[PolicyFile],
) -> BTreeMap<String, (Option<String>, Option<String>)> {
    let mut all: BTreeMap<String, (Option<String>, Option<String>)> = BTreeMap::new();
    for PolicyFile { name, text } in writ_policy::with_default_pack(before) {
        all.entry(name).or_default().0.get_or_insert_default().push_str(&text);
    }
    for PolicyFile { name, text } in writ_policy::with_default_pack(after) {
        all.entry(name).or_default().1.get_or_insert_default().push_str(&text);
    }
    all.retain(|_, (before, after)| before != after);
    all
}

/// Runs `writ policy history`.
pub(super) async fn list(settings: &ClientSettings) -> Result<CommandOutcome> {
    let history = PolicyHistory::load(&mut client::connect(settings).await?).await?;
    let row = |(number, pair): (usize, &[PolicyVersion])| {
        let (before, PolicyVersion { at, by, files, epoch }) = (&pair[0].files, &pair[1]);
        let changes = changed_files(before, files).into_iter().map(|(name, texts)| match texts {
            (None, _) => format!("added {name}"),
            (_, None) => format!("removed {name}"),
            _ => format!("changed {name}"),
        });
        let changes: Vec<String> = changes.collect();
        json!({ "version": number, "at": moment(*at), "by": by, "epoch": epoch, "digest": policy_digest(files), "changes": changes })
    };
    let list: Vec<Value> = (1..).zip(history.versions.windows(2)).map(row).collect();
    let columns = [
        ("VERSION", "version"),
        ("APPLIED", "at"),
        ("BY", "by"),
        ("DIGEST", "digest"),
        ("CHANGES", "changes"),
    ];
    rows(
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
    let current = history.current().to_string();
    let (from, to) = match (from, to) {
        (Some(from), Some(to)) => (from, to),
        (Some(path), None) if path.parse::<usize>().is_err() => (current, path),
        (Some(from), None) => (from, current),
        (None, _) => (history.previous()?.to_string(), current),
    };
    let load = |name: &str| match name.parse() {
        Ok(number) => {
            Ok::<_, Failure>((format!("version {number}"), history.files(number)?.to_vec()))
        }
        Err(_) => Ok((name.to_owned(), files::read(&[name.into()])?)),
    };
    let ((from, before), (to, after)) = (load(&from)?, load(&to)?);
    let patch = |(name, (before, after)): (String, (Option<String>, Option<String>))| {
        let (before, after) = (before.unwrap_or_default(), after.unwrap_or_default());
        let lines = similar::TextDiff::from_lines(&before, &after);
        lines
            .unified_diff()
            .header(&format!("{name} ({from})"), &format!("{name} ({to})"))
            .to_string()
    };
    let patch: String = changed_files(&before, &after).into_iter().map(patch).collect();
    let text = if patch.is_empty() {
        format!("{from} and {to} are the same")
    } else {
        patch.trim_end().to_owned()
    };
    sentence(settings.format, &text, &json!({ "from": from, "to": to, "diff": patch }));
    Ok(CommandOutcome::Done)
}

/// Runs `writ policy rollback`. The earlier files become a new version.
pub(super) async fn roll_back(
    settings: &ClientSettings,
    number: Option<usize>,
) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let history = PolicyHistory::load(&mut admin).await?;
    let number = number.map_or_else(|| history.previous(), Ok)?;
    let reply = super::submit(
        &mut admin,
        history.files(number)?,
        policy_digest(history.files(history.current())?),
    )
    .await?;
    done(settings, &format!("the files of version {number} are in force"), reply)
}
