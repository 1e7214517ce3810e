//! `writ policy plan`: replays recorded statements under a proposed policy.

use std::collections::BTreeSet;
use std::sync::Arc;

use writ_decision::limited_roles::{RoleAction, RoleRequest};
use writ_decision::replay::traffic::TrafficReplayer;
use writ_lake_client::traffic::TrafficScope;
use writ_model::DurationMs;
use writ_model::approval::SHOWN_TEXT_BYTES_MAX;
use writ_model::config::{PolicyFile, policy_digest};
use writ_model::database_reference::qualified_name;
use writ_proto::v1;

use super::report::PlanReport;
use super::{files, history, installation, names, traffic};
use crate::args::{LakeAddress, PlanArgs, PlanFormat};
use crate::client;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::print_note;
use crate::role_client::ask_edge;
use crate::settings::ClientSettings;

/// The period that the plan in an approval request covers.
const APPROVAL_REPLAY_PERIOD: DurationMs = DurationMs::from_seconds(7 * 24 * 60 * 60);

/// Runs `writ policy plan`.
pub(super) async fn run(settings: &ClientSettings, arguments: &PlanArgs) -> Result<CommandOutcome> {
    let files = match arguments.request.clone() {
        Some(id) => fetch_proposed_files(settings, id).await?,
        None => {
            let files = files::read(&arguments.paths)?;
            files::keep_active_declarations(&mut crate::client::connect(settings).await?, files)
                .await?
        }
    };
    let mut report =
        replay_traffic(settings, &arguments.lake, &files, DurationMs(arguments.since)).await?;
    report.warnings.extend(find_missing_roles(settings, &files).await?);
    report.print(settings.format, arguments.format);
    Ok(if report.widens_access() || report.replayed_count() == 0 {
        CommandOutcome::No
    } else {
        CommandOutcome::Done
    })
}

/// Returns a warning for each database that would refuse sessions under the policy in `files`, because it lacks a role
/// that its edges may not create.
pub(super) async fn find_missing_roles(
    settings: &ClientSettings,
    files: &[PolicyFile],
) -> Result<Vec<String>> {
    let reply = client::connect(settings).await?.list_databases(v1::Empty {}).await?;
    let request =
        RoleRequest { proposed_policy: Some(files.to_vec()), ..RoleRequest::new(RoleAction::Plan) };

    // Only administrators see a database's prefix.
    let mut warnings = Vec::new();
    for entry in reply.into_inner().databases {
        if entry.role_prefix.is_empty() {
            continue;
        }

        let name = qualified_name(&entry.environment, &entry.name);
        let roles = match ask_edge(settings, &name, None, &request).await {
            Ok(Ok(report)) => report.roles,
            Ok(Err(error)) => {
                warnings.push(format!("{name}: {error}"));
                continue;
            }
            Err(failure) => {
                warnings.push(format!("the roles of {name} were not checked: {failure}"));
                continue;
            }
        };

        let missing = roles.iter().filter(|role| !role.exists && !role.needed_by.is_empty());
        let refused: BTreeSet<&str> = missing.map(|role| role.needed_by.as_str()).collect();
        if !refused.is_empty() {
            warnings.push(format!(
                "{name} has no role for {}, and refuses those sessions. After you apply the policy, run `writ databases harden {name} --apply --admin-username ROLE`",
                Vec::from_iter(refused).join(", ")
            ));
        }
    }
    Ok(warnings)
}

/// Returns the files that an approval request proposes.
async fn fetch_proposed_files(settings: &ClientSettings, id: String) -> Result<Vec<PolicyFile>> {
    let missing = Failure::other(format!("{id} does not propose a policy"));
    let approval = client::connect(settings)
        .await?
        .show_approval(v1::ShowApprovalRequest { id })
        .await?
        .into_inner();
    let set = approval.config_change().and_then(|it| it.policies.clone()).ok_or(missing)?;
    Ok(set.files.into_iter().map(Into::into).collect())
}

/// Returns the plan for an approval request, or the reason why there is none. A lake that is down must not
/// block a change of policy.
pub(crate) async fn plan_text_for_approver(
    settings: &ClientSettings,
    lake: &LakeAddress,
    files: &[PolicyFile],
) -> String {
    print_note("replaying recent statements for the approver");
    let mut text = match replay_traffic(settings, lake, files, APPROVAL_REPLAY_PERIOD).await {
        Ok(report) => report.render_paragraphs(PlanFormat::List).join("\n\n"),
        Err(failure) => format!("The effect is unknown, because there is no plan: {failure}"),
    };
    text.truncate(text.floor_char_boundary(SHOWN_TEXT_BYTES_MAX));
    text
}

/// Shows what a policy change would do. It reads the statements of the last `period` from the lake
/// (the audit log's server), decides them again under the policy in `files`, and reports the
/// decisions that differ.
async fn replay_traffic(
    settings: &ClientSettings,
    lake: &LakeAddress,
    files: &[PolicyFile],
    period: DurationMs,
) -> Result<PlanReport> {
    const GROUPS_PER_PROGRESS_NOTE: usize = 5_000;

    let proposed = Arc::new(files::compile(files)?);
    let mut admin = client::connect(settings).await?;
    let unknown_names = names::find_unknown_names_online(settings, &mut admin, files, &[]).await?;

    // The replay needs the policies that were in force during the period, and the databases.
    let history = history::load(&mut admin).await?;
    let active_version = &history.versions[history.current_version()];
    let active_digest = policy_digest(&active_version.files);
    let since = traffic::period_start(period);
    let databases = installation::fetch_databases(&mut admin).await?;
    let proposal = Some((files, Arc::clone(&proposed)));
    let mut replayer =
        TrafficReplayer::new(history, since, databases, proposal, writ_engines::server_activity)
            .ok_or_else(|| Failure::other("the policy in force does not compile; upgrade writ"))?;

    // Statements that agree in every attribute that the policies read get the same decision. The
    // lake therefore returns them as groups, and each group is replayed once.
    let columns = replayer.context_columns();
    let traffic = traffic::load(settings, lake, period, TrafficScope::Everyone, columns).await?;
    let group_count = traffic.groups.len();
    if group_count == 0 {
        return Err(Failure::other(format!(
            "no statement was recorded in the last {}; use a longer --since",
            period.describe()
        )));
    }

    let mut report = PlanReport::new(period, replayer.current_policies(), &proposed, active_digest);
    report.warnings = unknown_names;
    report.warnings.extend(proposed.warnings().iter().map(ToString::to_string));

    for (index, group) in traffic.groups.iter().enumerate() {
        let number = index + 1;
        if number.is_multiple_of(GROUPS_PER_PROGRESS_NOTE) {
            print_note(&format!("replayed {number} of {group_count} distinct cases"));
        }
        let outcome = replayer.replay(&traffic, group, None);
        report.add(group, outcome);
    }

    Ok(report)
}
