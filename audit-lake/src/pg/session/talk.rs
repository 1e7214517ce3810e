//! What a session and a runner say to each other, on a connection for each query: a [`Request`], then any number of [`Fetch`], and a
//! [`Reply`] to each. Rows come before it, as the client gets them. The session ends the query by closing its side; the runner closes
//! the other when nothing of the query's work runs.

use std::collections::BTreeSet;
use std::io;

use datafusion::error::DataFusionError;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use writ_model::sqlstate::{SqlState, TOO_LARGE};

use super::copy_out::Style;
use super::link::Link;
use super::reading::Read;
use super::rows::{COLUMN_BYTES, Column, Formats};
use crate::dialect::fault::{Fault, fault};
use crate::dialect::values::{Kind, Zone};
use crate::dialect::{Change, Scene};
use crate::pg::asked::Following;
use crate::pg::auditor::Auditor;

/// The type of these messages, which none of PostgreSQL's has.
pub(super) const OURS: u8 = b'!';

/// The longest [`Reply`], and the longest text of an error, in bytes: they come into the process that all sessions have.
const REPLY_BYTES_MAX: usize = 8 * 1024 * 1024;
const ERROR_BYTES_MAX: usize = 16 * 1024;

/// The lake at one moment, as runners write it.
pub(super) type Moment = Box<RawValue>;

/// What a connection begins with; `T` is a text and `Q` a [`Question`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request<T, Q> {
    Read(T),
    Plan(Q),
}

/// All that a query means. Any runner can begin it again from this.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Question {
    pub(super) auditor: Auditor,
    /// Of one statement, as it is recorded.
    pub(super) text: String,
    pub(super) scene: Scene,
    pub(super) parameters: Vec<Given>,
    pub(super) rows_at_once: usize,
    pub(super) sees: Sees,
}

/// A parameter as its client gave it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Given {
    pub(super) kind: Kind,
    /// In hexadecimal; `None`: NULL.
    pub(super) bytes: Option<String>,
    pub(super) is_binary: bool,
}

/// Which lake a query is about.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Sees {
    /// As it is when its first row is asked for.
    Newest,
    /// As its transaction does; `None`: that is as it is now.
    Pinned(Option<Moment>),
}

/// Asks for rows.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Fetch {
    /// `None`: all.
    pub(super) most: Option<u64>,
    pub(super) shape: Shape,
    pub(super) zone: Zone,
}

/// How they are sent.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Shape {
    Rows(Formats),
    Copy(Style),
    /// They are only counted.
    Passed,
}

/// What planning has found.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Outline {
    pub(super) columns: Vec<Column>,
    /// Unknown where nothing says one.
    pub(super) parameters: Vec<Kind>,
    pub(super) changes: Vec<Change>,
    /// Those that it reads, each with its value.
    pub(super) settings: Vec<(String, String)>,
    /// Where the query has pinned one.
    pub(super) moment: Option<Moment>,
    pub(super) following: Option<Following>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Reply {
    /// No reply yet: the query reads the lake. It comes before all that could tell anything of it.
    Reads,
    Statements(Vec<Read>),
    Planned(Outline),
    /// So many rows; fewer than were asked for: there are no more.
    Sent(u64),
    /// With its SQLSTATE.
    Failed(String, String),
}

impl Reply {
    pub(super) fn of(error: &DataFusionError) -> Self {
        let Fault { state, mut text } = Fault::of(error);
        text.truncate(text.floor_char_boundary(ERROR_BYTES_MAX));
        Self::Failed(state.0.to_owned(), text)
    }

    /// Says it, or that it is too long.
    pub(super) fn say(&self, link: &mut Link) {
        match serde_json::to_vec(self).ok().filter(|said| said.len() <= REPLY_BYTES_MAX) {
            Some(said) => link.say_bytes(OURS, &said),
            None => say(
                link,
                &Self::of(&fault(
                    TOO_LARGE,
                    "the statement sets or names too much; ask in smaller parts",
                )),
            ),
        }
    }
}

/// The error of [`Reply::Failed`].
pub(super) fn failure(state: String, text: String) -> DataFusionError {
    // There are as many as the program has written in it.
    static KNOWN: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    let mut known = KNOWN.lock();
    let state = known.get(state.as_str()).copied().unwrap_or_else(|| state.leak());
    known.insert(state);
    fault(SqlState(state), text)
}

pub(super) fn say(link: &mut Link, message: &impl Serialize) {
    // All keys in them are texts, so it cannot fail.
    link.say_bytes(OURS, &serde_json::to_vec(message).unwrap_or_default());
}

pub(super) async fn hear<T: DeserializeOwned>(link: &mut Link) -> io::Result<T> {
    Ok(serde_json::from_slice(&link.next().await?.1)?)
}

impl Question {
    /// About how many bytes a session has for it, with what is recorded of it.
    pub(super) fn bytes(&self) -> usize {
        let values = self
            .parameters
            .iter()
            .map(|it| size_of_val(it) + it.bytes.as_ref().map_or(0, String::len));
        let settings = self.scene.settings.iter().map(|(name, value)| name.len() + value.len());
        let moment =
            if let Sees::Pinned(Some(moment)) = &self.sees { moment.get().len() } else { 0 };
        2 * (self.text.len() + values.chain(settings).sum::<usize>()) + moment
    }
}

impl Outline {
    /// About how many bytes a session keeps of it.
    pub(super) fn bytes(&self) -> usize {
        let change = |it: &Change| {
            size_of_val(it) + it.name.len() + it.value.as_ref().map_or(0, String::len)
        };
        COLUMN_BYTES * self.columns.len() + self.changes.iter().map(change).sum::<usize>()
    }
}
