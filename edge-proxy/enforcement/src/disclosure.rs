//! The disclosure index: records the digests of the sensitive values that a client receives unmasked.
//!
//! A [`DisclosurePlan`] is part of a decision, and lists the columns to watch. A [`DisclosureCollector`] follows the
//! result. Whatever cannot be attributed to a column is recorded as a possible disclosure of all rows.

use std::sync::Arc;

use writ_audit::disclosure::{DisclosureRef, EncodedSource, PossibleDisclosure, ValueDigest};
use writ_model::Timestamp;

use crate::disclosure_plan::ValueSigns;
pub use crate::disclosure_plan::{DisclosurePlan, DisclosureScope, ValueFlow, WatchedColumn};
use crate::recording::{Journal, StatementRecorder};

/// The most values of one column that a statement's records list.
pub const VALUES_PER_COLUMN_MAX: usize = 10_000;
/// The longest cell that is taken for a single value, in bytes. It fits any e-mail address.
const VALUE_BYTES_MAX: usize = 254;
/// The longest such cell without an `@`, in bytes.
const IDENTIFIER_BYTES_MAX: usize = 64;
/// The longest document or sentence that is searched for addresses, in bytes.
const DOCUMENT_BYTES_MAX: usize = 64 * 1024;
/// The fewest digits of an identifier such as a national ID.
const IDENTIFIER_DIGITS_MIN: usize = 6;
/// The most letters that count as part of a number, as in a passport's. More are taken for a label, as in `card4111…`.
const IDENTIFIER_LETTERS_MAX: usize = 2;
/// The fewest digits of a number that is searched for without the label that touches it.
const NUMBER_DIGITS_MIN: usize = 9;
/// The number of digests for which an idle session keeps memory.
const IDLE_DIGESTS_MAX: usize = 16;

/// The origin of a result column, as the server describes it. Indexes refer to [`DisclosurePlan::columns`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResultColumn {
    /// A table's column that is not watched.
    Other,
    /// This watched column.
    Watched(usize),
    /// Unknown, as in a view or a `UNION`. Its values get no digests, because the client may have chosen them.
    Unknown,
}

#[derive(Debug, Default)]
struct ColumnProgress {
    /// The digests that are not recorded yet.
    digests: Vec<ValueDigest>,
    /// The possible disclosure that is not recorded yet.
    possible: Option<PossibleDisclosure>,
    is_possible_noted: bool,
    /// The possible disclosure that the result's first row will cause.
    possible_at_first_row: Option<PossibleDisclosure>,
    value_count: usize,
}

impl ColumnProgress {
    fn note_possible(&mut self, reason: PossibleDisclosure) {
        if !std::mem::replace(&mut self.is_possible_noted, true) {
            self.possible = Some(reason);
        }
    }
}

/// The disclosures of the statement whose reply is being forwarded. A session has one once it has run a statement with a plan.
#[derive(Debug, Default)]
pub struct DisclosureCollector {
    /// The statement's number and plan.
    statement: Option<(u64, Arc<DisclosurePlan>)>,
    columns: Vec<ColumnProgress>,
    /// The watched column for each column of the current result, or `None` until that is described.
    layout: Option<Vec<Option<usize>>>,
    has_seen_row: bool,
    scratch: String,
    /// The watched columns that the session's writes have used, each with the number of the latest such statement.
    written: Vec<(EncodedSource, u64)>,
}

impl DisclosureCollector {
    /// Returns the plan if statement `number` is being collected.
    #[inline]
    #[must_use]
    pub fn plan_of(&self, number: u64) -> Option<&Arc<DisclosurePlan>> {
        self.statement.as_ref().filter(|it| it.0 == number).map(|it| &it.1)
    }

    /// Starts to collect a statement's reply. The previous statement's disclosures must be written.
    pub(crate) fn start_statement(&mut self, number: u64, plan: Arc<DisclosurePlan>) {
        self.columns.resize_with(plan.columns.len(), ColumnProgress::default);
        for (progress, column) in self.columns.iter_mut().zip(&plan.columns) {
            let digests = std::mem::take(&mut progress.digests);
            let is_possible_noted = column.possible.is_some();
            *progress = ColumnProgress { digests, is_possible_noted, ..Default::default() };
        }
        self.statement = Some((number, plan));
        self.layout = None;
        self.has_seen_row = false;
    }

