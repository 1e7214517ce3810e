//! Parses and prints SQL, on a stack that is large enough for the input.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::OpaqueReason;

use crate::syntax_tree::limits;
use crate::syntax_tree::visitor::ClearLocations;

/// The stack size of the thread that parses deeply nested SQL, in bytes. Only pages that are
/// touched use memory.
const DEEP_STACK_BYTES: usize = 256 << 20;

/// The maximum stack use per tree level, in bytes: the measured value, doubled.
const STACK_BYTES_PER_LEVEL: usize = if cfg!(debug_assertions) { 128 << 10 } else { 8 << 10 };
/// The stack use per actual tree level without the margin, in bytes.
const STACK_BYTES_PER_NODE: usize = if cfg!(debug_assertions) { 32 << 10 } else { 4 << 10 };
/// The stack reserved for work that does not grow with the tree, in bytes. The C parser needs half
/// of it.
const STACK_RESERVE_BYTES: usize = 768 << 10;

/// Returns true if the remaining stack can hold a tree of depth `levels`.
pub(crate) fn fits_on_stack(levels: usize) -> bool {
    stacker::remaining_stack()
        .and_then(|left| left.checked_sub(STACK_RESERVE_BYTES))
        .is_some_and(|left| left / STACK_BYTES_PER_LEVEL >= levels)
}

/// Runs `work` on the caller's stack if that can hold the tree of `text` plus `more` levels.
/// Otherwise, or if `work` returns `None` because a view does not fit, runs it on a large stack.
/// Every tree must be dropped inside `work`.
pub(crate) fn with_enough_stack<T: Send>(
    text: &str,
    more: usize,
    work: impl Fn() -> Result<Option<T>, OpaqueReason> + Sync,
) -> Result<T, OpaqueReason> {
    let levels = limits::check_and_estimate_depth(text)?;
    if fits_on_stack(levels + more)
        && let Some(done) = work()?
    {
        return Ok(done);
    }
    on_large_stack(&work)??
        .ok_or_else(|| OpaqueReason::Limit("the statement is nested too deeply".into()))
}

/// Runs `work` on a stack that is large enough for any input within the limits.
pub(crate) fn on_large_stack<T: Send>(work: impl Fn() -> T + Sync) -> Result<T, OpaqueReason> {
    std::thread::scope(|scope| {
        std::thread::Builder::new()
            .stack_size(DEEP_STACK_BYTES)
            .spawn_scoped(scope, &work)
            .map_err(|e| {
                OpaqueReason::Limit(format!(
                    "could not start a thread to analyse a deeply nested statement: {e}"
                ))
            })?
            .join()
            .map_err(|_| OpaqueReason::Limit("could not analyse a deeply nested statement".into()))
    })
}

/// Parses `text` with PostgreSQL's grammar. The caller must have checked the limits. Fails if the
/// tree is too deep to traverse on this stack, even if the depth estimate was wrong.
pub(crate) fn parse(text: &str) -> Result<pb::ParseResult, OpaqueReason> {
    let depth_max =
        stacker::remaining_stack().unwrap_or(STACK_RESERVE_BYTES) / STACK_BYTES_PER_NODE;
    writ_postgres_tree::parse_with_depth_limit(text, depth_max).map_err(|error| match error {
        writ_postgres_tree::ParseError::TooDeep => OpaqueReason::Limit(error.to_string()),
        _ => OpaqueReason::Syntax(error.to_string()),
    })
}

/// Parses one query that this crate or PostgreSQL generated.
pub(crate) fn parse_query(text: &str) -> Result<Box<pb::SelectStmt>, OpaqueReason> {
    let tree = parse(text)?;
    let mut statements = tree.stmts.into_iter().filter_map(|raw| raw.stmt?.node);
    match (statements.next(), statements.next()) {
        (Some(NodeEnum::SelectStmt(select)), None) => Ok(select),
        _ => Err(OpaqueReason::Syntax("a view definition is not a single query".into())),
    }
}

/// Prints a tree as SQL, and verifies that the SQL parses back to the same tree.
pub(crate) fn print(tree: pb::ParseResult) -> Result<String, OpaqueReason> {
    let failed = |why: String| OpaqueReason::Rewrite(why);
    let text = writ_postgres_tree::print(&tree).map_err(|why| match why.to_string().as_str() {
        // Both say that the printer's stack is used up.
        "could not parse protobuf" | "stack depth limit exceeded" => failed(
            "the statement has too long a chain of operators, joins or unions; split it".into(),
        ),
        _ => failed(format!("the statement cannot be printed: {why}")),
    })?;
    let again = parse(&text)
        .map_err(|e| failed(format!("the rewritten SQL does not parse: {}", e.detail())))?;
    if are_trees_equal(tree, again) {
        Ok(text)
    } else {
        Err(failed("the rewritten SQL does not parse back to the same statement".into()))
    }
}

/// Returns true if two trees are equal apart from source locations.
pub(crate) fn are_trees_equal(mut a: pb::ParseResult, mut b: pb::ParseResult) -> bool {
    a.stmts.iter_mut().chain(&mut b.stmts).for_each(|it| it.clear_locations(&mut |_| {}));
    a.stmts == b.stmts
}

/// Returns true if two expressions are equal apart from source locations.
pub(crate) fn are_expressions_equal(a: &Node, b: &Node) -> bool {
    let mut a = a.clone();
    let mut b = b.clone();
    a.clear_locations(&mut |_| {});
    b.clear_locations(&mut |_| {});
    a == b
}

/// The text of a String node.
pub(crate) fn as_string(node: &Node) -> Option<&str> {
    match node.node.as_ref()? {
        NodeEnum::String(s) => Some(&s.sval),
        _ => None,
    }
}

/// Returns the values of a list of String nodes. Any other node becomes `*`.
pub(crate) fn strings(nodes: &[Node]) -> Vec<String> {
    nodes.iter().map(|n| as_string(n).unwrap_or("*").to_owned()).collect()
}

/// Returns the value of a string constant, ignoring casts.
pub(crate) fn string_constant(node: &Node) -> Option<&str> {
    match node.node.as_ref()? {
        NodeEnum::AConst(c) => match c.val.as_ref()? {
            pb::a_const::Val::Sval(s) => Some(&s.sval),
            _ => None,
        },
        NodeEnum::TypeCast(cast) => string_constant(cast.arg.as_deref()?),
        _ => None,
    }
}
