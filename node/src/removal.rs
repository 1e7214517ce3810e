//! Detects and persists a node's removal from the fleet.
//!
//! A refused connection does not prove removal: the certificate may have expired, a clock may be
//! wrong, or a control plane node may be lagging. Only the removal event counts, and only if it is
//! newer than the event that last admitted the node. A lagging or restored control plane must not
//! shut down the fleet.

use std::fmt;
use std::path::{Path, PathBuf};

use prost::Message;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};
use writ_proto::v1;

use super::{NodeConfig, NodeError, files};

/// The gRPC metadata key that carries a [`v1::NodeRemoved`].
const METADATA_KEY: &str = "writ-removed-bin";
/// The file in the data directory that stores the removal.
const REMOVAL_FILE: &str = "removed.pb";

/// A notice that a node was removed from the fleet, or that its name was given to another key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeRemoval {
    /// The event in the control plane's log.
    pub event: u64,
    /// True if another node now has the name.
    pub replaced: bool,
}

impl fmt::Display for NodeRemoval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.replaced {
            true => "its name was given to another machine",
            false => "it was removed from the fleet",
        })
    }
}

impl NodeRemoval {
    /// Returns the gRPC status that notifies the node.
    #[must_use]
    pub fn to_status(self, text: impl Into<String>) -> Status {
        let mut metadata = MetadataMap::new();
        let value = MetadataValue::from_bytes(&self.to_wire().encode_to_vec());
        metadata.insert_bin(METADATA_KEY, value);
        Status::with_metadata(Code::PermissionDenied, text, metadata)
    }

    /// Extracts the removal from a control plane's status, if it has one.
    #[must_use]
    pub fn from_status(status: &Status) -> Option<Self> {
        let bytes = status.metadata().get_bin(METADATA_KEY)?.to_bytes().ok()?;
        v1::NodeRemoved::decode(bytes).ok().map(Self::from_wire)
    }

    fn to_wire(self) -> v1::NodeRemoved {
        let Self { event, replaced } = self;
        v1::NodeRemoved { event, replaced }
    }

    fn from_wire(wire: v1::NodeRemoved) -> Self {
        let v1::NodeRemoved { event, replaced } = wire;
        Self { event, replaced }
    }

    /// Loads the removal stored in `data_dir`.
    ///
    /// An undecodable file is ignored. The last known good configuration was deleted at removal, so
    /// the node still serves no clients until the control plane responds.
    pub(super) fn load(data_dir: &Path) -> Result<Option<Self>, NodeError> {
        let bytes = files::read(&removal_file_path(data_dir))?;
        let read = |bytes: Vec<u8>| v1::NodeRemoved::decode(bytes.as_slice()).ok();
        Ok(bytes.and_then(read).map(Self::from_wire))
    }

    /// Saves the removal for the next start.
    pub(super) fn save(self, data_dir: &Path) -> Result<(), NodeError> {
        files::write(&removal_file_path(data_dir), &self.to_wire().encode_to_vec())
    }

    /// Deletes the stored removal, after the node was readmitted.
    pub(super) fn delete_saved(data_dir: &Path) -> Result<(), NodeError> {
        files::remove(&removal_file_path(data_dir))
    }

    /// Returns instructions for an operator to readmit the node.
    #[must_use]
    pub fn readmit_instructions(self, node: &NodeConfig) -> String {
        let kind = match &node.environment {
            Some(environment) => format!("edge --environment {environment}"),
            None => "lake".to_owned(),
        };
        let first = match self.replaced {
            true => "give it a `name` and a `data_dir` of its own, then",
            false => "to re-enroll it,",
        };
        format!(
            "{first} put a token from `writ join-token {kind}` into its configuration (join_token) and start it again"
        )
    }
}

fn removal_file_path(data_dir: &Path) -> PathBuf {
    data_dir.join(REMOVAL_FILE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_status_that_carries_a_removal_event_counts_as_removal() {
        let removal = NodeRemoval { event: 57, replaced: true };
        let status = removal.to_status("edge-1 is out");
        assert_eq!((status.code(), status.message()), (Code::PermissionDenied, "edge-1 is out"));
        assert_eq!(NodeRemoval::from_status(&status), Some(removal));
        for other in [
            Status::permission_denied("edge-1 was removed from the fleet"),
            Status::unauthenticated("the certificate has expired"),
            Status::unavailable("starting"),
        ] {
            assert_eq!(NodeRemoval::from_status(&other), None, "{other}");
        }
    }

    #[test]
    fn a_saved_removal_loads_until_it_is_deleted() {
        let dir = std::env::temp_dir().join(format!("writ-removal-{}", std::process::id()));
        assert_eq!(NodeRemoval::load(&dir).expect("read"), None);
        let removal = NodeRemoval { event: 3, replaced: false };
        removal.save(&dir).expect("kept");
        assert_eq!(NodeRemoval::load(&dir).expect("read"), Some(removal));
        NodeRemoval::delete_saved(&dir).expect("forgotten");
        NodeRemoval::delete_saved(&dir).expect("nothing is there any more");
        assert_eq!(NodeRemoval::load(&dir).expect("read"), None);
        std::fs::remove_dir_all(&dir).expect("gone");
    }
}
