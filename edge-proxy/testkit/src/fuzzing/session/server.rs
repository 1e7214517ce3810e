//! A model of PostgreSQL's side of the protocol. It processes messages one at a time, and flushes
//! when PostgreSQL would.
//!
//! With `refuses` set, the model enforces the policy itself. It is then the reference that a
//! session through the gateway must match.

use std::collections::{HashMap, VecDeque};

use writ_edge_postgres::catalog::NAME_RESOLUTION_QUERY;
use writ_postgres::Charset;

use super::programs::{self, Act, Change};
use super::words::{APPROVAL_ENDED, Fate, ends_transaction, expected_outcome};
use crate::fuzzing::wire;
use crate::rig::{error, frame, ready};

/// A portal.
#[derive(Debug, Clone)]
pub struct Portal {
    pub text: Vec<u8>,
    /// The prepared statement that it was bound from.
    name: Vec<u8>,
    /// The remaining actions, or `None` if the portal has run to completion.
    remaining: Option<VecDeque<Act>>,
}

/// A statement that the server executed.
#[derive(Debug)]
pub struct Executed {
    pub text: Vec<u8>,
    /// The end offset of the statement's message in the server's input.
    pub at: usize,
    /// True if FETCH or EXECUTE ran the statement.
    pub indirect: bool,
    /// The prepared statement that an Execute ran.
    pub name: Option<Vec<u8>>,
}

/// The `client_encoding` state. A change applies immediately, is rolled back with its transaction,
/// and is reported before ReadyForQuery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Reads {
    now: &'static str,
    committed: &'static str,
    reported: &'static str,
}

impl Default for Reads {
    fn default() -> Self {
        Self { now: "UTF8", committed: "UTF8", reported: "UTF8" }
    }
}

/// The objects that the client has named.
#[derive(Default)]
struct NamedObjects {
    statements: HashMap<Vec<u8>, Vec<u8>>,
    portals: HashMap<Vec<u8>, Portal>,
    /// The statements prepared with SQL PREPARE, by name.
    prepared: HashMap<Vec<u8>, Vec<u8>>,
}

#[derive(Default)]
pub struct Server {
    reads: Reads,
    inbox: Vec<u8>,
    /// The number of input bytes processed.
    consumed: usize,
    actions: VecDeque<Act>,
    /// True while running a simple query, which always ends with ReadyForQuery.
    is_simple_query: bool,
    /// The row limit of the current Execute.
    limit: Option<u32>,
    running: Option<Vec<u8>>,
    copying: bool,
    out: Vec<u8>,
    wire: Vec<u8>,
    failed: bool,
    open: bool,
    skipping: bool,
    named: NamedObjects,
    pub executed: Vec<Executed>,
    /// True if extended protocol messages have arrived since the last ReadyForQuery.
    awaits_sync: bool,
    /// True if a statement changed session state that later statements would see.
    dirty: bool,
    pub refuses: bool,
    /// If true, Describe of any statement fails in a failed transaction, even if it returns no
    /// rows. A pooled client sees this when its connection lacks the statement
    /// (docs/concepts/pooling.md).
    shared: bool,
    pub closed: bool,
}

impl Server {
    pub fn new(refuses: bool) -> Self {
        Self { refuses, ..Self::default() }
    }

    /// Makes this server a pooled connection, or the reference for a pooled session.
    pub fn into_pooled(self) -> Self {
        Self { shared: true, ..self }
    }

    pub fn send(&mut self, bytes: &[u8]) {
        self.inbox.extend_from_slice(bytes);
    }

    /// Returns the bytes that were flushed but not yet read.
    pub fn flushed(&self) -> &[u8] {
        &self.wire
    }

    pub fn read(&mut self, count: usize) -> Vec<u8> {
        self.wire.drain(..count).collect()
    }

    pub fn flush(&mut self) {
        self.wire.append(&mut self.out);
    }

