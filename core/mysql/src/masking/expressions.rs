//! Builds the SQL that computes a mask. No value makes an expression fail or warn, because that would reveal something
//! about the value (E3). A constant mask never names its column, because the server prints expressions in its messages,
//! with the values of a row that it found by its key (E7).
//!
//! MySQL cannot hide a key from its clients, so keyed masks are not available. Like every other kind that is not
//! `null` or `partial`, they redact.

use writ_model::mask::{ColumnMask, VisiblePart, redaction_for_tag};
use writ_model::{ColumnMasks, MaskKind};

use super::TableMasks;
use crate::catalog::{MysqlCatalog, MysqlTable, TableColumn, TypeFamily};
use crate::syntax::lexer::ServerVersion;
use crate::syntax::tokens::quote_name;

/// The number of stars that replace the hidden part of a string. It is fixed, so that the length is hidden too.
const ASTERISK_COUNT: usize = 4;

/// Returns the declared length of a `char` or `varchar` column.
fn length_max(column: &TableColumn) -> usize {
    let digits = column.type_name.split(['(', ')']).nth(1);
    digits.and_then(|it| it.parse().ok()).unwrap_or(255)
}

fn redacted_text(column: &TableColumn, mask: &ColumnMask) -> String {
    let text: String =
        redaction_for_tag(mask.tag.as_str()).chars().take(length_max(column)).collect();
    format!("'{text}'")
}

/// Returns the SQL of a constant that the column could hold, or `None` if none is certain to be
/// valid.
pub(super) fn redacted_constant(
    column: &TableColumn,
    mask: &ColumnMask,
    version: ServerVersion,
) -> Option<String> {
    let constant = match column.family {
        TypeFamily::Text => return Some(redacted_text(column, mask)),
        // The zero keeps the precision and scale of a type such as `decimal(10,2)`.
        TypeFamily::Number if column.type_name.starts_with("decimal(") => {
            let precision_and_scale = column.type_name.split(['(', ')']).nth(1)?;
            return Some(format!("CAST(0 AS DECIMAL({precision_and_scale}))"));
        }
        TypeFamily::Number if column.type_name.contains("int") => "0",
        // The exponent makes this a floating-point literal.
        TypeFamily::Number => "0e0",
        // MariaDB stores JSON as text.
        TypeFamily::Json if version.is_mariadb => r#"'"***"'"#,
        TypeFamily::Json => r#"CAST('"***"' AS JSON)"#,
        TypeFamily::Binary => "x''",
        TypeFamily::Date => "DATE '1900-01-01'",
        TypeFamily::DateTime => "TIMESTAMP '1900-01-01 00:00:00'",
        // A TIMESTAMP column starts in 1970, at an hour that depends on the time zone.
        TypeFamily::Timestamp => "TIMESTAMP '1970-01-02 00:00:00'",
        TypeFamily::Time => "TIME '00:00:00'",
        TypeFamily::Year => "1901",
        TypeFamily::Uuid => "'00000000-0000-0000-0000-000000000000'",
        TypeFamily::Other => return None,
    };
    Some(constant.to_owned())
}

/// Returns text that a value contains if it is the column's mask, and that no ordinary value does.
pub(super) fn recognizable_mask(column: &TableColumn, mask: &ColumnMask) -> Option<String> {
    let text = match column.family {
        _ if mask.kind == MaskKind::Null => return None,
        TypeFamily::Text if is_constant(column, mask) => {
            redacted_text(column, mask).trim_matches('\'').to_owned()
        }
        TypeFamily::Text | TypeFamily::Json => "***".to_owned(),
        TypeFamily::Date | TypeFamily::DateTime => "1900-01-01".to_owned(),
        TypeFamily::Timestamp => "1970-01-02 00:00:00".to_owned(),
        TypeFamily::Number
        | TypeFamily::Binary
        | TypeFamily::Time
        | TypeFamily::Year
        | TypeFamily::Uuid
        | TypeFamily::Other => return None,
    };
    Some(text)
}

fn visible_part(column: &TableColumn, mask: &ColumnMask) -> Option<VisiblePart> {
    match mask.kind {
        MaskKind::Partial(part) if column.family == TypeFamily::Text => Some(part),
        _ => None,
    }
}

