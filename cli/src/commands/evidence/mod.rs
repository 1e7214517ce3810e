//! `writ evidence`: exports, verifies and samples evidence packs.

mod directory;
mod lake;
mod papers;

use std::path::Path;

use serde_json::json;
use writ_evidence::options::{DORMANT_DAYS_DEFAULT, LEAVER_HOURS_DEFAULT, REVIEW_DAYS_DEFAULT};
use writ_evidence::sample::{Population, draw_sample};
use writ_evidence::verify::{self, TrustRoots, VerificationReport};
use writ_evidence::{
    Anchor, Evidence, ExportOptions, Framework, Moment, Thresholds, leavers, responses,
};

use self::directory::{PackDirectory, StagingDirectory};
use super::verify::read_public_key;
use super::verify::witnesses::{describe_cosigners, read_policy};
use crate::args;
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::output::{OutputFormat, now_micros, print_result, say};
use crate::settings::ClientSettings;

/// This program's name and version, as recorded in packs.
const VERSION: &str = concat!("writ ", env!("CARGO_PKG_VERSION"));

/// Runs a `writ evidence` subcommand.
pub(crate) async fn run(
    settings: &ClientSettings,
    command: args::Evidence,
) -> Result<CommandOutcome> {
    match command {
        args::Evidence::Export(export) => self::export(settings, &export).await,
        args::Evidence::Verify { dir, trusted } => verify(settings, &dir, &trusted),
        args::Evidence::Anchor { lake } => {
            let reader = lake::EvidenceReader::connect(settings, &lake, "anchor").await?;
            let anchor = reader.latest_checkpoint_anchor().await?.to_string();
            print_result(settings.format, &anchor, &json!(anchor));
            Ok(CommandOutcome::Done)
        }
        args::Evidence::Sample { dir, seed, size, from, trusted } => {
            let population = match from {
                args::SampledFrom::Statements => Population::Statements,
                args::SampledFrom::Approved => Population::Approved,
                args::SampledFrom::Changes => Population::Changes,
            };

            // A sample is drawn only from a pack that passes verification.
            let report = verify_pack(&dir, &trusted)?;
            let evidence = match report.evidence {
                Some(evidence) if report.findings.is_empty() => evidence,
                _ => {
                    for finding in &report.findings {
                        say!("{finding}");
                    }
                    return Err(Failure::other("cannot sample a pack that failed verification"));
                }
            };

            let pack = PackDirectory::new(&dir);
            let sample = draw_sample(&pack, &evidence, population, &seed, size)
                .map_err(|error| Failure::other(error.to_string()))?;
            papers::print_sample(settings.format, &sample);
            Ok(CommandOutcome::Done)
        }
    }
}

fn parse_time(text: &str) -> Result<Moment> {
    text.parse()
        .map_err(|error: writ_evidence::moment::MomentError| Failure::usage(error.to_string()))
}

/// Parses the lines of `--anchor`.
pub(super) fn parse_anchors(lines: &[String]) -> Result<Vec<Anchor>> {
    let read = |line: &String| {
        line.parse().map_err(|e: writ_evidence::anchor::AnchorError| Failure::usage(e.to_string()))
    };
    lines.iter().map(read).collect()
}

fn parse_file<T, E: ToString>(
    path: Option<&Path>,
    parse: fn(&[u8]) -> std::result::Result<T, E>,
) -> Result<Option<T>> {
    let read = |path: &Path| {
        let bytes = std::fs::read(path).map_err(|error| file_error(path, error))?;
        parse(&bytes).map_err(|error| Failure::usage(error.to_string()))
    };
    path.map(read).transpose()
}

