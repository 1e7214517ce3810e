//! What the session asks before any byte of a statement goes on (E1).

use std::sync::{Arc, OnceLock};

use writ_audit::{EncodedInputs, EncodedStatement};
pub use writ_decision::Masking;
use writ_decision::is_label_only;
use writ_model::mask::ColumnMask;
use writ_model::sqlstate::SqlState;
use writ_model::{
    BasisDigest, Budget, Decision, DurationMs, Limits, PrincipalId, Span, StatementFacts, Timestamp,
};
use writ_sql::{Qualified, WrittenBack};

use crate::ahead::{ApprovedChange, Footing};
use crate::catalog::NamesRow;
use crate::frame;
use crate::messages;
use crate::screen::{Detect, Screen};
use crate::secrets;
use crate::stop::Stop;
use crate::write::Positions;

/// Identifies everything but the text that a ruling depends on: epoch, catalog, names. Equal stamps of one gate
/// mean equal rulings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stamp(pub u64);

/// One column for the approver to see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TouchedColumn {
    /// The schema's name.
    pub schema: String,
    /// The relation's name.
    pub relation: String,
    /// The column's name.
    pub column: String,
    /// What it holds; empty: harmless.
    pub tag: String,
    /// Whether it is written.
    pub written: bool,
}

/// What was decided for one text.
#[derive(Debug, PartialEq)]
pub struct Ruling {
    /// The text that was decided, exactly.
    pub text: Box<[u8]>,
    /// What the statement does.
    pub facts: Arc<StatementFacts>,
    /// The decision.
    pub decision: Arc<Decision>,
    /// The SQLSTATE of a refusal.
    pub sqlstate: SqlState,
    /// The text to send instead, with masks written in; `None`: nothing in it is masked.
    pub rewritten: Option<Box<[u8]>>,
    /// What that rewrite means for the result.
    pub masking: Masking,
    /// The text to send instead where only the schemas of its names are written in.
    pub qualified: Option<Box<Qualified>>,
    /// The record's constant part.
    pub profile: EncodedStatement,
    /// What policy was asked; `None`: it was not.
    pub inputs: Option<Arc<EncodedInputs>>,
    /// Columns, for an approval's request.
    pub touched: Arc<[TouchedColumn]>,
    /// Whether bind values and constants stay out of the record, because sensitive columns are or may be involved.
    pub redact_binds: bool,
    /// What its results are screened for; `None`: they pass as they are.
    pub screen: Option<Arc<Screen>>,
    /// How many masked values of a row it could tell a bit of, if what it changes were undone.
    pub guesses: u32,
    /// How many values it tries at once: where it fails, each may have been answered about.
    pub tries: u32,
    /// Whether rows that it changes stay counted as guesses when they are committed.
    pub frees_keys: bool,
    /// Whether the planner was asked before it was decided.
    pub estimated: bool,
    /// The rows that it expected.
    pub expected: Option<u64>,
    /// Values for masked columns that may be masks which came back.
    pub written_back: Box<[WrittenBack]>,
    /// The session that it stops, which the edge does itself.
    pub stops: Option<Stop>,
    /// See [`Ruling::in_ascii`].
    pub ascii: AsciiText,
}

/// A text written in ASCII, once it was needed.
#[derive(Debug, Default)]
pub struct AsciiText(OnceLock<Option<Box<[u8]>>>);

impl PartialEq for AsciiText {
    /// It is derived from the rest of a ruling, so it does not tell two rulings apart.
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Ruling {
    /// `allow`, `mask`, `hold` or `deny`.
    #[must_use]
    pub fn decided(&self) -> &'static str {
        match self.decision.verdict.as_str() {
            "allow" if self.screen.is_some() => "mask",
            "allow" if self.reads_masks() => "mask",
            other => other,
        }
    }

    /// Returns whether the statement was rewritten to read masks in place of values.
    #[must_use]
    pub fn reads_masks(&self) -> bool {
        self.rewritten.is_some() && !self.masking.is_precaution && !is_label_only(&self.facts)
    }

    /// This ruling for another text with exactly the same facts. `None` where more than the text would
    /// differ: a text was rewritten, or the record does not keep it as it is.
    pub(crate) fn for_text(&self, text: &str) -> Option<Self> {
        if secrets::may_hold_one(text.as_bytes()) { None } else { self.for_checked_text(text) }
    }

    /// The same for a text that surely holds no secret: it was looked at before, or differs in integers alone from one that was.
    pub(crate) fn for_checked_text(&self, text: &str) -> Option<Self> {
        if !self.is_sent_as_it_came() || self.redact_binds {
            return None;
        }
        self.for_other_literals(text, None)
    }

