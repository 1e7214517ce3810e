//! Verifies the signed heads of the control plane's logs. A restored control plane accepts only the
//! events that a head proves, so the heads must match the stored events.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use prost::Message;
use writ_audit::record::ControlEvent;
use writ_node::atomic_file;
use writ_proto::v1;

use super::{Finding, VerifyError, list_file_names};
use crate::layout;

/// The log heads whose events have not been reached yet.
#[derive(Default)]
pub(super) struct LogHeadVerifier {
    by_source: BTreeMap<String, PendingLogHead>,
    pub(super) findings: Vec<Finding>,
}

struct PendingLogHead {
    event: u64,
    hash: Vec<u8>,
    /// The last event of its log that was read so far.
    last_read: Option<u64>,
}

/// Reads the heads that the lake in `lake` keeps.
pub(super) fn read(lake: &Path) -> Result<LogHeadVerifier, VerifyError> {
    let directory = lake.join(layout::LOG_HEADS_DIRECTORY);
    let names = match list_file_names(&directory) {
        Ok(names) => names,
        // No control plane has shipped to it yet.
        Err(VerifyError::File { source, .. }) if source.kind() == ErrorKind::NotFound => {
            return Ok(LogHeadVerifier::default());
        }
        Err(error) => return Err(error),
    };

    let mut heads = LogHeadVerifier::default();
    for name in names {
        if atomic_file::is_temporary(&name) {
            continue;
        }
        let path = directory.join(&name);
        let bytes = std::fs::read(&path).map_err(|source| VerifyError::File { path, source })?;

        // Each file holds the head of one source, and must be named after that source.
        match v1::LogHead::decode(bytes.as_slice()) {
            Ok(v1::LogHead { source, event, hash, .. }) if source == name => {
                heads.by_source.insert(name, PendingLogHead { event, hash, last_read: None });
            }
            _ => heads.report_bad_head(name, "it is not what the control plane sent".to_owned()),
        }
    }

    Ok(heads)
}

impl LogHeadVerifier {
    fn report_bad_head(&mut self, source_name: String, reason: String) {
        self.findings.push(Finding::LogHead { source_name, reason });
    }

    /// Checks the next event of a log against its head.
    pub(super) fn check_event_against_head(&mut self, source: &str, event: &ControlEvent) {
        let Some(head) = self.by_source.get_mut(source) else { return };
        head.last_read = Some(event.event_seq);
        if event.event_seq != head.event {
            return;
        }
        let is_same = head.hash == event.hash;
        self.by_source.remove(source);
        if !is_same {
            let reason = format!("event {} has a different hash in it", event.event_seq);
            self.report_bad_head(source.to_owned(), reason);
        }
    }

    /// Reports the remaining heads, whose events are missing. Unless `all` records were read, a
    /// head with no events read may just be older.
    pub(super) fn finish(mut self, all: bool) -> Vec<Finding> {
        for (source, PendingLogHead { event, last_read, .. }) in std::mem::take(&mut self.by_source)
        {
            match last_read {
                Some(last_read) if last_read < event => {
                    self.report_bad_head(
                        source,
                        format!(
                            "it proves event {event}, but the last event in the lake is {last_read}"
                        ),
                    );
                }
                None if all => {
                    self.report_bad_head(
                        source,
                        format!("it proves event {event}, but the lake has no event of that log"),
                    );
                }
                _ => {}
            }
        }

        self.findings
    }
}
