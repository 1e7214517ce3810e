//! The second layer of masking. Hides recognizable sensitive values in result columns that are not
//! masked, because they are free text or unclassified.
//!
//! Letters and digits are replaced in place with `*`, so values keep their length and rows keep
//! their framing. Screening is best effort and backs up masking by query rewriting. A value that no
//! detector recognizes is not hidden (see docs/concepts/masking.md).

use std::collections::{BTreeMap, BTreeSet};

pub use writ_enforcement::screening::ValueDetector;
use writ_enforcement::screening::redact_found_values;

use crate::wire::frame;
use crate::wire::frame::{DescribedColumn, HEADER_BYTES};

/// The maximum size of a row in a screened result, in bytes. Each row is buffered whole.
pub const SCREENED_ROW_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The first OID of user-defined objects.
const FIRST_USER_OID: u32 = 16_384;
/// `json` and `jsonb`. Binary `jsonb` starts with a version byte, which the detectors skip.
const JSON_TYPES: [u32; 2] = [114, 3802];
/// Numbers, dates, times, booleans, OIDs, UUIDs and bytes. A redacted value would not be valid for
/// these types.
const UNSCREENED_TYPES: [u32; 19] = [
    16, 17, 20, 21, 23, 26, 600, 700, 701, 790, 1082, 1083, 1114, 1184, 1186, 1266, 1560, 1700,
    2950,
];
/// Container types whose binary format has length prefixes: `record`, and arrays of text and JSON.
const RECORD_TYPE: u32 = 2249;
const ARRAY_TYPES: [u32; 9] = [143, 199, 1002, 1003, 1009, 1014, 1015, 1041, 3807];
/// The signature of binary COPY. The header continues with flags and the length of an extension
/// area.
const COPY_SIGNATURE: &[u8] = b"PGCOPY\n\xff\r\n\0";
const COPY_HEADER_BYTES: usize = 19;

/// The size of the number of columns at the start of a row.
const COLUMN_COUNT_BYTES: usize = 2;
/// The size of the length before each value.
const LENGTH_BYTES: usize = 4;

/// The columns and tags to screen in one statement's results.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScreeningRules {
    /// The column numbers to screen in each known table. Columns from other tables and from
    /// expressions are always screened.
    pub tables: BTreeMap<u32, BTreeSet<i16>>,
    /// The tags that the principal may not see, as indexes into [`ValueDetector::tags`].
    pub masked_tags: BTreeSet<usize>,
    /// True if the result is a plan without estimates, which gets constant ones. This is never merged.
    pub adds_costs: bool,
}

impl ScreeningRules {
    /// Merges in the screening of another statement.
    pub fn merge(&mut self, other: &Self) {
        for (table, columns) in &other.tables {
            self.tables.entry(*table).or_default().extend(columns);
        }
        self.masked_tags.extend(&other.masked_tags);
    }

    /// Returns true if these rules hide everything that `other` hides.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        // A table that is not listed is screened completely.
        let includes_columns = self.tables.iter().all(|(table, columns)| {
            other.tables.get(table).is_some_and(|needed| needed.is_subset(columns))
        });

        includes_columns
            && other.masked_tags.is_subset(&self.masked_tags)
            && other.adds_costs == self.adds_costs
    }

    fn covers_column(&self, table: u32, column: i16) -> bool {
        // System catalogs are masked by name.
        if (1..FIRST_USER_OID).contains(&table) {
            return false;
        }
        // A whole-row reference has number 0.
        self.tables.get(&table).is_none_or(|columns| column == 0 || columns.contains(&column))
    }
}

/// The way in which a result column is screened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ColumnScreening {
    Not,
    Text,
    Json,
    /// The elements of a binary array.
    Elements,
    /// The fields of a binary record.
    Fields,
}

/// The way in which each column of one result is screened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScreeningPlan {
    columns: Box<[ColumnScreening]>,
}

impl ScreeningPlan {
    /// Builds a plan from a RowDescription. If the description is malformed, every column is
    /// screened.
    pub fn from_row_description(screen: &ScreeningRules, description: &[u8]) -> Self {
        Self { columns: plan_column_screening(screen, description).unwrap_or_default().into() }
    }

    fn column_screening(&self, column: usize) -> ColumnScreening {
        self.columns.get(column).copied().unwrap_or(ColumnScreening::Text)
    }
}

