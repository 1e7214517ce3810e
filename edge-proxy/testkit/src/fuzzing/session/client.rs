//! The model client. It sends either arbitrary messages or whole units. A unit is a message
//! sequence that gets exactly one ReadyForQuery.

use super::words::statement_number;
use crate::fuzzing::choices::Choices;
use crate::rig::{execute, frame, parse, query, sync};

/// A suffix that parses differently in UTF-8 and SJIS. In SJIS, the backslash is part of the last
/// character.
const ODD_END: &str = " -- \u{181}\\";

const NAMES: [&str; 3] = ["", "a", "b"];
const PORTALS: [&str; 3] = ["", "p", "c1"];

/// Statement words whose verdict depends only on the text, so that the reference server can predict
/// it.
const SETTLED: [&str; 20] = [
    "select",
    "mask",
    "deny",
    "hold",
    "strict",
    "strictmask",
    "set",
    "error",
    "copyin",
    "copyout",
    "update",
    "begin",
    "commit",
    "rollback",
    "define",
    "unknown",
    "expect",
    "",
    "select",
    "encode",
];
/// Statement words that may be combined in a multi-statement query.
const TOGETHER: [&str; 9] =
    ["select", "copyin", "update", "set", "error", "strict", "deny", "begin", "commit"];
/// Statement words for runs in which verdicts also depend on session history and external events.
const EVENTFUL: [&str; 22] = [
    "select",
    "mask",
    "deny",
    "hold",
    "strict",
    "strictmask",
    "set",
    "error",
    "copyout",
    "update",
    "begin",
    "commit",
    "define",
    "unknown",
    "expect",
    "moody",
    "declare",
    "fetch",
    "close",
    "prepare",
    "execute",
    "end",
];

/// Statements that several sessions prepare. Their numbers are below those of unique statements.
const COMMON: [&str; 6] = ["select 2", "select 5", "update 6", "strict 4", "mask 8", "error 7"];

pub struct Client {
    /// The counter for unique statement numbers. Smaller numbers are reserved for arguments and
    /// `COMMON`.
    next: usize,
    /// This client's index among `client_count` clients. It keeps their statement numbers disjoint.
    at: usize,
    client_count: usize,
    /// Everything that was sent.
    pub sent: Vec<u8>,
    pub units: usize,
    eventful: bool,
}

impl Client {
    pub fn new(eventful: bool) -> Self {
        Self { next: 10, at: 0, client_count: 1, sent: vec![], units: 0, eventful }
    }

    /// Makes this client number `at` of `client_count` clients.
    pub fn with_index(self, at: usize, client_count: usize) -> Self {
        Self { at, client_count, ..self }
    }

    fn next_number(&mut self, choices: &mut Choices<'_>) -> usize {
        self.next += 1 + choices.below(3);
        self.next * self.client_count + self.at
    }

    fn generate_statement(&mut self, word: &str, choices: &mut Choices<'_>) -> String {
        let number = self.next_number(choices);
        match word {
            "" => String::new(),
            "encode" => format!("encode {number} {}", ["sjis", "utf8"][number % 2]),
            "select" | "update" if choices.below(4) == 0 => format!("{word} {number} screened"),
            "declare" | "fetch" | "close" => {
                format!("{word} {number} {}", choices.one_of(&["c1", "p", "c2"]))
            }
            "prepare" => {
                let what = choices.one_of(&["select", "deny", "hold"]);
                format!("{word} {} {number} {what}", choices.one_of(&["a", "n"]))
            }
            "execute" => format!("{word} {} {number}", choices.one_of(&["a", "n"])),
            _ => format!("{word} {number}"),
        }
    }

    fn generate_query_text(&mut self, choices: &mut Choices<'_>) -> String {
        let word = if self.eventful { choices.one_of(&EVENTFUL) } else { choices.one_of(&SETTLED) };
        if self.eventful || choices.below(5) > 0 {
            let statement = self.generate_statement(word, choices);
            return if word == "select" && statement_number(&statement) % 4 == 1 {
                format!("{statement}{ODD_END}")
            } else {
                statement
            };
        }
        let count = 2 + choices.below(2);
        let mut part = |_| {
            let word = choices.one_of(&TOGETHER);
            self.generate_statement(word, choices)
        };
        (0..count).map(&mut part).collect::<Vec<_>>().join(";")
    }

    fn record_sent(&mut self, bytes: Vec<u8>) -> Vec<u8> {
        self.sent.extend_from_slice(&bytes);
        bytes
    }

    /// Generates an arbitrary message, regardless of the protocol state.
    pub fn arbitrary_message(&mut self, choices: &mut Choices<'_>) -> Vec<u8> {
        let message = match choices.below(18) {
            0..=2 => query(&self.generate_query_text(choices)),
            3..=8 | 17 => self.extended_message(choices),
            9..=10 => sync(),
            11 => frame(b'H', b""),
            // Data over which a COPY fails are in units: a Sync behind them would be answered or not, as the server finds it.
            12..=13 => frame(b'd', b"1\n"),
            14 => frame(b'c', b""),
            15 => frame(b'f', b"no\0"),
            _ if choices.below(8) == 0 => frame(b'X', b""),
            _ => function_call(choices),
        };
        self.record_sent(message)
    }

