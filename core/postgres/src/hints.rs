//! What a session knows about one statement besides its SQL.
//!
//! The default knows nothing, and so gives the strictest analysis. A decision that used hints holds only for
//! that session at that moment, and must not be shared.

use std::collections::BTreeSet;

/// The entry in `StatementFacts::settings` for a name that Bind has yet to supply. Such a statement may be
/// prepared, but must not run.
pub const UNBOUND_SETTING: &str = "?";

/// The longest value that PostgreSQL's type `name` does not truncate, in bytes.
const NAME_BYTES_MAX: usize = 63;

/// Facts from the session that let a statement be analysed more exactly.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct StatementHints {
    /// The values of the parameters, for those that name a setting or write back a mask.
    pub parameters: ParameterValues,
    /// True inside a function that sets its own search path.
    pub has_own_path: bool,
}

/// The values of a statement's parameters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub enum ParameterValues {
    /// They will not be known before the statement runs.
    #[default]
    Unknown,
    /// The statement is only prepared, and will be decided again with its values.
    Unbound,
    /// The values in order. One that cannot be a setting's name is `None`.
    Bound(Vec<Option<String>>),
    /// The parameters whose values leave a masked column unchanged, each with that column's name.
    KeepColumns(BTreeSet<(u32, String)>),
}

/// Returns a bind value in lower case, if it names the same setting in every encoding and as every string type.
#[must_use]
pub fn setting_name_from_bind_value(value: &[u8]) -> Option<String> {
    let text =
        std::str::from_utf8(value).ok().filter(|it| it.is_ascii() && it.len() <= NAME_BYTES_MAX)?;
    crate::hints::is_valid_setting_name(text).then(|| text.to_ascii_lowercase())
}

/// Returns true if `name` is a valid setting name: identifiers separated by dots.
pub(crate) fn is_valid_setting_name(name: &str) -> bool {
    let is_word = |part: &str| {
        !part.is_empty()
            && !part.starts_with(|c: char| c.is_ascii_digit())
            && part
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'$') || b >= 128)
    };
    name.split('.').all(is_word)
}