    /// Starts a result with these columns.
    pub fn start_result(&mut self, result: &[ResultColumn]) {
        let Some((_, plan)) = &self.statement else { return };
        let has_unknown = result.contains(&ResultColumn::Unknown);
        for (index, (progress, column)) in self.columns.iter_mut().zip(&plan.columns).enumerate() {
            let found = result.iter().filter(|it| **it == ResultColumn::Watched(index)).count();
            let is_hidden =
                found < column.flow.direct_count || (column.flow.is_computed && has_unknown);
            progress.possible_at_first_row = is_hidden.then_some(PossibleDisclosure::Expression);
        }
        let layout = result.iter().map(|it| match *it {
            ResultColumn::Watched(index) => Some(index),
            ResultColumn::Other | ResultColumn::Unknown => None,
        });
        self.layout = Some(layout.collect());
        self.has_seen_row = false;
    }

    /// Returns true if the next row has values to digest.
    #[inline]
    #[must_use]
    pub fn wants_values(&self) -> bool {
        let has_room = |index: &usize| {
            self.columns.get(*index).is_some_and(|it| it.value_count <= VALUES_PER_COLUMN_MAX)
        };
        self.layout.iter().flatten().flatten().any(has_room)
    }

    /// Notes that the client receives a row. Pass its values to [`Self::add_value`] afterwards.
    #[inline]
    pub fn add_row(&mut self) {
        if std::mem::replace(&mut self.has_seen_row, true) {
            return;
        }
        if self.layout.is_none() {
            return self.add_unreadable_rows(PossibleDisclosure::Expression);
        }
        for progress in &mut self.columns {
            progress.possible_at_first_row.into_iter().for_each(|it| progress.note_possible(it));
        }
    }

    /// Returns true if the values of this result column are digested.
    #[inline]
    #[must_use]
    pub fn is_digested(&self, position: usize) -> bool {
        self.watched_index(position).is_some()
    }

    fn watched_index(&self, position: usize) -> Option<usize> {
        *self.layout.as_ref()?.get(position)?
    }

    /// Adds the value of a result column, as text. `None` is a value that the engine cannot read. NULL is no value.
    pub fn add_value(&mut self, position: usize, text: Option<&str>) {
        let Some((_, plan)) = &self.statement else { return };
        let Some(index) = self.watched_index(position) else { return };
        let (Some(column), Some(progress)) = (plan.columns.get(index), self.columns.get_mut(index))
        else {
            return;
        };

        let mut add_digest = |value: &str, progress: &mut ColumnProgress| {
            progress.value_count += 1;
            if progress.value_count > VALUES_PER_COLUMN_MAX {
                return progress.note_possible(PossibleDisclosure::Limit);
            }
            progress.digests.extend(plan.key.digest(value, &mut self.scratch));
        };

        let Some(text) = text.map(str::trim).filter(|it| it.len() <= DOCUMENT_BYTES_MAX) else {
            return progress.note_possible(PossibleDisclosure::Format);
        };
        let is_exact = is_single_value(text) && (!text.contains('@') || is_plain_address(text));
        if text.len() <= VALUE_BYTES_MAX && is_exact {
            return add_digest(text, progress);
        }

        // A document or a sentence: its addresses are certain, and any other value in it is possible.
        addresses_in(text).for_each(|address| add_digest(address, progress));
        if may_hide_value(text, column.signs) {
            progress.note_possible(PossibleDisclosure::Format);
            if text.len() <= VALUE_BYTES_MAX {
                add_digest(text, progress);
            }
        }
    }

    /// Like [`Self::add_value`], for a number. The zeros that a decimal type adds after the point are ignored.
    pub fn add_number(&mut self, position: usize, text: Option<&str>) {
        let parts = text.and_then(|it| it.split_once('.'));
        let whole = parts.filter(|(_, fraction)| fraction.bytes().all(|digit| digit == b'0'));
        self.add_value(position, whole.map(|it| it.0).or(text));
    }

