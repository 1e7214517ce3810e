//! One statement of the audit log, with its decision, its approval and its inclusion proof.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Path;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use maud::{Html, html};
use serde_json::json;
use writ_audit::{Record, RecordBody, TextValue};
use writ_lake_client::{LakeError, RecordProof};
use writ_model::text::format_thousands;

use crate::Console;
use crate::error::{PageError, PageResult};
use crate::lake::{LakeRow, LakeSession, sql_literal, sql_timestamp};
use crate::pages::audit::{render_voters, require_full_audit_access};
use crate::user::{CurrentUser, SignedInUser};
use crate::view::text::{self, Excerpt, Message, Untrusted, sql_block};
use crate::view::{
    self, Page, Tone, badge, detail_entry, live_region, pluralize, text_detail_entry, time,
};

/// The longest that the page waits for a proof. The next update continues the work.
const PROOF_WAIT: Duration = Duration::from_secs(15);
/// The maximum number of columns that are listed.
const COLUMNS_MAX: usize = 200;

/// Renders the outcome of a forwarded statement as a sentence.
pub(in crate::pages) fn render_result(row: &LakeRow) -> Html {
    let duration = time::format_duration(i64::try_from(row.number("duration_us")).unwrap_or(0));
    html! {
        @match (row.time("ended_at"), row.text("sqlstate"), row.text("command_tag")) {
            (None, ..) => "No result is recorded yet.",
            (_, "", "") => { "Finished in " (duration) "." }
            (_, "", tag) => { "The database answered " code { (Untrusted(tag)) } " in " (duration) "." }
            (_, code, _) => { "Failed with SQLSTATE " code { (Untrusted(code)) } " after " (duration) "." }
        }
    }
}

/// Renders a statement's SQL. Its approver may see only the copy in the request.
fn render_sql(row: &LakeRow, approval: Option<&LakeRow>) -> Html {
    let request = approval.filter(|it| !it.text("statement_id").is_empty());
    let sql = [row]
        .into_iter()
        .chain(request)
        .map(|it| it.text("statement_text"))
        .find(|it| !it.is_empty());
    sql.map_or_else(
        || html! { p.muted { "The SQL text is not shown to you, or was not recorded." } },
        sql_block,
    )
}

/// Shows the statement at `index` in the lake, with its approval and its inclusion proof.
pub(crate) async fn show_statement(
    Extension(user): CurrentUser,
    Path(index): Path<u64>,
) -> PageResult {
    const REFRESH_SECONDS: u32 = 2;

    let mut lake = user.lake_session().await?;
    let query = format!("SELECT * FROM statements WHERE lake_index = {index}");
    let Some(statement) = lake.query_row(query).await? else {
        let message = "This statement does not exist, or you may not read its record.";
        return Err(PageError::not_found(message));
    };
    let columns = load_used_columns(&mut lake, &statement).await?;
    let approval = load_approval(&mut lake, statement.text("approval_id")).await?;

    let actor = text::render_actor(statement.text("actor_user"), statement.text("on_behalf_of"));
    let (proof, proof_display) = render_proof_section(&user, &mut lake, &statement, &columns).await;

    let content = html! {
        header.heading {
            p.muted { a href="/audit/sessions" { "Audit log" } " / Record " (format_thousands(index)) }
            h1 { "Statement by " (actor) }
        }
        .columns {
            section.card {
                h2 { "Statement" }
                (render_sql(&statement, approval.as_ref()))
                (render_statement_details(&statement, approval.as_ref()))
            }
            .stack {
                section.card {
                    h2 { "Inclusion proof" }
                    (live_region("proof", &proof))
                }
                @if !columns.is_empty() {
                    section.card {
                        h2 { "Data used" }
                        (column_table(&columns))
                    }
                }
            }
        }
    };

    // The page updates itself while the proof is not available yet.
    let refresh_seconds = match proof_display {
        ProofDisplay::Final => None,
        ProofDisplay::RetryLater => Some(REFRESH_SECONDS),
    };
    Ok(Page::new("Statement", content).with_refresh(refresh_seconds))
}

