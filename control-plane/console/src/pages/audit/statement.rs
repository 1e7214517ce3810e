//! One statement of the audit log, with its decision, its approval and its inclusion proof.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Path;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use maud::{Markup, html};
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
pub(in crate::pages) fn render_result(row: &LakeRow) -> Markup {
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
fn render_sql(row: &LakeRow, approval: Option<&LakeRow>) -> Markup {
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

pub(crate) async fn show_statement(
    Extension(user): CurrentUser,
    Path(index): Path<u64>,
) -> PageResult {
    let mut lake = user.lake_session().await?;
    let row =
        lake.query_row(format!("SELECT * FROM statements WHERE lake_index = {index}")).await?;
    let row = row.ok_or_else(|| {
        PageError::not_found("This statement does not exist, or you may not read its record.")
    })?;

    let query = format!(
        "SELECT schema_name, relation_name, column_name, operation, tag, masked FROM access \
         WHERE source = {} AND seq = {} AND time = {} ORDER BY tag IS NULL, 1, 2, 3, 4 LIMIT {}",
        sql_literal(row.text("source")),
        row.number("seq"),
        sql_timestamp(row.time("time").unwrap_or(0)),
        COLUMNS_MAX + 1,
    );
    let columns = lake.query_rows(query).await?;

    let approval_id = row.text("approval_id");
    let approval = if approval_id.is_empty() {
        None
    } else {
        let query = format!(
            "SELECT status, confirmed_by, approved_by, denied_by, statement_id, statement_text FROM approvals WHERE approval_id = {}",
            sql_literal(approval_id)
        );
        lake.query_row(query).await?
    };

    let (proof, is_final) = render_proof_section(&user, &mut lake, &row, &columns).await;
    let content = html! {
        header.heading {
            p.muted { a href="/audit" { "Audit log" } " / Record " (format_thousands(index)) }
            h1 { "Statement by " (text::render_actor(row.text("actor_user"), row.text("on_behalf_of"))) }
        }
        .columns {
            section.card {
                h2 { "Statement" }
                (render_sql(&row, approval.as_ref()))
                (render_statement_details(&row, approval.as_ref()))
            }
            .stack {
                section.card { h2 { "Inclusion proof" } (live_region("proof", &proof)) }
                @if !columns.is_empty() { section.card { h2 { "Data used" } (column_table(&columns)) } }
            }
        }
    };
    let refresh_seconds = if is_final { None } else { Some(2) };
    Ok(Page::new("Statement", content).with_refresh(refresh_seconds))
}

fn render_statement_details(row: &LakeRow, approval: Option<&LakeRow>) -> Markup {
    html! {
        dl.facts {
            (detail_entry("Decision", &html! { (crate::pages::audit::decision_badge(row)) " " (Untrusted(row.text("reason"))) }))
            (detail_entry("Rules", &html! { @for rule in row.text("rules").split(',').filter(|it| !it.is_empty()) { code.chip { (Untrusted(rule)) } " " } }))
            (detail_entry("Approval", &html! {
                @if row.text("approval_id").is_empty() { "None" } @else {
                    @if let Some(approval) = approval { (view::status_badge(approval.text("status"))) (render_voters(approval)) }
                    a href={ "/approvals/" (row.text("approval_id")) } { (Untrusted(row.text("approval_id"))) }
                }
            }))
            (detail_entry("Outcome", &html! { @if row.text("effect") == "forwarded" { (render_result(row)) } @else if row.text("effect") == "dry_run" { "A dry run on a separate connection. It was rolled back." } @else { "Not sent to the database." } }))
            @if !matches!(row.text("bind_values"), "" | "[]") { (detail_entry("Parameter values", &html! { code { (Excerpt(row.text("bind_values"), 2_000)) } })) }
            @if !row.text("delegation_id").is_empty() {
                (detail_entry("Purpose", &html! { a href=(view::query_url("/agents", &[("delegation", row.text("delegation_id"))])) { (Untrusted(row.text("purpose"))) } }))
            }
            (detail_entry("Time", &time::render_optional_time(row.time("time"))))
            (text_detail_entry("Database", &format!("{} in {}", row.text("database"), row.text("environment"))))
            (text_detail_entry("Database role", row.text("database_role")))
            (text_detail_entry("Application", row.text("application_name")))
            (text_detail_entry("Client address", row.text("client_address")))
            (detail_entry("Session", &html! { a href={ "/audit/sessions/" (row.text("session_id")) } { (Untrusted(row.text("session_id"))) } }))
            (text_detail_entry("Recorded by", &format!("{}, under configuration epoch {}", row.text("source"), row.text("epoch"))))
        }
    }
}

fn column_table(columns: &[LakeRow]) -> Markup {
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

/// Checks that the proven record says what the page shows. The page reads the lake's derived tables,
/// which no checkpoint covers.
fn check_proof_matches_row(
    proof: &RecordProof,
    row: &LakeRow,
    columns: &[LakeRow],
) -> Result<(), LakeError> {
    let differs = || LakeError("the lake's tables differ from the signed record".to_owned());
    let Ok(Record { at, body: RecordBody::Intent(intent), .. }) = Record::decode(&proof.record)
    else {
        return Err(differs());
    };

    let session = &intent.session;
    let profile = &intent.profile;
    let on_behalf_of: Vec<String> = session.on_behalf_of.iter().map(ToString::to_string).collect();
    let (delegation_id, purpose) = match &session.delegation {
        Some(delegation) => (delegation.id.to_string(), delegation.purpose.clone()),
        None => (String::new(), String::new()),
    };
    let approval_id = intent.approval.as_ref().map(ToString::to_string).unwrap_or_default();
    let fields = [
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

    let has_text = match &profile.text {
        TextValue::Clear(text) => row.text("statement_text") == text,
        // The lake shows a placeholder such as `(redacted)`.
        _ => row.text("statement_text").starts_with('('),
    };

    let has_fields = fields.iter().all(|(column, value)| row.text(column) == value);
    if !has_fields || row.time("time") != Some(at.0) || !has_text {
        return Err(differs());
    }

    for shown in columns {
        let column_name = shown.text("column_name");
        if column_name.is_empty() {
            continue;
        }

        let relations =
            if shown.text("operation") == "read" { &profile.reads } else { &profile.writes };
        let same_relations = relations.iter().filter(|access| {
            access.schema == shown.text("schema_name")
                && access.relation == shown.text("relation_name")
        });
        let is_masked = shown.text("masked") == "t";
        let is_recorded = same_relations
            .flat_map(|access| &access.columns)
            .any(|column| column.name == column_name && column.masked == is_masked);
        if !is_recorded {
            return Err(differs());
        }
    }
    Ok(())
}

/// Returns the proof's markup, and false if a later attempt may show more.
async fn render_proof_section(
    user: &SignedInUser,
    lake: &mut LakeSession,
    row: &LakeRow,
    columns: &[LakeRow],
) -> (Markup, bool) {
    let index = row.number("lake_index");
    if lake.readable_record_scope().is_some() {
        return (
            html! { p.muted { "Only auditors and administrators can read the checkpoints that prove a record." } },
            true,
        );
    }

    let loading = load_record_proof(&user.console, lake, index);
    let Ok(loaded) = tokio::time::timeout(PROOF_WAIT, loading).await else {
        let notice = html! { p.notice.neutral { "Building the proof. The first proof after a restart reads the hashes of all earlier records." } };
        return (notice, false);
    };
    let proof = match loaded {
        Ok(Some(proof)) => proof,
        Ok(None) => {
            let notice = html! { p.notice.neutral { "No checkpoint covers this record yet. The lake signs one every few seconds." } };
            return (notice, false);
        }
        Err(error) => return (error.render_notice(), true),
    };

    let checkpoint = &proof.checkpoint.content;
    let markup = html! {
        @match proof.verify().and_then(|()| check_proof_matches_row(&proof, row, columns)) {
            Ok(()) => p.notice.good { strong { "Verified. " } "This record is in a checkpoint that the lake signed." },
            Err(error) => p.notice.bad role="alert" { strong { "Verification failed. " } (Message(&error.0)) " Run " code { "writ audit verify" } "." },
        }
        dl.facts {
            (text_detail_entry("Checkpoint", &format!("Number {}, over {}", format_thousands(checkpoint.number), pluralize(checkpoint.tree_size, "record"))))
            (detail_entry("Signed", &time::render_time(checkpoint.at.0)))
            (detail_entry("Merkle root", &html! { code { (checkpoint.root) } }))
            (detail_entry("Public key", &html! { code { (proof.key) } " " span.muted { "(key " (proof.checkpoint.key) ")" } }))
        }
        details {
            summary { "Path from the record to the root" }
            ol.hashes { @for hash in &proof.path { li { code { (hash) } } } }
        }
        p.hint { "The key comes from the lake. Compare it with your own copy." }
        p { a.button href={ "/audit/statements/" (index) "/proof" } { "Download proof" } }
    };
    (markup, true)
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
