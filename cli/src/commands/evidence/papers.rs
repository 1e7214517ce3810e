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

fn print_working_paper(paper: &WorkingPaper) {
    let row = &paper.statement;
    let who = row.actor_user.as_deref().unwrap_or("nobody");
    let for_whom = match &*row.on_behalf_of {
        "" => String::new(),
        others => format!(" for {others}"),
    };

    say!("\n{}  (record {})", row.statement_id, row.lake_index);
    say!("  submitted {} by {who}{for_whom}", row.time.short());
    say!("  statement {} on {} ({})", row.statement_kinds, row.database, row.environment);
    if let Some(text) = &row.statement_text {
        say!("  text      {text}");
    }
    say!("  decision  {}, {} by {}", row.decision, row.effect, row.rules);

    match &paper.approved {
        None => say!("  approval  none was used"),
        Some(ApprovalCheck { approval, is_prior, is_independent, same_digest }) => {
            let by = approval.approved_by.as_deref().unwrap_or("nobody");
            let same = same_digest.map_or("unknown", yes_or_no);
            say!("  approval  {} by {by}", approval.approval_id);
            say!(
                "            before it ran: {}; independent approver: {}; ran as approved: {same}",
                yes_or_no(*is_prior),
                yes_or_no(*is_independent)
            );
        }
    }

    let ended = match (&row.sqlstate, row.ended_at) {
        (_, None) => "unknown".to_owned(),
        (Some(state), Some(at)) => format!("error {state}, {}", at.short()),
        (None, Some(at)) => format!("{} rows, {}", row.rows.unwrap_or(0), at.short()),
    };
    say!("  outcome   {ended}");

    let holds = if paper.is_proven { "valid" } else { "INVALID" };
    say!("  proof     leaf {}, {} hashes: {holds}", paper.leaf, paper.proof.len());
}
