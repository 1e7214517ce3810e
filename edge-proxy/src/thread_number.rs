//! Assigns each thread a small number. It selects the thread's own stripe of data that is written
//! for every statement, which avoids contention between cores.

use std::sync::atomic::{AtomicUsize, Ordering};

static NEXT_THREAD_NUMBER: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static NUMBER: usize = NEXT_THREAD_NUMBER.fetch_add(1, Ordering::Relaxed);
}

/// Returns the current thread's unique number.
pub(crate) fn current() -> usize {
    NUMBER.with(|number| *number)
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn each_thread_has_a_number_of_its_own_and_keeps_it() {
        let here = current();
        let other = thread::spawn(|| (current(), current())).join().expect("no panic");
        assert_eq!(current(), here);
        assert_eq!(other.0, other.1);
        assert_ne!(other.0, here);
    }
}
