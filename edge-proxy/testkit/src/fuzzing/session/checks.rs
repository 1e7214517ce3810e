//! The invariants that the session must keep at every step.

use std::collections::HashMap;

use writ_edge_postgres::catalog::{
    APPLY_PROBE_SETTINGS_SQL, CREATE_SAVEPOINT_SQL, LOCAL_CATALOG_QUERY, NAME_RESOLUTION_QUERY,
    RELEASE_SAVEPOINT_SQL, RESTORE_SETTINGS_SQL, ROLLBACK_TO_SAVEPOINT_SQL,
    SAVE_AND_APPLY_SETTINGS_SQL,
};
use writ_enforcement::ApprovalSubmission;
use writ_model::BindingDigest;

use super::gate::{FuzzGate, LOCKS, Said, ascii_escaped};
use super::server::Executed;
use super::words::{first_word, statement_number};
use super::world::Log;
use crate::fuzzing::wire;

struct Grant {
    digest: BindingDigest,
    text: Vec<u8>,
    used: bool,
}

/// An intent record for a forwarded statement.
struct Forwarded {
    /// The record's sequence number.
    seq: u64,
    /// True if the decision required the record to be durable before forwarding.
    strict: bool,
}

#[derive(Default)]
pub struct Checks {
    /// The number of intents already checked.
    intents: usize,
    /// The number of upstream bytes already checked.
    parsed: usize,
    grants: HashMap<u64, Grant>,
    /// The intents to forward each statement, by SQL text.
    forwarded: HashMap<Vec<u8>, Vec<Forwarded>>,
    /// The number of times that each statement was sent as a Query. `run_counts` counts its executions.
    query_counts: HashMap<Vec<u8>, usize>,
    run_counts: HashMap<Vec<u8>, usize>,
    /// For each upstream message, its end offset and the last durable sequence number when it was
    /// sent.
    durable_at: Vec<(usize, u64)>,
    /// The offset in the client's bytes up to which forwarded statements have been matched.
    matched_offset: usize,
    /// Statements may be prepared a second time.
    pub renewals: bool,
    /// True if the session is pooled and its client sends only well-formed messages.
    pub is_pooled: bool,
    ends: usize,
}

/// Returns true if `text` is one of the gateway's internal statements.
fn is_internal_statement(text: &[u8]) -> bool {
    let own = [
        "writ_refused",
        // What takes up a name.
        "",
        "BEGIN",
        "COMMIT",
        "ROLLBACK",
        NAME_RESOLUTION_QUERY,
        &LOCAL_CATALOG_QUERY,
        SAVE_AND_APPLY_SETTINGS_SQL,
        RESTORE_SETTINGS_SQL,
        APPLY_PROBE_SETTINGS_SQL,
        CREATE_SAVEPOINT_SQL,
        ROLLBACK_TO_SAVEPOINT_SQL,
        RELEASE_SAVEPOINT_SQL,
        LOCKS,
    ];
    own.iter().any(|known| known.as_bytes() == text)
}

impl Checks {
    pub fn on_approval_requested(&mut self, ask: &ApprovalSubmission) {
        let grant = Grant { digest: ask.digest, text: ask.binding.statement.clone(), used: false };
        assert!(self.grants.insert(ask.number, grant).is_none(), "asked twice as one statement");
    }

    /// C4: checks that a grant is used once, for exactly the statement that was submitted.
    pub fn check_grant_use(&mut self, number: u64, digest: &BindingDigest) {
        let grant = self.grants.get(&number).expect("it was asked for");
        assert_eq!(&grant.digest, digest, "another statement's grant");
        assert!(!grant.used, "a grant is used once");
    }

    pub fn mark_grant_used(&mut self, number: u64) {
        self.grants.get_mut(&number).expect("it was asked for").used = true;
    }

    pub fn check_ends_once(&mut self) {
        self.ends += 1;
        assert_eq!(self.ends, 1, "a session ends once");
    }

