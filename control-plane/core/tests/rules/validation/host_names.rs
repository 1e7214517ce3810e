//! Tests of the host names of nodes.

use writ_control_core::Refusal;
use writ_control_core::host_names::{
    HOST_NAMES_MAX, canonicalize, is_loopback, validate_and_canonicalize,
};

#[test]
fn equivalent_host_names_have_one_canonical_form() {
    for name in ["cp.example", "CP.example", "cp.example.", "Cp.ExAmPlE."] {
        assert_eq!(canonicalize(name), "cp.example", "{name}");
    }
    assert_eq!(canonicalize("2001:DB8:0::1"), "2001:db8::1");
    assert_eq!(canonicalize("::ffff:10.0.0.1"), "10.0.0.1");
    for name in ["localhost", "LOCALHOST.", "127.0.0.1", "::1"] {
        assert!(is_loopback(&canonicalize(name)), "{name}");
    }
    assert!(!is_loopback("localhost.example"));
}

#[test]
fn host_names_are_deduplicated_and_invalid_ones_refused() {
    let names = |names: &[&str]| names.iter().map(|n| (*n).to_owned()).collect::<Vec<_>>();
    let good = names(&[
        "DB-1.example.",
        "db-1.example",
        "db_2",
        "10.0.0.1",
        "::1",
        "xn--bcher-kva.example",
    ]);
    let kept = validate_and_canonicalize(&good).expect("ordinary names");
    assert_eq!(kept, ["db-1.example", "db_2", "10.0.0.1", "::1", "xn--bcher-kva.example"]);
    for bad in ["", ".", "*.example", "a b", "b\u{fc}cher.example", "a/b", &"x".repeat(254)] {
        assert!(
            matches!(validate_and_canonicalize(&names(&[bad])), Err(Refusal::Invalid(_))),
            "{bad}"
        );
    }
    assert!(validate_and_canonicalize(&vec!["a".to_owned(); HOST_NAMES_MAX + 1]).is_err());
    assert!(validate_and_canonicalize(&[]).is_err());
}
