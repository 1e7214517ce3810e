//! Tests of packs from lakes whose oldest records were deleted by retention.

use writ_audit::MerkleFrontier;

use crate::attacks::run_script;
use crate::lake::Lake;
use crate::pack::{Pack, export_options};

#[test]
fn a_pack_verifies_after_retention_and_reports_the_missing_events() {
    let (mut lake, first, last) = Lake::sample_quarter();
    let mut frontier = MerkleFrontier::default();
    lake.records.drain(..37).for_each(|record| frontier.push(record.leaf));
    lake.deleted_frontier = Some(frontier);
    let (pack, evidence) = Pack::export(&lake, &first, &last, &export_options(false), [].into());
    assert_eq!(pack.verify().findings, []);
    // Who there was is known by events, and the first of them went too.
    assert!(evidence.completeness_gaps()[0].contains("events 1 to 5 are missing"));
    assert_eq!(run_script(&pack, &[]).0, 0);
    assert!(pack.read_text("report.html").contains("events 1 to 5 are missing"));
}

#[test]
fn omitted_events_are_reported_as_a_completeness_gap() {
    let (mut lake, first, last) = Lake::sample_quarter();
    // Whoever exports may hide records from before the period, and not that there are any.
    let hidden = lake.records.iter_mut().find(|record| record.index == 2).expect("an event");
    hidden.bytes = None;
    let (pack, evidence) = Pack::export(&lake, &first, &last, &export_options(false), [].into());
    assert_eq!(pack.verify().findings, []);
    assert!(
        evidence.completeness_gaps()[0].contains("events 3 to 3"),
        "{:?}",
        evidence.completeness_gaps()
    );
}
