//! `writ approvals`: lists, shows, approves, denies and revokes approval requests.

pub(crate) mod access;
pub(crate) mod announce;
pub(crate) mod deployment;
mod impact;
mod row;
mod script;
pub(crate) mod templates;

use std::collections::HashMap;

use serde_json::{Value, json};
use tokio_stream::StreamExt;
use writ_model::approval::statement_preview;
use writ_proto::v1;
use writ_proto::v1::command::Command;

use self::row::approval_row;
use self::script::ScriptRequest;
pub(crate) use self::script::wait_for_decision;
use crate::args::ApprovalsCommand;
use crate::client::{self, AdminClient};
use crate::commands::changes;
use crate::failure::{CommandOutcome, Result};
use crate::output::{
    CELL_CHARS_MAX, OutputFormat, now_micros, print_object, print_result, print_rows,
};
use crate::settings::ClientSettings;

/// The two ways to approve a copy of sensitive data into a column that lacks its tag.
const EXPOSURE_CHOICES: &str =
    "`approve` tags and masks the target; `approve --harmless` lets this copy through unmasked";

/// Maximum number of consecutive empty lines in a statement that are shown verbatim.
const BLANK_LINES_MAX: usize = 3;
/// Maximum indentation in a statement that is shown verbatim, in bytes.
const INDENT_BYTES_MAX: usize = 200;

/// Runs a `writ approvals` subcommand.
pub(crate) async fn run(
    settings: &ClientSettings,
    command: ApprovalsCommand,
) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    match command {
        ApprovalsCommand::Request { file, database, edge, no_transaction, wait } => {
            let request = ScriptRequest { file, database, edge, is_transaction: !no_transaction };
            script::request_approval(settings, &mut admin, request, wait).await
        }
        ApprovalsCommand::Run { id, edge } => {
            script::run_approved(settings, &mut admin, id, edge.as_deref()).await
        }
        ApprovalsCommand::List { all } => list(settings, &mut admin, all).await,
        ApprovalsCommand::Show { id, sample: true, edge, lake: _ } => {
            let reply = admin.show_approval(v1::ShowApprovalRequest { id }).await?;
            changes::sample::show(settings, &reply.into_inner().request.unwrap_or_default(), edge)
                .await
        }
        ApprovalsCommand::Show { id, sample: false, edge: _, lake } => {
            show(settings, &mut admin, id, lake).await
        }
        ApprovalsCommand::Approve { id, harmless: true, reason, sessions: _ } => {
            let declaration = v1::DeclareHarmless { id: id.clone(), reason };
            client::submit(&mut admin, Command::DeclareHarmless(declaration)).await?;
            let text = format!("the copy in {id} is declared harmless; its target gets no tag");
            print_result(settings.format, &text, &json!({ "id": id, "harmless": true }));
            Ok(CommandOutcome::Done)
        }
        ApprovalsCommand::Approve { id, harmless: false, sessions, reason } => {
            // Zero approves a single session, if only one is waiting.
            let sessions = sessions.unwrap_or(0);
            let vote_yes = v1::VoteApproval { id, approve: true, reason, sessions };
            submit_vote(settings, &mut admin, vote_yes).await
        }
        ApprovalsCommand::Confirm { id } => {
            let confirm = v1::ConfirmApproval { id: id.clone() };
            client::submit(&mut admin, Command::ConfirmApproval(confirm)).await?;
            print_request_status(settings, &mut admin, id).await
        }
        ApprovalsCommand::Deny { id, reason } => {
            let vote_no = v1::VoteApproval { id, approve: false, reason, sessions: 0 };
            submit_vote(settings, &mut admin, vote_no).await
        }
        ApprovalsCommand::Revoke { id, reason } => {
            let revoke = v1::RevokeApproval { id: id.clone(), reason };
            client::submit(&mut admin, Command::RevokeApproval(revoke)).await?;
            print_request_status(settings, &mut admin, id).await
        }
        ApprovalsCommand::Watch => watch(settings, &mut admin).await,
    }
}

