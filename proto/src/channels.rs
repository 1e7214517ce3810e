//! Describes notification channels for people.

use crate::v1;

impl v1::ChannelFilter {
    /// Returns a phrase such as "approvals for dba in prod".
    #[must_use]
    pub fn describe(&self) -> String {
        let Self { environments, groups, events } = self;
        let events = match (events.is_empty(), groups.is_empty()) {
            (false, _) => events.join(", "),
            (true, false) => "approvals".to_owned(),
            (true, true) => "all events".to_owned(),
        };
        let clause = |word, names: &[String]| match names {
            [] => String::new(),
            names => format!(" {word} {}", names.join(" or ")),
        };
        format!("{events}{}{}", clause("for", groups), clause("in", environments))
    }
}
