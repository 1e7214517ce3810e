//! Analyses DO blocks that contain only simple DDL.
//!
//! PostgreSQL has no CREATE TYPE IF NOT EXISTS and no ADD CONSTRAINT IF NOT EXISTS, so migration
//! tools use a block that ignores the error. Any other block is opaque, and can run only in a
//! deployment.

use pg_query::{NodeEnum, protobuf as pb};

use crate::analyzer::Analyzer;
use crate::sql_text::escape_strings::convert_to_escape_strings;
use crate::syntax_tree::nodes::plpgsql_do_block_body;
use crate::syntax_tree::{limits, parse};

impl Analyzer<'_> {
    /// Analyses a DO block that contains only simple DDL, as if its statements stood by themselves.
    ///
    /// Returns false if the block may contain anything else, so that the caller must treat its
    /// effects as unknown. Returns true if the caller has nothing more to do.
    pub(crate) fn analyze_do_block(&mut self, block: &pb::DoStmt) -> bool {
        let Some((body_location, body)) = plpgsql_do_block_body(block) else { return false };
        let Some((sql_offset, sql)) = extract_do_block_statements(body) else { return false };

        // The meaning of a backslash depends on the session's `standard_conforming_strings`.
        let has_backslash_in_string = convert_to_escape_strings(body).is_some();
        if has_backslash_in_string {
            return false;
        }

        // If the stack is too small to parse the block, `too_deep` makes the whole analysis start
        // again on a larger one. The result of this pass is then discarded.
        let Ok(depth) = limits::check_and_estimate_depth(sql) else { return false };
        if !parse::fits_on_stack(depth) {
            self.resolver.too_deep = true;
            return true;
        }

        let Ok(mut tree) = parse::parse(sql) else { return false };
        if !has_only_simple_ddl(&tree.stmts) {
            return false;
        }

        // The analysis notes the offset of each name before which a schema must be inserted.
        // Offsets in the block are relative to `sql`, so those of the outer query are set aside
        // meanwhile.
        let outer_qualifiers = std::mem::take(&mut self.resolver.qualifiers.names);
        for statement in tree.stmts.iter_mut().filter_map(|raw| raw.stmt.as_deref_mut()) {
            self.analyze_statement(statement);
        }
        let qualifiers = &mut self.resolver.qualifiers;
        let block_qualifiers = std::mem::replace(&mut qualifiers.names, outer_qualifiers);

        // Store the block's offsets relative to its body, together with the location of that body.
        for (name_offset, schema) in block_qualifiers {
            let offset_in_body = sql_offset + name_offset;
            qualifiers.in_blocks.insert((body_location, offset_in_body), schema);
        }
        true
    }
}

/// Returns true for DDL that needs no rewrite and does not affect name resolution, whether it
/// succeeds or fails.
fn is_simple_ddl(statement: &NodeEnum) -> bool {
    match statement {
        NodeEnum::CreateEnumStmt(_) => true,
        NodeEnum::AlterTableStmt(alter) => alter.cmds.iter().all(|c| match &c.node {
            Some(NodeEnum::AlterTableCmd(c)) => c.subtype() == pb::AlterTableType::AtAddConstraint,
            _ => false,
        }),
        _ => false,
    }
}

/// Returns the offset in `body` and the text of the statements of a DO block, if the block has the
/// form `BEGIN …; [EXCEPTION WHEN a OR b THEN NULL;] END` and each statement is a CREATE or an
/// ALTER. Returns `None` for any other block.
fn extract_do_block_statements(body: &str) -> Option<(usize, &str)> {
    let tokens = scan_without_comments(body)?;

    // The semicolon after END is optional.
    let block = match tokens.as_slice() {
        [block @ .., last] if last.is(";") => block,
        block => block,
    };
    let [begin, content @ .., end] = block else { return None };
    if !begin.is("begin") || !end.is("end") {
        return None;
    }

    // An exception handler is accepted only if it does nothing.
    let starts_handler = |pair: &[BlockToken<'_>]| match pair {
        [semicolon, keyword] => semicolon.is(";") && keyword.is("exception"),
        _ => false,
    };
    let statements = match content.windows(2).position(starts_handler) {
        Some(semicolon_index) => {
            let (before_handler, handler) = content.split_at(semicolon_index + 1);
            if !is_empty_handler(handler) {
                return None;
            }
            before_handler
        }
        None => content,
    };

    // PL/pgSQL passes a statement that starts with CREATE or ALTER to the SQL parser, up to the
    // semicolon. Such statements therefore mean the same outside the block.
    let [first, .., last] = statements else { return None };
    let has_only_ddl = statements.split_inclusive(|token| token.is(";")).all(is_create_or_alter);
    if !has_only_ddl || !last.is(";") {
        return None;
    }

    let sql = body.get(first.start..last.end)?;
    Some((first.start, sql))
}

/// A token of a DO block's body, with its byte range.
struct BlockToken<'t> {
    start: usize,
    end: usize,
    text: &'t str,
}

impl BlockToken<'_> {
    fn is(&self, word: &str) -> bool {
        self.text.eq_ignore_ascii_case(word)
    }
}

/// Splits a DO block's body into tokens with PostgreSQL's own scanner, as PL/pgSQL does.
fn scan_without_comments(body: &str) -> Option<Vec<BlockToken<'_>>> {
    let scanned = pg_query::scan(body).ok()?;
    let mut tokens = Vec::new();
    for token in &scanned.tokens {
        let start = usize::try_from(token.start).ok()?;
        let end = usize::try_from(token.end).ok()?;
        match token.token() {
            pb::Token::SqlComment | pb::Token::CComment => {}
            _ => tokens.push(BlockToken { start, end, text: body.get(start..end)? }),
        }
    }
    Some(tokens)
}

/// Returns true for `EXCEPTION WHEN a OR b THEN [NULL;]`, where each condition is a plain name.
fn is_empty_handler(handler: &[BlockToken<'_>]) -> bool {
    let [_exception, clauses @ ..] = handler else { return false };
    if !clauses.first().is_some_and(|token| token.is("when")) {
        return false;
    }

    let mut remaining = clauses;
    while let [keyword, condition, after @ ..] = remaining
        && (keyword.is("when") || keyword.is("or"))
    {
        if !condition.text.chars().all(|c| c.is_ascii_alphabetic() || c == '_') {
            return false;
        }
        remaining = after;
    }

    match remaining {
        [then] => then.is("then"),
        [then, null, semicolon] => then.is("then") && null.is("null") && semicolon.is(";"),
        _ => false,
    }
}

fn is_create_or_alter(statement: &[BlockToken<'_>]) -> bool {
    statement.first().is_some_and(|keyword| keyword.is("create") || keyword.is("alter"))
}

/// Returns true if there is at least one statement, and each one is simple DDL.
fn has_only_simple_ddl(statements: &[pb::RawStmt]) -> bool {
    let is_simple = |raw: &pb::RawStmt| {
        let statement = raw.stmt.as_ref().and_then(|statement| statement.node.as_ref());
        statement.is_some_and(is_simple_ddl)
    };
    !statements.is_empty() && statements.iter().all(is_simple)
}
