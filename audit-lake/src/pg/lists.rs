//! Lists as PostgreSQL writes them: `'{a,"b, c",NULL}'`. The library cuts them at each comma, and keeps the quotes.

use datafusion::sql::sqlparser::ast::{Array, BinaryOperator, DataType, Expr, Value};

/// The items of a list with one dimension; `None`: it is none.
fn items(text: &str) -> Option<Vec<Option<String>>> {
    let inside = text.trim().strip_prefix('{')?.strip_suffix('}')?;
    let (mut letters, mut items) = (inside.chars().chain([',']), Vec::new());
    // Blanks count up to `kept`: those at the end of an item do only in quotes.
    let (mut item, mut kept, mut is_quoted, mut is_marked) = (String::new(), 0, false, false);
    while let Some(letter) = letters.next() {
        match letter {
            '"' => (is_quoted, is_marked) = (!is_quoted, true),
            '{' | '}' if !is_quoted => return None,
            ',' if !is_quoted => {
                item.truncate(std::mem::take(&mut kept));
                let is_null = !std::mem::take(&mut is_marked) && item.eq_ignore_ascii_case("null");
                items.push(Some(std::mem::take(&mut item)).filter(|_| !is_null));
            }
            blank if blank.is_whitespace() && !is_quoted => {
                item.extend((kept > 0).then_some(blank))
            }
            other => {
                is_marked |= other == '\\';
                item.push(if other == '\\' { letters.next()? } else { other });
                kept = item.len();
            }
        }
    }
    (!is_quoted && item.is_empty()).then_some(items)
}

/// Writes the list that an expression has as `ARRAY[…]`, where the library would misread it; returns whether there was one.
pub(super) fn write_out(expr: &mut Expr) -> bool {
    let (Expr::AnyOp { right: list, .. }
    | Expr::AllOp { right: list, .. }
    | Expr::Cast { expr: list, data_type: DataType::Array(_), .. }) = expr
    else {
        return false;
    };
    let Expr::Value(said) = list.as_ref() else { return false };
    let Value::SingleQuotedString(text) = &said.value else { return false };
    let is_misread = text.contains(['"', '\\']) || text.to_lowercase().contains("null");
    let Some(items) = items(text).filter(|_| is_misread) else { return false };
    let value =
        |item: Option<String>| Expr::value(item.map_or(Value::Null, Value::SingleQuotedString));
    **list = Expr::Array(Array { elem: items.into_iter().map(value).collect(), named: true });
    true
}

/// `x = ANY(ARRAY['a', NULL])` as `x IN ('a', NULL)`: the library would answer false where it is not known.
pub(super) fn with_null(expr: &Expr) -> Option<Expr> {
    let (left, right, negated) = match expr {
        Expr::AnyOp { left, compare_op: BinaryOperator::Eq, right, .. } => (left, right, false),
        Expr::AllOp { left, compare_op: BinaryOperator::NotEq, right } => (left, right, true),
        _ => return None,
    };
    let Expr::Array(Array { elem: list, .. }) = right.as_ref() else { return None };
    let is_null = |item: &Expr| matches!(item, Expr::Value(said) if said.value == Value::Null);
    let within = || Expr::InList { expr: left.clone(), list: list.clone(), negated };
    list.iter().any(is_null).then(within)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_keep_what_is_in_them() {
        let read = items(r#"{ a b ,"c, }d ", NULL,"null",e\,f,"", "g\"h" }"#).expect("a list");
        let due =
            [Some("a b"), Some("c, }d "), None, Some("null"), Some("e,f"), Some(""), Some("g\"h")];
        assert_eq!(read.iter().map(Option::as_deref).collect::<Vec<_>>(), due);
        assert_eq!([r#"{"a}"#, "{{a},{b}}", "a", r"{a\}"].map(items), [None, None, None, None]);
    }
}