    /// Notes that the client receives rows whose values the engine does not read.
    pub fn add_unreadable_rows(&mut self, reason: PossibleDisclosure) {
        let Some((_, plan)) = &self.statement else { return };
        for (progress, column) in self.columns.iter_mut().zip(&plan.columns) {
            if column.flow.reaches_result() {
                progress.note_possible(reason);
            }
        }
    }

    /// Notes that the server reported an error or a warning, which can quote any value that it has read.
    pub fn add_server_message(&mut self) {
        self.columns.iter_mut().for_each(|it| it.note_possible(PossibleDisclosure::Message));
    }

    /// Remembers the columns of statement `number`, which may write. A deferred constraint can quote them later.
    pub(crate) fn add_write(&mut self, number: u64, plan: &DisclosurePlan) {
        for column in &plan.columns {
            match self.written.iter_mut().find(|it| it.0 == column.source) {
                Some(known) => known.1 = number,
                None => self.written.push((column.source.clone(), number)),
            }
        }
    }

    /// Records that the error of a deferred constraint may quote a value of an earlier write.
    pub fn record_deferred_error(
        &self,
        recorder: &mut StatementRecorder,
        journal: &mut dyn Journal,
        now: Timestamp,
    ) {
        for (source, number) in &self.written {
            let (statement, session) = recorder.record_keys(*number);
            let possible = Some(PossibleDisclosure::Message);
            let disclosure = DisclosureRef { statement, session, source, digests: &[], possible };
            journal.write_disclosure(now, &disclosure);
        }
    }

    /// Writes to the audit log which sensitive values the client has received since the last call,
    /// with one record for each watched column of the current statement that has any.
    ///
    /// `digests` are hashes of the values that were sent. `possible` is set if the client may have
    /// received further values that could not be identified.
    pub(crate) fn write_records(
        &mut self,
        recorder: &mut StatementRecorder,
        journal: &mut dyn Journal,
        now: Timestamp,
    ) {
        let Some((statement_number, plan)) = &self.statement else { return };
        for (progress, column) in self.columns.iter_mut().zip(&plan.columns) {
            let digests = &mut progress.digests;
            let possible = progress.possible.take();
            let has_disclosure = !digests.is_empty() || possible.is_some();
            if !has_disclosure {
                continue;
            }

            // Each value is recorded once. Sorting also hides which values of different columns
            // belong to one row.
            digests.sort_unstable();
            digests.dedup();

            let (statement, session) = recorder.record_keys(*statement_number);
            let source = &column.source;
            let disclosure = DisclosureRef { statement, session, source, digests, possible };
            journal.write_disclosure(now, &disclosure);

            // An idle session keeps only a small buffer.
            digests.clear();
            digests.shrink_to(IDLE_DIGESTS_MAX);
        }
    }
}

impl DisclosurePlan {
    /// Writes the possible disclosures that are known before statement `number` runs.
    pub(crate) fn write_known_disclosures(
        &self,
        number: u64,
        recorder: &mut StatementRecorder,
        journal: &mut dyn Journal,
        now: Timestamp,
    ) {
        for column in self.columns.iter().filter(|it| it.possible.is_some()) {
            let (statement, session) = recorder.record_keys(number);
            let source = &column.source;
            let possible = column.possible;
            let disclosure = DisclosureRef { statement, session, source, digests: &[], possible };
            journal.write_disclosure(now, &disclosure);
        }
    }
}

/// Returns false if a cell may be a document, a list or a sentence. Its digest then matches none of the values in it.
fn is_single_value(text: &str) -> bool {
    let is_structure = |byte: u8| b"{[(<\",;:=|\n".contains(&byte);
    match text.bytes().filter(|byte| *byte == b'@').count() {
        // A telephone number can have parentheses.
        0 => {
            text.len() <= IDENTIFIER_BYTES_MAX
                && !text.bytes().any(|b| b != b'(' && is_structure(b))
                && !has_words(text)
        }
        1 => !text.bytes().any(|byte| byte.is_ascii_whitespace() || is_structure(byte)),
        _ => false,
    }
}

