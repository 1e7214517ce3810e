//! The compaction policy: chooses which small files to merge.
//!
//! Files are appended, and adjacent files of the same level are merged once there are enough of
//! them. Each record is therefore rewritten only a few times, and the file count stays low however
//! small commits are.

use std::ops::AddAssign;

use crate::delta::table::DataFile;

/// The number of adjacent files of one level that are merged into a file of the next level.
pub(crate) const FILES_PER_MERGE: usize = 16;
/// The maximum size of a merged file on disk, in bytes.
pub(crate) const MERGED_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The maximum total size of the records in a merged file, in bytes. A reader may hold all of them
/// in memory.
pub(crate) const MERGED_RECORD_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// The fill percentage at which a file is no longer merged.
const FULL_PERCENT: u64 = 60;
/// The combined fill percentage at which files are merged. It exceeds `FULL_PERCENT` because the
/// result loses their footers and must still count as full.
const MERGE_THRESHOLD_PERCENT: u64 = 75;

/// The combined size of one or more files.
#[derive(Debug, Clone, Copy, Default)]
struct FileSizes {
    bytes: u64,
    record_bytes: u64,
}

impl FileSizes {
    fn from_file(file: &DataFile) -> Self {
        Self { bytes: file.size_bytes, record_bytes: file.record_bytes }
    }

    /// Returns how full a file of this size is, in percent.
    fn percent_full(self) -> u64 {
        let of = |size: u64, max: u64| size.saturating_mul(100) / max;
        of(self.bytes, MERGED_BYTES_MAX).max(of(self.record_bytes, MERGED_RECORD_BYTES_MAX))
    }
}

impl AddAssign for FileSizes {
    fn add_assign(&mut self, other: Self) {
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.record_bytes = self.record_bytes.saturating_add(other.record_bytes);
    }
}

/// Returns the trailing `files` to merge next, or `None` if no merge is worthwhile yet.
pub(crate) fn next_files_to_merge(files: &[DataFile]) -> Option<&[DataFile]> {
    let open = files
        .iter()
        .rev()
        .take_while(|file| FileSizes::from_file(file).percent_full() < FULL_PERCENT);
    let levels = open.map(DataFile::compaction_level).max()?;
    (0..=levels).find_map(|level| mergeable_tail(files, level))
}

/// Returns the trailing files up to `level`, if enough of them are of exactly that level or
/// together they fill a file.
fn mergeable_tail(files: &[DataFile], level: u32) -> Option<&[DataFile]> {
    let mut size = FileSizes::default();
    let mut same = 0;
    let mut is_due = false;
    let mut from = files.len();
    for file in files.iter().rev() {
        let this = FileSizes::from_file(file);
        size += this;
        if file.compaction_level() > level
            || this.percent_full() >= FULL_PERCENT
            || size.percent_full() > 100
        {
            break;
        }
        from -= 1;
        same += usize::from(file.compaction_level() == level);
        // Include smaller files before them, which would otherwise never be merged.
        is_due |= same >= FILES_PER_MERGE || size.percent_full() >= MERGE_THRESHOLD_PERCENT;
    }
    if is_due { files.get(from..) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a file takes without any record.
    const FOOTER_BYTES: u64 = 16 * 1024;

    /// Simulates commits, each a record count and a record size, at a compression ratio of
    /// `packed_times`. Returns the files and the write amplification.
    fn simulate_commits(
        commits: impl Iterator<Item = (u64, u64)>,
        packed_times: u64,
    ) -> (Vec<DataFile>, f64) {
        let mut files: Vec<DataFile> = Vec::new();
        let mut next: u64 = 0;
        let mut taken: u64 = 0;
        let mut written: u64 = 0;

        for (count, each) in commits {
            let file = |first: u64, count: u64, bytes: u64| DataFile {
                first,
                count,
                path: String::new(),
                size_bytes: FOOTER_BYTES + bytes / packed_times,
                record_bytes: bytes,
                long_values: crate::records::value_sizes::LongValueSizes::default(),
            };
            let bytes = |file: &DataFile| file.record_bytes;
            files.push(file(next, count, count * each));
            next += count;
            taken += count * each;
            written += count * each;
            while let Some(run) = next_files_to_merge(&files) {
                assert!(run.len() > 1, "{run:?}");
                let all = run.iter().map(bytes).sum();
                let merged = file(run[0].first, run.iter().map(|file| file.count).sum(), all);
                assert!(FileSizes::from_file(&merged).percent_full() <= 100, "{merged:?}");
                written += all;
                files.truncate(files.len() - run.len());
                files.push(merged);
            }
        }
        assert_eq!(files.iter().map(|file| file.count).sum::<u64>(), next);
        (files, written as f64 / taken as f64)
    }

    /// Numbers that look random and are the same each time.
    fn pseudo_random(seed: u64) -> impl Iterator<Item = u64> {
        std::iter::successors(Some(seed), |n| {
            Some(n.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407))
        })
        .skip(1)
        .map(|n| n >> 33)
    }

    #[test]
    fn slow_day_of_commits_has_low_write_amplification_and_few_files() {
        // Five statements a second, three commits a second.
        let day = pseudo_random(1).take(260_000).map(|n| (1 + n % 6, 300 + n % 500));
        let (files, times) = simulate_commits(day, 5);
        assert!(times <= 6.0, "each byte was written {times} times");
        assert!(files.len() <= 60, "{} files", files.len());
    }

    #[test]
    fn slow_tiny_commits_do_not_keep_rewriting_a_nearly_full_file() {
        let (files, times) = simulate_commits(std::iter::repeat_n((2, 250), 1_000_000), 3);
        assert!(times <= 6.0, "each byte was written {times} times");
        assert!(files.len() <= 80, "{} files", files.len());
    }

    #[test]
    fn huge_statements_keep_file_count_and_write_amplification_bounded() {
        // A program writes a megabyte into each of its statements while others go on as usual.
        let mixed = pseudo_random(2)
            .take(30_000)
            .map(|n| if n % 7 == 0 { (16, 1_000_000) } else { (2, 400) });
        let (files, times) = simulate_commits(mixed, 5);
        assert!(times <= 6.0, "each byte was written {times} times");
        let records: u64 = files.iter().map(|file| file.record_bytes).sum();
        let least = usize::try_from(records / MERGED_RECORD_BYTES_MAX).expect("small");
        assert!(files.len() <= 3 * least, "{} files, {least} would do", files.len());
    }
}
