//! `writ evidence`: packs for auditors, checked and sampled without a server.

mod directory;
mod lake;
mod papers;

use std::path::Path;

use serde_json::json;
use writ_audit::PublicKey;
use writ_evidence::sample::{Population, sample};
use writ_evidence::verify::{self, Trusted, Verdict};
use writ_evidence::{Anchor, Evidence, Framework, Limits, Moment, Setup, leavers};

use self::directory::{Beside, Directory};
use crate::args;
use crate::failure::{CommandOutcome, Failure, Result, file};
use crate::output::{OutputFormat, now_micros, say, sentence};
use crate::settings::ClientSettings;

/// This program, as packs name it.
const VERSION: &str = concat!("writ ", env!("CARGO_PKG_VERSION"));
/// Common practice where the organisation says nothing. FedRAMP has each provider set its own.
const DORMANT_DAYS: u32 = 90;
const LEAVER_HOURS: u32 = 24;
const REVIEW_DAYS: u32 = 92;

/// Runs one of them.
pub(crate) async fn run(settings: &ClientSettings, command: args::Evidence) -> Result<CommandOutcome> {
    match command {
        args::Evidence::Export(export) => self::export(settings, &export).await,
        args::Evidence::Verify { dir, trusted } => verify(settings, &dir, &trusted),
        args::Evidence::Anchor { lake } => {
            let anchor = lake::Lake::connect(settings, &lake, "anchor").await?.anchor().await?;
            sentence(settings.format, &anchor.to_string(), &json!(anchor.to_string()));
            Ok(CommandOutcome::Done)
        }
        args::Evidence::Sample { dir, seed, size, from, trusted } => {
            let from = match from {
                args::SampledFrom::Statements => Population::Statements,
                args::SampledFrom::Approved => Population::Approved,
                args::SampledFrom::Changes => Population::Changes,
            };
            let verdict = checked(&dir, &trusted)?;
            let Some(evidence) = verdict.evidence.filter(|_| verdict.findings.is_empty()) else {
                verdict.findings.iter().for_each(|finding| say!("{finding}"));
                return Err(Failure::no("nothing is drawn from a pack that is not as it was made"));
            };
            let drawn = sample(&Directory::new(&dir), &evidence, from, &seed, size);
            papers::show(settings.format, &drawn.map_err(Failure::no)?);
            Ok(CommandOutcome::Done)
        }
    }
}

fn moment(text: &str) -> Result<Moment> {
    text.parse()
        .map_err(|error: writ_evidence::moment::MomentError| Failure::usage(error.to_string()))
}

fn anchors(lines: &[String]) -> Result<Vec<Anchor>> {
    let read = |line: &String| {
        line.parse().map_err(|e: writ_evidence::anchor::AnchorError| Failure::usage(e.to_string()))
    };
    lines.iter().map(read).collect()
}

/// What was asked for, as a pack has it.
fn setup(export: &args::Export, now: Moment) -> Result<Setup> {
    let (from, to) = (moment(&export.from)?, moment(&export.to)?);
    if from >= to {
        return Err(Failure::usage(
            "the period ends before it begins; --to is the day after its last",
        ));
    }
    if to > now {
        let (to, now) = (to.short(), now.short());
        return Err(Failure::usage(format!(
            "the period is not over: it ends {to}, and now it is {now} (UTC)"
        )));
    }
    let args::EvidenceLimits { dormant_days, leaver_hours, review_days, refused_burst, bulk_rows } =
        export.limits;
    let (framework, usual) = match export.framework {
        args::Framework::Soc2 => (Framework::Soc2, true),
        args::Framework::Nist80053 => (Framework::Nist80053, true),
        args::Framework::Fedramp => (Framework::Fedramp, false),
    };
    if !usual && [dormant_days, leaver_hours, review_days].contains(&None) {
        return Err(Failure::usage(
            "FedRAMP has you set your own limits: give --dormant-days, --leaver-hours and --review-days",
        ));
    }
    let limits = Limits {
        dormant_days: dormant_days.unwrap_or(DORMANT_DAYS),
        leaver_hours: leaver_hours.unwrap_or(LEAVER_HOURS),
        review_days: review_days.unwrap_or(REVIEW_DAYS),
        refused_burst,
        bulk_rows,
    };
    let read = |path: &std::path::PathBuf| {
        let bytes = std::fs::read(path).map_err(|error| file(path, error))?;
        leavers::parse(&bytes).map_err(|error| Failure::usage(error.to_string()))
    };
    let setup = Setup {
        framework,
        settings: limits.settings(from, to),
        with_text: export.with_text,
        leavers: export.leavers.as_ref().map(read).transpose()?,
        published_at: export.published_at.as_ref().map(ToString::to_string),
        made_at: now,
        made_by: VERSION.to_owned(),
    };
    setup
        .fault()
        .map_or(Ok(setup), |fault| Err(Failure::usage(format!("no pack is made: {fault}"))))
}