    /// Returns this ruling for a statement that differs only in literals, and whose rewrite is `rewritten`. The caller has checked that
    /// nothing else depends on those literals.
    #[inline]
    pub(crate) fn for_other_literals(&self, text: &str, rewritten: Option<String>) -> Option<Self> {
        // A record that hides values has none of the literals.
        let profile =
            if self.redact_binds { self.profile.clone() } else { self.profile.with_text(text)? };
        Some(Self {
            text: text.as_bytes().into(),
            facts: Arc::clone(&self.facts),
            decision: Arc::clone(&self.decision),
            sqlstate: self.sqlstate,
            rewritten: rewritten.map(|sql| sql.into_bytes().into_boxed_slice()),
            masking: self.masking.clone(),
            qualified: None,
            profile,
            inputs: self.inputs.clone(),
            touched: Arc::clone(&self.touched),
            redact_binds: self.redact_binds,
            screen: self.screen.clone(),
            guesses: self.guesses,
            tries: self.tries,
            frees_keys: self.frees_keys,
            estimated: self.estimated,
            expected: self.expected,
            written_back: Box::default(),
            stops: None,
            ascii: AsciiText::default(),
        })
    }

    /// The text that goes to the server.
    #[must_use]
    pub fn sent(&self) -> &[u8] {
        let qualified = self.qualified.as_deref().map(|found| found.text.as_bytes());
        self.rewritten.as_deref().or(qualified).unwrap_or(&self.text)
    }

    /// Whether that is the client's own.
    #[must_use]
    pub fn is_sent_as_it_came(&self) -> bool {
        self.rewritten.is_none() && self.qualified.is_none()
    }

    /// The text that goes to the server in ASCII alone, meaning the same; `None`: none is known.
    #[must_use]
    pub fn in_ascii(&self) -> Option<&[u8]> {
        let written = || {
            let text = std::str::from_utf8(self.sent()).ok()?;
            writ_sql::in_ascii(text).map(|text| text.into_bytes().into_boxed_slice())
        };
        self.ascii.0.get_or_init(written).as_deref()
    }

    /// What becomes of the positions in an error about the text. Where the server may have got other words than the client sent,
    /// they would mislead.
    #[must_use]
    pub fn positions(&self, error: &[u8]) -> Positions {
        if self.ascii.0.get().is_some() {
            return Positions::LeftOut;
        }
        let told = frame::error_field(error, b'P').and_then(|told| std::str::from_utf8(told).ok());
        let told = told.and_then(|told| told.parse().ok());
        match (&self.rewritten, &self.qualified) {
            (Some(sent), _) => told
                .and_then(|told| position_before_rewrite(&self.text, sent, told))
                .map_or(Positions::LeftOut, Positions::At),
            (None, Some(qualified)) => {
                told.map_or(Positions::Kept, |told| Positions::At(qualified.position_before(told)))
            }
            (None, None) => Positions::Kept,
        }
    }

    /// The ids of the determining rules, comma-separated.
    #[must_use]
    pub fn rules(&self) -> String {
        self.decision.rules.iter().map(|r| r.as_str()).collect::<Vec<_>>().join(",")
    }
}

/// Returns the position in `text` of the character at `position` in `sent`, if that is before the first difference between the
/// two or after the last. Positions count characters from 1.
fn position_before_rewrite(text: &[u8], sent: &[u8], position: usize) -> Option<usize> {
    let (text, sent) = (std::str::from_utf8(text).ok()?, std::str::from_utf8(sent).ok()?);
    let is_same = |(a, b): &(char, char)| a == b;
    if position <= text.chars().zip(sent.chars()).take_while(is_same).count() {
        return Some(position);
    }
    let suffix = text.chars().rev().zip(sent.chars().rev()).take_while(is_same).count();
    let after = sent.chars().count().checked_sub(position).filter(|after| *after < suffix)?;
    Some(text.chars().count() - after)
}

/// Where names stand in a session: what the server says, never what is guessed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SessionNames {
    /// `current_user`.
    pub role: String,
    /// The effective search path, temp and system schemas included.
    pub search_path: Vec<String>,
    /// Relations in the session's temporary schema.
    pub temp_relations: Vec<String>,
    /// Those of them that run something of their own: views, and tables with triggers, rules or code behind columns.
    pub temp_active: Vec<String>,
    /// How backslashes in plain literals are read.
    pub standard_conforming_strings: bool,
    /// Schemas that the search path names and that are not there.
    pub missing: Vec<String>,
    /// The search path of the login's sessions whose client asks for none.
    pub login_path: Vec<String>,
}

impl From<NamesRow> for SessionNames {
    fn from(row: NamesRow) -> Self {
        Self {
            role: row.role,
            search_path: row.search_path,
            temp_relations: row.temp_relations,
            temp_active: row.temp_active,
            standard_conforming_strings: row.standard_conforming_strings,
            missing: row.missing,
            login_path: row.login_path,
        }
    }
}

