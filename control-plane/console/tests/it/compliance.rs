//! Tests of the status of a compliance control.

use serde_json::json;
use writ_console::{TestOutcome, Tone, control_status_from_tests};
use writ_evidence::checks::TestKind;
use writ_evidence::evidence::TestStatus;

#[test]
fn a_control_without_data_is_never_green() {
    let test = |kind: TestKind, status: TestStatus| {
        let outcome = json!({
            "id": "", "kind": kind, "status": status, "cases": 0, "items": [], "details": [],
        });
        serde_json::from_value::<TestOutcome>(outcome).expect("an outcome")
    };
    let passed = test(TestKind::Exception, TestStatus::NoExceptions);
    let empty = test(TestKind::Exception, TestStatus::NotTested);
    let review = test(TestKind::Review, TestStatus::ManualReview);
    assert_eq!(control_status_from_tests(&[Some(&passed), Some(&review)]).0, Tone::Good, "control");
    let without_data = [
        &[][..],
        &[None],
        &[Some(&empty)],
        &[Some(&review)],
        &[Some(&passed), Some(&empty)],
        &[Some(&passed), None],
    ];
    for tests in without_data {
        assert_eq!(control_status_from_tests(tests).0, Tone::Neutral);
    }
}
