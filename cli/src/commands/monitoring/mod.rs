//! The commands for alerts, detection rules and the disclosure index.

pub(crate) mod alerts;
pub(crate) mod detections;
pub(crate) mod disclosures;
