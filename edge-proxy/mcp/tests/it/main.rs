//! Tests of the MCP server's results and changes.

mod change_states;
mod handles;
mod output;
