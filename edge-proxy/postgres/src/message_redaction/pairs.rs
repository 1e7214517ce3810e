//! Finds `name=value` pairs in plain text, as used in logs and URLs.

use std::ops::Range;

/// The characters that end a value. The next name also ends it.
const VALUE_TERMINATORS: [char; 6] = [',', ';', '&', '\n', '\t', ')'];

fn is_name_char(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '_' | '-')
}

/// Returns the range of each name and value in `text`.
pub(super) fn find_name_value_pairs(
    text: &str,
) -> impl Iterator<Item = (Range<usize>, Range<usize>)> {
    text.match_indices('=').filter_map(|(at, _)| {
        let before = text.get(..at)?.trim_end();
        let start = before.char_indices().rev().take_while(|(_, c)| is_name_char(*c)).last()?.0;
        let rest = text.get(at + 1..)?;
        let mut length = rest.find(VALUE_TERMINATORS).unwrap_or(rest.len());
        // `name=Ann Lee id=4` ends at the last space before the next sign.
        if let Some(next) = rest.get(..length)?.find('=') {
            length = rest.get(..next)?.trim_end().rfind(' ').unwrap_or(next);
        }
        (length > 0).then_some((start..before.len(), at + 1..at + 1 + length))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pair_value_ends_where_the_next_name_starts() {
        let pairs = |text: &'static str| {
            let part = |range: Range<usize>| text.get(range).expect("inside");
            find_name_value_pairs(text)
                .map(|(name, value)| (part(name), part(value)))
                .collect::<Vec<_>>()
        };
        assert_eq!(pairs("at 3: name=Ann Lee id=4"), [("name", "Ann Lee"), ("id", "4")]);
        assert_eq!(pairs("?a=1&full-name=Ann"), [("a", "1"), ("full-name", "Ann")]);
        assert_eq!(pairs("= a= =b"), [("a", " ")]);
        assert_eq!(pairs("nothing"), []);
    }
}
