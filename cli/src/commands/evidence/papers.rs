//! Prints samples as audit working papers.

use serde_json::json;
use writ_evidence::sample::{ApprovalCheck, Sample, WorkingPaper};

use crate::output::{OutputFormat, print_json, say};

fn yes_or_no(is: bool) -> &'static str {
    if is { "yes" } else { "NO" }
}

/// Prints a sample. The JSON form includes the hashes of each proof.
pub(super) fn print_sample(format: OutputFormat, sample: &Sample) {
    if format == OutputFormat::Json {
        return print_json(&json!(sample));
    }
    let Sample { seed, population, papers } = sample;
    say!("{} of {population} statements, selected with seed `{seed}`", papers.len());
    papers.iter().for_each(print_working_paper);
}

/// Prints one sampled statement with its decision, approval, outcome and inclusion proof.
fn print_working_paper(paper: &WorkingPaper) {
    let row = &paper.statement;
    let actor = row.actor_user.as_deref().unwrap_or("nobody");
    let for_whom = match &*row.on_behalf_of {
        "" => String::new(),
        principals => format!(" for {principals}"),
    };

    say!("\n{}  (record {})", row.statement_id, row.lake_index);
    say!("  submitted {} by {actor}{for_whom}", row.time.short());
    say!("  statement {} on {} ({})", row.statement_kinds, row.database, row.environment);
    if let Some(text) = &row.statement_text {
        say!("  text      {text}");
    }
    say!("  decision  {}, {} by {}", row.decision, row.effect, row.rules);

    match &paper.approved {
        None => say!("  approval  none was used"),
        Some(ApprovalCheck { approval, is_prior, is_independent, same_digest }) => {
            let approver = approval.approved_by.as_deref().unwrap_or("nobody");
            say!("  approval  {} by {approver}", approval.approval_id);

            // `same_digest` is `None` if the pack records no use of the approval.
            say!(
                "            before it ran: {}; independent approver: {}; ran as approved: {}",
                yes_or_no(*is_prior),
                yes_or_no(*is_independent),
                same_digest.map_or("unknown", yes_or_no)
            );
        }
    }

    // Only a statement that failed has a SQLSTATE.
    let outcome = match (&row.sqlstate, row.ended_at) {
        (_, None) => "unknown".to_owned(),
        (Some(sqlstate), Some(ended_at)) => format!("error {sqlstate}, {}", ended_at.short()),
        (None, Some(ended_at)) => {
            let row_count = row.rows.unwrap_or(0);
            format!("{row_count} rows, {}", ended_at.short())
        }
    };
    say!("  outcome   {outcome}");

    let validity = if paper.is_proven { "valid" } else { "INVALID" };
    say!("  proof     leaf {}, {} hashes: {validity}", paper.leaf, paper.proof.len());
}