/// Prints the pending approval requests, or all requests if `all` is set.
async fn list(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    all: bool,
) -> Result<CommandOutcome> {
    let request = v1::ListApprovalsRequest { all, recent: 0 };
    let approvals = admin.list_approvals(request).await?.into_inner().approvals;
    let is_table = settings.format == OutputFormat::Table;
    let now = now_micros();

    let mut rows = Vec::new();
    for approval in &approvals {
        let mut row = approval_row(approval.clone(), now);
        if is_table {
            adapt_row_for_table(&mut row, approval);
        }
        rows.push(row);
    }

    let columns = [
        ("REQUEST", "id"),
        ("STATUS", "status"),
        ("WHO", "who"),
        ("DATABASE", "database"),
        ("STATEMENT", "statement"),
        ("ROWS", "rows_estimate"),
        ("WAITING", "waiting"),
        ("DEADLINE", "deadline"),
    ];
    print_rows(settings.format, &columns, &rows, "no pending approval requests");

    // C4: an approver must know when a statement was truncated.
    let is_truncated = |row: &Value| {
        let statement = row["statement"].as_str().unwrap_or_default();
        statement.chars().count() > CELL_CHARS_MAX
    };
    if is_table && rows.iter().any(is_truncated) {
        crate::output::say!(
            "statements that end in … are truncated; to see one in full: writ approvals show ID"
        );
    }

    Ok(CommandOutcome::Done)
}

/// Replaces fields of `row` with what the table of requests shows in their place.
fn adapt_row_for_table(row: &mut Value, approval: &v1::Approval) {
    // The rows that a dry run has measured take the place of the estimate.
    if let Some(request) = &approval.request {
        row["rows_estimate"] = match (request.measured_rows(), request.rows_estimate) {
            (Some(measured), _) => json!(measured),
            (None, Some(estimate)) => json!(format!("{estimate:.0} (estimate)")),
            (None, None) => Value::Null,
        };
    }
    if row["awaits_confirmation"] == json!(true) {
        row["status"] = json!("unconfirmed");
    }
    row["statement"] = match row["statement"].as_str().unwrap_or_default() {
        "" => row["summary"].clone(),
        text => json!(statement_preview(text)),
    };
}

/// Prints the request `id` in full. `lake` names the audit lake that supplies some of the details.
async fn show(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    id: String,
    lake: Option<String>,
) -> Result<CommandOutcome> {
    let approval = admin.show_approval(v1::ShowApprovalRequest { id }).await?.into_inner();
    let request = approval.request.clone().unwrap_or_default();

    // The details are pairs of a title and a text, and depend on the kind of request.
    let mut details = match settings.format {
        OutputFormat::Table => deployment::detail_lines(settings, lake.clone(), &approval).await,
        OutputFormat::Json => Vec::new(),
    };
    // To show who a change would affect, ask the lake who recently used the tables that it writes.
    let table_users = impact::fetch_recent_table_users(settings, lake, &request).await;

    // `row` is the object that is printed. In the table format, the details are added to it.
    let exposed_to = approval.exposed_to.clone();
    let sample_command = format!("writ approvals show {} --sample", approval.id);
    let mut row = approval_row(approval, now_micros());
    row["impact"] = impact::impact_json(&request, &table_users);
    if request.is_for_exposure() {
        row["exposed_to"] = json!(exposed_to);
        details.push(("Without a tag, readable by", exposed_to));
        details.push(("Choices", EXPOSURE_CHOICES.to_owned()));
    }
    details.extend(impact::impact_lines(&request, &table_users));
    if changes::sample::is_available(&request) {
        details.push(("Old and new rows", sample_command));
    }
    if let Some(change) = &request.config {
        details.extend(config_change_sections(&row, change));
    }

    if settings.format == OutputFormat::Table {
        adapt_details_for_table(&mut row, &request, &details);
    }
    print_object(settings.format, &shown_fields(&request, &details), &row);
    Ok(CommandOutcome::Done)
}

