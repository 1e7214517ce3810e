//! Tests of SQL analysis and rewriting: table-driven tests on a sample shop catalog, and tests on a
//! real server.

mod charsets;
mod checks;
mod decision;
mod existing;
mod extent;
mod facts;
mod generate;
mod guard;
mod hints;
mod kept;
mod kinds;
mod leaks;
mod lineage;
mod live;
mod opaque;
mod operands;
mod qualified;
mod reach;
mod redacted;
mod rewrite;
mod shop;
mod syntax;
mod total;
mod variants;
mod work;
