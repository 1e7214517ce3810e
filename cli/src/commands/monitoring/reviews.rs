//! `writ reviews`: access reviews of accounts, and of the members of groups.

use serde_json::{Value, json};
use writ_model::DurationMs;
use writ_model::text::pluralize;
use writ_proto::v1;

use crate::args::{ReviewDecisionArgs, ReviewSettingsArgs, ReviewsCommand};
use crate::client::{self, MonitoringClient};
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{
    OutputFormat, format_time, now_micros, print_note, print_object, print_result,
    print_rows_wrapped,
};
use crate::settings::ClientSettings;

/// Runs a `writ reviews` subcommand.
pub(crate) async fn run(
    settings: &ClientSettings,
    command: ReviewsCommand,
) -> Result<CommandOutcome> {
    let client = &mut client::connect_monitoring(settings).await?;
    match command {
        ReviewsCommand::List { all } => list(settings.format, client, all).await?,
        ReviewsCommand::Keep(members) => decide(settings, client, members, false).await?,
        ReviewsCommand::Remove(members) => decide(settings, client, members, true).await?,
        ReviewsCommand::Accounts { answers } => {
            return super::account_reviews::run(settings, answers.as_deref()).await;
        }
        ReviewsCommand::Start => start(settings.format, client).await?,
        ReviewsCommand::Settings(changes) => change_settings(settings, client, changes).await?,
    }
    Ok(CommandOutcome::Done)
}

async fn fetch_all(client: &mut MonitoringClient) -> Result<v1::ListReviewsReply> {
    let request = v1::ListReviewsRequest { all: true, with_usage: false };
    Ok(client.list_reviews(request).await?.into_inner())
}

fn format_date(micros: i64) -> String {
    format_time(micros).chars().take(10).collect()
}

async fn start(format: OutputFormat, client: &mut MonitoringClient) -> Result<()> {
    client.start_review(v1::Empty {}).await?;
    let v1::ListReviewsReply { items, latest_review: review, .. } = fetch_all(client).await?;
    let count = items.iter().filter(|it| it.review == review).count() as u64;
    let earlier = match items.iter().filter(|it| it.review != review && it.is_open()).count() {
        0 => String::new(),
        count => format!(", besides {count} still open"),
    };
    let text = format!(
        "Review {review} has started with {}{earlier}. Run `writ reviews list`.",
        pluralize(count, "membership")
    );
    print_result(format, &text, &json!({ "review": review, "memberships": count }));
    Ok(())
}

/// Prints the group memberships that are under review, and when each was last needed.
async fn list(format: OutputFormat, client: &mut MonitoringClient, all: bool) -> Result<()> {
    let request = v1::ListReviewsRequest { all, with_usage: true };
    let reply = client.list_reviews(request).await?.into_inner();

    let columns = [
        ("GROUP", "group"),
        ("MEMBER", "principal"),
        ("LAST NEEDED", "last_needed"),
        ("WHY", "need_reason"),
        ("STATE", "state"),
    ];
    let rows: Vec<Value> = reply.items.iter().map(item_to_json).collect();

    let is_review_scheduled = reply.next_review_at_micros != 0;
    let empty_text = if is_review_scheduled {
        let date = format_date(reply.next_review_at_micros);
        format!("nothing to review; the next review starts on {date}")
    } else {
        "nothing to review".to_owned()
    };
    print_rows_wrapped(format, &columns, &rows, &empty_text);

    if !reply.usage_problem.is_empty() {
        print_note(&format!("warning: the last use is not known, because {}", reply.usage_problem));
    }

    let caller_has_items = reply.items.iter().any(|item| item.is_in_callers_inbox);
    if format == OutputFormat::Table && caller_has_items {
        print_note(
            "To decide, run `writ reviews keep GROUP MEMBER` or `writ reviews remove GROUP MEMBER`.",
        );
    }

    Ok(())
}

fn describe_state(item: &v1::ReviewItem) -> String {
    let overdue = if item.is_overdue(now_micros()) { "overdue since" } else { "due" };
    let due = format!("{overdue} {}", format_date(item.due_at_micros));
    match item.status.as_str() {
        "waiting" if item.is_in_callers_inbox => format!("for you, {due}"),
        "waiting" if item.why_caller_cannot_decide.is_empty() => {
            format!("for {}, {due}", item.reviewer_group)
        }
        "waiting" => format!("for another reviewer, {due}"),
        "awaiting_provider" => format!("waiting for {} to remove it, {due}", item.provider),
        "kept" | "removed" => format!("{} by {}", item.status, item.decided_by),
        "disabled" => "the member is disabled".to_owned(),
        other => other.to_owned(),
    }
}

fn item_to_json(item: &v1::ReviewItem) -> Value {
    let date = format_date(item.need_at_micros);
    let last_needed = match item.need.as_str() {
        "needed" => date,
        "unused" => format!("not since {date}"),
        "restricting" => "it restricts".to_owned(),
        other => other.to_owned(),
    };
    json!({
        "group": item.group, "principal": item.principal, "review": item.review, "status": item.status, "state": describe_state(item),
        "due_at": format_time(item.due_at_micros), "need": item.need, "need_at": format_time(item.need_at_micros),
        "last_needed": last_needed, "need_reason": item.need_reason, "reviewer_group": item.reviewer_group,
        "is_in_inbox": item.is_in_callers_inbox, "provider": item.provider, "provider_group": item.provider_group,
        "decided_by": item.decided_by, "decided_at": format_time(item.decided_at_micros), "note": item.note,
    })
}