/// Returns the rows of `access` that belong to `statement`, with the tagged columns first.
async fn load_used_columns(
    lake: &mut LakeSession,
    statement: &LakeRow,
) -> PageResult<Vec<LakeRow>> {
    let query = format!(
        "SELECT schema_name, relation_name, column_name, operation, tag, masked FROM access \
         WHERE source = {} AND seq = {} AND time = {} ORDER BY tag IS NULL, 1, 2, 3, 4 LIMIT {}",
        sql_literal(statement.text("source")),
        statement.number("seq"),
        sql_timestamp(statement.time("time").unwrap_or(0)),
        COLUMNS_MAX + 1,
    );
    lake.query_rows(query).await
}

/// Returns the approval request `id`. A statement that needed none has an empty `id`.
async fn load_approval(lake: &mut LakeSession, id: &str) -> PageResult<Option<LakeRow>> {
    if id.is_empty() {
        return Ok(None);
    }

    let query = format!(
        "SELECT status, confirmed_by, approved_by, denied_by, statement_id, statement_text \
         FROM approvals WHERE approval_id = {}",
        sql_literal(id)
    );
    lake.query_row(query).await
}

/// Renders the facts about the statement in `row`. `approval` is its row of `approvals`, if any.
fn render_statement_details(row: &LakeRow, approval: Option<&LakeRow>) -> Html {
    const BIND_VALUES_CHARS_MAX: usize = 2_000;

    let decision = html! {
        (crate::pages::audit::decision_badge(row)) " " (Untrusted(row.text("reason")))
    };
    let rules = row.text("rules").split(',').filter(|rule| !rule.is_empty());
    let outcome = match row.text("effect") {
        "forwarded" => render_result(row),
        "dry_run" => html! { "A dry run on a separate connection. It was rolled back." },
        _ => html! { "Not sent to the database." },
    };
    let bind_values = row.text("bind_values");
    let has_bind_values = !matches!(bind_values, "" | "[]");

    html! {
        dl.facts {
            (detail_entry("Decision", &decision))
            (detail_entry("Rules", &view::chips(rules)))
            (detail_entry("Approval", &render_approval(row.text("approval_id"), approval)))
            (detail_entry("Outcome", &outcome))
            @if has_bind_values {
                (detail_entry("Parameter values", &html! {
                    code { (Excerpt(bind_values, BIND_VALUES_CHARS_MAX)) }
                }))
            }
            (render_statement_origin(row))
        }
    }
}

/// Renders the entries that say when the statement in `row` was sent, and where it came from.
fn render_statement_origin(row: &LakeRow) -> Html {
    let delegation_id = row.text("delegation_id");
    let session_id = row.text("session_id");
    let database = format!("{} in {}", row.text("database"), row.text("environment"));
    let recorded_by =
        format!("{}, under configuration epoch {}", row.text("source"), row.text("epoch"));

    html! {
        @if delegation_id.starts_with(writ_model::delegation::RUN_ID_PREFIX) {
            (detail_entry("Job", &html! { a href={ "/agents/runs/" (delegation_id) } { (Untrusted(row.text("purpose"))) } }))
        } @else if !delegation_id.is_empty() {
            @let delegation_url = view::query_url("/agents", &[("delegation", delegation_id)]);
            (detail_entry("Purpose", &html! {
                a href=(delegation_url) { (Untrusted(row.text("purpose"))) }
            }))
        }
        (detail_entry("Time", &time::render_optional_time(row.time("time"))))
        (text_detail_entry("Database", &database))
        (text_detail_entry("Database role", row.text("database_role")))
        (text_detail_entry("Application", row.text("application_name")))
        (text_detail_entry("Client address", row.text("client_address")))
        (detail_entry("Session", &html! {
            a href={ "/audit/sessions/" (session_id) } { (Untrusted(session_id)) }
        }))
        (text_detail_entry("Recorded by", &recorded_by))
    }
}

/// Renders a link to the approval request `id`, with its status and voters if its row is known.
fn render_approval(id: &str, approval: Option<&LakeRow>) -> Html {
    if id.is_empty() {
        return html! { "None" };
    }

    html! {
        @if let Some(approval) = approval {
            (view::status_badge(approval.text("status")))
            (render_voters(approval))
        }
        a href={ "/approvals/" (id) } { (Untrusted(id)) }
    }
}

