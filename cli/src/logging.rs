//! Logging setup. Each event is exactly one line, whatever untrusted input it contains.

use std::io::{self, IsTerminal, Write};

use crate::failure::{Failure, Result};

/// A writer that escapes control characters, so that input from peers and clients cannot forge a
/// log line.
struct SingleLineWriter<W> {
    inner: W,
    /// True if the subscriber emits ANSI colours, whose escape sequences are then kept.
    colours: bool,
}

impl<W: Write> Write for SingleLineWriter<W> {
    /// Writes one complete event. The subscriber formats each event before it writes it.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        // The final newline is the only one that is not escaped.
        let line = event.strip_suffix(b"\n").unwrap_or(event);

        // Escape control characters, so that untrusted input cannot forge a log line.
        let mut escaped_line = Vec::with_capacity(event.len());
        for (index, byte) in line.iter().enumerate() {
            let is_harmless = match byte {
                b'\t' => true,
                // The escape character is kept only where it starts a colour sequence.
                b'\x1b' => self.colours && is_colour_sequence(&line[index + 1..]),
                _ => !byte.is_ascii_control(),
            };
            if is_harmless {
                escaped_line.push(*byte);
            } else {
                escaped_line.extend(byte.escape_ascii());
            }
        }
        if event.ends_with(b"\n") {
            escaped_line.push(b'\n');
        }

        // Drop the line if the write fails. The subscriber would report the error to the same
        // stream, and panic in the task that logged.
        let _ = self.inner.write_all(&escaped_line);
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// Returns true if the bytes after an escape character form an SGR (colour or style) sequence.
fn is_colour_sequence(rest: &[u8]) -> bool {
    let digits = |rest: &[u8]| rest.iter().position(|b| !matches!(b, b'0'..=b'9' | b';'));
    rest.strip_prefix(b"[").is_some_and(|rest| digits(rest).is_some_and(|end| rest[end] == b'm'))
}

/// The default log filter of servers. `rmcp` logs an error whenever an MCP client disconnects.
pub(crate) const DEFAULT_SERVER_FILTER: &str = "warn,writ=info,rmcp=off";

/// Initializes logging. `WRIT_LOG` is a `tracing-subscriber` filter, and `WRIT_LOG_FORMAT` is
/// `text` or `json`.
pub(crate) fn start(is_server: bool) -> Result<()> {
    let default = if is_server { DEFAULT_SERVER_FILTER } else { "error,rmcp=off" };
    let filter = tracing_subscriber::EnvFilter::try_from_env("WRIT_LOG")
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new(default));
    let colours = io::stderr().is_terminal();
    let logging = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(move || SingleLineWriter { inner: io::stderr(), colours })
        .with_ansi(colours);
    match std::env::var("WRIT_LOG_FORMAT").as_deref() {
        Err(_) | Ok("" | "text") => logging.with_target(false).init(),
        Ok("json") => logging.json().flatten_event(true).init(),
        Ok(other) => {
            let text = format!("invalid WRIT_LOG_FORMAT `{other}`; use text or json");
            return Err(Failure::usage(text));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    #[derive(Clone, Default)]
    struct Written(Arc<Mutex<Vec<u8>>>);

    impl Write for Written {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn newlines_in_logged_values_cannot_forge_a_log_line() {
        let written = Written::default();
        let to = written.clone();
        let lines = move || SingleLineWriter { inner: to.clone(), colours: false };
        let subscriber = tracing_subscriber::fmt().with_writer(lines).with_ansi(false);
        tracing::subscriber::with_default(subscriber.finish(), || {
            let reason = "no\n2026-12-23T00:00:00Z \u{1b}[31mINFO the control plane answers\r";
            tracing::warn!(%reason, "configuration rejected");
            tracing::info!("the next one");
        });
        let written = String::from_utf8(written.0.lock().clone()).expect("text");
        assert_eq!(written.lines().count(), 2, "{written}");
        assert!(!written.contains(['\r', '\u{1b}']) && written.contains("no\\n2026"), "{written}");
    }

    #[test]
    fn log_write_errors_are_ignored() {
        let mut full: &mut [u8] = &mut [];
        assert!(full.write_all(b"stopping\n").is_err(), "control");
        SingleLineWriter { inner: full, colours: false }
            .write_all(b"stopping\n")
            .expect("passed over");
    }

    #[test]
    fn colour_codes_are_kept_and_other_control_sequences_are_escaped() {
        let mut written = Vec::new();
        let event = b"\x1b[2m12:00\x1b[0m said \x1b[1A\x1b[2K\x07\n";
        SingleLineWriter { inner: &mut written, colours: true }.write_all(event).expect("written");
        assert_eq!(written, b"\x1b[2m12:00\x1b[0m said \\x1b[1A\\x1b[2K\\x07\n");
    }
}
