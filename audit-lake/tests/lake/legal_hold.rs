//! Tests of adding and lifting legal holds.

use writ_audit_lake::add_and_lift_holds;
use writ_lake_store::retention::RetentionConfig;

#[test]
fn legal_hold_is_lifted_only_by_its_exact_text() {
    for (before, set, lifted, left) in [
        ("a", "", "", Some("a")),
        ("a", "b", "", Some("a; b")),
        ("a; b", "", "b", Some("a")),
        ("ab", "", "a", Some("ab")),
        ("a; b", "", "b;a", Some("")),
        ("", "a", "a", None),
    ] {
        let options = RetentionConfig {
            days: None,
            legal_hold: Some(set.into()),
            legal_hold_lifted: Some(lifted.into()),
        };
        assert_eq!(add_and_lift_holds(Some(before), &options).ok().as_deref(), left, "{options:?}");
    }
}