fn column_table(columns: &[LakeRow]) -> Html {
    let rows = html! {
        @for it in columns.iter().take(COLUMNS_MAX) {
            @let parts = [it.text("schema_name"), it.text("relation_name"), it.text("column_name")];
            tr {
                td.name { code { (Untrusted(parts.join(".").trim_end_matches('.'))) } }
                td { (Untrusted(it.text("operation"))) }
                td {
                    @if !it.text("tag").is_empty() {
                        @if it.text("masked") == "t" { (badge(Tone::Info, "Masked")) }
                        @else if it.text("operation") == "read" { (badge(Tone::Warning, "Unmasked")) }
                        small { (Untrusted(it.text("tag"))) }
                    }
                }
            }
        }
    };

    html! {
        (view::table("Columns", &["Column", "Use", "Sensitive data"], &rows))
        @if columns.len() > COLUMNS_MAX { p.hint { "Only the first " (COLUMNS_MAX) " columns are shown." } }
    }
}

async fn load_record_proof(
    console: &Arc<Console>,
    lake: &mut LakeSession,
    index: u64,
) -> PageResult<Option<RecordProof>> {
    let console = Arc::clone(console);
    lake.with_reader(|reader| {
        Box::pin(async move { reader.build_inclusion_proof(index, &console.subtrees).await })
    })
    .await
}

/// Checks that the audit record in `proof` agrees with what the page shows: the statement in `row`,
/// and the `columns` that it used.
///
/// The proof shows that the raw record is part of the signed log. The page reads tables that are
/// derived from the records and are not signed, so those could have been altered.
fn check_proof_matches_row(
    proof: &RecordProof,
    row: &LakeRow,
    columns: &[LakeRow],
) -> Result<(), LakeError> {
    // A statement is logged as an intent record, before it runs. Any other record is a mismatch.
    let mismatch = || LakeError("the lake's tables differ from the signed record".to_owned());
    let Ok(Record { at: signed_time, body: RecordBody::Intent(intent), .. }) =
        Record::decode(&proof.record)
    else {
        return Err(mismatch());
    };

    // Format the signed values as the lake's tables show them.
    let session = &intent.session;
    let profile = &intent.profile;
    let on_behalf_of: Vec<String> = session.on_behalf_of.iter().map(ToString::to_string).collect();
    let (delegation_id, purpose) = match &session.delegation {
        Some(delegation) => (delegation.id.to_string(), delegation.purpose.clone()),
        None => (String::new(), String::new()),
    };
    let approval_id = intent.approval.as_ref().map(ToString::to_string).unwrap_or_default();
    let signed_fields = [
        ("statement_id", intent.statement.to_string()),
        ("actor_user", session.principal.to_string()),
        ("on_behalf_of", on_behalf_of.join(",")),
        ("delegation_id", delegation_id),
        ("purpose", purpose),
        ("database", session.database.to_string()),
        ("environment", session.environment.to_string()),
        ("decision", profile.decision.as_str().to_owned()),
        ("effect", intent.effect.as_str().to_owned()),
        ("approval_id", approval_id),
    ];

    let fields_match = signed_fields.iter().all(|(column, value)| row.text(column) == value);
    let time_matches = row.time("time") == Some(signed_time.0);
    let text_matches = match &profile.text {
        TextValue::Clear(text) => row.text("statement_text") == text,
        // Without a clear text, the lake shows a placeholder such as `(redacted)`.
        _ => row.text("statement_text").starts_with('('),
    };
    let columns_match = columns.iter().all(|column| is_recorded_access(column, profile));

    if fields_match && time_matches && text_matches && columns_match {
        Ok(())
    } else {
        Err(mismatch())
    }
}

/// Returns true if `profile` records the column that a row of `access` shows, masked in the same
/// way. A row that names no column is not checked.
fn is_recorded_access(row: &LakeRow, profile: &writ_audit::StatementProfile) -> bool {
    let column_name = row.text("column_name");
    if column_name.is_empty() {
        return true;
    }

    let relations = if row.text("operation") == "read" { &profile.reads } else { &profile.writes };
    let same_relations = relations.iter().filter(|access| {
        access.schema == row.text("schema_name") && access.relation == row.text("relation_name")
    });
    let is_masked = row.text("masked") == "t";
    same_relations
        .flat_map(|access| &access.columns)
        .any(|column| column.name == column_name && column.masked == is_masked)
}

