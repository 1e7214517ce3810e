//! Inserts masked subqueries into the client's SQL, and leaves the rest of it byte for byte.
//!
//! Compared with printing the whole tree, this keeps comments and error positions, and it works for syntax that the printer gets
//! wrong. The result is used only if it parses to exactly the rewritten tree.

use pg_query::protobuf::{self as pb, ScanToken, Token};
use pg_query::{Node, NodeEnum};

use crate::mask_sql::mask::quote_ident;
use crate::syntax_tree::parse;

/// One relation name and the query that replaces it.
pub(crate) struct Splice {
    /// The byte offset of the name.
    location: i32,
    query: Node,
    /// The alias to add, if the client gave none.
    alias: Option<String>,
}

impl Splice {
    pub(crate) fn new(written: &pb::RangeVar, replacement: &NodeEnum) -> Option<Self> {
        let NodeEnum::RangeSubselect(subselect) = replacement else { return None };
        Some(Self {
            location: written.location,
            query: subselect.subquery.as_deref()?.clone(),
            alias: written.alias.is_none().then(|| written.relname.clone()),
        })
    }

    /// Returns the byte range of `[ONLY] [schema.]name`.
    fn relation_name_byte_range(&self, tokens: &[ScanToken]) -> Option<(usize, usize)> {
        let is = |at: usize, kind: Token| tokens.get(at).is_some_and(|t| t.token() == kind);
        let name = tokens.binary_search_by_key(&self.location, |token| token.start).ok()?;
        let first = name.checked_sub(1).filter(|at| is(*at, Token::Only)).unwrap_or(name);
        let mut last = name;
        while is(last + 1, Token::Ascii46) {
            last += 2;
        }
        let start = tokens.get(first)?.start;
        let end = tokens.get(last)?.end;
        Some((usize::try_from(start).ok()?, usize::try_from(end).ok()?))
    }
}

/// Returns `text` with the splices applied, or `None` if that is not the SQL of `tree`.
pub(crate) fn apply(
    text: &str,
    mut splices: Vec<Splice>,
    tree: &pb::ParseResult,
) -> Option<String> {
    if splices.is_empty() {
        return None;
    }

    let tokens = pg_query::scan_tokens(text).ok()?;
    splices.sort_by_key(|splice| splice.location);

    // Copy the text from left to right, with a subquery in place of each relation name.
    let mut spliced = String::new();
    let mut copied_until = 0;
    for splice in splices {
        let (name_start, name_end) = splice.relation_name_byte_range(&tokens)?;
        spliced.push_str(text.get(copied_until..name_start)?);

        // The printer takes a whole tree, so the subquery is wrapped in one.
        let statement = pb::RawStmt { stmt: Some(Box::new(splice.query)), ..Default::default() };
        let subquery_tree = pb::ParseResult { version: tree.version, stmts: vec![statement] };
        let subquery = writ_postgres_tree::print(&subquery_tree).ok()?;

        spliced.push_str(&format!("({subquery})"));
        if let Some(alias) = splice.alias {
            spliced.push_str(&format!(" {}", quote_ident(&alias)));
        }
        copied_until = name_end;
    }
    spliced.push_str(text.get(copied_until..)?);

    // The result may be used only if it parses to exactly the rewritten tree.
    let spliced_tree = parse::parse(&spliced).ok()?;
    parse::are_trees_equal(tree.clone(), spliced_tree).then_some(spliced)
}
