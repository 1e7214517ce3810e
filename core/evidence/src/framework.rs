//! What the records can say about the controls of each framework, and what they cannot. A claim is made for an objective, never for a control.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

/// A framework, by the name that the command line has for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Framework {
    /// SOC 2, by the numbers of its criteria.
    #[serde(rename = "soc2")]
    Soc2,
    /// NIST SP 800-53, revision 5.
    #[serde(rename = "nist-800-53")]
    Nist80053,
    /// FedRAMP 20x, by its key security indicators.
    #[serde(rename = "fedramp")]
    Fedramp,
}

/// What a framework asks.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Controls {
    /// Its name.
    pub title: String,
    /// Controls that records say something about.
    pub shown: Vec<Control>,
    /// Controls that they say nothing about.
    pub not_shown: Vec<Elsewhere>,
}

/// A control, criterion or indicator.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Control {
    /// Its number.
    pub id: String,
    /// Its title, where that is free to repeat.
    #[serde(default)]
    pub title: String,
    /// What it comes to for databases, in our words.
    pub question: String,
    /// The tests that say something about it.
    pub tests: Vec<String>,
    /// How far that goes.
    #[serde(default)]
    pub limit: String,
    /// The objectives of SP 800-53A that the tests are about.
    #[serde(default)]
    pub objectives: Vec<String>,
    /// How many other objectives it has.
    #[serde(default)]
    pub others: u32,
}

/// A control whose evidence is in another place.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Elsewhere {
    /// Its number.
    pub id: String,
    /// Why records do not show it.
    #[serde(default)]
    pub why: String,
    /// Where such evidence is.
    #[serde(default)]
    pub elsewhere: String,
}

static CONTROLS: LazyLock<BTreeMap<Framework, Controls>> = LazyLock::new(|| {
    // A test reads it, so it can be read.
    serde_json::from_str(include_str!("../data/documents/controls.json")).unwrap_or_default()
});
static NONE: Controls = Controls { title: String::new(), shown: Vec::new(), not_shown: Vec::new() };

impl Framework {
    /// What it asks.
    #[must_use]
    pub fn controls(self) -> &'static Controls {
        CONTROLS.get(&self).unwrap_or(&NONE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::CHECKS;

    #[test]
    fn each_control_names_tests_that_there_are() {
        for (framework, count) in
            [(Framework::Soc2, 9), (Framework::Nist80053, 28), (Framework::Fedramp, 12)]
        {
            let controls = framework.controls();
            assert_eq!(controls.shown.len(), count, "{framework:?}");
            for test in controls.shown.iter().flat_map(|control| &control.tests) {
                assert!(CHECKS.iter().any(|check| check.id == test), "{test}");
            }
        }
    }
}
