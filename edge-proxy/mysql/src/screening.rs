//! The second layer of masking. Hides recognizable sensitive values in result columns that hold free text, and in the
//! server's errors. It is best effort: a value that no detector recognizes is not hidden.

use std::borrow::Cow;
use std::collections::BTreeSet;

use writ_enforcement::screening::{ValueDetector, redact_found_values};
use writ_model::ColumnRef;

use crate::wire::parameters::ValueEncoding;
use crate::wire::reply::{ColumnDefinition, ReplyPart, locate_values};

/// The type number of MySQL's JSON. MariaDB reports JSON as text.
const JSON_TYPE: u8 = 245;
/// The bytes of an error packet before its message.
const ERROR_HEADER_BYTES: usize = 9;

/// The values to hide in one statement's results.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ScreenedColumns {
    /// The tags that the principal may not see, as indexes into [`ValueDetector::tags`].
    pub(crate) masked_tags: BTreeSet<usize>,
    /// The names of the columns that the statement reads and that need no screening. Every other result column does.
    pub(crate) exempt: BTreeSet<String>,
    /// The columns that the statement reads and that need screening.
    pub(crate) sources: Vec<ColumnRef>,
    /// The positions of the result columns that show one of `sources`, whatever name a derived table or a view gives them.
    pub(crate) never_exempt: BTreeSet<usize>,
    /// The names of the screened columns that hold JSON.
    pub(crate) json: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy)]
struct ResultColumn {
    encoding: ValueEncoding,
    is_screened: bool,
    is_json: bool,
}

/// Screens the reply to one statement.
#[derive(Debug)]
pub(crate) struct ResultScreen {
    rules: ScreenedColumns,
    is_binary: bool,
    columns: Vec<ResultColumn>,
}

impl ResultScreen {
    pub(crate) fn new(rules: ScreenedColumns, is_binary: bool) -> Self {
        Self { rules, is_binary, columns: Vec::new() }
    }

    /// Screens one packet of the reply. Returns the number of values that were changed in a row, or
    /// `None` if the packet is malformed.
    pub(crate) fn screen_packet(
        &mut self,
        part: ReplyPart,
        payload: &mut Cow<'_, [u8]>,
        detect: &dyn ValueDetector,
    ) -> Option<u64> {
        match part {
            ReplyPart::ColumnCount => self.start_result(),
            ReplyPart::Column => self.add_column(payload)?,
            ReplyPart::Row => return self.screen_row(payload.to_mut(), detect),
            ReplyPart::Error => self.screen_error(payload.to_mut(), detect),
            ReplyPart::End { .. } | ReplyPart::Metadata | ReplyPart::Prepared { .. } => {}
        }
        Some(0)
    }

    pub(crate) fn start_result(&mut self) {
        self.columns.clear();
    }

    /// Returns `None` if the definition is malformed.
    pub(crate) fn add_column(&mut self, payload: &[u8]) -> Option<()> {
        let definition = ColumnDefinition::parse(payload)?;
        let encoding = ValueEncoding::of_type(definition.type_code)?;
        let name = String::from_utf8_lossy(definition.original_name);
        let is_exempt = self.rules.exempt.contains(&*name)
            && !self.rules.never_exempt.contains(&self.columns.len());

        let is_screened = encoding == ValueEncoding::Text && !is_exempt;
        self.columns.push(ResultColumn {
            encoding,
            is_screened,
            is_json: definition.type_code == JSON_TYPE || self.rules.json.contains(&*name),
        });
        Some(())
    }

    /// Returns the number of values that were changed, or `None` if the row is malformed.
    pub(crate) fn screen_row(&self, row: &mut [u8], detect: &dyn ValueDetector) -> Option<u64> {
        let values = locate_values(row, self.is_binary, self.columns.iter().map(|it| it.encoding))?;
        let screened = values.into_iter().zip(&self.columns).filter(|(_, it)| it.is_screened);
        let screened = screened.filter_map(|(range, it)| Some((range?, it.is_json)));
        let redact = |(range, is_json)| {
            Some(u64::from(redact_found_values(
                row.get_mut(range)?,
                is_json,
                &self.rules.masked_tags,
                detect,
            )))
        };
        screened.map(redact).sum()
    }

    pub(crate) fn screen_error(&self, payload: &mut [u8], detect: &dyn ValueDetector) {
        redact_found_values(
            payload.get_mut(ERROR_HEADER_BYTES..).unwrap_or_default(),
            false,
            &self.rules.masked_tags,
            detect,
        );
    }
}