/// By whom names are looked up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seen {
    /// By this session, with what its open transaction has defined.
    Here,
    /// By everybody.
    Everywhere,
    /// By everybody, but for relations that this session has replaced: whatever became of them, it uses its own.
    Elsewhere,
}

/// What is left of budgets; `None`: there is none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Left {
    /// Rows.
    pub rows: Option<Rest>,
    /// Bytes.
    pub bytes: Option<Rest>,
}

/// What is left of the budget that has least.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rest {
    /// How much.
    pub left: u64,
    /// Over how long the budget runs.
    pub span: Span,
}

/// What is left of the bits of masked values that undone changes may tell in an hour.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BitsLeft {
    /// Who of the chain has least.
    pub principal: PrincipalId,
    /// The most in an hour.
    pub max: u64,
    /// What is left of it.
    pub left: u64,
}

/// One column that a session has values of, and how its principal saw it when they were taken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TakenColumn {
    /// The relation's oid.
    pub relation: u32,
    /// The column's number.
    pub column: i16,
    /// How it was masked; `None`: it was not.
    pub mask: Option<ColumnMask>,
    /// Whether it was known to hold something sensitive.
    pub sensitive: bool,
}

/// What a session sees of a database in whose definitions it has changed something.
#[derive(Debug, Clone, Copy)]
pub struct OwnReading<'a> {
    /// The answer to [`crate::catalog::CATALOG_QUERY`].
    pub json: &'a [u8],
    /// When its transaction began, or before: some see the database as it was then, to their end.
    pub begun: Timestamp,
}

/// Whether the definitions that statements are decided on are those that the database has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Definitions {
    /// As far as anybody here knows.
    Known,
    /// Another session is about to change some: the end of its transaction is on its way.
    Changing,
    /// Another session has changed some, and they were not read since.
    Changed,
    /// They are known, and are newer than those that this gate decides on.
    Replaced,
}

/// What a gate knows of what others change while statements are on their way.
pub trait Watch {
    /// How definitions are at this moment. `own`: an open transaction of this session changes some, which does not count.
    fn definitions(&self, _own: bool) -> Definitions {
        Definitions::Known
    }
    /// Whether others had changed some, and nobody had read them yet, when the newest configuration was taken.
    fn is_outdated(&self) -> bool {
        false
    }
    /// How long a look at the database takes.
    fn look_takes(&self) -> DurationMs {
        DurationMs(0)
    }
    /// Whether anything of users is masked in this session.
    fn hides_values(&self) -> bool {
        false
    }
    /// Whether a RowDescription (its body) names a column that is masked, or one that is not known.
    fn hides_described(&self, _description: &[u8]) -> bool {
        false
    }
}

