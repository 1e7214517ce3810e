//! Tests of packs from lakes whose oldest records were deleted by retention.

use writ_audit::MerkleFrontier;

use crate::attacks::script;
use crate::lake::Lake;
use crate::pack::{Pack, setup};

#[test]
fn records_that_went_by_rule_leave_a_pack_that_can_be_checked() {
    let (mut lake, first, last) = Lake::quarter();
    let mut frontier = MerkleFrontier::default();
    lake.records.drain(..37).for_each(|record| frontier.push(record.leaf));
    lake.gone = Some(frontier);
    let (pack, evidence) = Pack::export(&lake, (&first, &last), &setup(false), [].into());
    assert_eq!(pack.verify().findings, []);
    // Who there was is known by events, and the first of them went too.
    assert!(evidence.incomplete()[0].contains("events 1 to 5 are missing"));
    assert_eq!(script(&pack, &[]).0, 0);
    assert!(pack.text("report.html").contains("events 1 to 5 are missing"));
}

#[test]
fn events_that_were_left_out_are_missed() {
    let (mut lake, first, last) = Lake::quarter();
    // Whoever exports may hide records from before the period, and not that there are any.
    let hidden = lake.records.iter_mut().find(|record| record.index == 2).expect("an event");
    hidden.bytes = None;
    let (pack, evidence) = Pack::export(&lake, (&first, &last), &setup(false), [].into());
    assert_eq!(pack.verify().findings, []);
    assert!(evidence.incomplete()[0].contains("events 3 to 3"), "{:?}", evidence.incomplete());
}
