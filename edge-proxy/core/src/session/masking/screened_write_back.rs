//! Refuses an update that would store screened text over the real text (E3).
//!
//! An ORM that saves a whole row writes back the `card **** **** **** ****` that it was shown. The session
//! remembers how each hidden value began, so the check also finds it in edited text and in reformatted JSON.

use std::collections::{BTreeSet, HashSet};

use writ_model::{StatementKind, Verdict, sqlstate};

use crate::gate::{Gate, StatementDecision};
use crate::screen::{ScreeningRules, VALUE_BYTES_MIN, ValueDetector};
use crate::session::Session;
use crate::session::pipeline::LimitCheck;
use crate::wire::frame;

/// The number of bytes that are remembered of a hidden value. Only punctuation distinguishes such prefixes.
const PREFIX_BYTES_MAX: usize = 12;
/// The most prefixes that one session remembers.
const PREFIXES_MAX: usize = 4_096;

/// The hidden values that a session was shown.
#[derive(Debug, Default)]
pub(super) struct ShownValues {
    prefixes: HashSet<Box<[u8]>, ahash::RandomState>,
    /// The tables that the values may come from.
    tables: BTreeSet<u32>,
}

impl ShownValues {
    /// Remembers the values that screening hid in a DataRow.
    pub(super) fn note(
        &mut self,
        [real, shown]: [&[u8]; 2],
        screen: &ScreeningRules,
        detect: &dyn ValueDetector,
    ) {
        let screened = screen.tables.iter().filter(|(_, columns)| !columns.is_empty());
        self.tables.extend(screened.map(|(table, _)| table));
        let values = |row| frame::data_row(frame::body(row)).into_iter().flatten().flatten();
        for (real, shown) in values(real).zip(values(shown)).filter(|(real, shown)| real != shown) {
            detect.find(real, &mut |_, range| {
                let hidden = shown.get(range.clone()).filter(|it| Some(*it) != real.get(range));
                let prefix = hidden.map(|it| it.get(..PREFIX_BYTES_MAX).unwrap_or(it));
                if self.prefixes.len() < PREFIXES_MAX {
                    self.prefixes.extend(prefix.map(Box::from));
                }
            });
        }
    }

    fn occur_in(&self, value: &[u8]) -> bool {
        let is_shown =
            |part: &[u8]| !part.iter().any(u8::is_ascii_alphabetic) && self.prefixes.contains(part);
        (VALUE_BYTES_MIN..=PREFIX_BYTES_MAX).any(|length| value.windows(length).any(is_shown))
    }

    #[cold]
    fn are_written_by(&self, ruling: &StatementDecision, bind: &[u8]) -> bool {
        let facts = &ruling.facts;
        let replaces = facts.rows.upserts
            || [StatementKind::Update, StatementKind::Merge]
                .iter()
                .any(|kind| facts.kinds.contains(kind));
        if !replaces || !facts.writes.iter().any(|it| self.tables.contains(&it.oid)) {
            return false;
        }
        let mut values: Vec<&[u8]> = ruling.text.split(|byte| *byte == b'\'').collect();
        frame::walk_values(bind, |_, value| values.extend(value));
        // A column's mask can look the same. The rewrite keeps that column's value.
        for mask in ruling.written_back.iter().filter_map(|it| it.mask.as_deref()) {
            if let Some(at) = values.iter().position(|it| it.trim_ascii_end() == mask.as_bytes()) {
                values.swap_remove(at);
            }
        }
        values.into_iter().any(|value| self.occur_in(value))
    }
}

/// Returns a refusal if a statement writes back screened text. `bind` has its formats and values.
#[inline]
pub(in crate::session) fn refusal<G: Gate>(
    session: &mut Session<G>,
    ruling: &StatementDecision,
    bind: &[u8],
) -> Option<LimitCheck> {
    let is_refused = session.screening.shown()?.are_written_by(ruling, bind)
        && !matches!(ruling.decision.verdict, Verdict::Deny(_));
    is_refused.then(|| {
        LimitCheck::Refused(session.gate.refuse(
            sqlstate::REFUSED,
            "the statement would overwrite real text with a copy in which Writ hid sensitive values",
            "save only the columns that you changed; to store that text on purpose, use a new session",
        ))
    })
}
