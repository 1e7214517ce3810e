//! A written value that may be the mask which the client read earlier.

use writ_model::ColumnRef;

/// An assigned value that may be a mask which the client is writing back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MaskWriteBack {
    /// The column.
    pub column: String,
    /// The parameter that supplies the value. `None` means that the value is a literal equal to the
    /// mask.
    pub parameter: Option<u32>,
    /// The mask as text, or `None` if it differs from row to row.
    pub mask: Option<String>,
    /// True if the mask is also an ordinary value, such as 0. Without other masks beside it, such a
    /// value is stored or fails the statement.
    pub is_ordinary_value: bool,
    /// Set if the session's role cannot read the column. The assignment must then be omitted if the
    /// parameter is a mask.
    pub omission: Option<OmissionRule>,
}

/// How to recognize a value that leaves a column unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OmissionRule {
    /// True for a string column, whose mask has only one spelling.
    pub(crate) is_text: bool,
    /// True for `COALESCE(value, column)`.
    pub(crate) keeps_on_null: bool,
}

/// A number that is assigned to a column whose mask is 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignedNumber {
    /// The column.
    pub column: ColumnRef,
    /// The parameter that supplies the number, if the value is nothing but a parameter.
    pub parameter: Option<u32>,
    /// True if the statement would store even a 0, and not take it for the mask.
    pub stores_zero: bool,
    /// True if the column is a view's, and so can have another name than the table's column.
    pub is_of_view: bool,
}

/// What a query string does with the columns whose mask is 0.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ZeroMaskUses {
    /// The columns that it returns.
    pub returned: Vec<ColumnRef>,
    /// The numbers that it assigns.
    pub assigned: Vec<AssignedNumber>,
}
