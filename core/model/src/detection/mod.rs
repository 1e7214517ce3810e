//! Detection rules: SQL files over the lake whose rows become alerts.

mod finding;
mod remedy;
mod rule;

pub use finding::{FINDING_ROWS_MAX, Finding, FindingCollector, MissingColumnError};
pub use remedy::{RULE_FAILED_TITLE, Remedy};
pub use rule::{DetectionRule, RuleError, RuleFile, Severity};

/// The principal under which the control plane runs the rules. Only lakes know it, and nobody can add it.
pub const DETECTION_PRINCIPAL: &str = "service:writ-detections";
