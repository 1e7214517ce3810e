//! The first lines of the report: whoever reads no further knows what it is worth.

use super::letters::{count, grouped, names};
use super::{Line, Tone, piece, plain};
use crate::checks::Kind;
use crate::evidence::{Around, Evidence};

/// So many controls stand in the first lines.
const CONTROLS_SHOWN_MAX: usize = 9;
/// So many days stand in the first sentence.
const DAYS_SHOWN_MAX: usize = 5;

pub(super) fn facts(evidence: &Evidence) -> Vec<(&'static str, Line)> {
    let (tables, settings) = (&evidence.tables, &evidence.setup.settings);
    let (from, to) = (settings.period_start.short(), settings.period_end.short());
    let scope = format!(
        "databases {}; {}, {}, {}",
        names(tables.sessions.iter().map(|row| &row.database)),
        count(tables.accounts.len(), "account", "accounts"),
        count(tables.sessions.len(), "session of a client", "sessions of clients"),
        count(tables.statements.len(), "statement", "statements"),
    );
    let judged = evidence.of_kind(Kind::Review).filter(|r| !r.found.items.is_empty()).count();
    let judged = count(judged, "list", "lists");
    let mut facts = vec![
        ("Period", plain(format!("{from} to {to}, the end excluded (UTC)"))),
        ("Scope", plain(scope)),
        ("Complete", completeness(evidence)),
        ("Exceptions", exceptions(evidence)),
        ("Not shown", plain(not_shown(evidence))),
        ("To be judged", plain(format!("{judged} for a person to read: neither pass nor fail"))),
    ];
    facts.extend(not_proven(evidence).map(|line| ("On trust", line)));
    facts.extend(erased(evidence).map(|line| ("Erased", line)));
    facts
}

/// What has to be answered from other places.
fn not_shown(evidence: &Evidence) -> String {
    let controls = &evidence.setup.framework.controls().not_shown;
    let some: Vec<&str> =
        controls.iter().take(CONTROLS_SHOWN_MAX).map(|control| control.id.as_str()).collect();
    let more = controls.len().saturating_sub(CONTROLS_SHOWN_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let tests: String = evidence
        .not_shown
        .iter()
        .map(|test| format!("{} ({}). ", test.question, test.why))
        .collect();
    let some = some.join(", ");
    format!(
        "{tests}Access to databases says nothing about the controls {some}{more}; a table below says where to look"
    )
}

/// The first sentence: what the databases themselves counted.
pub(super) fn lead(evidence: &Evidence) -> Line {
    let items = |id: &str| {
        let found = evidence.result(id).map(|outcome| &outcome.found.items);
        let names: Vec<&str> = found.into_iter().flatten().map(String::as_str).collect();
        let some = names.iter().take(DAYS_SHOWN_MAX).copied().collect::<Vec<_>>().join(", ");
        let more = names.len().saturating_sub(DAYS_SHOWN_MAX);
        if more > 0 { format!("{some} and {more} more") } else { some }
    };
    let Some(Around { counted, through, unsure }) = evidence.around() else {
        let why = "Whether anybody reached a database without Writ cannot be told: no server's own count of sessions can be compared.";
        return vec![piece(Tone::Bad, why)];
    };
    let counts = format!(
        "The databases counted {} sessions, {} came through Writ",
        grouped(counted),
        grouped(through)
    );
    let mut line = if counted == through {
        vec![
            piece(if unsure > 0 { Tone::Look } else { Tone::Good }, counts),
            piece(Tone::Plain, "."),
        ]
    } else {
        let days = format!(
            ". The others went around it (database, day): {}.",
            items("nobody-went-around")
        );
        vec![piece(Tone::Bad, counts), piece(Tone::Plain, days)]
    };
    if unsure > 0 {
        let unsure = format!(
            " Not sure: {}, opened while the count was read; so many could have gone around unseen.",
            grouped(unsure)
        );
        line.push(piece(Tone::Plain, unsure));
    }
    let untold = items("server-count-usable");
    if !untold.is_empty() {
        let why = "a counter was reset or fell, nobody counted, or a pooler is between";
        let untold = format!(" It cannot be told for {}", untold);
        line.extend([piece(Tone::Bad, untold), piece(Tone::Plain, format!(": {why}."))]);
    }
    line
}

/// What the exporter alone stands for.
fn not_proven(evidence: &Evidence) -> Option<Line> {
    let which = Some(evidence.not_proven()).filter(|which| !which.is_empty())?.join("; ");
    let remedy =
        if evidence.setup.with_text { "" } else { " A pack made --with-text leaves out less." };
    let what = format!(
        ": {which}. A part of these records was left out. That there is a record in each one's place is proven; its kind and what it says are the word of whoever exported this pack.{remedy}"
    );
    Some(vec![piece(Tone::Look, "Not proven"), piece(Tone::Plain, what)])
}

/// Texts that a pack with texts lacks.
fn erased(evidence: &Evidence) -> Option<Line> {
    let bare = Some(evidence.counts.bare).filter(|bare| evidence.setup.with_text && *bare > 0)?;
    let which = format!("Records without their texts and values: {}", grouped(bare));
    let why = ". The lake's table `erasures` says by which orders; that whoever exported this pack left out no others is not proven here.";
    Some(vec![piece(Tone::Look, which), piece(Tone::Plain, why)])
}

/// That there is such a thing, right where it is said that nothing is missing.
fn on_trust(evidence: &Evidence) -> Line {
    match evidence.counts.partial {
        0 => Vec::new(),
        some => {
            vec![piece(Tone::Plain, "; "), piece(Tone::Look, format!("{} on trust", grouped(some)))]
        }
    }
}

fn completeness(evidence: &Evidence) -> Line {
    if !evidence.doubts.is_empty() {
        let why = "cannot be told: the records are not those that the lake signed";
        return vec![piece(Tone::Bad, why)];
    }
    let records = grouped(evidence.seals.end() - evidence.seals.begin());
    let streams = count(evidence.tables.streams.len(), "source", "sources");
    let missing = evidence.incomplete();
    if missing.is_empty() {
        let all = format!(": all {records} records that {streams} wrote are here, none is missing");
        let yes = vec![piece(Tone::Good, "Yes"), piece(Tone::Plain, all)];
        return [yes, on_trust(evidence)].concat();
    }
    let missing = missing.join("; ");
    let but = format!(": {missing}. Otherwise all {records} records of {streams} are here");
    [vec![piece(Tone::Bad, "Not fully"), piece(Tone::Plain, but)], on_trust(evidence)].concat()
}

fn exceptions(evidence: &Evidence) -> Line {
    let of_kind = || evidence.of_kind(Kind::Exception);
    let tests = of_kind().filter(|r| r.found.cases > 0).count();
    let failed = of_kind().filter(|r| !r.found.items.is_empty()).count();
    let idle = of_kind().filter(|r| r.found.cases == 0).count();
    let mut line = match evidence.exceptions() {
        0 if tests == 0 => plain("not told"),
        0 => vec![
            piece(Tone::Good, "none"),
            piece(Tone::Plain, format!(" in {}", count(tests, "test", "tests"))),
        ],
        some => vec![
            piece(Tone::Bad, grouped(some as u64)),
            piece(Tone::Plain, format!(", found by {failed} of {tests} tests")),
        ],
    };
    if idle > 0 {
        let idle = count(idle, "test", "tests");
        line.push(piece(Tone::Plain, format!("; for {idle} there was no case, which is no pass")));
    }
    line
}
