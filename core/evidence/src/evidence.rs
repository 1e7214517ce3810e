//! What a pack says: tables, results, doubts, and the files that are made of them.

use std::collections::BTreeMap;
use std::io::{self, Write};

use serde::Serialize;
use writ_audit::MerkleHash;

use crate::checks::{self, CHECKS, Check, Found, Kind, OF_LEAVERS};
use crate::derivations::DERIVATIONS;
use crate::fedramp;
use crate::fold::{Counts, DayValue, Folded};
use crate::framework::Framework;
use crate::moment::Moment;
use crate::oscal;
use crate::pack::Entry;
use crate::report;
use crate::seals::{Doubt, Seals};
use crate::setup::Setup;
use crate::tables::{SHAPES, ServerDay, Tables, load_sql};
use crate::travel::Unproven;

/// All results, for programs.
pub const RESULTS: &str = "results.json";
const LOAD: &str = "queries/load.sql";

/// A test with its result.
#[derive(Debug, Serialize)]
pub struct Outcome {
    /// The test's name.
    pub id: &'static str,
    /// What the result means.
    pub kind: Kind,
    /// What it asks.
    pub question: &'static str,
    /// The table that it looks at.
    pub population: &'static str,
    /// What it found.
    #[serde(flatten)]
    pub found: Found,
}

/// A test that could not be run.
#[derive(Debug, Serialize)]
pub struct NotShown {
    /// Its name.
    pub id: &'static str,
    /// What it asks.
    pub question: &'static str,
    /// Why it could not.
    pub why: &'static str,
    /// Where such evidence is.
    pub elsewhere: &'static str,
}

/// The databases' own counts of sessions against Writ's, over the days on which they can be compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Around {
    /// Sessions that the databases counted.
    pub counted: u64,
    /// Those that came through Writ.
    pub through: u64,
    /// Those of them that were opened while the databases counted.
    pub unsure: u64,
}

/// All that a pack says.
#[derive(Debug)]
pub struct Evidence {
    /// What was asked for.
    pub setup: Setup,
    /// What it is held against.
    pub seals: Seals,
    /// The tables.
    pub tables: Tables,
    /// Each test that could be run.
    pub results: Vec<Outcome>,
    /// For FedRAMP, what each of them found on each day.
    pub days: Vec<DayValue>,
    /// Those that could not.
    pub not_shown: Vec<NotShown>,
    /// Why it is not to be believed; empty: it is.
    pub doubts: Vec<Doubt>,
    /// How many records are in it.
    pub counts: Counts,
    /// How many records of each kind say what nothing proves: a part was left out.
    pub unproven: BTreeMap<Unproven, usize>,
    /// People on the list of leavers whom Writ does not know.
    pub unknown_leavers: Vec<String>,
    pub(crate) first_record: Option<Moment>,
    /// The first events that are not here, though later ones are.
    pub(crate) events_missing: Option<(u64, u64)>,
    pub(crate) roots: BTreeMap<u64, MerkleHash>,
}

/// What is written of the results.
#[derive(Serialize)]
struct Results<'e> {
    doubts: Vec<String>,
    incomplete: Vec<String>,
    not_proven: Vec<String>,
    tests: &'e [Outcome],
    not_shown: &'e [NotShown],
    leavers_without_account: &'e [String],
}

impl Evidence {
    pub(crate) fn new(setup: Setup, seals: Seals, folded: Folded) -> Self {
        let Folded {
            tables,
            days,
            streams,
            roots,
            size,
            counts,
            unproven,
            unknown_leavers,
            first_record,
            events_missing,
        } = folded;
        let can_run = |check: &&Check| setup.leavers.is_some() || !OF_LEAVERS.contains(&check.id);
        let outcome = |check: &Check| Outcome {
            id: check.id,
            kind: check.kind,
            question: check.question,
            population: check.population,
            found: check.run(&tables),
        };
        let results = CHECKS.iter().filter(can_run).map(outcome).collect();
        let not_shown = CHECKS.iter().filter(|check| !can_run(check)).map(|check| NotShown {
            id: check.id,
            question: check.question,
            why: "no list of leavers was given",
            elsewhere: "the personnel system; export again with --leavers FILE",
        });
        let not_shown = not_shown.collect();
        let doubts = seals.doubts(&roots, size, &streams, &setup.settings);
        Self {
            setup,
            seals,
            tables,
            results,
            days,
            not_shown,
            doubts,
            counts,
            unproven,
            unknown_leavers,
            first_record,
            events_missing,
            roots,
        }
    }

    /// The result of a test.
    #[must_use]
    pub fn result(&self, id: &str) -> Option<&Outcome> {
        self.results.iter().find(|outcome| outcome.id == id)
    }

    /// The results of one kind.
    pub(crate) fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &Outcome> {
        self.results.iter().filter(move |outcome| outcome.kind == kind)
    }

    /// How many exceptions there are in all.
    #[must_use]
    pub fn exceptions(&self) -> usize {
        self.of_kind(Kind::Exception).map(|outcome| outcome.found.items.len()).sum()
    }

