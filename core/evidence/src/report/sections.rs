//! The parts of the report below its first lines.

use std::collections::BTreeMap;

use sha2::{Digest, Sha256};

use super::dates::dates;
use super::letters::{count, grouped, short};
use super::{Block, Cell, Line, Piece, Row, Section, Table, Tone, piece, plain};
use crate::checks::Kind;
use crate::evidence::{Evidence, Outcome};
use crate::framework::{Control, Controls};

/// The script that checks a pack without `writ`.
const SCRIPT: &[u8] = include_bytes!("../../../../deploy/verify-evidence.py");
const COMMANDS: &str = "writ evidence verify DIR --key checkpoint.pub\npython3 verify-evidence.py DIR --key checkpoint.pub\nduckdb -init queries/load.sql";
/// So many items of a result stand in the report; all are in `results.json`.
const ITEMS_SHOWN_MAX: usize = 20;

fn soft(text: impl Into<String>) -> Block {
    Block::Paragraph(vec![piece(Tone::Soft, text)])
}

fn row(cells: Vec<Cell>) -> Row {
    Row { id: None, cells }
}

pub(super) fn sections(evidence: &Evidence, controls: &Controls) -> Vec<Section> {
    let results = [
        (Kind::Completeness, "Is anything missing?", "What is found here limits all that follows."),
        (
            Kind::Exception,
            "Exceptions",
            "Every row was tested, none was sampled. Each exception is to be explained.",
        ),
        (
            Kind::Review,
            "To be judged by a person",
            "Whether these are right is not for a program to say.",
        ),
    ];
    let results = results.map(|(kind, title, about)| results_of(evidence, kind, title, about));
    let others = [shown(evidence, controls), not_shown(evidence, controls), limits(evidence)];
    results.into_iter().chain(others).chain([checking(evidence)]).collect()
}

/// The first of a list with the dates that they have, and how many more there are.
fn items<'i>(
    all: impl ExactSizeIterator<Item = &'i String>,
    dates: &BTreeMap<String, String>,
) -> Vec<Line> {
    let more = all.len().saturating_sub(ITEMS_SHOWN_MAX);
    let mut line: Line = Vec::new();
    for item in all.take(ITEMS_SHOWN_MAX) {
        if !line.is_empty() {
            line.push(piece(Tone::Soft, " · "));
        }
        line.push(piece(Tone::Code, short(item)));
        line.extend(dates.get(item).map(|date| piece(Tone::Soft, format!(" ({date})"))));
    }
    if more > 0 {
        let more = format!(" and {} more in results.json", grouped(more as u64));
        line.push(piece(Tone::Soft, more));
    }
    if line.is_empty() { Vec::new() } else { vec![line] }
}

pub(super) fn badge(outcome: &Outcome) -> Piece {
    let (tone, text) = match (outcome.kind, outcome.found.items.len()) {
        (_, 0) if outcome.found.cases == 0 => (Tone::Soft, "no case".to_owned()),
        (Kind::Review, 0) => (Tone::Soft, "nothing to judge".to_owned()),
        (Kind::Review, found) => (Tone::Look, format!("{} to judge", grouped(found as u64))),
        (Kind::Exception, 0) => (Tone::Good, "no exception".to_owned()),
        (Kind::Exception, found) => (Tone::Bad, count(found, "exception", "exceptions")),
        (Kind::Completeness, 0) => (Tone::Good, "yes".to_owned()),
        (Kind::Completeness, found) => {
            (Tone::Bad, format!("no ({} listed)", grouped(found as u64)))
        }
    };
    piece(tone, text)
}

fn linked(text: &str, to: String) -> Piece {
    Piece { tone: Tone::Plain, text: text.to_owned(), link: Some(to) }
}

fn results_of(evidence: &Evidence, kind: Kind, title: &str, about: &str) -> Section {
    let result = |outcome: &Outcome| {
        let Outcome { id, question, population, found, .. } = outcome;
        let cells = vec![
            Cell {
                text: vec![piece(Tone::Plain, *question), piece(Tone::Soft, format!(" ({id})"))],
                notes: items(
                    found.items.iter(),
                    &dates(&evidence.tables, outcome, ITEMS_SHOWN_MAX),
                ),
            },
            Cell {
                text: plain(grouped(found.cases)),
                notes: vec![plain(format!("in {population}"))],
            },
            Cell {
                text: vec![badge(outcome)],
                notes: vec![vec![linked("SQL", format!("queries/{id}.sql"))]],
            },
        ];
        Row { id: Some(outcome.id), cells }
    };
    let rows = evidence.of_kind(kind).map(result).collect();
    let head = &["Question", "Looked at", "Result"];
    let table = Table { head, shares: &[64, 20, 16], rows };
    let mut blocks = vec![soft(about), Block::Table(table)];
    if kind == Kind::Review && !evidence.unknown_leavers.is_empty() {
        let mut people = plain("People on the list of leavers without an account in Writ: ");
        people
            .extend(items(evidence.unknown_leavers.iter(), &BTreeMap::new()).into_iter().flatten());
        blocks.push(Block::Paragraph(people));
    }
    Section { title: title.to_owned(), blocks }
}

/// What a control's tests say, or that they could not be run.
fn tests(evidence: &Evidence, control: &Control) -> Cell {
    let test = |id: &String| match evidence.result(id) {
        Some(outcome) => {
            vec![linked(id, format!("#{id}")), piece(Tone::Plain, ": "), badge(outcome)]
        }
        None => vec![piece(Tone::Plain, format!("{id}: ")), piece(Tone::Soft, "not shown")],
    };
    Cell { text: Vec::new(), notes: control.tests.iter().map(test).collect() }
}

