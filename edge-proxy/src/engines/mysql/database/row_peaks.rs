//! Keeps the highest recent row estimate of each table.
//!
//! InnoDB's estimate falls when rows are deleted, and often stays low after a rollback. The limits on changed rows
//! estimate cascades from it, so a refused DELETE would pass after a few attempts.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use writ_mysql::catalog::TextRow;

/// The time for which a table counts with its highest estimate.
const PEAK_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

/// The highest estimate and its time, by schema and table.
#[derive(Default)]
pub(super) struct RowPeaks(HashMap<(String, String), (u64, Instant)>);

impl RowPeaks {
    /// Raises the estimates in the rows of `ROW_ESTIMATES_QUERY`. A table that has no row is forgotten.
    pub(super) fn raise_estimates(&mut self, rows: &mut [TextRow], now: Instant) {
        let mut earlier = std::mem::take(&mut self.0);
        for row in rows {
            let [schema, table, estimate, ..] = row.as_mut_slice() else { continue };
            let (key, Ok(rows)) = ((schema.clone(), table.clone()), estimate.parse::<u64>()) else {
                continue;
            };
            let peak =
                earlier.remove(&key).filter(|(peak, at)| *peak > rows && now - *at < PEAK_LIFETIME);
            let peak = peak.unwrap_or((rows, now));
            *estimate = peak.0.to_string();
            self.0.insert(key, peak);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_falls_only_after_a_day() {
        let mut peaks = RowPeaks::default();
        let start = Instant::now();
        let mut raise = |rows: &str, elapsed| {
            let mut row = [["shop", "lines", rows].map(str::to_owned).to_vec()];
            peaks.raise_estimates(&mut row, start + elapsed);
            row[0][2].clone()
        };
        assert_eq!(raise("2500", Duration::ZERO), "2500");
        assert_eq!(raise("3", PEAK_LIFETIME / 2), "2500");
        assert_eq!(raise("3", PEAK_LIFETIME), "3");
    }
}