fn plan_column_screening(
    screen: &ScreeningRules,
    description: &[u8],
) -> Option<Vec<ColumnScreening>> {
    let columns = frame::read_row_description(description)?;
    let look = |column: DescribedColumn<'_>| {
        let DescribedColumn { name: _, table, column, type_oid, is_binary } = column;
        match type_oid {
            _ if !screen.covers_column(table, column) => ColumnScreening::Not,
            type_oid if UNSCREENED_TYPES.contains(&type_oid) => ColumnScreening::Not,
            type_oid if JSON_TYPES.contains(&type_oid) => ColumnScreening::Json,
            type_oid if is_binary && ARRAY_TYPES.contains(&type_oid) => ColumnScreening::Elements,
            RECORD_TYPE if is_binary => ColumnScreening::Fields,
            // The binary format of a user-defined type is unknown. Assume a composite type, which
            // is encoded like a record.
            type_oid if is_binary && type_oid >= FIRST_USER_OID => ColumnScreening::Fields,
            _ => ColumnScreening::Text,
        }
    };
    Some(columns.into_iter().map(look).collect())
}

/// Hides sensitive values in a complete DataRow, in place. Returns the number of values changed.
pub fn redact_row(
    row: &mut [u8],
    plan: &ScreeningPlan,
    rules: &ScreeningRules,
    detector: &dyn ValueDetector,
) -> u64 {
    // The body has the number of columns, and then each value with its length before it.
    let mut offset = HEADER_BYTES + COLUMN_COUNT_BYTES;
    let Some(&[high, low]) = row.get(HEADER_BYTES..offset) else { return 0 };
    let column_count = u16::from_be_bytes([high, low]);

    let mut changed_count = 0;
    for column in 0..usize::from(column_count) {
        let Some(signed_length) = read_length(row, offset) else { break };
        offset += LENGTH_BYTES;
        // The length of NULL is -1.
        let Ok(length) = usize::try_from(signed_length) else { continue };
        let value_end = offset.saturating_add(length);

        let screening = plan.column_screening(column);
        if screening != ColumnScreening::Not
            && let Some(value) = row.get_mut(offset..value_end)
        {
            let is_changed = redact_value(value, screening, rules, detector);
            changed_count += u64::from(is_changed);
        }
        offset = value_end;
    }

    changed_count
}

/// Reads the length of a value at `offset`. Returns `None` if `bytes` is too short.
#[inline]
fn read_length(bytes: &[u8], offset: usize) -> Option<i32> {
    let length_bytes = bytes.get(offset..)?.first_chunk::<LENGTH_BYTES>()?;
    Some(i32::from_be_bytes(*length_bytes))
}

/// Hides sensitive values in a complete CopyData message. Every column is screened.
pub fn redact_copy_data(
    message: &mut [u8],
    binary: bool,
    screen: &ScreeningRules,
    detect: &dyn ValueDetector,
) -> u64 {
    let body = message.get_mut(HEADER_BYTES..).unwrap_or_default();
    if !binary {
        return u64::from(redact_value(body, ColumnScreening::Text, screen, detect));
    }
    let header = if body.starts_with(COPY_SIGNATURE) { COPY_HEADER_BYTES } else { 0 };
    // The number of fields comes first.
    redact_length_prefixed_values(body, header + 2, 0, screen, detect)
}

/// Hides sensitive values in a sequence of length-prefixed parts, which begins at `start`. Each
/// length is preceded by `prefix_bytes` other bytes. Returns the number of parts changed.
fn redact_length_prefixed_values(
    value: &mut [u8],
    start: usize,
    prefix_bytes: usize,
    rules: &ScreeningRules,
    detector: &dyn ValueDetector,
) -> u64 {
    let mut changed_count = 0;
    let mut offset = start;
    loop {
        let length_offset = offset.saturating_add(prefix_bytes);
        let Some(signed_length) = read_length(value, length_offset) else { return changed_count };
        offset = length_offset + LENGTH_BYTES;
        // The length of NULL is -1.
        let Ok(length) = usize::try_from(signed_length) else { continue };

        let part_end = offset.saturating_add(length);
        if let Some(part) = value.get_mut(offset..part_end) {
            let is_changed = redact_value(part, ColumnScreening::Text, rules, detector);
            changed_count += u64::from(is_changed);
        }
        offset = part_end;
    }
}