/// Decides texts for one session.
pub trait Gate: Watch {
    /// Takes the newest configuration and catalog. An error ends the session: the principal or the database is gone.
    fn refresh(&mut self, now: Timestamp) -> Result<(), String>;
    /// What rulings depend on at this moment.
    fn stamp(&self) -> Stamp;
    /// Decides `text`.
    fn rule(&mut self, text: &[u8], now: Timestamp) -> Arc<Ruling>;
    /// Decides a text that executes SQL-level prepared statements: `prepared` are their rulings under the
    /// current stamp, or `None` for one that is not known to this session.
    fn rule_execute(
        &mut self,
        outer: &Ruling,
        prepared: &[Option<Arc<Ruling>>],
        now: Timestamp,
    ) -> Arc<Ruling>;
    /// What the decision on a held text depends on (C4); `executes`: the texts that it runs by name. While it stays the same
    /// the decision stands (E5). Without anything that tells more, that is the epoch.
    fn basis(&self, ruling: &Ruling, _executes: &[&[u8]]) -> BasisDigest {
        let mut digest = [0; 32];
        let epoch = ruling.decision.epoch.0.to_be_bytes();
        digest.iter_mut().zip(epoch).for_each(|(to, from)| *to = from);
        BasisDigest(digest)
    }
    /// The changes that were approved for this principal in this database, and may run now.
    fn approved_ahead(&self) -> Vec<Arc<ApprovedChange>> {
        Vec::new()
    }
    /// What the words of these texts stand for.
    fn footing(&self, _rulings: &[&Ruling], _seen: Seen) -> Footing {
        Footing::default()
    }
    /// Whether a text with these facts reads columns that are masked for this principal.
    fn reads_masked(&self, _facts: &StatementFacts) -> bool {
        false
    }
    /// What stands in the record of a text that asks for an approval of others: it is held, and no refusal.
    fn asking(&mut self, ruling: &Arc<Ruling>, _decision: Decision) -> Arc<Ruling> {
        Arc::clone(ruling)
    }
    /// What would be decided if the names were there that a refused text does not find.
    fn once_defined(&self, ruling: &Ruling) -> Decision {
        Decision::clone(&ruling.decision)
    }
    /// Texts that have the server lock what an approved text names once it is asked to prepare them, and that run nothing.
    /// `None`: names stand for nothing that could change.
    fn locks(&self, _ruling: &Ruling) -> Option<Vec<String>> {
        None
    }
    /// The text that does what a FunctionCall of `oid` with so many arguments does; `None`: not known.
    fn function_call_text(&self, oid: u32, arguments: u32) -> Option<String>;
    /// A refusal of something that never was a readable text, such as a message over the limit.
    fn refuse(&mut self, sqlstate: SqlState, what: &str, next_step: &str) -> Arc<Ruling>;
    /// Whether an error may not quote a row of this relation, because something in it is masked.
    fn hides_rows(&self, schema: &str, relation: &str) -> bool;
    /// The ruling on the text of `before` with what names meant in this session at another moment.
    fn rule_as(
        &mut self,
        before: &Ruling,
        _names: &Arc<SessionNames>,
        now: Timestamp,
    ) -> Arc<Ruling> {
        self.rule(&before.text, now)
    }
    /// Whether the functions of users that a statement calls, planned with these facts, may run with the names and definitions
    /// of now.
    fn code_may_run(&self, _facts: &StatementFacts) -> bool {
        true
    }
    /// The names in force.
    fn names(&self) -> &Arc<SessionNames>;
    /// Sets them.
    fn set_names(&mut self, names: SessionNames);
    /// Uses a catalog of this session's own, which sees its uncommitted definitions; `None`: the shared one.
    fn set_own_catalog(&mut self, read: Option<OwnReading<'_>>) -> Result<(), String>;
    /// Whether that catalog has tables of others which nobody has looked at yet.
    fn own_catalog_has_more(&self) -> bool {
        false
    }
    /// A type among those of these oids whose values run code of users when they come in, by its name.
    fn type_with_code(&self, types: &mut dyn Iterator<Item = u32>) -> Option<String>;
    /// Whether others have changed the database since that was asked for.
    fn own_catalog_is_outdated(&self) -> bool;
    /// Whether a rule looks at, or limits, what principals take in some time: rows are counted then.
    fn counts_usage(&self) -> bool {
        false
    }
    /// The client took so many rows and bytes, of what these budgets are for.
    fn charge(&self, _now: Timestamp, _taken: (u64, u64), _budgets: &[Budget]) {}
    /// Changes that were undone could have told so many bits of masked values.
    fn charge_bits(&self, _now: Timestamp, _bits: u64) {}
    /// What is left of the bits that undone changes may tell in an hour; `None`: nothing limits them.
    fn bits_left(&self, _limits: &Limits, _now: Timestamp) -> Option<BitsLeft> {
        None
    }
    /// Whether a rule looks at the rows that the planner expects of this text, and they are not known yet.
    fn wants_estimate(&self, _ruling: &Ruling) -> bool {
        false
    }
    /// Decides again, now that the planner was asked; `None`: it does not know.
    fn rule_expecting(&mut self, text: &[u8], _rows: Option<u64>, now: Timestamp) -> Arc<Ruling> {
        self.rule(text, now)
    }
    /// A text changed so many rows, which was more than its limit lets pass, and is undone. Returns whether it would wait
    /// for an approval if it came again.
    fn note_undone(&mut self, _text: &[u8], _rows: u64, _now: Timestamp) -> bool {
        false
    }
    /// What finds sensitive values in screened results.
    fn detect(&self) -> Option<&dyn Detect> {
        None
    }
    /// What may not be read in messages that the database's own code sends; `None`: all of them pass as they are.
    fn hidden_in_messages(&self) -> Option<Arc<messages::Hidden>> {
        None
    }
    /// The columns that a statement with these facts takes values of, as they are seen now.
    fn columns_taken(&self, _facts: &StatementFacts) -> Vec<TakenColumn> {
        Vec::new()
    }
    /// Whether more is hidden of the column now than when it was taken.
    fn is_narrower(&self, _taken: &TakenColumn) -> bool {
        false
    }
    /// What is left of these budgets.
    fn left(&self, _budgets: &[Budget], _now: Timestamp) -> Left {
        Left::default()
    }
}

/// The right to forward one statement's bytes. Only the session's admission makes one, and using it consumes it.
#[derive(Debug)]
pub struct Permit {
    _private: (),
}

impl Permit {
    pub(crate) fn grant() -> Self {
        Self { _private: () }
    }
}
