//! Tests of the memory limits for query results.

#[path = "../../src/result_memory.rs"]
mod memory;

use self::memory::{RESULT_BYTES_MAX, ResultMemory};

#[test]
fn one_user_cannot_take_the_memory_of_others() {
    let memory = ResultMemory::default();
    assert!(memory.reserve("user:anna", RESULT_BYTES_MAX + 1).is_err());
    let first = memory.reserve("user:anna", RESULT_BYTES_MAX);
    assert!(first.is_ok() && memory.reserve("user:anna", RESULT_BYTES_MAX).is_err());
    assert!(memory.reserve("user:dana", RESULT_BYTES_MAX).is_ok());
    drop(first);
    assert!(memory.reserve("user:anna", RESULT_BYTES_MAX).is_ok());
}
