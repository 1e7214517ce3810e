//! Counts the allocations of a statement whose decision is cached, so that any new allocation fails
//! the test.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use writ_edge_testkit::workload::{Hot, MODES, Mode};

/// An allocator that counts allocations per thread.
struct Counting;

thread_local! {
    static COUNT: Cell<u64> = const { Cell::new(0) };
}

fn count_allocation() {
    // A thread that ends allocates behind its own storage.
    let _ended = COUNT.try_with(|count| count.set(count.get() + 1));
}

#[allow(unsafe_code)]
// SAFETY: everything is left to the system's allocator, with the arguments as they came.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_allocation();
        // SAFETY: the caller upholds what `GlobalAlloc` asks.
        unsafe { System.alloc(layout) }
    }
    unsafe fn realloc(&self, at: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        count_allocation();
        // SAFETY: as above.
        unsafe { System.realloc(at, layout, bytes) }
    }
    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { System.dealloc(at, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// The number of warm-up transactions, which fill the caches and grow the buffers.
const WARM: usize = 200;
/// The number of measured transactions.
const COUNTED: usize = 1_000;

fn allocations(mode: Mode, pooled: bool) -> f64 {
    let mut hot = Hot::new(mode, pooled);
    for _ in 0..WARM {
        hot.run_transaction();
    }
    let before = COUNT.get();
    for _ in 0..COUNTED {
        hot.run_transaction();
    }
    (COUNT.get() - before) as f64 / COUNTED as f64
}

/// Returns the allocations allowed per transaction. They cover the server's command tag, a portal
/// and its bind values, and new SQL text. A pooled session is allowed one more.
fn allocation_budget(mode: Mode) -> f64 {
    match mode {
        Mode::Simple => 1.0,
        Mode::Prepared => 2.0,
        Mode::Extended => 4.0,
        Mode::Varied => 5.0,
    }
}

#[test]
fn cached_statement_stays_within_its_allocation_budget() {
    for mode in MODES {
        for pooled in [false, true] {
            let found = allocations(mode, pooled);
            println!("{mode:?}, pooled {pooled}: {found} allocations a transaction");
            let limit = allocation_budget(mode) + if pooled { 1.0 } else { 0.0 };
            // A cache or a buffer may grow once.
            assert!(found < limit + 0.1, "{mode:?}, pooled {pooled}: {found}, stated {limit}");
        }
    }
}

#[test]
fn allocation_counter_counts_one_allocation() {
    let before = COUNT.get();
    drop(std::hint::black_box(vec![1_u8; 100]));
    assert_eq!(COUNT.get() - before, 1);
}
