//! The settings of the disclosure index, which records whose data a principal has received.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::ids::{PrincipalId, PrincipalKind, Tag};
use crate::password::KEY_BYTES;
use crate::secret::Secret;

/// The tags that are indexed until an administrator selects others.
const DEFAULT_TAGS: [&str; 3] = ["payment.card", "pii.email", "pii.national_id"];

/// The values and the principals that are indexed. This is part of the log format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DisclosureSettings {
    /// The indexed tags. `pii` also stands for `pii.email` and every other tag below it.
    pub tags: BTreeSet<Tag>,
    /// The services whose results are indexed. Users and agents always are.
    pub services: BTreeSet<PrincipalId>,
}

impl Default for DisclosureSettings {
    fn default() -> Self {
        let tags = DEFAULT_TAGS.into_iter().flat_map(str::parse).collect();
        Self { tags, services: BTreeSet::new() }
    }
}

impl DisclosureSettings {
    /// Returns true if the values of a column with this tag are indexed.
    #[must_use]
    pub fn covers_tag(&self, tag: &Tag) -> bool {
        self.tags.iter().any(|selected| {
            let rest = tag.as_str().strip_prefix(selected.as_str());
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        })
    }

    /// Returns true if this principal's results are indexed.
    #[must_use]
    pub fn covers_principal(&self, principal: &PrincipalId) -> bool {
        match principal.kind() {
            PrincipalKind::User | PrincipalKind::Agent => true,
            PrincipalKind::Service => self.services.contains(principal),
        }
    }

    /// Returns true if these settings index everything that `other` does.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let Self { tags, services } = other;
        tags.iter().all(|tag| self.covers_tag(tag)) && self.services.is_superset(services)
    }
}

/// The settings and the key, as the edges of one environment receive them. A lake receives neither.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DisclosureIndex {
    /// The settings.
    pub settings: DisclosureSettings,
    /// The environment's HMAC key.
    pub key: Secret<[u8; KEY_BYTES]>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selected_tag_covers_the_tags_below_it_only() {
        let tag = |name: &str| name.parse::<Tag>().expect("a tag");
        let defaults = DisclosureSettings::default();
        assert!(defaults.covers_tag(&tag("payment.card")));
        assert!(!defaults.covers_tag(&tag("payment.card_expiry")));
        let wider = DisclosureSettings { tags: [tag("pii"), tag("payment")].into(), ..defaults };
        assert!(wider.covers(&DisclosureSettings::default()));
        assert!(!DisclosureSettings::default().covers(&wider));
    }
}
