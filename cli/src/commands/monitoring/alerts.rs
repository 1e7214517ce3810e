//! `writ alerts`: lists, shows and closes alerts.

use serde_json::{Value, json};
use writ_model::detection::Remedy;
use writ_proto::v1;

use crate::args::{AlertFilter, AlertsCommand};
use crate::client::{self, MonitoringClient};
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{
    OutputFormat, format_ago, format_time, now_micros, print_note, print_object, print_result,
    print_rows_wrapped, say,
};
use crate::settings::ClientSettings;

/// Runs a `writ alerts` subcommand.
pub(crate) async fn run(
    settings: &ClientSettings,
    command: AlertsCommand,
) -> Result<CommandOutcome> {
    let mut client = client::connect_monitoring(settings).await?;
    match command {
        AlertsCommand::List { all, filter } => {
            list(settings.format, &mut client, all, &filter).await?
        }
        AlertsCommand::Show { number } => {
            let alert = fetch(&mut client, number).await?;
            show(settings.format, &alert);
        }
        AlertsCommand::Close { mut numbers, filter, reason, end_sessions, disable } => {
            if numbers.is_empty() {
                numbers = find_closable(&mut client, &filter).await?;
            }

            let wants_containment = end_sessions || disable;
            let mut lines = Vec::new();
            for &number in &numbers {
                let alert = fetch(&mut client, number).await?;

                // `contain` ends the alert's sessions or disables its subject. That must not happen
                // for an alert that the caller cannot close, so it is skipped, and `close_alert`
                // below reports the reason.
                let is_open = alert.closed_by.is_empty();
                let can_close = is_open && alert.why_caller_cannot_close.is_empty();
                if wants_containment && can_close {
                    contain(settings, &alert, end_sessions, disable).await?;
                }

                let request = v1::CloseAlertRequest { number, reason: reason.clone() };
                client.close_alert(request).await?;
                lines.push(format!("Alert {number} is closed."));
            }

            let text = lines.join("\n");
            print_result(settings.format, &text, &json!({ "closed": numbers }));
        }
    }

    Ok(CommandOutcome::Done)
}

/// Returns the numbers of the open alerts that match and that the caller may close. It names those that stay open.
async fn find_closable(client: &mut MonitoringClient, filter: &AlertFilter) -> Result<Vec<u64>> {
    let matching = fetch_matching(client, false, filter).await?;
    if matching.is_empty() {
        return Err(Failure::other("no open alert matches"));
    }

    let mut numbers = Vec::new();
    for alert in matching {
        if alert.why_caller_cannot_close.is_empty() {
            numbers.push(alert.number);
        } else {
            print_note(&format!("Skipped: {}", alert.why_caller_cannot_close));
        }
    }

    if numbers.is_empty() {
        return Err(Failure::other("you may close none of the alerts that match"));
    }
    Ok(numbers)
}

async fn fetch(client: &mut MonitoringClient, number: u64) -> Result<v1::Alert> {
    Ok(client.show_alert(v1::AlertRequest { number }).await?.into_inner())
}

/// Ends an alert's sessions if `end_sessions` is set, and disables its subject if `disable` is set.
async fn contain(
    settings: &ClientSettings,
    alert: &v1::Alert,
    end_sessions: bool,
    disable: bool,
) -> Result<()> {
    let mut admin = client::connect(settings).await?;

    // Reject an impossible request before any session is ended.
    if disable && alert.subject.is_empty() {
        return Err(Failure::usage(format!(
            "alert {} is not about a principal; omit --disable",
            alert.number
        )));
    }

    if end_sessions {
        for session in &alert.sessions {
            let reason = format!("alert {}", alert.number);
            let request = v1::KillSessionRequest { session: session.clone(), reason };
            match admin.kill_session(request).await {
                Ok(_) => print_note(&format!("Session {session} is ended.")),
                // The session may have ended since the alert was raised.
                Err(status) if status.code() == tonic::Code::NotFound => {
                    print_note(&format!("Session {session} was not found: {}", status.message()));
                }
                Err(status) => return Err(status.into()),
            }
        }
    }

    if disable {
        let request = v1::DisablePrincipal { id: alert.subject.clone() };
        let command = v1::command::Command::DisablePrincipal(request);
        let reply = client::submit(&mut admin, command).await?;

        print_note(&format!("{} is disabled.", alert.subject));
        for step in &reply.next_steps {
            print_note(step);
        }
    }

    Ok(())
}

