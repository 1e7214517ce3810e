//! Puts a database before each table that the analysis finds, for `tests/mysql/test_table_finder.py`.
//!
//! Usage: `qualify_tables VERSION DATABASE`. Statements in the input and the output end with a NUL byte. The output for a
//! statement that Writ cannot read is empty.

use std::io::{self, BufRead, Write};

use writ_mysql::{ServerVersion, qualify_tables};

fn main() -> io::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let version = arguments.next().and_then(|it| ServerVersion::parse(&it));
    let (version, database) = version.zip(arguments.next()).ok_or(io::ErrorKind::InvalidInput)?;
    let mut output = io::stdout().lock();
    for statement in io::stdin().lock().split(0) {
        output.write_all(&qualify_tables(&statement?, version, &database).unwrap_or_default())?;
        output.write_all(&[0])?;
    }
    output.flush()
}
