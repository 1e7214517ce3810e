//! The commands for alerts, detection rules, the disclosure index and access reviews.

mod account_reviews;
pub(crate) mod alerts;
pub(crate) mod detections;
pub(crate) mod disclosures;
pub(crate) mod reviews;
