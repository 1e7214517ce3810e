//! Tests of converting password verifiers.

use writ_model::password::{KEY_BYTES, PASSWORDS_MAX, SALT_BYTES};
use writ_proto::passwords::{from_wire, to_wire};
use writ_proto::v1;

fn wire_passwords(salt: usize, key: usize, count: usize) -> v1::Passwords {
    let keys = v1::PasswordKeys { stored_key: vec![1; key], server_key: vec![2; key] };
    let principal = "service:batch".to_owned();
    v1::Passwords { principal, salt: vec![3; salt], keys: vec![keys; count] }
}

#[test]
fn password_verifiers_round_trip_unless_malformed_or_too_many() {
    let good = wire_passwords(SALT_BYTES, KEY_BYTES, PASSWORDS_MAX);
    let (id, passwords) = from_wire(good.clone()).expect("converted");
    assert_eq!(to_wire(&id, &passwords), good);
    let printed = format!("{good:?} {passwords:?}");
    assert!(!printed.contains("1, 1") && !printed.contains("2, 2"), "{printed}");
    for bad in [
        wire_passwords(SALT_BYTES - 1, KEY_BYTES, 1),
        wire_passwords(SALT_BYTES, KEY_BYTES + 1, 1),
        wire_passwords(SALT_BYTES, KEY_BYTES, PASSWORDS_MAX + 1),
        v1::Passwords { principal: "batch".into(), ..good },
    ] {
        from_wire(bad.clone()).expect_err(&bad.principal);
    }
}
