//! Finds suspicious sequences of records.

use std::collections::{BTreeMap, HashMap};

use super::collect_findings;
use crate::checks::{TestFindings, is_unmasked_read};
use crate::moment::{HOUR_US, Moment};
use crate::tables::PopulationTables;
use crate::text::SharedStr;

pub(super) fn find_rule_change_then_read(tables: &PopulationTables) -> TestFindings {
    // Only each user's last unmasked access matters.
    let mut last: HashMap<&SharedStr, Moment> = HashMap::new();
    for read in tables.access.iter().filter(|row| is_unmasked_read(row)) {
        let known = last.entry(&read.actor_user).or_insert(read.time);
        *known = read.time.max(*known);
    }
    collect_findings(
        &tables.rule_changes,
        |_| true,
        |change| {
            let read = last.get(&change.actor).is_some_and(|last| *last > change.time);
            read.then(|| change.event_seq.to_string())
        },
    )
}

pub(super) fn find_failed_login_bursts(tables: &PopulationTables) -> TestFindings {
    let mut bursts: BTreeMap<(&str, i64), i64> = BTreeMap::new();
    for refused in &tables.connections_refused {
        let hour = refused.time.micros() / HOUR_US;
        *bursts.entry((&*refused.claimed_user, hour)).or_default() += 1;
    }
    let many = bursts.iter().filter(|(_, count)| **count >= tables.settings.refused_burst);
    TestFindings {
        cases: tables.connections_refused.len() as u64,
        items: many.map(|((user, _), _)| (*user).to_owned()).collect(),
    }
}
