//! Limits the nesting depth of rules.
//!
//! Cedar parses, validates and evaluates expressions recursively. Unbounded nesting would overflow
//! the stack, and a deep rule could pass validation here but fail on a thread with a smaller stack.
//! The depth is therefore checked before parsing, and recursive work runs on a stack sized for that
//! depth.

use writ_model::config::PolicyFile;

use crate::tokens::CedarToken::{Sign, Text, Word};
use crate::tokens::tokenize;

/// The maximum depth of an expression. Each nested bracket, and each operator in a chain such as `a
/// && b && c`, counts as a level.
pub const DEPTH_MAX: usize = 500;
/// The maximum stack usage per level in an unoptimized build, in bytes.
const LEVEL_STACK_BYTES: usize = 64 * 1024;
/// The fixed stack overhead, in bytes.
const BASE_STACK_BYTES: usize = 512 * 1024;

/// The byte offset at which a policy exceeds [`DEPTH_MAX`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DepthExceeded(pub usize);

/// Runs `work` on a stack that is large enough for expressions of `depth` levels.
pub(crate) fn with_stack_for_depth<T>(depth: usize, work: impl FnOnce() -> T) -> T {
    let needed = BASE_STACK_BYTES + depth * LEVEL_STACK_BYTES;
    stacker::maybe_grow(needed, needed, work)
}

/// Returns an upper bound on the depth of the deepest rule in `files`.
pub(crate) fn max_depth_of_files(
    files: &[PolicyFile],
) -> Result<usize, (&PolicyFile, DepthExceeded)> {
    files.iter().try_fold(0, |deepest, file| {
        let depth = nesting_depth(&file.text).map_err(|too_deep| (file, too_deep))?;
        Ok(deepest.max(depth))
    })
}

/// The depth counters for the current pair of brackets, or for the top level of a file.
#[derive(Default)]
struct BracketDepth {
    /// The number of joining operators since the last comma or semicolon. Each adds a level.
    joins: usize,
    /// The depth of the deepest joined term.
    term_depth: usize,
    /// Operators within the current term.
    operators: usize,
    /// The depth of the deepest bracket within the current term.
    bracket_depth: usize,
    /// The greatest depth before the last comma.
    earlier_max: usize,
}

impl BracketDepth {
    fn term_depth(&self) -> usize {
        self.term_depth.max(self.operators + self.bracket_depth)
    }

    fn depth(&self) -> usize {
        self.earlier_max.max(self.joins + self.term_depth())
    }

    fn start_next_boolean_term(&mut self) {
        let joins = self.joins + 1;
        let term_depth = self.term_depth();
        let earlier_max = self.earlier_max;
        *self = Self { joins, term_depth, earlier_max, ..Self::default() };
    }

    fn start_next_list_item(&mut self) {
        *self = Self { earlier_max: self.depth(), ..Self::default() };
    }
}

/// Returns the depth of the expression tree that Cedar would build for `text`, without parsing it.
/// Cedar parses recursively, so a rule that is too deep could overflow the stack.
///
/// Fails with the offset of the token at which the depth exceeds `DEPTH_MAX`. The result is
/// arbitrary for input that Cedar rejects.
pub fn nesting_depth(text: &str) -> Result<usize, DepthExceeded> {
    // Each open bracket has its own counters. `current` belongs to the innermost one.
    let mut enclosing: Vec<BracketDepth> = Vec::new();
    let mut current = BracketDepth::default();
    let mut deepest = 0;

    for (offset, token) in tokenize(text) {
        match token {
            Sign("(" | "[" | "{") => {
                enclosing.push(current);
                current = BracketDepth::default();
            }
            Sign(")" | "]" | "}") => {
                // The brackets themselves add one level to their content.
                let closed_depth = current.depth() + 1;
                current = enclosing.pop().unwrap_or_default();
                current.bracket_depth = current.bracket_depth.max(closed_depth);
            }
            // The items of a list are siblings, so their depths do not add up.
            Sign("," | ";") => current.start_next_list_item(),
            // Each operator in a chain such as `a && b && c` adds a level.
            Sign("&&" | "||") | Word("if" | "when" | "unless") => current.start_next_boolean_term(),
            // Any other operator adds a level within the current term.
            Sign("+" | "-" | "*" | "." | "!" | "<" | ">" | "==" | "!=" | "<=" | ">=")
            | Word("in" | "is" | "has" | "like") => current.operators += 1,
            Sign(_) | Word(_) | Text(_) => {}
        }

        // Each bracket that is still open adds one level.
        deepest = deepest.max(enclosing.len() + current.depth());
        if deepest > DEPTH_MAX {
            return Err(DepthExceeded(offset));
        }
    }

    Ok(deepest)
}