/// Validates the arguments and converts them to export options.
fn export_options_from_args(export: &args::Export, now: Moment) -> Result<ExportOptions> {
    // The period must not be empty, and it must have ended.
    let from = parse_time(&export.from)?;
    let to = parse_time(&export.to)?;
    if from >= to {
        return Err(Failure::usage(
            "--to must be later than --from; --to is the day after the period's last day",
        ));
    }
    if to > now {
        return Err(Failure::usage(format!(
            "the period has not ended: it ends {}, and the time is {} (UTC)",
            to.short(),
            now.short()
        )));
    }

    let framework = match export.framework {
        args::Framework::Soc2 => Framework::Soc2,
        args::Framework::Nist80053 => Framework::Nist80053,
        args::Framework::Fedramp => Framework::Fedramp,
    };
    let args::EvidenceLimits {
        dormant_days,
        leaver_hours,
        review_days,
        alert_days,
        refused_burst,
        bulk_rows,
    } = export.limits;

    // Three of the thresholds have defaults, but a FedRAMP export may not rely on them.
    let uses_default = dormant_days.is_none() || leaver_hours.is_none() || review_days.is_none();
    if matches!(framework, Framework::Fedramp) && uses_default {
        return Err(Failure::usage(
            "FedRAMP requires your own thresholds: set --dormant-days, --leaver-hours and --review-days",
        ));
    }
    let thresholds = Thresholds {
        dormant_days: dormant_days.unwrap_or(DORMANT_DAYS_DEFAULT),
        leaver_hours: leaver_hours.unwrap_or(LEAVER_HOURS_DEFAULT),
        review_days: review_days.unwrap_or(REVIEW_DAYS_DEFAULT),
        alert_days,
        failed_login_burst: refused_burst,
        bulk_rows,
    };

    // The preparer can supply a list of people who have left, and responses to exceptions.
    let leavers = parse_file(export.leavers.as_deref(), leavers::parse)?;
    let responses = parse_file(export.responses.as_deref(), responses::parse)?;

    let options = ExportOptions {
        framework,
        settings: thresholds.for_period(from, to),
        with_text: export.with_text,
        leavers,
        responses: responses.unwrap_or_default(),
        published_at: export.published_at.as_ref().map(ToString::to_string),
        organization: export.organization.clone(),
        system: export.system.clone(),
        preparer: export.preparer.clone(),
        exported_at: now,
        writ_version: VERSION.to_owned(),
    };
    if let Some(problem) = options.first_invalid_option() {
        return Err(Failure::usage(format!("invalid export options: {problem}")));
    }
    Ok(options)
}

/// Exports an evidence pack: a directory with a period's audit records and compliance reports,
/// which an auditor can verify offline. The directory appears only if the export completes.
///
/// Returns `No` if the exported records have integrity errors.
async fn export(settings: &ClientSettings, export: &args::Export) -> Result<CommandOutcome> {
    let now = Moment::from_micros(now_micros());
    let mut options = export_options_from_args(export, now)?;

    // An anchor identifies an earlier state of the log that the auditor has kept. The pack must let
    // the auditor recompute the log's hash at the size of each one.
    let anchors = parse_anchors(&export.anchor)?;
    let anchor_sizes = anchors.iter().map(|anchor| anchor.records).collect();

    // The pack is written to a temporary directory, and moved into place at the end.
    let staging = StagingDirectory::for_destination(&export.out)?;

    let period = &options.settings;
    let purpose = format!("export for {} to {}", period.period_start, period.period_end);
    let lake = lake::EvidenceReader::connect(settings, &export.lake, &purpose).await?;
    let (checkpoints, removed) = lake.enclosing_checkpoints(period).await?;

    // The report names the person who prepared it. The default is the user who is connected to the
    // lake (the audit log's server).
    if options.preparer.is_none() {
        options.preparer = lake.current_user().await?;
        if options.first_invalid_option().is_some() {
            // The user name is too long for the report.
            options.preparer = None;
        }
    }

    let evidence =
        lake.write_pack(&options, &checkpoints, &removed, anchor_sizes, &staging).await?;

    // The preparer can attach responses to the exceptions that the tests find. A response that
    // matches none is a mistake, so it fails the export.
    for (response, _test, items) in evidence.answered_items() {
        if items.is_empty() {
            return Err(Failure::usage(format!(
                "the response to `{}` of test `{}` answers no exception or gap in this period; correct or remove it",
                response.item, response.test
            )));
        }
    }

    staging.move_into_place()?;
    print_export_summary(settings.format, &export.out, &evidence);

    let is_intact = evidence.integrity_errors.is_empty();
    Ok(if is_intact { CommandOutcome::Done } else { CommandOutcome::No })
}

fn print_export_summary(format: OutputFormat, out: &Path, evidence: &Evidence) {
    let incomplete = evidence.completeness_gaps();
    let exceptions = evidence.exception_count();
    let mismatches: Vec<String> =
        evidence.integrity_errors.iter().map(ToString::to_string).collect();
    let records = evidence.checkpoints.end_index() - evidence.checkpoints.start_index();
    let conclusion = evidence.conclusion();
    let mut lines = vec![format!("Exported {records} audit records to {}.", out.display())];
    lines.extend(mismatches.iter().map(|it| format!("DO NOT RELY ON THIS PACK: {it}")));
    lines.push(format!("Conclusion: {conclusion}"));
    if !incomplete.is_empty() {
        lines.push(format!("Completeness: {}.", incomplete.join("; ")));
    }
    lines.push(format!("Report: {} (also .html and .xlsx)", out.join("report.pdf").display()));
    let text = lines.join("\n");
    let json = json!({"out": out, "records": records, "conclusion": conclusion, "exceptions": exceptions, "incomplete": incomplete, "mismatches": mismatches});
    print_result(format, &text, &json);
}