/// Whether reloading a statement's page can show more about its proof.
enum ProofDisplay {
    Final,
    RetryLater,
}

/// Loads, verifies and renders the inclusion proof of the statement in `row`, which used `columns`.
/// The proof shows that its audit record is covered by a checkpoint, a signed hash of the log.
async fn render_proof_section(
    user: &SignedInUser,
    lake: &mut LakeSession,
    row: &LakeRow,
    columns: &[LakeRow],
) -> (Html, ProofDisplay) {
    let reads_all_records = lake.readable_record_scope().is_none();
    if !reads_all_records {
        let text = "Only auditors and administrators can read the checkpoints that prove a record.";
        return (html! { p.muted { (text) } }, ProofDisplay::Final);
    }

    let index = row.number("lake_index");
    let loading = load_record_proof(&user.console, lake, index);
    let Ok(loaded) = tokio::time::timeout(PROOF_WAIT, loading).await else {
        let text = "Building the proof. \
                    The first proof after a restart reads the hashes of all earlier records.";
        return (html! { p.notice.neutral { (text) } }, ProofDisplay::RetryLater);
    };
    let proof = match loaded {
        Ok(Some(proof)) => proof,
        Ok(None) => {
            let text =
                "No checkpoint covers this record yet. The lake signs one every few seconds.";
            return (html! { p.notice.neutral { (text) } }, ProofDisplay::RetryLater);
        }
        Err(error) => return (error.render_notice(), ProofDisplay::Final),
    };

    // The proof must be valid, and its record must be the one that the page shows.
    let verification = proof.verify().and_then(|()| check_proof_matches_row(&proof, row, columns));
    let markup = html! {
        @if let Err(error) = &verification {
            p.notice.bad role="alert" {
                strong { "Verification failed. " }
                (Message(&error.0)) " Run " code { "writ audit verify" } "."
            }
        } @else {
            p.notice.good {
                strong { "Verified. " } "This record is in a checkpoint that the lake signed."
            }
        }
        (render_proof_details(&proof))
        p { a.button href={ "/audit/statements/" (index) "/proof" } { "Download proof" } }
    };
    (markup, ProofDisplay::Final)
}

/// Renders the checkpoint, the signing key and the Merkle path of `proof`.
fn render_proof_details(proof: &RecordProof) -> Html {
    let checkpoint = &proof.checkpoint.content;
    let checkpoint_summary = format!(
        "Number {}, over {}",
        format_thousands(checkpoint.number),
        pluralize(checkpoint.tree_size, "record")
    );
    let public_key = html! {
        code { (proof.key) } " " span.muted { "(key " (proof.checkpoint.key) ")" }
    };

    html! {
        dl.facts {
            (text_detail_entry("Checkpoint", &checkpoint_summary))
            (detail_entry("Signed", &time::render_time(checkpoint.at.0)))
            (detail_entry("Merkle root", &html! { code { (checkpoint.root) } }))
            (detail_entry("Public key", &public_key))
        }
        details {
            summary { "Path from the record to the root" }
            ol.hashes {
                @for hash in &proof.path { li { code { (hash) } } }
            }
        }
        p.hint { "The key comes from the lake. Compare it with your own copy." }
    }
}

pub(crate) async fn download_proof(
    Extension(user): CurrentUser,
    Path(index): Path<u64>,
) -> PageResult<Response> {
    let mut lake = user.lake_session().await?;
    require_full_audit_access(&lake)?;
    let proof = load_record_proof(&user.console, &mut lake, index).await?;
    let proof =
        proof.ok_or_else(|| PageError::not_found("No checkpoint covers this record yet."))?;

    let document = json!({
        "index": index,
        "record": hex::encode(&proof.record),
        "leaf": proof.leaf_hash().to_string(),
        "path": proof.path.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "tree_size": proof.checkpoint.content.tree_size,
        "root": proof.checkpoint.content.root.to_string(),
        "signed_checkpoint": hex::encode(proof.checkpoint.to_bytes()),
        "public_key": proof.key.to_string(),
    });

    let disposition = format!("attachment; filename=\"writ-proof-{index}.json\"");
    Ok(([(header::CONTENT_DISPOSITION, disposition)], Json(document)).into_response())
}
