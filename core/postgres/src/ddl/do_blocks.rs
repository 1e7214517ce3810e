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
        let known = |s: &pb::RawStmt| {
            s.stmt.as_ref().and_then(|n| n.node.as_ref()).is_some_and(is_simple_ddl)
        };
        if tree.stmts.is_empty() || !tree.stmts.iter().all(known) {
            return false;
        }

        let outside = std::mem::take(&mut self.resolver.qualifiers.names);
        for statement in tree.stmts.iter_mut().filter_map(|s| s.stmt.as_deref_mut()) {
            self.analyze_statement(statement);
        }
        for (at, schema) in std::mem::replace(&mut self.resolver.qualifiers.names, outside) {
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

    let is = |at: usize, word: &str| words.get(at).is_some_and(|w| w.2.eq_ignore_ascii_case(word));
    let mut end = words.len();
    if end > 0 && is(end - 1, ";") {
        end -= 1;
    }
    end = end.checked_sub(1).filter(|e| is(0, "begin") && is(*e, "end"))?;

    let handler = (1..end).find(|at| is(*at, "exception") && is(at - 1, ";"));
    if let Some(handler) = handler {
        let mut at = handler + 1;
        if !is(at, "when") {
            return None;
        }

        // The conditions must be names, and the handler must do nothing.
        while is(at, "when") || is(at, "or") {
            let name = words.get(at + 1)?.2;
            name.chars().all(|c| c.is_ascii_alphabetic() || c == '_').then_some(())?;
            at += 2;
        }
        let nothing = is(at + 1, "null") && is(at + 2, ";");
        if !is(at, "then") || at + (if nothing { 3 } else { 1 }) != end {
            return None;
        }
        end = handler;
    }

    let starts = |at: usize| is(at, "create") || is(at, "alter");
    let all_sql = (1..end).filter(|at| *at == 1 || is(at - 1, ";")).all(starts);
    let first = words.get(1)?;
    let last = words.get(end.checked_sub(1)?)?;
    (end > 2 && all_sql && last.2 == ";").then_some((first.0, body.get(first.0..last.1)?))
}
