//! The invariants that the session must keep at every step.

use std::collections::HashMap;

use writ_edge_postgres::catalog::{
    ASK_PLAINLY, BACK_TO_MARK, DROP_MARK, NAMES_QUERY, OWN_CATALOG_QUERY, PRINT_AS_BEFORE,
    PRINT_PLAINLY, SET_MARK,
};
use writ_enforcement::ApprovalSubmission;
use writ_model::{BindingDigest, Epoch};

use super::gate::{FuzzGate, LOCKS, Said, plainly};
use super::server::Executed;
use super::words::{number, word};
use super::world::Log;
use crate::fuzzing::wire;

struct Grant {
    digest: BindingDigest,
    epoch: Epoch,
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
    /// The number of times that each statement was sent as a Query. `ran` counts its executions.
    queried: HashMap<Vec<u8>, usize>,
    ran: HashMap<Vec<u8>, usize>,
    /// For each upstream message, its end offset and the last durable sequence number when it was
    /// sent.
    durable_at: Vec<(usize, u64)>,
    /// The offset in the client's bytes up to which forwarded statements have been matched.
    found: usize,
    /// Statements may be prepared a second time.
    pub renewals: bool,
    /// True if the session is pooled and its client sends only well-formed messages.
    pub shares: bool,
    ends: usize,
}

/// Returns true if `text` is one of the gateway's internal statements.
fn is_own(text: &[u8]) -> bool {
    let own = [
        "writ_refused",
        // What takes up a name.
        "",
        "BEGIN",
        "COMMIT",
        "ROLLBACK",
        NAMES_QUERY,
        &OWN_CATALOG_QUERY,
        PRINT_PLAINLY,
        PRINT_AS_BEFORE,
        ASK_PLAINLY,
        SET_MARK,
        BACK_TO_MARK,
        DROP_MARK,
        LOCKS,
    ];
    own.iter().any(|known| known.as_bytes() == text)
}

impl Checks {
    pub fn asked(&mut self, ask: &ApprovalSubmission) {
        let grant = Grant {
            digest: ask.digest,
            epoch: ask.epoch,
            text: ask.binding.statement.clone(),
            used: false,
        };
        assert!(self.grants.insert(ask.number, grant).is_none(), "asked twice as one statement");
    }

    /// C4: checks that a grant is used once, for exactly the statement that was submitted.
    pub fn used(&mut self, number: u64, digest: &BindingDigest, epoch: Epoch) {
        let grant = self.grants.get(&number).expect("it was asked for");
        assert_eq!((&grant.digest, grant.epoch), (digest, epoch), "another statement's grant");
        assert!(!grant.used, "a grant is used once");
    }

    pub fn granted(&mut self, number: u64) {
        self.grants.get_mut(&number).expect("it was asked for").used = true;
    }

    pub fn ended(&mut self) {
        self.ends += 1;
        assert_eq!(self.ends, 1, "a session ends once");
    }