async fn fetch_matching(
    client: &mut MonitoringClient,
    all: bool,
    filter: &AlertFilter,
) -> Result<Vec<v1::Alert>> {
    let AlertFilter { severity, rule, search } = filter;
    let [severity, rule, search] =
        [severity, rule, search].map(|it| it.as_deref().unwrap_or_default());

    let mut alerts = client.list_alerts(v1::ListAlertsRequest { all }).await?.into_inner().alerts;
    alerts.retain(|alert| alert.matches(severity, rule, search));
    Ok(alerts)
}

async fn list(
    format: OutputFormat,
    client: &mut MonitoringClient,
    all: bool,
    filter: &AlertFilter,
) -> Result<()> {
    let alerts = fetch_matching(client, all, filter).await?;
    let columns = [
        ("ALERT", "number"),
        ("SEVERITY", "severity"),
        ("WHAT HAPPENED", "summary"),
        ("TIMES", "count"),
        ("LAST SEEN", "last_seen"),
        ("STATE", "state"),
    ];
    let rows: Vec<Value> = alerts.iter().map(alert_to_json).collect();
    let none = if all { "no alerts" } else { "no open alerts" };
    print_rows_wrapped(format, &columns[..if all { 6 } else { 5 }], &rows, none);
    // An empty list is good news only while the rules run.
    let problem = client.list_detections(v1::Empty {}).await?.into_inner().problem;
    if !problem.is_empty() {
        print_note(&format!("warning: no detection rule runs, because {problem}"));
    }
    Ok(())
}

/// Prints an alert. The table format also suggests a query for the alert's audit records.
fn show(format: OutputFormat, alert: &v1::Alert) {
    let fields = [
        ("Alert", "number"),
        ("Title", "title"),
        ("Severity", "severity"),
        ("Summary", "summary"),
        ("Rule", "rule"),
        ("Subject", "subject"),
        ("Environment", "environment"),
        ("Database", "database"),
        ("Raised", "raised_at"),
        ("Last seen", "last_seen_at"),
        ("Times", "count"),
        ("Sessions", "sessions"),
        ("State", "state"),
        ("Closed", "closed_at"),
        ("Reason", "close_reason"),
        ("What to do", "remedy"),
    ];
    print_object(format, &fields, &alert_to_json(alert));

    if format == OutputFormat::Table && !alert.records.is_empty() {
        let indexes: Vec<String> = alert.records.iter().map(ToString::to_string).collect();
        say!(
            "\nTo see its records:\n  writ audit sql \"SELECT at, kind, principal, statement_text, event_kind, reason FROM records WHERE lake_index IN ({})\"",
            indexes.join(", ")
        );
    }
}

fn alert_to_json(alert: &v1::Alert) -> Value {
    let state = match alert.closed_by.as_str() {
        "" => "open".to_owned(),
        by => format!("closed by {by}"),
    };
    json!({
        "number": alert.number, "rule": alert.rule, "title": alert.title, "severity": alert.severity, "summary": alert.summary,
        "subject": alert.subject, "involved": alert.involved, "environment": alert.environment, "database": alert.database,
        "raised_at": format_time(alert.raised_at_micros), "last_seen_at": format_time(alert.last_seen_at_micros),
        "last_seen": format_ago(alert.last_seen_at_micros, now_micros()), "count": alert.count, "records": alert.records,
        "sessions": alert.sessions, "state": state, "closed_by": alert.closed_by,
        "closed_at": format_time(alert.closed_at_micros), "close_reason": alert.close_reason,
        "remedy": Remedy::for_alert(&alert.rule, &alert.title).advice,
    })
}