/// Verifies a pack against the given key and anchors.
fn verify_pack(dir: &Path, trusted: &args::Trusted) -> Result<VerificationReport> {
    let keys = trusted.key.as_deref().map(read_public_key).transpose()?;
    let policy = trusted.witness_policy.as_deref().map(read_policy).transpose()?;
    let anchors = parse_anchors(&trusted.anchor)?;
    let trusted = TrustRoots {
        keys: keys.as_ref(),
        anchors: &anchors,
        witnesses: policy.as_ref(),
        version: VERSION,
    };
    verify::verify(&PackDirectory::new(dir), &trusted).map_err(|error| {
        Failure::other(format!("cannot read evidence pack {}: {error}", dir.display()))
    })
}

/// Verifies the pack in `dir` against the trusted keys and anchors, and prints the result.
fn verify(
    settings: &ClientSettings,
    dir: &Path,
    trusted: &args::Trusted,
) -> Result<CommandOutcome> {
    let report = verify_pack(dir, trusted)?;
    let findings: Vec<String> = report.findings.iter().map(ToString::to_string).collect();
    let is_intact = findings.is_empty();

    let has_key = trusted.key.is_some();
    let text = match &report.evidence {
        Some(evidence) if is_intact => describe_verification(evidence, &report, has_key),
        _ => format!("{}\nVerification FAILED.", findings.join("\n")),
    };

    // Even an intact pack does not prove the content of its redacted records.
    let not_proven = match &report.evidence {
        Some(evidence) => evidence.describe_redactions(),
        None => Vec::new(),
    };
    let cosigners = match &report.cosigned {
        Some(tree) => tree.witnesses.iter().map(|(name, _time)| name).collect(),
        None => Vec::new(),
    };
    let value = json!({
        "intact": is_intact,
        "findings": findings,
        "not_proven": not_proven,
        "cosigned_by": cosigners,
        "key_retired": report.is_key_retired,
    });

    print_result(settings.format, &text, &value);
    Ok(if is_intact { CommandOutcome::Done } else { CommandOutcome::No })
}

/// Describes what the successful verification of an evidence pack (an export of the audit log)
/// proved, and what it did not. `has_key` is true if the user provided the public key of the lake,
/// the server that signs the log.
fn describe_verification(
    evidence: &Evidence,
    report: &VerificationReport,
    has_key: bool,
) -> String {
    let last = &evidence.checkpoints.last;
    let mut lines = vec![format!(
        "Verified {} records against checkpoint {} of {} (key {}). The populations, the test results and every document match the records.",
        last.content.tree_size, last.content.number, last.content.lake, last.key
    )];

    let redacted = evidence.describe_redactions().join("; ");
    if !redacted.is_empty() {
        lines.push(format!(
            "NOT verified: the type and content of these redacted records rely on the preparer: {redacted}."
        ));
    }

    // Missing SQL text needs an explanation only if the export asked for the text.
    let stripped_count = evidence.counts.stripped;
    if stripped_count > 0 && evidence.options.with_text {
        lines.push(format!(
            "NOT verified: {stripped_count} records lack their SQL text and values. Compare this number with the lake's table `erasures`."
        ));
    }

    // Witnesses are independent servers that cosign the log. `report.cosigned` is set only if their
    // signatures were checked, which needs a policy file that lists the trusted ones.
    let cosignature_status = if let Some(tree) = &report.cosigned {
        format!("Cosigned by {}.", describe_cosigners(tree))
    } else if evidence.checkpoints.cosigned.is_some() {
        "The pack's cosignatures were NOT checked. Use --witness-policy FILE.".to_owned()
    } else {
        "The pack has no cosignatures, so only an anchor can reveal a history that was rewritten with the lake's key.".to_owned()
    };
    lines.push(cosignature_status);

    // Signatures prove little unless the key comes from the user, directly or in that policy file.
    let key_status = if has_key || report.cosigned.is_some() {
        "The signatures match the key that you provided."
    } else if evidence.checkpoints.key.is_some() {
        "The key came from the pack. Use --key FILE to check against a key that you trust."
    } else {
        "The pack contains no key, so signatures were NOT checked. Use --key FILE."
    };
    lines.push(key_status.to_owned());
    if report.is_key_retired {
        lines.push("That key has since been retired. If it was stolen, trust this pack only with an anchor or with witnesses.".to_owned());
    }

    lines.join("\n")
}
