//! Maps tests to the controls of each compliance framework. Findings apply to an objective, never to a whole control.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

/// A compliance framework, serialized by its command-line name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Framework {
    /// The SOC 2 Trust Services Criteria.
    #[serde(rename = "soc2")]
    Soc2,
    /// NIST SP 800-53, revision 5.
    #[serde(rename = "nist-800-53")]
    Nist80053,
    /// The FedRAMP 20x key security indicators.
    #[serde(rename = "fedramp")]
    Fedramp,
}

/// The controls of one framework.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ControlCatalog {
    /// The framework's name.
    pub title: String,
    /// Controls for which the audit log provides evidence.
    pub covered: Vec<Control>,
    /// Controls that are out of scope.
    pub not_shown: Vec<OutOfScopeControl>,
}

/// A control, criterion or indicator.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Control {
    /// The control's identifier.
    pub id: String,
    /// The official title, if it may be reproduced.
    #[serde(default)]
    pub title: String,
    /// Writ's interpretation of the control for database access.
    pub question: String,
    /// The tests that provide evidence.
    pub tests: Vec<String>,
    /// The limitation of that evidence.
    #[serde(default)]
    pub limit: String,
    /// The SP 800-53A objectives that the tests address.
    #[serde(default)]
    pub objectives: Vec<String>,
    /// The number of objectives that they do not address.
    #[serde(default)]
    pub unaddressed: u32,
}

/// A control whose evidence is in another system.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OutOfScopeControl {
    /// The control's identifier.
    pub id: String,
    /// The reason that the pack has no evidence.
    #[serde(default)]
    pub reason: String,
    /// The system that holds the evidence.
    #[serde(default)]
    pub other_system: String,
}

static CONTROLS: LazyLock<BTreeMap<Framework, ControlCatalog>> = LazyLock::new(|| {
    // A unit test checks that this file parses.
    serde_json::from_str(include_str!("../data/documents/controls.json")).unwrap_or_default()
});
static EMPTY_CATALOG: ControlCatalog =
    ControlCatalog { title: String::new(), covered: Vec::new(), not_shown: Vec::new() };

impl Framework {
    /// Returns the framework's controls.
    #[must_use]
    pub fn controls(self) -> &'static ControlCatalog {
        CONTROLS.get(&self).unwrap_or(&EMPTY_CATALOG)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::CHECKS;

    #[test]
    fn framework_controls_reference_only_existing_tests() {
        for (framework, count) in
            [(Framework::Soc2, 10), (Framework::Nist80053, 33), (Framework::Fedramp, 12)]
        {
            let controls = framework.controls();
            assert_eq!(controls.covered.len(), count, "{framework:?}");
            for test in controls.covered.iter().flat_map(|control| &control.tests) {
                assert!(CHECKS.iter().any(|check| check.id == test), "{test}");
            }
        }
    }
}
