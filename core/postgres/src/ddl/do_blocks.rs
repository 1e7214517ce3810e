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
    /// Analyses the statements of a DO block. Returns false if the block may contain anything but
    /// simple DDL.
    pub(crate) fn analyze_do_block(&mut self, block: &pb::DoStmt) -> bool {
        let Some((location, body)) = plpgsql_do_block_body(block) else { return false };
        let Some((offset, inner)) = extract_do_block_statements(body) else { return false };
        // The server reads the body with the session's value of `standard_conforming_strings`.
        if convert_to_escape_strings(body).is_some() {
            return false;
        }

        let Ok(levels) = limits::check_and_estimate_depth(inner) else { return false };
        if !parse::fits_on_stack(levels) {
            self.resolver.too_deep = true;
            return true;
        }

        let Ok(mut tree) = parse::parse(inner) else { return false };
        let is_simple = |raw: &pb::RawStmt| {
            raw.stmt
                .as_ref()
                .and_then(|statement| statement.node.as_ref())
                .is_some_and(is_simple_ddl)
        };
        if tree.stmts.is_empty() || !tree.stmts.iter().all(is_simple) {
            return false;
        }

        // Positions in the block are relative to its body, so its qualifiers are collected separately.
        let outer_qualifiers = std::mem::take(&mut self.resolver.qualifiers.names);
        for statement in tree.stmts.iter_mut().filter_map(|raw| raw.stmt.as_deref_mut()) {
            self.analyze_statement(statement);
        }
        let block_qualifiers =
            std::mem::replace(&mut self.resolver.qualifiers.names, outer_qualifiers);

        for (at, schema) in block_qualifiers {
            self.resolver.qualifiers.in_blocks.insert((location, offset + at), schema);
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

/// Returns the statements of `BEGIN …; [EXCEPTION WHEN a OR b THEN NULL;] END`, after their offset.
///
/// PL/pgSQL uses PostgreSQL's own scanner. It treats a statement that does not start with a
/// PL/pgSQL keyword as SQL, up to the semicolon.
fn extract_do_block_statements(body: &str) -> Option<(usize, &str)> {
    let scanned = pg_query::scan(body).ok()?;
    let mut words = Vec::new();
    for token in &scanned.tokens {
        let start = usize::try_from(token.start).ok()?;
        let end = usize::try_from(token.end).ok()?;
        match token.token() {
            pb::Token::SqlComment | pb::Token::CComment => {}
            _ => words.push((start, end, body.get(start..end)?)),
        }
    }

    let word_at = |at: usize| words.get(at).map(|(_, _, text)| *text);
    let is_word =
        |at: usize, word: &str| word_at(at).is_some_and(|text| text.eq_ignore_ascii_case(word));

    let mut end = words.len().checked_sub(1)?;
    if is_word(end, ";") {
        end = end.checked_sub(1)?;
    }
    if !is_word(0, "begin") || !is_word(end, "end") {
        return None;
    }

    let handler = (1..end).find(|at| is_word(*at, "exception") && is_word(at - 1, ";"));
    if let Some(handler) = handler {
        let mut at = handler + 1;
        if !is_word(at, "when") {
            return None;
        }

        // The conditions must be names, and the handler must do nothing.
        while is_word(at, "when") || is_word(at, "or") {
            let condition = word_at(at + 1)?;
            if !condition.chars().all(|c| c.is_ascii_alphabetic() || c == '_') {
                return None;
            }
            at += 2;
        }
        let has_null_statement = is_word(at + 1, "null") && is_word(at + 2, ";");
        let handler_end = if has_null_statement { at + 3 } else { at + 1 };
        if !is_word(at, "then") || handler_end != end {
            return None;
        }
        end = handler;
    }

    let mut statement_starts = (1..end).filter(|at| *at == 1 || is_word(at - 1, ";"));
    let has_only_ddl = statement_starts.all(|at| is_word(at, "create") || is_word(at, "alter"));
    if end <= 2 || !has_only_ddl || !is_word(end - 1, ";") {
        return None;
    }

    let &(text_start, _, _) = words.get(1)?;
    let &(_, text_end, _) = words.get(end - 1)?;
    let statements = body.get(text_start..text_end)?;
    Some((text_start, statements))
}
