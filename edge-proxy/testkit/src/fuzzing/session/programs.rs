//! Translates each statement into the model server's actions.

use std::collections::VecDeque;

use writ_edge_postgres::catalog::{
    APPLY_PROBE_SETTINGS_SQL, CREATE_SAVEPOINT_SQL, LOCAL_CATALOG_QUERY, NAME_RESOLUTION_QUERY,
    RELEASE_SAVEPOINT_SQL, RESTORE_SETTINGS_SQL, ROLLBACK_TO_SAVEPOINT_SQL,
    SAVE_AND_APPLY_SETTINGS_SQL,
};

use super::words::{first_word, statement_number};
use crate::rig::{NAMES, frame};

/// One step of the server's execution of a statement.
#[derive(Debug, Clone)]
pub enum Act {
    /// A statement begins, in a transaction that may have failed.
    Begin(Vec<u8>),
    Send(Vec<u8>),
    Row(Vec<u8>),
    CopyIn,
    Fail(&'static str),
    /// Completes a statement with this command tag. The tag is empty if a later action sends it.
    Done(Vec<u8>, Change),
    Suspend(Vec<u8>, VecDeque<Act>),
    EndPortal,
    EndImplicit,
    Ready,
}

/// The effect of a completed statement on the connection's state.
#[derive(Debug, Clone)]
pub enum Change {
    None,
    Setting,
    Encoding(Vec<u8>),
    Begin,
    End,
    Prepare(Vec<u8>, Vec<u8>),
    Execute(Vec<u8>),
    Deallocate(Vec<u8>),
    Declare(Vec<u8>),
    Fetch(Vec<u8>),
    ClosePortal(Vec<u8>),
}

/// Returns a RowDescription of one text column with no source table.
fn row_description() -> Vec<u8> {
    let column = [&b"\0\x01c\0"[..], &[0; 6], &25_u32.to_be_bytes(), &[0; 8]].concat();
    frame(b'T', &column)
}

fn row(values: &[&[u8]]) -> Act {
    let mut body = u16::try_from(values.len()).expect("few").to_be_bytes().to_vec();
    for value in values {
        body.extend(u32::try_from(value.len()).expect("short").to_be_bytes());
        body.extend_from_slice(value);
    }
    Act::Row(frame(b'D', &body))
}

/// Returns the actions for a simple Query.
pub fn simple_query_actions(text: &[u8]) -> VecDeque<Act> {
    let shown = String::from_utf8_lossy(text).into_owned();
    if shown.trim().is_empty() {
        return [Act::Send(frame(b'I', b""))].into();
    }
    if !shown.split(';').all(is_known_statement) {
        return [Act::Fail("42601")].into();
    }
    let mut acts = VecDeque::new();
    for statement in shown.split(';') {
        acts.push_back(Act::Begin(statement.as_bytes().to_vec()));
        if description_for(statement.as_bytes()).is_some() {
            acts.push_back(Act::Send(row_description()));
        }
        acts.extend(statement_actions(statement));
    }
    acts
}

/// Returns the actions for a portal.
pub fn portal_actions(text: &[u8]) -> VecDeque<Act> {
    let shown = String::from_utf8_lossy(text).into_owned();
    if text.is_empty() {
        return [Act::Send(frame(b'I', b""))].into();
    }
    if let Some(row) = internal_query_row(&shown) {
        return [row, Act::Done(b"SELECT 1".to_vec(), Change::None)].into();
    }
    if is_probe_savepoint(&shown) {
        return [Act::Done(first_word(&shown).as_bytes().to_vec(), Change::None)].into();
    }
    statement_actions(&shown)
}

/// Returns true if Parse accepts `text`: it is empty or a single known statement.
pub fn is_preparable(text: &[u8]) -> bool {
    let shown = String::from_utf8_lossy(text);
    let several = shown.contains(';') || first_word(&shown) == "end";
    internal_query_row(&shown).is_some()
        || is_probe_savepoint(&shown)
        || text.is_empty()
        || (is_known_statement(&shown) && !several)
}

pub fn ends_transaction(text: &[u8]) -> bool {
    matches!(
        first_word(&String::from_utf8_lossy(text)),
        "commit" | "rollback" | "end" | "COMMIT" | "ROLLBACK"
    )
}

/// Returns true for the savepoint commands that wrap an internal query in a transaction.
fn is_probe_savepoint(text: &str) -> bool {
    matches!(text, CREATE_SAVEPOINT_SQL | ROLLBACK_TO_SAVEPOINT_SQL | RELEASE_SAVEPOINT_SQL)
}

/// Returns the result row of the name resolution query, with this client encoding.
pub fn names_row(encoding: &str) -> Act {
    let [names @ .., _] = NAMES;
    row(&[&names[..], &[encoding.as_bytes()]].concat())
}

/// Returns the result row if `text` is one of the gateway's internal queries.
fn internal_query_row(text: &str) -> Option<Act> {
    if text == NAME_RESOLUTION_QUERY {
        return Some(names_row("UTF8"));
    }
    if text == *LOCAL_CATALOG_QUERY {
        return Some(row(&[b"{}"]));
    }
    matches!(text, SAVE_AND_APPLY_SETTINGS_SQL | RESTORE_SETTINGS_SQL | APPLY_PROBE_SETTINGS_SQL)
        .then(|| row(&[b"x"]))
}

const ROWS: [&str; 11] = [
    "select",
    "masked",
    "mask",
    "strict",
    "strictmask",
    "hold",
    "expect",
    "moody",
    "unknown",
    "error",
    "fetch",
];

fn is_known_statement(statement: &str) -> bool {
    let others = [
        "copyin",
        "copyout",
        "update",
        "set",
        "encode",
        "define",
        "begin",
        "commit",
        "rollback",
        "end",
        "BEGIN",
        "COMMIT",
        "ROLLBACK",
        "declare",
        "close",
        "prepare",
        "execute",
        "deallocate",
    ];
    ROWS.contains(&first_word(statement)) || others.contains(&first_word(statement))
}

/// Returns the statement's RowDescription, if it has one.
pub fn description_for(text: &[u8]) -> Option<Vec<u8>> {
    let shown = String::from_utf8_lossy(text);
    (ROWS.contains(&first_word(&shown)) || internal_query_row(&shown).is_some())
        .then(row_description)
}

fn statement_actions(statement: &str) -> VecDeque<Act> {
    let count = statement_number(statement) % 4;
    let name = statement.split(' ').next_back().unwrap_or_default().as_bytes().to_vec();
    let second = statement.split(' ').nth(1).unwrap_or_default().as_bytes().to_vec();
    let done = |tag: &str, change| Act::Done(tag.as_bytes().to_vec(), change);

    match first_word(statement) {
        "error" => [rows(statement, 1), vec![Act::Fail("22012")]].concat().into(),
        "fetch" => [done("", Change::Fetch(name))].into(),
        "declare" => [done("DECLARE CURSOR", Change::Declare(name))].into(),
        "close" => [done("CLOSE CURSOR", Change::ClosePortal(name))].into(),
        "prepare" => {
            [done("PREPARE", Change::Prepare(second, statement.as_bytes().to_vec()))].into()
        }
        "execute" => [done("", Change::Execute(second))].into(),
        "deallocate" => [done("DEALLOCATE", Change::Deallocate(second))].into(),
        "copyin" => [Act::CopyIn, done("COPY 1", Change::None)].into(),
        "copyout" => {
            let line = Act::Send(frame(b'd', &row_value(statement, 0)));
            let mut acts = VecDeque::from([Act::Send(frame(b'H', b"\0\0\0"))]);
            acts.extend(std::iter::repeat_n(line, count));
            acts.push_back(Act::Send(frame(b'c', b"")));
            acts.push_back(done(&format!("COPY {count}"), Change::None));
            acts
        }
        "update" => [done(&format!("UPDATE {count}"), Change::None)].into(),
        "set" => [done("SET", Change::Setting)].into(),
        "encode" => [done("SET", Change::Encoding(name))].into(),
        "define" => [done("CREATE TABLE", Change::None)].into(),
        "begin" | "BEGIN" => [done("BEGIN", Change::Begin)].into(),
        "commit" | "COMMIT" => [done("COMMIT", Change::End)].into(),
        "rollback" | "ROLLBACK" => [done("ROLLBACK", Change::End)].into(),
        "end" => [done("COMMIT", Change::End), done("SELECT 0", Change::None)].into(),
        _ => {
            let mut acts = VecDeque::from(rows(statement, count));
            acts.push_back(done(&format!("SELECT {count}"), Change::None));
            acts
        }
    }
}

/// Returns a value that identifies its statement and row. It contains the secret if the statement's
/// results are screened.
fn row_value(statement: &str, at: usize) -> Vec<u8> {
    let secret = if statement.contains("screened") { " SECRETS" } else { "" };
    format!("{}.{at}{secret}\n", statement_number(statement)).into_bytes()
}

fn rows(statement: &str, count: usize) -> Vec<Act> {
    (0..count).map(|at| row(&[&row_value(statement, at)])).collect()
}
