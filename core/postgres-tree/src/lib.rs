//! Parses SQL with PostgreSQL's own grammar, and prints parse trees as SQL.
//!
//! The `pg_query` crate returns its tree through protobuf, which costs several times as much as
//! parsing. This crate reads the parser's C structs directly and builds the same values.
//!
//! All unsafe code of the SQL analysis is here. Its soundness rests on two assumptions: the
//! bindings are generated from the headers that the library is compiled from, and a node's tag
//! identifies its type.

#[allow(
    non_camel_case_types,
    non_snake_case,
    non_upper_case_globals,
    unused,
    missing_docs,
    unreachable_pub,
    unsafe_op_in_unsafe_fn,
    clippy::all,
    clippy::undocumented_unsafe_blocks
)]
mod c {
    include!(concat!(env!("OUT_DIR"), "/bindings.rs"));
}
mod convert;
mod encode;

use std::ffi::{CStr, CString, c_char, c_int, c_void};

pub use pg_query::protobuf;
use pg_query::protobuf as pb;

// As `pg_query_internal.h` declares them; the parser crate links them.
unsafe extern "C" {
    fn pg_query_enter_memory_context() -> c::MemoryContext;
    fn pg_query_exit_memory_context(context: c::MemoryContext);
    fn pg_query_raw_parse(
        input: *const c_char,
        options: c_int,
    ) -> c::PgQueryInternalParsetreeAndError;
    fn pg_query_free_error(error: *mut c::PgQueryError);
    fn pg_query_deparse_protobuf(tree: c::PgQueryProtobuf) -> c::PgQueryDeparseResult;
    fn free(memory: *mut c_void);
}

/// The reason why SQL could not be parsed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ParseError {
    /// The input contains a zero byte, which is not valid in SQL.
    ZeroByte,
    /// The input has a syntax error.
    Syntax {
        /// The parser's error message.
        message: String,
        /// The 1-based character position of the error, or 0 if it is unknown.
        position: u32,
    },
    /// The tree is deeper than was allowed.
    TooDeep,
    /// The tree contains something that a raw parse tree should not. The field names it.
    Odd(&'static str),
}

impl std::fmt::Display for ParseError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::ZeroByte => f.write_str("the query string contains a zero byte"),
            Self::Syntax { message, .. } => f.write_str(message),
            Self::TooDeep => f.write_str("the statement is nested too deeply"),
            Self::Odd(what) => write!(f, "the parse tree has an unexpected {what}"),
        }
    }
}

impl std::error::Error for ParseError {}

/// The reason why a tree could not be printed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PrintError {
    /// The deparser failed with this message.
    Deparser(String),
    /// The deparser could not allocate its result.
    OutOfMemory,
}

impl std::fmt::Display for PrintError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Deparser(message) => f.write_str(message),
            Self::OutOfMemory => f.write_str("out of memory while printing the statement"),
        }
    }
}

impl std::error::Error for PrintError {}

/// The parser's memory context for one input. The thread must not parse anything else while it
/// exists.
struct ParserMemory(c::MemoryContext);

impl ParserMemory {
    fn enter() -> Self {
        // SAFETY: the library sets up this thread's memory on its first call; `Drop` leaves it again.
        Self(unsafe { pg_query_enter_memory_context() })
    }
}

impl Drop for ParserMemory {
    fn drop(&mut self) {
        // SAFETY: this is the context that `enter` made, and it is left once.
        unsafe { pg_query_exit_memory_context(self.0) }
    }
}

/// Parses `text` by the grammar of PostgreSQL 18, with `standard_conforming_strings` on.
///
/// The caller bounds the text's size and nesting: the parser is quadratic in some things, and the
/// conversion recurses as deep as the tree.
pub fn parse(text: &str) -> Result<pb::ParseResult, ParseError> {
    parse_with_depth_limit(text, usize::MAX)
}

/// Like [`parse`], but fails if a path from the root to a leaf has more than `depth_max` nodes.
pub fn parse_with_depth_limit(text: &str, depth_max: usize) -> Result<pb::ParseResult, ParseError> {
    let text = CString::new(text).map_err(|_| ParseError::ZeroByte)?;
    let memory = ParserMemory::enter();
    // SAFETY: `text` ends with a zero byte and outlives the call; the library turns its own long jumps
    // into an error in the result.
    let parsed = unsafe { pg_query_raw_parse(text.as_ptr(), 0) };
    // SAFETY: the library allocates it for the caller, or leaves it null; `free` takes both.
    unsafe { free(parsed.stderr_buffer.cast()) };
    if let Some(error) = ParserFailure::take(parsed.error) {
        return Err(error);
    }
    // SAFETY: a result without an error holds a list of RawStmt in the memory of this context, or null
    // for a text without statements, and `memory` lives until the conversion is done.
    let tree = unsafe { convert::convert_statements(parsed.tree, depth_max) };
    drop(memory);
    tree.map_err(|odd| {
        if odd == convert::TOO_DEEP { ParseError::TooDeep } else { ParseError::Odd(odd.0) }
    })
}

/// Encodes a tree in libpg_query's protobuf format, in linear time.
#[must_use]
pub fn encode(tree: &pb::ParseResult) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(1024);
    encode::Message::write(tree, &mut bytes);
    bytes
}

/// Prints a tree as SQL, or returns the deparser's error message. The deparser uses at most 2 MiB
/// of stack, whatever the size of the thread's stack.
///
/// The deparser has bugs. A caller that relies on the result must parse it again and compare.
pub fn print(tree: &pb::ParseResult) -> Result<String, PrintError> {
    let mut bytes = encode(tree);
    let encoded = c::PgQueryProtobuf { len: bytes.len(), data: bytes.as_mut_ptr().cast() };
    // SAFETY: `bytes` outlives the call; the library turns its own long jumps into an error in the result.
    let printed = unsafe { pg_query_deparse_protobuf(encoded) };
    if let Some(error) = ParserFailure::take(printed.error) {
        return Err(PrintError::Deparser(error.to_string()));
    }
    if printed.query.is_null() {
        return Err(PrintError::OutOfMemory);
    }
    // SAFETY: a C string that the library allocated for the caller; it is read before it is freed, and freed once.
    unsafe {
        let text = CStr::from_ptr(printed.query).to_string_lossy().into_owned();
        free(printed.query.cast());
        Ok(text)
    }
}

struct ParserFailure;

impl ParserFailure {
    /// Converts the parser's error, if any, and frees the original.
    fn take(error: *mut c::PgQueryError) -> Option<ParseError> {
        if error.is_null() {
            return None;
        }
        // SAFETY: not null, so it is an error that the library allocated for the caller, its message a
        // C string; it is read before it is freed, and freed once.
        let (message, position) = unsafe {
            let message = CStr::from_ptr((*error).message).to_string_lossy().into_owned();
            let position = u32::try_from((*error).cursorpos).unwrap_or_default();
            pg_query_free_error(error);
            (message, position)
        };
        Some(ParseError::Syntax { message, position })
    }
}
