//! Finds the parts of SQL that get a color.
//!
//! An approver relies on the colors, so nothing that runs may look like a comment or a string. The scanner stops at the
//! first construct that PostgreSQL and MySQL, or two settings of one server, could read differently. The rest has no color.

/// The words that are shown as keywords. The editor's script gets the same list.
pub(crate) const KEYWORDS: &str = "add all alter analyze and any as asc begin between by call cascade case cast check column \
    commit conflict constraint copy create cross current_date default delete desc distinct do drop else end except exists \
    explain false filter for foreign from full function grant group having if ilike in index inner insert intersect \
    interval into is join lateral left like limit materialized merge not null offset on or order outer over partition \
    primary references rename replace returning revoke right rollback schema select set show table then to trigger true \
    truncate union unique update using values view when where with";

/// The most colored parts in one text. It keeps the page small.
const COLORED_PARTS_MAX: usize = 5_000;

/// Splits `sql` into parts, each with its CSS class if it has a color.
pub(super) fn colored_parts(sql: &str) -> Vec<(Option<&'static str>, &str)> {
    let mut parts = Vec::new();
    let mut plain_start = 0;
    let mut at = 0;
    while parts.len() < COLORED_PARTS_MAX
        && let Some((class, length)) = next_token(&sql[at..])
    {
        if class.is_some() {
            parts.extend([(None, &sql[plain_start..at]), (class, &sql[at..at + length])]);
            plain_start = at + length;
        }
        at += length;
    }
    parts.push((None, &sql[plain_start..]));
    parts
}

/// Returns the class and the length of the token at the start of `text`, or `None` if the scanner must stop.
fn next_token(text: &str) -> Option<(Option<&'static str>, usize)> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_' || !c.is_ascii();
    let first = text.chars().next()?;

    if let Some(rest) = text.strip_prefix("--") {
        let length = rest.find(['\n', '\r']).unwrap_or(rest.len());
        let is_certain =
            (length == 0 || rest.starts_with([' ', '\t'])) && !rest[length..].starts_with('\r');
        if !is_certain {
            return None;
        }
        return Some((Some("comment"), length + 2));
    }

    if let Some(rest) = text.strip_prefix("/*") {
        let inner = rest.split_once("*/")?.0;
        let is_certain =
            !inner.starts_with(['!', '+', 'M']) && !inner.contains("/*") && !inner.ends_with('/');
        if !is_certain {
            return None;
        }
        return Some((Some("comment"), inner.len() + 4));
    }

    match first {
        '\'' | '"' | '`' => {
            let inner = text[1..].split_once(first)?.0;
            let is_certain = !inner.contains('\\')
                && (first != '`' || inner.chars().all(|c| is_word(c) || c == ' '));
            if !is_certain {
                return None;
            }
            let class = if first == '\'' { Some("string") } else { None };
            Some((class, inner.len() + 2))
        }
        '$' if text[1..].starts_with(|c: char| c.is_ascii_digit()) => Some((None, 1)),
        '$' | '#' | '\\' => None,
        _ if is_word(first) => {
            let length = text.find(|c| !is_word(c)).unwrap_or(text.len());
            let word = &text[..length];
            let class = if KEYWORDS.split(' ').any(|keyword| keyword.eq_ignore_ascii_case(word)) {
                Some("keyword")
            } else if word.bytes().all(|byte| byte.is_ascii_digit()) {
                Some("literal")
            } else {
                None
            };
            Some((class, length))
        }
        _ => Some((None, 1)),
    }
}
