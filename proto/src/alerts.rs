//! The filter of alerts that the command line and the console share.

use crate::v1;

impl v1::Alert {
    /// Returns true if the alert has this severity and rule, and contains `search` in any case. An empty filter matches all.
    #[must_use]
    pub fn matches(&self, severity: &str, rule: &str, search: &str) -> bool {
        let search = search.trim().to_lowercase();
        let texts = [&self.title, &self.summary, &self.subject, &self.environment, &self.database];

        (severity.is_empty() || severity == self.severity)
            && (rule.is_empty() || rule == self.rule)
            && texts.iter().any(|text| text.to_lowercase().contains(&search))
    }
}