    /// One message of the extended protocol.
    fn extended_message(&mut self, choices: &mut Choices<'_>) -> Vec<u8> {
        let name = choices.one_of(&NAMES);
        let portal = choices.one_of(&PORTALS);
        let of_portal = choices.flag();
        let target = if of_portal { format!("P{portal}\0") } else { format!("S{name}\0") };
        match choices.below(8) {
            0..=1 => parse(name, &self.generate_query_text(choices)),
            2..=3 => bind(portal, name, choices.bytes(1)),
            4 => execute(portal),
            5 => {
                let limit = i32::from(choices.byte() % 4).to_be_bytes();
                frame(b'E', &[portal.as_bytes(), b"\0", &limit].concat())
            }
            6 => frame(b'D', target.as_bytes()),
            _ => frame(b'C', target.as_bytes()),
        }
    }

    /// Generates a unit: a Query, a FunctionCall, or extended protocol messages followed by Sync.
    pub fn complete_request(&mut self, choices: &mut Choices<'_>) -> Vec<u8> {
        self.units += 1;
        let unit = match choices.below(6) {
            0..=1 => query(&self.generate_query_text(choices)),
            2 => {
                let data = frame(b'd', choices.one_of(&[b"1\n", b"bad"]));
                let end = choices.one_of(&[&b"c\0\0\0\x04"[..], b"f\0\0\0\x05\0"]);
                let number = self.next_number(choices);
                [&query(&format!("copyin {number}"))[..], &data, &data, end].concat()
            }
            3 => function_call(choices),
            _ => {
                let mut series = Vec::new();
                for _ in 0..=choices.below(5) {
                    series.extend(self.extended_message(choices));
                }
                [series, sync()].concat()
            }
        };
        self.record_sent(unit)
    }

    /// Generates the usual Parse, Bind, Execute and Sync sequence, which random choices rarely
    /// produce.
    pub fn typical_batch(&mut self, choices: &mut Choices<'_>) -> Vec<u8> {
        self.units += 1;
        let text = self.generate_query_text(choices);
        let series = [parse("", &text), bind("", "", &[]), execute("")].concat();
        let unit = match choices.below(3) {
            0 => [series, sync()].concat(),
            1 => [series, frame(b'H', b""), sync()].concat(),
            _ => [series, bind("", "", b"x"), execute(""), sync()].concat(),
        };
        self.record_sent(unit)
    }

    /// Generates a driver's messages for a cached prepared statement. Each step is optional.
    pub fn named_statement_batch(&mut self, choices: &mut Choices<'_>) -> Vec<u8> {
        self.units += 1;
        let name = choices.one_of(&NAMES);
        let parts = choices.byte();

        let mut series = Vec::new();
        if parts & 0x30 == 0x30 {
            let dropped = if name.is_empty() { "all" } else { name };
            let text = format!("deallocate {dropped} {}", self.next_number(choices));
            if parts & 0x40 > 0 {
                series.extend(query(&text));
                self.units += 1;
            } else {
                series.extend([parse("", &text), bind("", "", &[]), execute("")].concat());
            }
        }

        if parts & 1 > 0 {
            series.extend(frame(b'C', format!("S{name}\0").as_bytes()));
        }
        if parts & 2 > 0 {
            series.extend(parse(name, choices.one_of(&COMMON)));
        }
        if parts & 4 > 0 {
            series.extend(frame(b'D', format!("S{name}\0").as_bytes()));
        }
        if parts & 8 > 0 {
            series.extend([bind("", name, &[]), execute("")].concat());
        }

        self.record_sent([series, sync()].concat())
    }

    /// Generates messages that end a session in any state.
    pub fn terminate_messages(&mut self) -> Vec<u8> {
        self.units += 3;
        self.next += 1;
        let number = self.next * self.client_count + self.at;
        let rollback = query(&format!("rollback {number}"));
        self.record_sent(
            [frame(b'f', b"end\0"), sync(), sync(), rollback, frame(b'X', b"")].concat(),
        )
    }

    /// Generates messages that end any COPY or extended protocol sequence in progress.
    pub fn resync_messages(&mut self) -> Vec<u8> {
        self.units += 2;
        let message = [frame(b'f', b"end\0"), sync(), sync()].concat();
        self.record_sent(message)
    }
}

fn bind(portal: &str, name: &str, value: &[u8]) -> Vec<u8> {
    let mut body = format!("{portal}\0{name}\0\0\0").into_bytes();
    body.extend(u16::try_from(value.len().min(1)).expect("few").to_be_bytes());
    for byte in value {
        body.extend([0, 0, 0, 1, *byte]);
    }
    body.extend([0, 0]);
    frame(b'B', &body)
}

/// Generates a FunctionCall. OID 1 is allowed, OID 3 is held, and all others are refused.
fn function_call(choices: &mut Choices<'_>) -> Vec<u8> {
    let oid = u32::from(choices.byte() % 7).to_be_bytes();
    let arguments = choices.byte() % 3;
    let mut body = [&oid[..], &[0, 0, 0, arguments]].concat();
    body.extend([255; 4].repeat(usize::from(arguments)));
    frame(b'F', &[&body[..], b"\0\0"].concat())
}