async fn export(settings: &ClientSettings, export: &args::Export) -> Result<CommandOutcome> {
    let setup = setup(export, Moment::at(now_micros()))?;
    let borders = anchors(&export.anchor)?.iter().map(|anchor| anchor.records).collect();
    let beside = Beside::of(&export.out)?;
    let period = &setup.settings;
    let purpose = format!("export for {} to {}", period.period_start, period.period_end);
    let lake = lake::Lake::connect(settings, &export.lake, &purpose).await?;
    let (seals, gone) = lake.seals(period).await?;
    let evidence = lake.pack(&setup, (&seals, &gone), borders, &beside).await?;
    beside.done()?;
    summary(settings.format, &export.out, &evidence);
    Ok(if evidence.doubts.is_empty() { CommandOutcome::Done } else { CommandOutcome::No })
}

fn summary(format: OutputFormat, out: &Path, evidence: &Evidence) {
    let incomplete = evidence.incomplete();
    let exceptions = evidence.exceptions();
    let doubts: Vec<String> = evidence.doubts.iter().map(ToString::to_string).collect();
    let complete = match (doubts.first(), incomplete.is_empty()) {
        (Some(doubt), _) => format!("DO NOT RELY ON IT: {doubt}"),
        (None, true) => "every record of the period is in it".to_owned(),
        (None, false) => format!("not complete: {}", incomplete.join("; ")),
    };
    let records = evidence.seals.end() - evidence.seals.begin();
    let text = format!(
        "{}: {records} records, {exceptions} exceptions; {complete}",
        out.join("report.html").display()
    );
    let json = json!({"out": out, "records": records, "exceptions": exceptions, "incomplete": incomplete, "doubts": doubts});
    sentence(format, &text, &json);
}

/// What comes of checking a pack with what somebody trusts.
fn checked(dir: &Path, trusted: &args::Trusted) -> Result<Verdict> {
    let key = |path: &std::path::PathBuf| {
        let text = std::fs::read_to_string(path).map_err(|error| file(path, error))?;
        text.parse::<PublicKey>().map_err(|error| file(path, error))
    };
    let keys: Vec<PublicKey> = trusted.key.iter().map(key).collect::<Result<_>>()?;
    let anchors = anchors(&trusted.anchor)?;
    let trusted = Trusted { keys: &keys, anchors: &anchors, version: VERSION };
    verify::verify(&Directory::new(dir), &trusted)
        .map_err(|error| Failure::no(format!("{} is no pack: {error}", dir.display())))
}

fn verify(settings: &ClientSettings, dir: &Path, trusted: &args::Trusted) -> Result<CommandOutcome> {
    let verdict = checked(dir, trusted)?;
    let findings: Vec<String> = verdict.findings.iter().map(ToString::to_string).collect();
    let sound = findings.is_empty();
    let text = match &verdict.evidence {
        Some(evidence) if sound => {
            let last = &evidence.seals.last;
            let whose = match (&trusted.key, &evidence.seals.key) {
                (Some(_), _) => "The key is yours.",
                (None, Some(_)) => {
                    "The key is the one in the pack; with --key FILE it is one that you trust."
                }
                (None, None) => {
                    "The key is not in the pack: the signature was NOT checked. Give it with --key FILE."
                }
            };
            let not_proven = match evidence.not_proven() {
                which if which.is_empty() => String::new(),
                which => format!(
                    "\nNOT proven, but the word of whoever exported it, is what these say, and that they are of this kind: {}. A part of them was left out.",
                    which.join("; ")
                ),
            };
            let erased = match evidence.counts.bare {
                count if count > 0 && evidence.setup.with_text => format!(
                    "\nRecords without their texts and values: {count}. That the lake erased them is NOT proven here: see its table `erasures`."
                ),
                _ => String::new(),
            };
            format!(
                "All {} records are in their places by checkpoint {} of {}, which names key {}; everything else follows from them.{not_proven}{erased}\n{whose}",
                last.content.tree_size, last.content.number, last.content.lake, last.key
            )
        }
        _ => format!("{}\nThis pack is NOT as it was made.", findings.join("\n")),
    };
    let not_proven = verdict.evidence.as_ref().map(Evidence::not_proven).unwrap_or_default();
    let json = json!({ "intact": sound, "findings": findings, "not_proven": not_proven });
    sentence(settings.format, &text, &json);
    Ok(if sound { CommandOutcome::Done } else { CommandOutcome::No })
}