    /// What the databases counted; `None`: on no day it can be told.
    #[must_use]
    pub fn around(&self) -> Option<Around> {
        let told = self.tables.server_sessions.iter().filter(|row| checks::is_told(row));
        let sum = |of: fn(&ServerDay) -> Option<i64>| {
            told.clone().filter_map(of).map(|count| u64::try_from(count).unwrap_or(0)).sum()
        };
        told.clone().next().map(|_| Around {
            counted: sum(|row| row.counted_by_server),
            through: sum(|row| row.opened_by_edges),
            unsure: sum(|row| Some(row.unsure)),
        })
    }

    /// What is missing of the period; empty: nothing.
    #[must_use]
    pub fn incomplete(&self) -> Vec<String> {
        let start = self.setup.settings.period_start;
        // Accounts and edges are known by events, which go as all records do.
        let gone = self.events_missing.map(|(first, last)| {
            format!("accounts, edges and approvals of the control plane's events {first} to {last} are not known: the lake has them no more, or they were left out")
        });
        let begins = self.first_record.filter(|at| self.seals.first.is_none() && *at > start);
        let begins = begins.map(|at| format!("records begin on {} only", at.short()));
        let found = |id: &str, says: fn(&str, usize) -> String| {
            let items = &self.result(id)?.found.items;
            let names: Vec<&str> = items.iter().take(3).map(String::as_str).collect();
            (!items.is_empty()).then(|| says(&names.join(", "), items.len()))
        };
        let missing = [
            gone,
            begins,
            found("nothing-lost", |names, _| format!("records were lost by {names}")),
            found("nothing-late", |names, _| {
                format!("nothing came from {names} after the period ended: idle or silent")
            }),
            found("outcome-known", |_, count| {
                format!("of {count} statements it is not known how they ended")
            }),
            found("nobody-went-around", |names, _| format!("sessions went around Writ ({names})")),
            found("server-count-usable", |names, count| {
                let more = if count > 3 { ", …" } else { "" };
                format!("whether any went around Writ cannot be told for {names}{more}")
            }),
        ];
        missing.into_iter().flatten().collect()
    }

    /// Which records say what nothing proves, and which of their fields; empty: none.
    #[must_use]
    pub fn not_proven(&self) -> Vec<String> {
        let line = |(kind, count): (&Unproven, &usize)| {
            let (one, many, fields) = kind.words();
            format!("{count} {} ({fields})", if *count == 1 { one } else { many })
        };
        self.unproven.iter().map(line).collect()
    }

    /// The files that are made of the records, in the order in which they are made: later ones name the hashes of earlier ones.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let framework = self.setup.framework;
        let fixed = [report::HTML, report::PDF, report::WORKBOOK, RESULTS, LOAD];
        let queries = CHECKS.iter().map(|check| format!("queries/{}.sql", check.id));
        let derivations = DERIVATIONS.iter().map(|(name, _)| (*name).to_owned());
        let tables = SHAPES.iter().map(|table| format!("populations/{}.jsonl.gz", table.name));
        let fedramp = fedramp::NAMES.into_iter().filter(|_| framework == Framework::Fedramp);
        let last = fedramp.chain(oscal::names(framework)).map(str::to_owned);
        let sql = queries.chain(derivations);
        fixed.into_iter().map(str::to_owned).chain(sql).chain(tables).chain(last).collect()
    }

    /// Writes the content of one of them, not packed. `files`: those that are there already.
    pub fn write(&self, name: &str, files: &[Entry], out: &mut dyn Write) -> io::Result<()> {
        if let Some((_, sql)) = DERIVATIONS.iter().find(|(its, _)| *its == name) {
            return out.write_all(sql.as_bytes());
        }
        let table = name.strip_prefix("populations/").and_then(|n| n.strip_suffix(".jsonl.gz"));
        let query = name.strip_prefix("queries/").and_then(|name| name.strip_suffix(".sql"));
        match (name, table, query) {
            (report::HTML | report::PDF | report::WORKBOOK, ..) => report::write(self, name, out),
            (RESULTS, ..) => self.write_results(out),
            (LOAD, ..) => out.write_all(load_sql().as_bytes()),
            (_, Some(table), _) => self.tables.write(table, out),
            (_, _, Some(id)) => {
                let check = CHECKS.iter().find(|check| check.id == id);
                out.write_all(check.map(checks::file).unwrap_or_default().as_bytes())
            }
            _ if name.starts_with(fedramp::DIRECTORY) => fedramp::write(self, name, out),
            _ if name.starts_with(oscal::DIRECTORY) => oscal::write(self, files, name, out),
            _ => Err(io::Error::other(format!("a pack has no file `{name}`"))),
        }
    }

    fn write_results(&self, out: &mut dyn Write) -> io::Result<()> {
        let results = Results {
            doubts: self.doubts.iter().map(ToString::to_string).collect(),
            incomplete: self.incomplete(),
            not_proven: self.not_proven(),
            tests: &self.results,
            not_shown: &self.not_shown,
            leavers_without_account: &self.unknown_leavers,
        };
        serde_json::to_writer_pretty(&mut *out, &results)?;
        out.write_all(b"\n")
    }
}