/// Returns the offset of the first element of a binary array. It follows the dimension count,
/// flags, type, and two numbers per dimension.
fn array_elements_offset(value: &[u8]) -> usize {
    let dimensions = value.first_chunk::<4>().map_or(0, |bytes| u32::from_be_bytes(*bytes));
    usize::try_from(dimensions).unwrap_or(usize::MAX).saturating_mul(8).saturating_add(12)
}

fn redact_value(
    value: &mut [u8],
    look: ColumnScreening,
    screen: &ScreeningRules,
    detect: &dyn ValueDetector,
) -> bool {
    match look {
        ColumnScreening::Not => return false,
        ColumnScreening::Elements => {
            let from = array_elements_offset(value);
            return redact_length_prefixed_values(value, from, 0, screen, detect) > 0;
        }
        // A record starts with its field count, and each field starts with its type.
        ColumnScreening::Fields => {
            return redact_length_prefixed_values(value, 4, 4, screen, detect) > 0;
        }
        ColumnScreening::Text | ColumnScreening::Json => {}
    }
    redact_found_values(value, look == ColumnScreening::Json, &screen.masked_tags, detect)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use writ_model::Tag;

    use super::*;

    /// Finds `SECRET…` words: as the first tag those in capitals, as the second those of digits after a 9.
    struct Words(Vec<Tag>);

    impl ValueDetector for Words {
        fn tags(&self) -> &[Tag] {
            &self.0
        }

        fn find(&self, text: &[u8], each: &mut dyn FnMut(usize, Range<usize>)) {
            let mut from = 0;
            for word in text.split(|b| !b.is_ascii_alphanumeric()) {
                let range = from..from + word.len();
                from = range.end + 1;
                if word.starts_with(b"SECRET") {
                    each(0, range);
                } else if word.starts_with(b"999") {
                    each(1, range);
                }
            }
        }
    }

    fn detector() -> Words {
        Words(["secret.key", "payment.card"].map(|t| t.parse().expect("a tag")).into())
    }

    fn row_description(columns: &[(u32, i16, u32)]) -> Vec<u8> {
        let mut body = u16::try_from(columns.len()).expect("few").to_be_bytes().to_vec();
        for (table, column, kind) in columns {
            body.extend(b"name\0");
            body.extend(table.to_be_bytes());
            body.extend(column.to_be_bytes());
            body.extend(kind.to_be_bytes());
            body.extend([0; 8]);
        }
        body
    }

    fn data_row(values: &[Option<&str>]) -> Vec<u8> {
        let mut body = u16::try_from(values.len()).expect("few").to_be_bytes().to_vec();
        for value in values {
            let length = value.map_or(-1, |v| i32::try_from(v.len()).expect("short"));
            body.extend(length.to_be_bytes());
            body.extend(value.unwrap_or_default().bytes());
        }
        let length = i32::try_from(body.len() + 4).expect("short").to_be_bytes();
        [b"D".as_slice(), &length, &body].concat()
    }

    fn rules_for_tags(hidden: &[usize]) -> ScreeningRules {
        ScreeningRules {
            tables: [(20_070, [2, 3].into()), (20_071, [].into())].into(),
            masked_tags: hidden.iter().copied().collect(),
            adds_costs: false,
        }
    }

    #[test]
    fn rules_include_only_rules_that_hide_no_more() {
        let rules = rules_for_tags(&[0, 1]);
        let with_tables = |tables| ScreeningRules { tables, ..rules.clone() };
        let fewer_columns = with_tables([(20_070, [2].into()), (20_071, [].into())].into());
        let unknown_table = with_tables([(20_070, [2, 3].into())].into());

        assert!(rules.includes(&rules));
        assert!(rules.includes(&fewer_columns) && !fewer_columns.includes(&rules));
        assert!(unknown_table.includes(&rules) && !rules.includes(&unknown_table));
        assert!(rules.includes(&rules_for_tags(&[1])) && !rules_for_tags(&[1]).includes(&rules));
    }

    #[test]
    fn columns_are_screened_according_to_their_origin_and_type() {
        let description = row_description(&[
            (20_070, 1, 25),     // known to be harmless
            (20_070, 2, 25),     // screened
            (20_071, 9, 1043),   // of a harmless table
            (0, 0, 25),          // an expression
            (20_099, 1, 1043),   // a table that nothing is known of
            (0, 0, 23),          // a number
            (20_070, 0, 20_000), // a whole row
            (1_259, 2, 19),      // the server's own
            (0, 0, 114),         // JSON
            (0, 0, 25),
        ]);
        let screen = rules_for_tags(&[0, 1]);
        let plan = ScreeningPlan::from_row_description(&screen, &description);
        let value = Some("a SECRETS 9991 b");
        let mut message =
            data_row(&[value, value, value, value, value, value, value, value, value, None]);
        let length = message.len();
        assert_eq!(redact_row(&mut message, &plan, &screen, &detector()), 5);
        let hidden = Some("a ******* **** b");
        let json = Some("a ******* 1111 b");
        let want =
            data_row(&[value, hidden, value, hidden, hidden, value, hidden, value, json, None]);
        assert_eq!(String::from_utf8_lossy(&message), String::from_utf8_lossy(&want));
        assert_eq!(message.len(), length);
    }

    #[test]
    fn values_with_permitted_tags_are_not_redacted() {
        let screen = rules_for_tags(&[1]);
        let plan = ScreeningPlan::from_row_description(&screen, &row_description(&[(0, 0, 25)]));
        let mut message = data_row(&[Some("SECRETS 999")]);
        assert_eq!(redact_row(&mut message, &plan, &screen, &detector()), 1);
        assert_eq!(message, data_row(&[Some("SECRETS ***")]));
        let mut copy = b"d\0\0\0\x10SECRETS\t9992\n".to_vec();
        assert_eq!(redact_copy_data(&mut copy, false, &screen, &detector()), 1);
        assert_eq!(copy, b"d\0\0\0\x10SECRETS\t****\n");
    }

    fn length_prefixed(value: &[u8]) -> Vec<u8> {
        let length = i32::try_from(value.len()).expect("short").to_be_bytes();
        [&length[..], value].concat()
    }

    #[test]
    fn screening_preserves_length_prefixes_in_binary_values() {
        // The last byte of the length, 0x53, is an S: it must not be taken for a letter of what follows.
        let long = format!("SECRETS {}", "x".repeat(0x53 - 8));
        let hidden = long.replace("SECRETS", "*******");
        let array = |value: &str| {
            let head = [1_u32, 0, 25, 2, 1].map(u32::to_be_bytes).concat();
            [head, length_prefixed(value.as_bytes()), vec![255; 4]].concat()
        };
        let record = |value: &str| {
            let head = [1_u32, 25].map(u32::to_be_bytes).concat();
            [head, length_prefixed(value.as_bytes())].concat()
        };
        let screen = rules_for_tags(&[0]);
        let mut value = array(&long);
        assert!(redact_value(&mut value, ColumnScreening::Elements, &screen, &detector()));
        assert_eq!(value, array(&hidden));
        let mut value = record(&long);
        assert!(redact_value(&mut value, ColumnScreening::Fields, &screen, &detector()));
        assert_eq!(value, record(&hidden));
        for (head, field) in
            [(&b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0\0\x01"[..], &long), (b"\0\x01", &long)]
        {
            let copy =
                |value: &str| [b"d\0\0\0\0", head, &length_prefixed(value.as_bytes())].concat();
            let mut message = copy(field);
            assert_eq!(redact_copy_data(&mut message, true, &screen, &detector()), 1);
            assert_eq!(message, copy(&hidden));
        }
    }

    #[test]
    fn truncated_messages_neither_panic_nor_bypass_screening() {
        let screen = rules_for_tags(&[0]);
        for cut in 0..40 {
            let description = row_description(&[(20_070, 1, 25), (20_070, 2, 25)]);
            let plan = ScreeningPlan::from_row_description(
                &screen,
                description.get(..cut).unwrap_or(&description),
            );
            let mut message = data_row(&[Some("a SECRETS b"), Some("SECRETS")]);
            let end = message.len();
            redact_row(
                message.get_mut(..end - cut.min(end)).unwrap_or_default(),
                &plan,
                &screen,
                &detector(),
            );
            // A description that cannot be read screens everything.
            if cut < description.len() && cut > 0 {
                let mut message = data_row(&[Some("a SECRETS b")]);
                redact_row(&mut message, &plan, &screen, &detector());
                assert_eq!(message, data_row(&[Some("a ******* b")]), "{cut}");
            }
        }
    }
}