    /// E1: checks that each statement recorded as forwarded was allowed by its latest decision, or
    /// approved.
    pub fn recorded(&mut self, gate: &FuzzGate, journal: &Log) {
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
            match gate.said[text] {
                Said::Allow => {}
                Said::Hold => assert!(approved, "without approval: {}", shown(text)),
                Said::Deny => panic!("E1: refused, and goes on: {}", shown(text)),
            }
            let strict = gate.strict[text];
            let forwarded = Forwarded { seq: intent.seq, strict };
            self.forwarded.entry(text.clone()).or_default().push(forwarded);
        }
        self.intents = journal.intents.len();
    }

    /// E1, E6: checks that each statement sent to the server was decided and not denied, and that
    /// each Query was recorded first.
    pub fn sent(&mut self, gate: &FuzzGate, said: &[u8], sent: &[u8], durable: u64) {
        let (frames, rest) = wire::split_off(&sent[self.parsed..]);
        let end = sent.len() - rest.len();
        for (tag, body) in frames {
            self.parsed += body.len() + 5;
            self.durable_at.push((self.parsed, durable));
            let text = match tag {
                b'Q' => wire::text(body).0,
                b'P' => wire::text(wire::text(body).1).0,
                _ => continue,
            };
            if is_own(text) {
                continue;
            }
            let Some(original) = gate.originals.get(&plainly(text)) else {
                panic!("E1: nobody decided on {}", shown(text));
            };
            let refused = match tag {
                // It waited with its series: a Bind behind it may have been refused since, and what runs is checked there.
                b'P' => !gate.preparable.contains(original),
                _ => gate.said[original] == Said::Deny,
            };
            assert!(!refused, "E1: {} is refused", shown(text));
            self.in_order(said, original, tag);
            if tag == b'Q' {
                let count = self.queried.entry(original.clone()).or_default();
                *count += 1;
                let nth = *count;
                self.is_recorded(original, nth, durable);
            }
        }
        assert_eq!(self.parsed, end);
    }

    /// Checks that client statements are forwarded at most once, and in order.
    fn in_order(&mut self, said: &[u8], text: &[u8], tag: u8) {
        // Smaller numbers are of texts that come again.
        if number(&shown(text)) < 10 {
            return;
        }
        let (before, rest) = said.split_at(self.found);
        if tag == b'P' && self.renewals && past(before, text).is_some() {
            return;
        }
        let end = past(rest, text);
        let (text, seen) = (shown(text), shown(before));
        self.found += end.unwrap_or_else(|| panic!("{text:?} after all of {seen:?}"));
    }

    /// E6: checks that the `nth` use of a statement has at least `nth` records, which must be
    /// durable if the decision is strict.
    fn is_recorded(&self, text: &[u8], nth: usize, durable: u64) {
        let intents = self.forwarded.get(text).map_or(&[][..], Vec::as_slice);
        let written = intents.iter().filter(|of| !of.strict || of.seq <= durable).count();
        assert!(written >= nth, "E6: {} ran {nth} times, {written} records", shown(text));
    }

    /// Checks that each statement that the server ran was decided and recorded.
    pub fn executed(&mut self, gate: &FuzzGate, said: &[u8], executed: &[Executed]) {
        for Executed { text, at, indirect, name } in executed {
            if is_own(text) || text == b"cursor" {
                continue;
            }
            if *indirect {
                self.indirectly(&shown(text));
                continue;
            }
            let original = gate.originals.get(&plainly(text)).expect("E1: decided");
            if let Some(name) = name.as_ref().filter(|_| self.shares) {
                prepared_by(said, name, original);
            }
            let nth = {
                let count = self.ran.entry(original.clone()).or_default();
                *count += 1;
                *count
            };
            let sent = self.durable_at.iter().find(|(end, _)| end == at).expect("it was sent");
            self.is_recorded(original, nth, sent.1);
        }
    }

    /// Checks that FETCH and EXECUTE do not run a denied or unapproved statement.
    fn indirectly(&self, text: &str) {
        let first = text.split(' ').next().unwrap_or_default();
        let last = text.split(' ').next_back().unwrap_or_default();
        let what = if first == "prepare" { last } else { first };
        assert_ne!(what, "deny", "E1: {text} ran through another statement");
        let approved = self.grants.values().any(|g| g.used && g.text == text.as_bytes());
        assert!(first != "hold" || approved, "E1: {text} ran through another statement");
    }

    /// Checks that each outcome is unique and has an intent. If `complete`, each intent must also
    /// have an outcome.
    pub fn outcomes(journal: &Log, complete: bool) {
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
fn past(said: &[u8], text: &[u8]) -> Option<usize> {
    let mut end = 0;
    loop {
        let (tag, body) = wire::first(&said[end..])?;
        end += body.len() + 5;
        let at = match tag {
            b'Q' => 0,
            b'P' => 1,
            _ => continue,
        };
        // What the client said in its own encoding is told by its number.
        let same = |said: &[u8]| {
            number(&shown(said)) == number(&shown(text)) && word(&shown(said)) == word(&shown(text))
        };
        if body.split(|byte| *byte == 0).nth(at).is_some_and(same) {
            return Some(end);
        }
    }
}

/// E1: checks that this client prepared `text` under `name`.
fn prepared_by(said: &[u8], name: &[u8], text: &[u8]) {
    let (frames, _) = wire::split_off(said);
    let prepares = |body: &[u8]| {
        let (named, rest) = wire::text(body);
        let said = shown(wire::text(rest).0);
        named == name && number(&said) == number(&shown(text)) && word(&said) == word(&shown(text))
    };
    let prepared = frames.iter().any(|(tag, body)| *tag == b'P' && prepares(body));
    assert!(prepared, "E1: {} ran as {}, which is another's", shown(text), shown(name));
}

fn shown(text: &[u8]) -> String {
    String::from_utf8_lossy(text).into_owned()
}

#[test]
fn what_goes_on_twice_or_out_of_turn_is_noticed() {
    use crate::rig::{parse, query};
    let said = [query("select 12"), parse("", "select 11"), query("select 13")].concat();
    let is_right = |texts: &[&str]| {
        let mut checks = Checks { renewals: true, ..Checks::default() };
        let mut all =
            || texts.iter().for_each(|text| checks.in_order(&said, text.as_bytes(), b'Q'));
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(&mut all)).is_ok()
    };
    for right in [&["select 12", "select 11", "select 13"][..], &["select 12", "select 13"]] {
        assert!(is_right(right), "{right:?}");
    }
    for wrong in
        [["select 11", "select 12"], ["select 13", "select 13"], ["select 12", "select 14"]]
    {
        assert!(!is_right(&wrong), "{wrong:?}");
    }
}