    /// E1: checks that each statement recorded as forwarded was allowed by its latest decision, or
    /// approved.
    pub fn check_recorded_intents(&mut self, gate: &FuzzGate, journal: &Log) {
        for intent in &journal.intents[self.intents..] {
            if !intent.forwarded {
                continue;
            }

            let (_, text) = gate
                .profiles
                .iter()
                .find(|(profile, _)| *profile == intent.profile)
                .expect("a statement that was decided");
            let approved = self.grants.values().any(|grant| grant.used && grant.text == *text);
            match gate.verdicts[text] {
                Said::Allow => {}
                Said::Hold => assert!(approved, "without approval: {}", lossy_text(text)),
                Said::Deny => panic!("E1: refused, and goes on: {}", lossy_text(text)),
            }

            let strict = gate.strict[text];
            let forwarded = Forwarded { seq: intent.seq, strict };
            self.forwarded.entry(text.clone()).or_default().push(forwarded);
        }

        self.intents = journal.intents.len();
    }

    /// E1, E6: checks that each statement sent to the server was decided and not denied, and that
    /// each Query was recorded first.
    pub fn check_sent_statements(
        &mut self,
        gate: &FuzzGate,
        client_bytes: &[u8],
        sent: &[u8],
        durable: u64,
    ) {
        let (frames, rest) = wire::split_complete_frames(&sent[self.parsed..]);
        let end = sent.len() - rest.len();
        for (tag, body) in frames {
            self.parsed += body.len() + 5;
            self.durable_at.push((self.parsed, durable));

            let text = match tag {
                b'Q' => wire::split_cstr(body).0,
                b'P' => wire::split_cstr(wire::split_cstr(body).1).0,
                _ => continue,
            };
            if is_internal_statement(text) {
                continue;
            }

            let Some(original) = gate.originals.get(&ascii_escaped(text)) else {
                panic!("E1: nobody decided on {}", lossy_text(text));
            };
            let refused = match tag {
                // It waited with its series: a Bind behind it may have been refused since, and what runs is checked there.
                b'P' => !gate.preparable.contains(original),
                _ => gate.verdicts[original] == Said::Deny,
            };
            assert!(!refused, "E1: {} is refused", lossy_text(text));

            self.check_forward_order(client_bytes, original, tag);
            if tag == b'Q' {
                let count = self.query_counts.entry(original.clone()).or_default();
                *count += 1;
                let nth = *count;
                self.assert_recorded(original, nth, durable);
            }
        }

        assert_eq!(self.parsed, end);
    }

    /// Checks that client statements are forwarded at most once, and in order.
    fn check_forward_order(&mut self, client_bytes: &[u8], text: &[u8], tag: u8) {
        // Smaller numbers are of texts that come again.
        if statement_number(&lossy_text(text)) < 10 {
            return;
        }
        let (before, rest) = client_bytes.split_at(self.matched_offset);
        if tag == b'P' && self.renewals && statement_end_offset(before, text).is_some() {
            return;
        }
        let end = statement_end_offset(rest, text);
        let text = lossy_text(text);
        let seen = lossy_text(before);
        self.matched_offset += end.unwrap_or_else(|| panic!("{text:?} after all of {seen:?}"));
    }

    /// E6: checks that the `nth` use of a statement has at least `nth` records, which must be
    /// durable if the decision is strict.
    fn assert_recorded(&self, text: &[u8], nth: usize, durable: u64) {
        let intents = self.forwarded.get(text).map_or(&[][..], Vec::as_slice);
        let written = intents.iter().filter(|of| !of.strict || of.seq <= durable).count();
        assert!(written >= nth, "E6: {} ran {nth} times, {written} records", lossy_text(text));
    }