/// Returns true if `text` has letters that may not be part of one identifier. An IBAN has both letters and spaces.
fn has_words(text: &str) -> bool {
    let is_like_iban =
        matches!(text.as_bytes(), [b'A'..=b'Z', b'A'..=b'Z', b'0'..=b'9', b'0'..=b'9', ..])
            && !text.contains(char::is_lowercase);
    let letter_count = text.bytes().filter(u8::is_ascii_alphabetic).count();
    let has_separate_letters = letter_count > 0 && text.contains(char::is_whitespace);
    let has_label = letter_count > IDENTIFIER_LETTERS_MAX && has_long_number(text);

    !text.is_ascii() || ((has_separate_letters || has_label) && !is_like_iban)
}

/// Returns true if a part of `text` without letters has enough digits to be an identifier by itself.
fn has_long_number(text: &str) -> bool {
    let mut parts = text.as_bytes().split(u8::is_ascii_alphabetic);
    parts.any(|part| part.iter().filter(|it| it.is_ascii_digit()).count() >= NUMBER_DIGITS_MIN)
}

/// Returns the words of `text` that have an `@`.
fn addresses_in(text: &str) -> impl Iterator<Item = &str> {
    let is_separator = |letter: char| {
        letter.is_whitespace() || letter.is_control() || "{}[]()<>\",;:".contains(letter)
    };
    let words = text.split(is_separator).filter(|word| word.contains('@'));
    words.map(|word| word.trim_matches(['.', '!', '?', '\'']))
}

/// Returns true if `text` is one address, and shows no sign of other words that touch it.
fn is_plain_address(text: &str) -> bool {
    text.matches('@').count() == 1
        && text.starts_with(char::is_alphanumeric)
        && text.ends_with(char::is_alphanumeric)
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "@._+-'".contains(letter))
        && !text.contains("..")
        && !text.contains("--")
}

/// Returns true if a document or a sentence may have an indexed value that [`addresses_in`] does not return exactly.
fn may_hide_value(text: &str, signs: ValueSigns) -> bool {
    // Only quotes and angle brackets show where an address starts and ends.
    let mut parts = text.split(['"', '<', '>']);
    let has_loose_address = parts.any(|part| part.contains('@') && !is_plain_address(part));
    let has_encoded_address = text.contains("\\u0040") || text.contains("%40");
    if has_loose_address || has_encoded_address {
        return true;
    }

    match signs {
        ValueSigns::AddressOrDigits => {
            text.chars().filter(|it| it.is_numeric()).count() >= IDENTIFIER_DIGITS_MIN
        }
        ValueSigns::Anything => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_is_possible_only_if_it_may_hide_a_value() {
        let document =
            r#"{"email": true, "to": ["ada@example.com", "Bo <bo@example.com>"], "since": 2024}"#;
        assert_eq!(Vec::from_iter(addresses_in(document)), ["ada@example.com", "bo@example.com"]);
        assert!(!may_hide_value(document, ValueSigns::AddressOrDigits));
        assert!(may_hide_value("VIP, free shipping", ValueSigns::Anything));

        for text in [
            r#"["\nada@example.com"]"#,
            "see ?to=ada@example.com&x",
            "to ada%40example.com",
            "a@b.c/d@e.f x",
            "My card 4095 0280 2567 4895 was charged twice",
            "write to ada@example.com.Thanks",
            "wait...ada@example.com",
            r#"{"note": "请联系ada@example.com谢谢"}"#,
        ] {
            assert!(may_hide_value(text, ValueSigns::AddressOrDigits), "{text}");
        }
    }

    #[test]
    fn documents_lists_and_sentences_are_not_single_values() {
        for value in [
            "ada@example.com",
            "123-45-6789",
            "4111 1111 1111 1111",
            "(555) 010-0199",
            "GB82 WEST 1234 5698 7654 32",
            "c10007717",
            "RSSMRA85T10A562S",
        ] {
            assert!(is_single_value(value), "{value}");
        }
        for value in [
            "Ada <ada@example.com>",
            "write to ada@example.com",
            "a@example.com/b@example.com",
            r#"{"ssn": "123-45-6789"}"#,
            "123-45-6789,234-56-7890",
            "My card 4095028025674895 was charged twice",
            "SSN 123-45-6789",
            "ssn-123-45-6789",
            "card4095028025674895",
            "卡号4095028025674895",
        ] {
            assert!(!is_single_value(value), "{value}");
        }
    }
}
