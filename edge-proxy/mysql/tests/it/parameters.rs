//! Tests of the parameters of prepared statements.

use writ_edge_mysql::wire::parameters::ParameterState;

const HEAD: [u8; 5] = [1, 1, 0, 0, 0];

#[test]
fn an_execution_is_forwarded_with_its_types_and_its_long_data() {
    let mut state = ParameterState::new(3);
    let first = state
        .read_values(
            &[&HEAD[..], &[0b100, 1, 1, 0, 253, 0, 8, 0], &[0xff, 2, b'a', b'\'']].concat(),
        )
        .expect("valid");
    assert_eq!(first.describe(), "?1 = -1, ?2 = 'a''', ?3 = NULL");
    state.long_data.insert(1, b"a'".to_vec());
    let second = state.read_values(&[&HEAD[..], &[0b100, 0, 0xff]].concat()).expect("valid");
    assert_eq!(first, second);
    assert_eq!(second.execute_packet(7)[..10], [0x17, 7, 0, 0, 0, 0, 1, 0, 0, 0]);
}

#[test]
fn missing_types_unknown_types_and_truncated_values_are_malformed() {
    for tail in [&[0, 0, 1][..], &[0, 1, 99, 0, 1], &[0, 1, 8, 0, 1], &[0, 1, 253, 0, 5, b'a']] {
        assert_eq!(
            ParameterState::new(1).read_values(&[&HEAD[..], tail].concat()),
            None,
            "{tail:?}"
        );
    }
}