fn shown(evidence: &Evidence, controls: &Controls) -> Section {
    let control = |control: &Control| {
        let Control { id, title, question, limit, objectives, others, .. } = control;
        let mut notes = Vec::new();
        if !limit.is_empty() {
            notes.push(plain(format!("Limit: {limit}")));
        }
        if !objectives.is_empty() {
            let all = objectives.len() as u64 + u64::from(*others);
            let these = objectives.join(", ");
            notes.push(plain(format!("Objectives: {} of {all} ({these})", objectives.len())));
        }
        let title = if title.is_empty() { Vec::new() } else { vec![plain(title)] };
        row(vec![
            Cell { text: vec![piece(Tone::Strong, id)], notes: title },
            Cell { text: plain(question), notes },
            tests(evidence, control),
        ])
    };
    let head = &["Control", "What it comes to here", "Tests"];
    let rows = controls.shown.iter().map(control).collect();
    let about = "These results are evidence for a control, not a verdict on it. They hold for databases behind Writ alone.";
    Section {
        title: format!("What this says about {}", controls.title),
        blocks: vec![soft(about), Block::Table(Table { head, shares: &[20, 48, 32], rows })],
    }
}

fn not_shown(evidence: &Evidence, controls: &Controls) -> Section {
    let line = |what: &str, why: &str, elsewhere: &str| {
        row([what, why, elsewhere].map(|text| plain(text).into()).into())
    };
    let tests = evidence.not_shown.iter().map(|t| line(t.question, t.why, t.elsewhere));
    let mut rows: Vec<Row> = tests.collect();
    let (told, untold): (Vec<_>, Vec<_>) =
        controls.not_shown.iter().partition(|control| !control.why.is_empty());
    rows.extend(told.iter().map(|control| line(&control.id, &control.why, &control.elsewhere)));
    if !untold.is_empty() {
        let ids: Vec<&str> = untold.iter().map(|control| control.id.as_str()).collect();
        let why = "access to databases says nothing about them";
        rows.push(line(&ids.join(", "), why, "other systems"));
    }
    let table = Table { head: &["What", "Why", "Evidence is in"], shares: &[34, 33, 33], rows };
    Section {
        title: "What is not shown, and where it is".to_owned(),
        blocks: vec![Block::Table(table)],
    }
}

fn limits(evidence: &Evidence) -> Section {
    let settings = &evidence.setup.settings;
    let limits = [
        (
            "An account is dormant without a session for more than",
            format!("{} days", settings.dormant_days),
        ),
        ("A leaver's account is shut within", format!("{} hours", settings.leaver_hours)),
        ("Each account is reviewed at least every", format!("{} days", settings.review_days)),
        ("Refused connections of one name within an hour", settings.refused_burst.to_string()),
        ("Rows at once", settings.bulk_rows.to_string()),
        ("Statements from before this should have ended", settings.outcome_before.short()),
    ];
    let limit = |(what, limit): (&str, String)| row(vec![plain(what).into(), plain(limit).into()]);
    let rows = limits.into_iter().map(limit).collect();
    let about = "These limits are the organisation's. Compare them with its policy.";
    Section {
        title: "What was counted as too long, too late and too much".to_owned(),
        blocks: vec![Block::Table(Table { head: &[], shares: &[70, 30], rows }), soft(about)],
    }
}

fn checking(evidence: &Evidence) -> Section {
    let (seals, counts) = (&evidence.seals, evidence.counts);
    let last = &seals.last.content;
    let texts = if evidence.setup.with_text {
        "Texts of statements and their values are in it."
    } else {
        "Texts of statements and their values are not in it."
    };
    let (say, code) =
        (|text: String| piece(Tone::Plain, text), |text: &str| piece(Tone::Code, text));
    let (whole, bare) = (grouped(counts.whole), grouped(counts.bare));
    let partial = match counts.partial {
        0 => String::new(),
        count => format!(
            "; {} lack another part: that they are there is proven, and not what they say",
            grouped(count)
        ),
    };
    let records = vec![
        say(format!("The records are held against checkpoint {} of the lake ", last.number)),
        code(&last.lake),
        say(format!(": {} records, root ", grouped(last.tree_size))),
        code(&last.root.to_string()),
        say(", signed with key ".to_owned()),
        code(&seals.last.key.0),
        say(format!(
            ". {whole} records are here byte for byte and {bare} without texts and values, and what they say is proven{partial}. {texts} Everything else is made of the records, and can be made again; it has no signature of its own."
        )),
    ];
    let script = vec![
        say("Take ".to_owned()),
        code("verify-evidence.py"),
        say(" from the project, not from whoever gave you this; its SHA-256 is ".to_owned()),
        code(&hex::encode(Sha256::digest(SCRIPT))),
        say(". Take the key from the organisation by another way than this pack, and compare it with the one you noted before.".to_owned()),
    ];
    let made = format!("Made {} by {}.", evidence.setup.made_at.short(), evidence.setup.made_by);
    Section {
        title: "Check it yourself".to_owned(),
        blocks: vec![
            Block::Paragraph(records),
            Block::Commands(COMMANDS),
            Block::Paragraph(script),
            soft(made),
        ],
    }
}
