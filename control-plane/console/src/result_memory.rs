//! The memory for the results of the query page, with a share for each user.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The memory for the results of all users, in bytes.
const ALL_BYTES_MAX: usize = 512 << 20;
/// The memory for the results of one user in all sessions, in bytes.
const USER_BYTES_MAX: usize = 80 << 20;
/// The largest result, in bytes. Quoting can make a CSV file twice as large as its values.
pub(crate) const RESULT_BYTES_MAX: usize = 48 << 20;

/// Memory that stays reserved until this is dropped.
pub(crate) type Reservation = [OwnedSemaphorePermit; 2];

/// Counts the memory that kept results use.
pub(crate) struct ResultMemory {
    all: Arc<Semaphore>,
    by_user: Mutex<HashMap<String, Weak<Semaphore>>>,
}

impl Default for ResultMemory {
    fn default() -> Self {
        Self { all: Arc::new(Semaphore::new(ALL_BYTES_MAX)), by_user: Mutex::default() }
    }
}

impl ResultMemory {
    /// Reserves memory for a result of `user`. An error tells the user why the result is not kept.
    pub(crate) fn reserve(&self, user: &str, bytes: usize) -> Result<Reservation, &'static str> {
        let bytes = match u32::try_from(bytes) {
            Ok(permits) if bytes <= RESULT_BYTES_MAX => permits,
            _ => {
                return Err(
                    "The result is larger than 48 MB. Select fewer rows or columns, or use a database client.",
                );
            }
        };
        let mut by_user = self.by_user.lock();
        by_user.retain(|_, it| it.strong_count() > 0);
        let share = by_user
            .get(user)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| Arc::new(Semaphore::new(USER_BYTES_MAX)));
        by_user.insert(user.to_owned(), Arc::downgrade(&share));
        let own = share.try_acquire_many_owned(bytes);
        let own = own.map_err(|_| "The result was not kept, because your other results use 80 MB. They are discarded after 10 minutes, or when you sign out.")?;
        let all = Arc::clone(&self.all).try_acquire_many_owned(bytes);
        Ok([own, all.map_err(|_| "The result was not kept, because the console's memory for results is full. Try again in a few minutes.")?])
    }
}