    /// Checks that each statement that the server ran was decided and recorded.
    pub fn check_executed(&mut self, gate: &FuzzGate, client_bytes: &[u8], executed: &[Executed]) {
        for Executed { text, at, indirect, name } in executed {
            if is_internal_statement(text) || text == b"cursor" {
                continue;
            }
            if *indirect {
                self.check_indirect_execution(&lossy_text(text));
                continue;
            }

            let original = gate.originals.get(&ascii_escaped(text)).expect("E1: decided");
            if self.is_pooled
                && let Some(name) = name.as_ref()
            {
                assert_client_prepared(client_bytes, name, original);
            }

            let nth = {
                let count = self.run_counts.entry(original.clone()).or_default();
                *count += 1;
                *count
            };
            let sent = self.durable_at.iter().find(|(end, _)| end == at).expect("it was sent");
            self.assert_recorded(original, nth, sent.1);
        }
    }

    /// Checks that FETCH and EXECUTE do not run a denied or unapproved statement.
    fn check_indirect_execution(&self, text: &str) {
        let first = text.split(' ').next().unwrap_or_default();
        let last = text.split(' ').next_back().unwrap_or_default();
        let what = if first == "prepare" { last } else { first };
        assert_ne!(what, "deny", "E1: {text} ran through another statement");
        let approved = self.grants.values().any(|g| g.used && g.text == text.as_bytes());
        assert!(first != "hold" || approved, "E1: {text} ran through another statement");
    }

    /// Checks that each outcome is unique and has an intent. If `complete`, each intent must also
    /// have an outcome.
    pub fn check_outcomes(journal: &Log, complete: bool) {
        for (id, count) in &journal.outcomes {
            assert_eq!(*count, 1, "{id} has {count} outcomes");
            assert!(journal.intents.iter().any(|i| i.id == *id), "{id} has no intent");
        }
        for intent in &journal.intents {
            let has_one = journal.outcomes.contains_key(&intent.id);
            assert!(has_one || !complete, "{} has no outcome: {:?}", intent.id, journal.lines);
        }
    }
}

/// Returns the end offset of the first Query or Parse of `text` in the client's bytes.
fn statement_end_offset(client_bytes: &[u8], text: &[u8]) -> Option<usize> {
    let mut end = 0;
    loop {
        let (tag, body) = wire::first_frame(&client_bytes[end..])?;
        end += body.len() + 5;
        let at = match tag {
            b'Q' => 0,
            b'P' => 1,
            _ => continue,
        };
        // What the client said in its own encoding is told by its number.
        let same = |client_text: &[u8]| {
            statement_number(&lossy_text(client_text)) == statement_number(&lossy_text(text))
                && first_word(&lossy_text(client_text)) == first_word(&lossy_text(text))
        };
        if body.split(|byte| *byte == 0).nth(at).is_some_and(same) {
            return Some(end);
        }
    }
}

/// E1: checks that this client prepared `text` under `name`.
fn assert_client_prepared(client_bytes: &[u8], name: &[u8], text: &[u8]) {
    let (frames, _) = wire::split_complete_frames(client_bytes);
    let prepares = |body: &[u8]| {
        let (named, rest) = wire::split_cstr(body);
        let client_text = lossy_text(wire::split_cstr(rest).0);
        named == name
            && statement_number(&client_text) == statement_number(&lossy_text(text))
            && first_word(&client_text) == first_word(&lossy_text(text))
    };
    let prepared = frames.iter().any(|(tag, body)| *tag == b'P' && prepares(body));
    assert!(prepared, "E1: {} ran as {}, which is another's", lossy_text(text), lossy_text(name));
}

fn lossy_text(text: &[u8]) -> String {
    String::from_utf8_lossy(text).into_owned()
}

/// Panics unless forwarding `texts` keeps the order of the statements in `client_bytes`.
pub fn assert_forward_order(client_bytes: &[u8], texts: &[&str]) {
    let mut checks = Checks { renewals: true, ..Checks::default() };
    for text in texts {
        checks.check_forward_order(client_bytes, text.as_bytes(), b'Q');
    }
}
