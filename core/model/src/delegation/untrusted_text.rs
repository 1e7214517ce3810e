//! Recognizes the columns that outsiders write, whose text may contain instructions for an agent.
//!
//! The tag is independent of a column's sensitivity: it neither adds nor removes a mask. Detection
//! uses names only, because whoever writes the values could otherwise influence it.

use crate::ids::Tag;

/// The tag of a column that outsiders write.
pub const UNTRUSTED_TEXT: &str = "untrusted.text";
/// The tag with which an override corrects a wrong detection.
pub const TRUSTED_TEXT: &str = "trusted.text";

/// Words for content that outsiders submit, in the singular. They apply to tables and to columns.
const USER_CONTENT_WORDS: &str = "answer chat comment complaint conversation enquiry feedback inbox inquiry \
    issue message post question reply review submission survey testimonial ticket webhook";
/// Words for tables of such content that would be ambiguous as column names.
const USER_CONTENT_TABLES: &str = "case email mail sms thread";
/// Words for the text columns of such a table.
const TEXT_COLUMNS: &str = "body content description detail header headline html markdown note \
    payload reason request response subject summary text title transcript";
/// Words for columns that outsiders write in any table.
const ALWAYS_UNTRUSTED_COLUMNS: &str = "about bio biography instruction referer referrer useragent";

/// Returns true if `tag` says who writes a column, and not what the column holds.
#[must_use]
pub fn is_text_trust_tag(tag: &Tag) -> bool {
    matches!(tag.as_str(), UNTRUSTED_TEXT | TRUSTED_TEXT)
}

/// Returns true if outsiders write a column. `marker` is the tag of its override, if any.
#[must_use]
pub fn is_untrusted_text_column(table: &str, column: &str, marker: Option<&Tag>) -> bool {
    match marker.map(Tag::as_str) {
        Some(UNTRUSTED_TEXT) => true,
        Some(TRUSTED_TEXT) => false,
        _ => {
            let table = split_words(table);
            let column = split_words(column);
            let is_inbound = |word: &String| {
                is_in_word_list(word, USER_CONTENT_WORDS)
                    || is_in_word_list(word, USER_CONTENT_TABLES)
            };
            // The last word names the content: `comment_text` is text, and `comment_id` is not.
            let Some((last, before)) = column.split_last() else { return false };
            is_in_word_list(last, USER_CONTENT_WORDS)
                || is_in_word_list(last, ALWAYS_UNTRUSTED_COLUMNS)
                || is_in_word_list(&column.concat(), ALWAYS_UNTRUSTED_COLUMNS)
                || (is_in_word_list(last, TEXT_COLUMNS)
                    && table.iter().chain(before).any(is_inbound))
        }
    }
}

/// Splits a name in snake case or camel case into lower-case words.
fn split_words(name: &str) -> Vec<String> {
    let mut spaced = String::new();
    let mut previous = ' ';
    for letter in name.chars() {
        if letter.is_uppercase() && previous.is_lowercase() {
            spaced.push(' ');
        }
        spaced.push(if letter.is_alphabetic() { letter.to_ascii_lowercase() } else { ' ' });
        previous = letter;
    }
    spaced.split_whitespace().map(str::to_owned).collect()
}

/// Returns true if `list` has `word` or its singular.
fn is_in_word_list(word: &str, list: &str) -> bool {
    let stem = word.strip_suffix("ies");
    list.split(' ').any(|known| {
        known == word
            || word.strip_suffix('s') == Some(known)
            || stem.is_some_and(|stem| known.strip_suffix('y') == Some(stem))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untrusted_text_columns_are_recognized_by_table_and_column_name() {
        for (table, column, expected) in [
            ("support_tickets", "body", true),
            ("support_tickets", "subject", true),
            ("TicketReplies", "bodyHtml", true),
            ("inquiries", "details", true),
            ("orders", "gift_message", true),
            ("orders", "review_text", true),
            ("visits", "user_agent", true),
            ("support_tickets", "state", false),
            ("support_tickets", "comment_id", false),
            ("products", "title", false),
            ("orders", "", false),
        ] {
            assert_eq!(is_untrusted_text_column(table, column, None), expected, "{table}.{column}");
        }
    }

    #[test]
    fn an_override_takes_precedence_over_the_names() {
        let tag = |text: &str| text.parse::<Tag>().expect("a tag");
        assert!(is_untrusted_text_column("products", "title", Some(&tag(UNTRUSTED_TEXT))));
        assert!(!is_untrusted_text_column("tickets", "body", Some(&tag(TRUSTED_TEXT))));
        assert!(is_untrusted_text_column("tickets", "body", Some(&tag("pii.name"))));
    }
}