    /// Sends a notice, parameter status or notification between two messages.
    pub fn send_async_message(&mut self, frame: &[u8]) {
        if !self.closed {
            self.out.extend_from_slice(frame);
            self.flush();
        }
    }

    /// Handles a cancel request. It has no effect after a statement's last reply.
    pub fn cancel(&mut self) {
        let over = |act: &Act| matches!(act, Act::EndPortal | Act::EndImplicit | Act::Ready);
        if self.copying || !self.actions.iter().all(over) {
            self.fail("57014");
        }
    }

    /// Describes the leftover state that the next session would find on this connection, if any.
    pub fn leftover_state(&self) -> Option<&'static str> {
        let asked = |bytes: &[u8]| {
            let (frames, rest) = wire::split_complete_frames(bytes);
            !rest.is_empty() || frames.iter().any(|(tag, _)| !b"NAS".contains(tag))
        };
        // Flush is answered by nothing, and changes nothing.
        let (unread, half) = wire::split_complete_frames(&self.inbox);
        let unread = !half.is_empty() || unread.iter().any(|(tag, _)| *tag != b'H');
        let all = [
            (unread, "messages that it has not dealt with"),
            (!self.actions.is_empty() || self.copying, "a statement that runs"),
            (asked(&self.out) || asked(&self.wire), "answers"),
            (self.open || self.failed, "a transaction"),
            (self.skipping || self.awaits_sync, "a series"),
            (!self.named.portals.is_empty(), "portals"),
            (self.dirty || !self.named.prepared.is_empty(), "settings or names"),
        ];
        all.into_iter().find_map(|(is_left, what)| is_left.then_some(what))
    }

    /// Processes pending input, then counts message offsets from `sent`, the number of bytes that
    /// the session has already sent.
    pub fn reset_offset(&mut self, sent: usize) {
        while self.step() {}
        self.consumed = sent;
    }

    /// Performs one action or processes one message. Returns false if there was nothing to do.
    pub fn step(&mut self) -> bool {
        if self.closed {
            return false;
        }
        if !self.copying
            && let Some(act) = self.actions.pop_front()
        {
            self.perform_action(act);
            return true;
        }
        let (frames, _) = wire::split_complete_frames(&self.inbox);
        let Some((tag, body)) = frames.first().map(|(tag, body)| (*tag, body.to_vec())) else {
            return false;
        };
        self.inbox.drain(..body.len() + 5);
        self.consumed += body.len() + 5;
        self.handle_message(tag, &body);
        true
    }

    fn handle_message(&mut self, tag: u8, body: &[u8]) {
        if self.copying {
            return self.handle_copy_message(tag, body);
        }
        if tag == b'S' {
            self.skipping = false;
            self.end_implicit_transaction();
            return self.send_ready();
        }
        if self.skipping && tag != b'X' {
            return;
        }

        self.awaits_sync |= matches!(tag, b'P' | b'B' | b'D' | b'E' | b'C');
        match tag {
            b'Q' => self.handle_query(body),
            b'P' => self.handle_parse(body),
            b'B' => self.handle_bind(body),
            b'D' => self.handle_describe(body),
            b'E' => self.handle_execute(body),
            b'C' => self.handle_close(body),
            b'F' => self.handle_function_call(body),
            b'H' => self.flush(),
            b'd' | b'c' | b'f' => {}
            b'X' => self.closed = true,
            _ => self.fail_protocol(),
        }
    }

    fn handle_copy_message(&mut self, tag: u8, body: &[u8]) {
        match tag {
            b'd' if body.starts_with(b"bad") => self.fail("22P04"),
            b'd' | b'H' | b'S' => {}
            b'c' => self.copying = false,
            b'f' => self.fail("57014"),
            _ => self.fail_protocol(),
        }
    }

    /// Reports a protocol violation and closes the connection.
    fn fail_protocol(&mut self) {
        self.out.extend(error("08P01"));
        self.flush();
        self.closed = true;
    }

    pub fn fail(&mut self, code: &str) {
        self.out.extend(error(code));
        self.flush();
        self.actions.clear();
        self.copying = false;
        self.failed |= self.open;
        self.reads.now = self.reads.committed;
        if self.is_simple_query {
            self.actions.extend([Act::EndImplicit, Act::Ready]);
        } else {
            self.skipping = true;
        }
    }

    /// Decodes `bytes` from the current client encoding.
    fn decode_text(&self, bytes: &[u8]) -> Vec<u8> {
        let charset = Charset::from_name(self.reads.now).expect("an encoding");
        charset.decode(bytes).expect("characters").into_owned()
    }

    fn send_ready(&mut self) {
        if self.reads.reported != self.reads.now {
            self.reads.reported = self.reads.now;
            let status = format!("client_encoding\0{}\0", self.reads.now);
            self.out.extend(frame(b'S', status.as_bytes()));
        }
        self.is_simple_query = false;
        self.awaits_sync = false;
        let status = match (self.open, self.failed) {
            (false, _) => b'I',
            (true, false) => b'T',
            (true, true) => b'E',
        };
        self.out.extend(ready(status));
        self.flush();
    }

    /// Ends the implicit transaction, unless a transaction block is open.
    fn end_implicit_transaction(&mut self) {
        if !self.open {
            self.named.portals.clear();
            self.reads.committed = self.reads.now;
        }
    }

    /// Returns the SQLSTATE with which policy refuses `text`, if this server enforces policy.
    fn refusal_sqlstate(&self, text: &[u8], runs: bool) -> Option<&'static str> {
        if !self.refuses {
            return None;
        }
        let text = String::from_utf8_lossy(text);
        match expected_outcome(&text) {
            Fate::Refused(code) => Some(code),
            // Nobody is asked about what would fail either way.
            Fate::Unapproved if runs && self.failed && !ends_transaction(&text) => Some("25P02"),
            Fate::Unapproved if runs => Some(APPROVAL_ENDED),
            _ => None,
        }
    }

    fn handle_query(&mut self, body: &[u8]) {
        let (text, rest) = wire::split_cstr(body);
        assert!(rest.is_empty(), "a Query of one text");
        let text = &self.decode_text(text)[..];

        self.is_simple_query = true;
        self.named.statements.remove(&b""[..]);
        self.named.portals.remove(&b""[..]);
        if let Some(code) = self.refusal_sqlstate(text, true) {
            return self.fail(code);
        }

        self.limit = None;
        self.executed.push(Executed {
            text: text.to_vec(),
            at: self.consumed,
            indirect: false,
            name: None,
        });

        self.running = Some(text.to_vec());
        self.actions = programs::simple_query_actions(text);
        self.actions.push_back(Act::EndImplicit);
        self.actions.push_back(Act::Ready);
    }

    fn handle_parse(&mut self, body: &[u8]) {
        let (name, rest) = wire::split_cstr(body);
        let text = &self.decode_text(wire::split_cstr(rest).0)[..];
        if let Some(code) = self.refusal_sqlstate(text, false) {
            return self.fail(code);
        }

        if name.is_empty() {
            // Before anything can fail.
            self.named.statements.remove(name);
        }

        if !programs::is_preparable(text) {
            return self.fail("42601");
        }
        // An empty text fails nowhere.
        if self.failed && !text.is_empty() && !programs::ends_transaction(text) {
            return self.fail("25P02");
        }
        if !name.is_empty() && self.named.statements.contains_key(name) {
            return self.fail("42P05");
        }

        self.named.statements.insert(name.to_vec(), text.to_vec());
        self.out.extend(frame(b'1', b""));
    }

    fn handle_bind(&mut self, body: &[u8]) {
        let (portal, rest) = wire::split_cstr(body);
        let (name, _) = wire::split_cstr(rest);
        let Some(text) = self.named.statements.get(name).cloned() else {
            return self.fail("26000");
        };
        if self.failed && !programs::ends_transaction(&text) {
            return self.fail("25P02");
        }
        if !portal.is_empty() && self.named.portals.contains_key(portal) {
            return self.fail("42P03");
        }
        let remaining = Some(programs::portal_actions(&text));
        self.named.portals.insert(portal.to_vec(), Portal { text, name: name.to_vec(), remaining });
        self.out.extend(frame(b'2', b""));
    }

    fn handle_describe(&mut self, body: &[u8]) {
        let (name, _) = wire::split_cstr(&body[1..]);
        let found = match body[0] {
            b'S' => self.named.statements.get(name).cloned().ok_or("26000"),
            _ => self.named.portals.get(name).map(|portal| portal.text.clone()).ok_or("34000"),
        };
        let text = match found {
            Ok(text) => text,
            Err(code) => return self.fail(code),
        };
        let described = programs::description_for(&text);
        if self.failed && (described.is_some() || (self.shared && body[0] == b'S')) {
            return self.fail("25P02");
        }
        if body[0] == b'S' {
            self.out.extend(frame(b't', b"\0\0"));
        }
        self.out.extend(described.unwrap_or_else(|| frame(b'n', b"")));
    }

    fn handle_execute(&mut self, body: &[u8]) {
        let (name, limit) = wire::split_cstr(body);
        let limit = u32::from_be_bytes(limit.try_into().expect("a limit"));
        let Some(portal) = self.named.portals.get_mut(name) else { return self.fail("34000") };
        let text = portal.text.clone();
        let statement = portal.name.clone();
        let left = portal.remaining.take();

        if let Some(code) = self.refusal_sqlstate(&text, true) {
            return self.fail(code);
        }
        if self.failed && !programs::ends_transaction(&text) {
            return self.fail("25P02");
        }

        let executed = Executed {
            text: text.clone(),
            at: self.consumed,
            indirect: false,
            name: Some(statement),
        };
        self.executed.push(executed);

        self.limit = (1..i32::MAX as u32).contains(&limit).then_some(limit);
        self.actions = match left {
            Some(_) if text == NAME_RESOLUTION_QUERY.as_bytes() => {
                let names = programs::names_row(self.reads.now);
                [names, Act::Done(b"SELECT 1".to_vec(), Change::None)].into()
            }
            Some(left) => left,
            None if programs::description_for(&text).is_some() => {
                [Act::Done(b"SELECT 0".to_vec(), Change::None)].into()
            }
            None => return self.fail("55000"),
        };

        self.running = Some(text);
        self.actions.push_back(Act::EndPortal);
        if self.limit.is_some() {
            self.suspend_at_limit(name);
        }
    }

    /// Suspends the portal at the row limit, and keeps its remaining actions.
    fn suspend_at_limit(&mut self, name: &[u8]) {
        let limit = self.limit.unwrap_or(0) as usize;
        let is_row = |act: &Act| matches!(act, Act::Row(_));
        let rows = self.actions.iter().filter(|act| is_row(act)).count();
        if rows < limit || !self.actions.iter().take(limit).all(is_row) {
            return;
        }
        let mut left = self.actions.split_off(limit);
        left.pop_back();
        // The tag counts what its Execute returned.
        for act in &mut left {
            if let Act::Done(tag, _) = act {
                *tag = format!("SELECT {}", rows - limit).into_bytes();
            }
        }
        self.actions.push_back(Act::Suspend(name.to_vec(), left));
    }

    fn handle_close(&mut self, body: &[u8]) {
        let (name, _) = wire::split_cstr(&body[1..]);
        match body[0] {
            b'S' => drop(self.named.statements.remove(name)),
            _ => drop(self.named.portals.remove(name)),
        }
        self.out.extend(frame(b'3', b""));
    }

    fn handle_function_call(&mut self, body: &[u8]) {
        self.is_simple_query = true;
        let oid = u32::from_be_bytes(body[..4].try_into().expect("an oid"));
        // No formats are sent: what follows is the number of arguments. Function 3 is held, and approved by it.
        let is_odd = body[7] % 2 == 1;
        match oid {
            0 if !self.refuses => return self.fail("42883"),
            _ if !self.refuses => {}
            1 => {}
            3 if is_odd && !self.failed => return self.fail(APPROVAL_ENDED),
            3 => {}
            _ => return self.fail("42501"),
        }
        if self.failed {
            return self.fail("25P02");
        }
        self.out.extend(frame(b'V', b"\0\0\0\x01x"));
        self.actions.extend([Act::EndImplicit, Act::Ready]);
    }

    fn perform_action(&mut self, act: Act) {
        match act {
            Act::Send(bytes) | Act::Row(bytes) => self.out.extend(bytes),
            Act::Fail(code) => self.fail(code),
            Act::Begin(text) if self.failed && !programs::ends_transaction(&text) => {
                self.fail("25P02");
            }
            Act::Begin(_) => {}
            Act::CopyIn => {
                self.out.extend(frame(b'G', b"\0\0\0"));
                self.flush();
                self.copying = true;
            }
            Act::Done(tag, change) => self.complete_command(&tag, change),
            Act::Suspend(name, left) => {
                self.out.extend(frame(b's', b""));
                if let Some(portal) = self.named.portals.get_mut(&name) {
                    portal.remaining = Some(left);
                }
            }
            Act::EndPortal => self.running = None,
            Act::EndImplicit => self.end_implicit_transaction(),
            Act::Ready => self.send_ready(),
        }
    }

    fn complete_command(&mut self, tag: &[u8], change: Change) {
        let mut tag = tag.to_vec();
        match change {
            Change::None => {}
            Change::Begin => self.open = true,
            Change::End => {
                if self.failed {
                    tag = b"ROLLBACK".to_vec();
                }
                if tag == b"ROLLBACK" {
                    self.reads.now = self.reads.committed;
                }
                self.reads.committed = self.reads.now;
                self.open = false;
                self.failed = false;
                self.named.portals.clear();
            }
            Change::Setting => self.dirty = true,
            Change::Encoding(name) => {
                self.dirty = true;
                self.reads.now = if name == b"sjis" { "SJIS" } else { "UTF8" };
            }
            Change::Prepare(name, text) => drop(self.named.prepared.insert(name, text)),
            Change::Declare(name) => {
                let remaining = Some(programs::portal_actions(b"select 2"));
                let portal = Portal { text: b"cursor".to_vec(), name: vec![], remaining };
                self.named.portals.insert(name, portal);
            }
            Change::ClosePortal(name) => drop(self.named.portals.remove(&name)),
            Change::Fetch(name) => {
                let text = self.named.portals.get(&name).map(|portal| portal.text.clone());
                self.run_indirectly(text, "34000");
            }
            Change::Deallocate(name) if name == b"all" => {
                self.named.statements.retain(|name, _| name.is_empty());
                self.named.prepared.clear();
            }
            Change::Deallocate(name) => {
                let known =
                    self.named.statements.remove(&name).or(self.named.prepared.remove(&name));
                if known.is_none() {
                    return self.fail("26000");
                }
            }
            Change::Execute(name) => {
                let text = self.named.prepared.get(&name).cloned();
                self.run_indirectly(text, "26000");
            }
        }

        if !tag.is_empty() && !self.skipping {
            self.out.extend(frame(b'C', &[&tag[..], b"\0"].concat()));
        }
    }

    fn run_indirectly(&mut self, text: Option<Vec<u8>>, unknown: &'static str) {
        match text {
            Some(text) => {
                self.executed.push(Executed {
                    text,
                    at: self.consumed,
                    indirect: true,
                    name: None,
                });
                self.actions.push_front(Act::Done(b"FETCH 0".to_vec(), Change::None));
            }
            None => self.fail(unknown),
        }
    }
}