/// Makes NULL the mask of each number, date and time, whose redacted constant looks like data. See [`ColumnMasks::prefer_null`].
pub fn replace_plausible_constants(masks: &mut ColumnMasks, catalog: &MysqlCatalog) {
    let before = masks.clone();
    for (schema, table, name, mask) in before.iter() {
        let columns =
            catalog.table(schema, table).map(|it| it.columns.as_slice()).unwrap_or_default();
        let is_plausible =
            columns.iter().find(|it| it.name == name).is_some_and(has_plausible_constant);
        if is_plausible {
            masks.insert(schema, table, name, ColumnMask { kind: MaskKind::Null, ..mask.clone() });
        }
    }
}

/// Returns true if the mask is the same for every row.
pub(crate) fn is_constant(column: &TableColumn, mask: &ColumnMask) -> bool {
    visible_part(column, mask).is_none()
}

/// Returns true if the mask is NULL exactly when the value is.
pub(super) fn keeps_null(column: &TableColumn, mask: &ColumnMask) -> bool {
    let has_constant = mask.kind != MaskKind::Null && column.family != TypeFamily::Other;
    has_constant && (!column.is_nullable || !is_constant(column, mask))
}

/// Returns the SQL expression that is selected in place of the masked `column`. It gives NULL, a
/// fixed redacted constant, or the part of a string that a partial mask leaves visible.
pub(super) fn mask_sql(column: &TableColumn, mask: &ColumnMask, version: ServerVersion) -> String {
    let value = quote_name(&column.name);
    // If no constant is certain to be valid for the column's type, only NULL is safe.
    let Some(redacted) = redacted_constant(column, mask, version) else { return "NULL".to_owned() };

    // The unused branch gives the NULL the type of the constant.
    if mask.kind == MaskKind::Null {
        return format!("IF(TRUE, NULL, {redacted})");
    }

    // Only a partial mask on text shows anything of the value.
    let Some(visible) = visible_part(column, mask) else { return redacted };
    let masked = match visible {
        // Show the `first` and the `last` characters, with asterisks between them. If those would
        // be more than half of the string, it is redacted instead.
        VisiblePart::Ends { first, last } => {
            let shown_length = usize::from(first) + usize::from(last);
            let length_min = shown_length * 2;
            let hidden_length_max = length_max(column).saturating_sub(shown_length);
            let stars = "*".repeat(hidden_length_max.min(ASTERISK_COUNT));
            let ends = format!("CONCAT(LEFT({value}, {first}), '{stars}', RIGHT({value}, {last}))");
            format!("IF(CHAR_LENGTH({value}) < {length_min}, {redacted}, {ends})")
        }
        // Show only the domain of an email address. A string is redacted unless the text after its
        // first `@` has the form of a host name.
        VisiblePart::Domain => {
            let host = format!("SUBSTRING({value}, LOCATE('@', {value}) + 1)");
            let is_address = format!(
                "LOCATE('@', {value}) > 0 AND CHAR_LENGTH({host}) < 256 \
                 AND LEFT({host}, 256) REGEXP '^[A-Za-z0-9.-]+$'"
            );
            format!("IF({is_address}, CONCAT('***@', {host}), {redacted})")
        }
    };

    format!("IF({value} IS NULL, NULL, {masked})")
}

/// Returns a mask that ends with the row's primary key, if the column is in a unique index. A dump with equal values
/// there could not be restored.
pub(super) fn unique_mask_sql(
    table: &MysqlTable,
    column: &TableColumn,
    masks: &TableMasks,
) -> Option<String> {
    let mask = masks
        .get(&column.name)
        .filter(|it| it.kind != MaskKind::Null && column.family == TypeFamily::Text)?;
    let key =
        table.primary_key().filter(|key| !key.columns.iter().any(|it| masks.contains_key(it)))?;
    table.indexes.iter().find(|it| it.is_unique && it.columns.contains(&column.name))?;
    let key: Vec<String> = key.columns.iter().map(|it| quote_name(it)).collect();
    let constant = redacted_text(column, mask);
    Some(format!("RIGHT(CONCAT_WS('-', {constant}, {}), {})", key.join(", "), length_max(column)))
}

/// Returns true if the redacted value of a column can pass for a real one.
pub(super) fn has_plausible_constant(column: &TableColumn) -> bool {
    use TypeFamily as T;

    match column.family {
        T::Number | T::Date | T::DateTime | T::Timestamp | T::Time | T::Year => true,
        T::Text | T::Json | T::Binary | T::Uuid | T::Other => false,
    }
}