/// Replaces the structured values in `row` with text, adds each of `details` under its title, and
/// clears the fields that do not apply to `request`.
fn adapt_details_for_table(
    row: &mut Value,
    request: &v1::ApprovalRequest,
    details: &[(&'static str, String)],
) {
    format_approval_fields_as_text(row);
    for (title, text) in details {
        row[*title] = json!(text);
    }
    row["approvers"] = json!(writ_model::ApprovalStep::describe_all(&request.steps()));
    for key in hidden_approval_fields(request) {
        row[*key] = Value::Null;
    }
}

/// Returns the title and the JSON key of each field to print. A detail's key is its title.
fn shown_fields(
    request: &v1::ApprovalRequest,
    details: &[(&'static str, String)],
) -> Vec<(&'static str, &'static str)> {
    let reason_title = if request.has_statement() { "Why it is held" } else { "Reason" };
    let mut fields = FIELDS_BEFORE_IMPACT.to_vec();
    fields.extend(details.iter().map(|(title, _)| (*title, *title)));
    fields.push((reason_title, "reason"));
    fields.extend(FIELDS_AFTER_IMPACT);
    fields
}

/// Returns the parts of a configuration change, as pairs of a title and a text.
fn config_change_sections(
    request: &Value,
    change: &v1::ConfigChange,
) -> Vec<(&'static str, String)> {
    let mut lines = vec![("Changes", change.actions.join("\n"))];
    let objects = change.values.chunk_by(|a, b| a.object == b.object).map(format_settings_diff);
    lines.push(("Values", objects.collect::<Vec<_>>().join("\n")));
    if change.policies.is_some() {
        let id = request["id"].as_str().unwrap_or_default();
        let plan = format!(
            "{}\n\nThe requester supplied this plan. To compute it yourself: writ policy plan --request {id}",
            change.plan
        );
        lines.extend([
            ("Policy change", abbreviate_long_whitespace(&change.diff)),
            ("Plan", abbreviate_long_whitespace(&plan)),
        ]);
    }
    lines
}

/// Shows the changed settings of one object as a diff.
fn format_settings_diff(values: &[v1::ChangedValue]) -> String {
    let sides =
        values.iter().flat_map(|it| [('-', &it.setting, &it.old), ('+', &it.setting, &it.new)]);
    let lines = sides
        .filter(|(.., value)| !value.is_empty())
        .map(|(sign, setting, value)| format!("  {sign} {setting}: {value}"));
    values
        .first()
        .map(|it| it.object.clone())
        .into_iter()
        .chain(lines)
        .collect::<Vec<_>>()
        .join("\n")
}

/// The fields of a request that precede its impact report, as titles and keys.
const FIELDS_BEFORE_IMPACT: [(&str, &str); 18] = [
    ("Request", "id"),
    ("Summary", "summary"),
    ("Status", "status"),
    ("Why it ended", "ended_reason"),
    ("Outcome", "outcome"),
    ("Who", "who"),
    ("Credentials", "credential_holders"),
    ("Purpose", "purpose"),
    ("From", "from"),
    ("Database", "database"),
    ("Environment", "environment"),
    ("Owner", "owner"),
    ("Script", "script"),
    ("Statement", "statement"),
    ("Bind values", "bind"),
    ("Does", "kinds"),
    ("Columns", "columns"),
    ("Rows, planned", "rows_estimate"),
];

/// The fields that follow the report and the reason.
const FIELDS_AFTER_IMPACT: [(&str, &str); 12] = [
    ("Ticket", "ticket"),
    ("Rules", "rules"),
    ("Confirmation", "confirmation"),
    ("May approve", "approvers"),
    ("Warning", "missing_approvers"),
    ("Votes", "votes"),
    ("Access ends", "access_ends_at"),
    ("Waiting", "waiting"),
    ("Sessions", "sessions"),
    ("Others wait in", "follow_up"),
    ("Asked", "requested_at"),
    ("Deadline", "deadline"),
];

/// Replaces long runs of whitespace with a marker, so that SQL cannot hide from an approver behind
/// thousands of empty lines.
fn abbreviate_long_whitespace(text: &str) -> String {
    let mut shown: Vec<String> = Vec::new();
    let mut empty_lines = 0;

    for line in text.lines() {
        if line.trim().is_empty() {
            empty_lines += 1;
            continue;
        }
        push_empty_lines(&mut shown, empty_lines);
        empty_lines = 0;

        // Indentation must not push SQL off the screen either.
        let blanks = line.len() - line.trim_start().len();
        if blanks > INDENT_BYTES_MAX {
            shown.push(format!("/* … {blanks} blanks … */ {}", line.trim_start()));
        } else {
            shown.push(line.to_owned());
        }
    }

    push_empty_lines(&mut shown, empty_lines);
    shown.join("\n")
}

fn join_array_field_as_lines(value: &mut Value, key: &str) {
    let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
    let lines: Vec<String> = value[key].as_array().into_iter().flatten().map(text).collect();
    value[key] = json!(lines.join("\n"));
}

fn format_touched_column(column: &Value) -> Value {
    let word = |key: &str| column[key].as_str().unwrap_or_default();
    let how = if column["written"] == json!(true) { "written" } else { "read" };
    json!(format!("{}  {}, {how}", word("column"), word("holds")))
}

fn format_vote(vote: &Value) -> Value {
    let word = |key: &str| vote[key].as_str().unwrap_or_default();
    let sessions = match vote["sessions"].as_u64() {
        None | Some(0 | 1) => String::new(),
        Some(sessions) => format!(" for {sessions} sessions"),
    };
    let at = word("at");
    let who = word("approver");
    let how = word("vote");
    let place = if word("slack_user").is_empty() { "" } else { " in Slack" };
    json!(format!("{at} {who} {how}{place}{sessions} {}", word("reason")).trim_end())
}

fn format_waiting_session(session: &Value) -> Value {
    let word = |key: &str| session[key].as_str().unwrap_or_default();
    let at = word("requested_at");
    let status = word("status");
    let name = word("session");
    json!(format!("{at} {status:<9} {name}  {}", word("from")))
}

async fn submit_vote(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    vote: v1::VoteApproval,
) -> Result<CommandOutcome> {
    let id = vote.id.clone();
    client::submit(admin, Command::VoteApproval(vote)).await?;
    print_request_status(settings, admin, id).await
}

/// Prints the current status of a request.
async fn print_request_status(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    id: String,
) -> Result<CommandOutcome> {
    let approval = admin.show_approval(v1::ShowApprovalRequest { id }).await?.into_inner();
    let text = describe_status(&approval);
    print_result(settings.format, &text, &approval_row(approval, now_micros()));
    Ok(CommandOutcome::Done)
}

/// Describes the status of a request in one sentence, with the next step if there is one.
fn describe_status(approval: &v1::Approval) -> String {
    let id = &approval.id;
    let mut text = match approval.status() {
        _ if approval.requested_access().is_some() => access::describe_access_state(approval),
        v1::ApprovalStatus::Pending => describe_pending_status(approval),
        v1::ApprovalStatus::Granted => describe_granted_status(approval),
        v1::ApprovalStatus::Used if approval.config_change().is_some() => {
            format!("{id} is approved, and the change was made")
        }
        v1::ApprovalStatus::Used
            if approval.request.as_ref().is_some_and(|it| it.is_for_exposure()) =>
        {
            format!("{id} is approved; this copy needs no further approval")
        }
        status => format!("{id} is {}", status_word(status)),
    };

    // Sessions that a voter did not see are moved to a follow-up request.
    if !approval.follow_up.is_empty() {
        let next = &approval.follow_up;
        text.push_str(&format!(
            "; sessions that arrived later wait in {next}: writ approvals show {next}"
        ));
    }

    text
}

/// Describes what a pending request still waits for.
fn describe_pending_status(approval: &v1::Approval) -> String {
    let id = &approval.id;
    let status = status_word(approval.status());
    let steps = approval.request.as_ref().map(v1::ApprovalRequest::steps).unwrap_or_default();
    let quorum: u32 = steps.iter().map(|step| step.quorum).sum();
    let votes = u32::try_from(approval.votes.len()).unwrap_or(u32::MAX);
    let is_confirmed = approval.confirmed_at_micros > 0;

    if is_confirmed && votes == 0 {
        format!("{id} is confirmed, and now waits for approval")
    } else if votes >= quorum {
        // The request has enough votes but is still pending, so one of them no longer counts.
        format!(
            "{id} is {status}: an earlier approver is no longer eligible, so another approver is needed"
        )
    } else if steps.len() > 1 {
        let approvers = approval.waits_for.join(" or ");
        format!("{id} is {status}: {votes} of {quorum} votes; it now waits for {approvers}")
    } else {
        format!("{id} is {status}: {votes} of {quorum} votes")
    }
}

/// Describes how a granted request can be used.
fn describe_granted_status(approval: &v1::Approval) -> String {
    let id = &approval.id;
    let status = status_word(approval.status());
    let is_script = approval.request.as_ref().is_some_and(|request| request.script().is_some());
    let covered_sessions = approval.votes.last().map_or(0, |vote| vote.sessions);

    if approval.config_change().is_some() {
        format!("{id} is {status}; its author can now run the command again to get the secret")
    } else if is_script {
        format!("{id} is {status}; its requester can now start it: writ approvals run {id}")
    } else if covered_sessions > 1 {
        format!("{id} is {status} for {covered_sessions} sessions, once each")
    } else {
        format!("{id} is {status}")
    }
}

/// Prints each change to an approval request, until the control plane ends the stream. Reconnects
/// when the token expires.
async fn watch(settings: &ClientSettings, admin: &mut AdminClient) -> Result<CommandOutcome> {
    let mut already_printed = HashMap::new();
    loop {
        match watch_one_stream(settings, admin, already_printed).await? {
            StreamEnd::Closed => return Ok(CommandOutcome::Done),
            // The next stream starts with the pending requests, most of which have been printed.
            StreamEnd::TokenExpired { pending } => already_printed = pending,
        }
        *admin = client::connect(settings).await?;
    }
}

/// The reason why a stream of changes to approval requests has ended.
enum StreamEnd {
    /// The control plane has ended the stream.
    Closed,
    /// The token has expired. `pending` has the latest version of each pending request, by its id.
    TokenExpired { pending: HashMap<String, v1::Approval> },
}

/// Opens one stream of changes to approval requests, and prints each change until the stream ends.
/// Returns why it ended, so that the caller can open another.
///
/// `already_printed` has the requests that the previous stream left pending, by ID.
async fn watch_one_stream(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    mut already_printed: HashMap<String, v1::Approval>,
) -> Result<StreamEnd> {
    // If the token expires, these requests become the next call's `already_printed`.
    let mut pending = HashMap::new();
    let mut changes = admin.watch_approvals(v1::Empty {}).await?.into_inner();
    while let Some(change) = changes.next().await {
        let approval = match change {
            Ok(approval) => approval,
            // The control plane ends the stream when the login token expires. With single sign-on
            // that takes only minutes, so it is not treated as an error.
            Err(status) if status.code() == tonic::Code::Unauthenticated => {
                return Ok(StreamEnd::TokenExpired { pending });
            }
            Err(status) => return Err(status.into()),
        };

        // A new stream may repeat a request that the user has seen, so a request is printed only if
        // it is new or has changed.
        let printed_version = already_printed.remove(&approval.id);
        if printed_version.as_ref() != Some(&approval) {
            print_approval_update(settings, approval.clone());
        }

        if approval.status() == v1::ApprovalStatus::Pending {
            pending.insert(approval.id.clone(), approval);
        } else {
            pending.remove(&approval.id);
        }
    }
    Ok(StreamEnd::Closed)
}

fn print_approval_update(settings: &ClientSettings, approval: v1::Approval) {
    let value = approval_row(approval, now_micros());
    let word = |key: &str| crate::output::format_inline(value.get(key));
    match settings.format {
        OutputFormat::Json => crate::output::print_json_line(&value),
        OutputFormat::Table if value["statement"] == "" => {
            crate::output::say!("{}  {:<9} {}", word("id"), word("status"), word("summary"))
        }
        OutputFormat::Table => crate::output::say!(
            "{}  {:<9} {} on {}: {} (waiting {}, {})",
            word("id"),
            word("status"),
            word("who"),
            word("database"),
            crate::output::format_inline(
                value["statement"].as_str().map(|it| json!(statement_preview(it))).as_ref()
            ),
            word("waiting"),
            word("deadline")
        ),
    }
}

pub(super) fn status_word(status: v1::ApprovalStatus) -> &'static str {
    match status {
        v1::ApprovalStatus::Unspecified => "unknown",
        v1::ApprovalStatus::Pending => "pending",
        v1::ApprovalStatus::Granted => "granted",
        v1::ApprovalStatus::Denied => "denied",
        v1::ApprovalStatus::Expired => "expired",
        v1::ApprovalStatus::Cancelled => "cancelled",
        v1::ApprovalStatus::Used => "used",
        v1::ApprovalStatus::Revoked => "revoked",
    }
}

/// Replaces the statement and the lists of an approval with the text that a table shows.
fn format_approval_fields_as_text(value: &mut Value) {
    let statement = abbreviate_long_whitespace(value["statement"].as_str().unwrap_or_default());
    value["statement"] = json!(statement);

    let columns = value["columns"].as_array().into_iter().flatten();
    value["columns"] = columns.map(format_touched_column).collect();
    let votes = value["votes"].as_array().into_iter().flatten();
    value["votes"] = votes.map(format_vote).collect();
    let sessions = value["sessions"].as_array().into_iter().flatten();
    value["sessions"] = sessions.map(format_waiting_session).collect();

    for key in ["columns", "votes", "credential_holders", "sessions"] {
        join_array_field_as_lines(value, key);
    }
}

/// Returns the fields that a table leaves out for this kind of request.
fn hidden_approval_fields(request: &v1::ApprovalRequest) -> &'static [&'static str] {
    if request.config.is_some() {
        &["database", "environment", "waiting", "reason"]
    } else if request.access.is_some() {
        &["database", "environment", "waiting"]
    } else if request.runs_later() || !request.has_statement() {
        &["waiting"]
    } else if request.impact().is_some_and(|impact| impact.measured().is_some()) {
        &["rows_estimate"]
    } else {
        &[]
    }
}

/// Adds `count` empty lines, or a marker if they are too many.
fn push_empty_lines(lines: &mut Vec<String>, count: usize) {
    if count > BLANK_LINES_MAX {
        lines.push(format!("-- … {count} empty lines …"));
    } else {
        lines.extend(std::iter::repeat_n(String::new(), count));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_whitespace_runs_in_sql_are_replaced_by_a_marker() {
        let text = format!("TRUNCATE a;{}DROP TABLE b;\n\n-- c", "\n".repeat(3_000));
        let shown = abbreviate_long_whitespace(&text);
        assert_eq!(shown, "TRUNCATE a;\n-- … 2999 empty lines …\nDROP TABLE b;\n\n-- c");
        let pushed = format!("SELECT 1;\n{}DROP TABLE b", " ".repeat(500));
        assert_eq!(
            abbreviate_long_whitespace(&pushed),
            "SELECT 1;\n/* … 500 blanks … */ DROP TABLE b"
        );
    }

    #[test]
    fn an_approval_row_shows_the_delegator_deadline_and_column_tags() {
        let request = v1::ApprovalRequest {
            principal: "agent:copilot".into(),
            on_behalf_of: vec!["user:dana".into()],
            statement_text: "DELETE FROM orders".into(),
            columns: vec![v1::TouchedColumn {
                column: "ssn".into(),
                tag: "pii.ssn".into(),
                ..Default::default()
            }],
            ..v1::ApprovalRequest::default()
        };
        let approval = v1::Approval {
            id: "apr-1".into(),
            request: Some(request),
            status: v1::ApprovalStatus::Pending.into(),
            expires_at_micros: 60_000_000,
            ..v1::Approval::default()
        };
        let value = approval_row(approval, 0);
        assert_eq!(value["who"], "agent:copilot on behalf of user:dana");
        assert_eq!(value["deadline"], "in 1 min 0 s");
        assert_eq!(value["columns"][0]["holds"], "pii.ssn");
    }
}