/// Keeps the given members in their group, or removes them if `remove` is set.
async fn decide(
    settings: &ClientSettings,
    client: &mut MonitoringClient,
    args: ReviewDecisionArgs,
    remove: bool,
) -> Result<()> {
    let ReviewDecisionArgs { group, members, note } = args;

    // Submit one decision for each member, and stop at the first failure.
    let mut decided_members = Vec::new();
    let mut result = Ok(());
    for principal in members {
        let request = v1::DecideMembershipRequest {
            principal: principal.clone(),
            group: group.clone(),
            remove,
            note: note.clone().unwrap_or_default(),
        };
        let response = client.decide_membership(request).await;
        result = client::finish_change(settings, response).await;
        if result.is_err() {
            break;
        }
        decided_members.push(principal);
    }

    // The decisions that were made are printed even if a later one failed.
    print_decisions(settings.format, client, &group, &decided_members).await;
    result
}

/// Prints the current review state of the `members` of `group`, if it can be fetched.
async fn print_decisions(
    format: OutputFormat,
    client: &mut MonitoringClient,
    group: &str,
    members: &[String],
) {
    let mut items = fetch_all(client).await.map(|reply| reply.items).unwrap_or_default();
    items.retain(|item| item.group == group && members.contains(&item.principal));
    if items.is_empty() {
        return;
    }

    let sentences: Vec<String> = items.iter().map(describe_decision).collect();
    let value: Value = items.iter().map(item_to_json).collect();
    print_result(format, &sentences.join("\n"), &value);
}

/// Describes the effect of the decision on one membership.
fn describe_decision(item: &v1::ReviewItem) -> String {
    let v1::ReviewItem { principal, group, provider, provider_group, status, .. } = item;
    match status.as_str() {
        "kept" => format!("{principal} stays in {group}."),
        "awaiting_provider" => format!(
            "{principal} is still in {group}. Remove the user from {provider_group} at {provider}; the review stays open until then."
        ),
        _ => format!("{principal} is removed from {group}."),
    }
}

/// Applies the options in `args` to the review settings, and prints the settings in force.
async fn change_settings(
    settings: &ClientSettings,
    client: &mut MonitoringClient,
    args: ReviewSettingsArgs,
) -> Result<()> {
    // A reply has no settings if the caller may not see them.
    let denied = || Failure::other("only members of admins or auditors can see the settings");
    let mut reply = fetch_all(client).await?;
    let current = reply.settings.clone().ok_or_else(denied)?;

    let edited = edited_settings(&current, &args)?;
    if edited != current {
        let response = client.set_review_settings(edited).await;
        client::finish_change(settings, response).await?;
        reply = fetch_all(client).await?;
    }

    let in_force = reply.settings.ok_or_else(denied)?;
    let interval = match in_force.interval_ms {
        0 => "never".to_owned(),
        interval_ms => DurationMs(interval_ms).describe(),
    };
    let value = json!({
        "every": interval,
        "due_after": DurationMs(in_force.due_after_ms).describe(),
        "reviewers": in_force.reviewers,
        "reviewers_text": describe_reviewers(&in_force),
        "latest_review": format_time(reply.started_at_micros),
        "next_review": format_time(reply.next_review_at_micros),
    });

    let fields = [
        ("Every", "every"),
        ("Due after", "due_after"),
        ("Reviewers", "reviewers_text"),
        ("Latest review", "latest_review"),
        ("Next review", "next_review"),
    ];
    print_object(settings.format, &fields, &value);
    Ok(())
}

/// Returns a copy of `current` with the options in `args` applied.
fn edited_settings(
    current: &v1::ReviewSettings,
    args: &ReviewSettingsArgs,
) -> Result<v1::ReviewSettings> {
    let mut edited = current.clone();

    // An interval of 0 turns the schedule off, so only `--no-schedule` may set it.
    if let Some(DurationMs(interval_ms)) = args.every {
        edited.interval_ms = interval_ms.max(1);
    } else if args.no_schedule {
        edited.interval_ms = 0;
    }
    if let Some(DurationMs(due_after_ms)) = args.due_after {
        edited.due_after_ms = due_after_ms;
    }

    for pair in &args.reviewer {
        let Some((group, reviewers)) = pair.split_once('=') else {
            return Err(Failure::usage(format!("invalid reviewer `{pair}`; use GROUP=REVIEWERS")));
        };

        // Administrators review every group that has no entry.
        if reviewers == "admins" {
            edited.reviewers.remove(group);
        } else {
            edited.reviewers.insert(group.to_owned(), reviewers.to_owned());
        }
    }

    Ok(edited)
}

/// Describes who reviews each group, one group per line.
fn describe_reviewers(settings: &v1::ReviewSettings) -> String {
    let mut lines = Vec::new();
    for (group, reviewers) in &settings.reviewers {
        lines.push(format!("{reviewers} for {group}"));
    }
    lines.sort();

    let default_line = if lines.is_empty() { "admins" } else { "admins for all other groups" };
    lines.push(default_line.to_owned());
    lines.join("\n")
}
