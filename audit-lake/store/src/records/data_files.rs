//! The table's Parquet files. They are written completely or not at all, and read in batches that
//! fit in memory however long the statements are.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use arrow::array::{Array, BinaryArray, RecordBatch};
use arrow::datatypes::SchemaRef;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReaderBuilder,
};
use parquet::basic::{Compression, Encoding, ZstdLevel};
use parquet::column::writer::ColumnCloseResult;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use writ_model::crypto::Sha256;

use crate::delta::log::CommittedFile;
use crate::delta::table::{DataFile, file_error, sync_to_disk};
use crate::error::StoreError;
use crate::records::columns;
use crate::records::empty_strings::pad_empty_buffers;
use crate::records::value_sizes::LongValueSizes;
use crate::records::write_throttle::ThrottledFile;

/// The target size of a read batch, in bytes of records.
const READ_BATCH_BYTES: u64 = 4 * 1024 * 1024;
/// The maximum number of records in a read batch.
const READ_BATCH_RECORDS_MAX: u64 = 8_192;

/// The maximum size of a row group that is buffered in memory, in bytes.
const ROW_GROUP_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The average size on disk above which row groups are copied unchanged in a merge.
const COPIED_ROW_GROUP_BYTES_MIN: u64 = 1024 * 1024;
/// Files with fewer short rows than this are not compressed, because setting up the compressor
/// would dominate.
const COMPRESSION_ROWS_MIN: u64 = 64;
/// Numeric columns whose consecutive values are close, and so are delta-encoded.
const DELTA_ENCODED_COLUMNS: [&str; 5] = ["lake_index", "seq", "at", "time", "ended_at"];
/// Columns whose min/max statistics help no query.
const COLUMNS_WITHOUT_STATISTICS: [&str; 5] =
    ["chain", columns::RECORD_COLUMN, "statement_text", "bind_values", "payload"];

/// A writer that counts and hashes the bytes of a file.
struct HashingWriter {
    file: ThrottledFile,
    sha256: Sha256,
    bytes: u64,
}

impl Write for HashingWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.sha256.update(&bytes[..written]);
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Writes the records `first` to `first + count - 1` to a new, uncommitted file in `directory`.
/// Removes the file on failure.
pub fn write(
    directory: &Path,
    first: u64,
    count: u64,
    parts: impl IntoIterator<Item = Result<RecordBatch, StoreError>>,
) -> Result<CommittedFile, StoreError> {
    create_data_file(directory, first, count, |path| {
        write_batches(path, columns::schema(), count, parts)
    })
}

/// Writes the records of the adjacent files `run` to a new, uncommitted file.
pub(crate) fn merge(directory: &Path, run: &[DataFile]) -> Result<CommittedFile, StoreError> {
    let first = run.first().map_or(0, |file| file.first);
    let count = run.iter().map(|file| file.count).sum();
    let paths: Vec<PathBuf> = run.iter().map(|file| directory.join(&file.path)).collect();
    let Some(groups) = CopyableRowGroups::open_if_worth_copying(&paths)? else {
        return write(directory, first, count, read_batches(directory, run));
    };
    let long_values = run
        .iter()
        .map(|file| file.long_values)
        .fold(LongValueSizes::default(), LongValueSizes::combine);
    let record_bytes = run.iter().map(|file| file.record_bytes).sum();
    create_data_file(directory, first, count, |path| {
        Ok(WrittenFile { long_values, record_bytes, ..groups.copy_to_file(path)? })
    })
}

/// Creates a durable data file for `count` records from lake index `first`. `write` produces the
/// contents at the path that it is given. Removes the file on failure.
fn create_data_file(
    directory: &Path,
    first: u64,
    count: u64,
    write: impl FnOnce(&Path) -> Result<WrittenFile, StoreError>,
) -> Result<CommittedFile, StoreError> {
    let name = generate_file_name(first, count);
    let path = directory.join(&name);

    // The file is durable only once its directory entry is synced too.
    let result = write(&path).and_then(|written| {
        sync_to_disk(directory)?;
        Ok(written)
    });

    match result {
        Ok(WrittenFile { sha256, size_bytes, record_bytes, long_values }) => {
            let file = DataFile { first, count, path: name, size_bytes, record_bytes, long_values };
            Ok(CommittedFile { file, sha256 })
        }
        Err(error) => {
            // Failed attempts must not fill the disk. Report the original error.
            let _removed = std::fs::remove_file(&path);
            Err(error)
        }
    }
}

/// The hash and sizes of a newly written file.
pub(crate) struct WrittenFile {
    pub(crate) sha256: String,
    pub(crate) size_bytes: u64,
    pub(crate) long_values: LongValueSizes,
    record_bytes: u64,
}

/// Returns the Parquet writer properties. They disable encodings and statistics on columns that
/// cannot benefit.
fn writer_properties(is_few: bool) -> Result<WriterProperties, StoreError> {
    let mut all = WriterProperties::builder().set_statistics_enabled(EnabledStatistics::Chunk);
    all = match is_few {
        true => all.set_dictionary_enabled(false),
        false => all.set_compression(Compression::ZSTD(ZstdLevel::try_new(1)?)),
    };
    for name in DELTA_ENCODED_COLUMNS {
        all = all.set_column_dictionary_enabled(name.into(), false);
        all = all.set_column_encoding(name.into(), Encoding::DELTA_BINARY_PACKED);
    }
    for name in ["statement_id", "chain", columns::RECORD_COLUMN] {
        all = all.set_column_dictionary_enabled(name.into(), false);
    }
    for name in COLUMNS_WITHOUT_STATISTICS {
        all = all.set_column_statistics_enabled(name.into(), EnabledStatistics::None);
    }
    Ok(all.set_column_compression("chain".into(), Compression::UNCOMPRESSED).build())
}

impl HashingWriter {
    fn create(path: &Path) -> Result<Self, StoreError> {
        let file = ThrottledFile::new(File::create_new(path).map_err(file_error(path))?);
        Ok(Self { file, sha256: Sha256::new(), bytes: 0 })
    }

    /// Makes the file at `path` durable.
    fn finish(self, path: &Path) -> Result<WrittenFile, StoreError> {
        self.file.sync_all().map_err(file_error(path))?;
        let sha256 = hex::encode(self.sha256.finalize());
        Ok(WrittenFile {
            sha256,
            size_bytes: self.bytes,
            long_values: LongValueSizes::default(),
            record_bytes: 0,
        })
    }
}

/// Writes `parts`, `rows` rows in total, to a new file. An error may leave a partial file.
pub(crate) fn write_batches(
    path: &Path,
    schema: SchemaRef,
    rows: u64,
    parts: impl IntoIterator<Item = Result<RecordBatch, StoreError>>,
) -> Result<WrittenFile, StoreError> {
    // A small file is not worth compressing. A file with few rows is small unless its first batch
    // has long values.
    let mut parts = parts.into_iter().peekable();
    let mut is_small = rows < COMPRESSION_ROWS_MIN;
    if is_small && let Some(Ok(first_part)) = parts.peek() {
        is_small = LongValueSizes::from_batch(first_part).is_empty();
    }

    let file = HashingWriter::create(path)?;
    let properties = writer_properties(is_small)?;
    let mut writer = ArrowWriter::try_new(file, schema, Some(properties))?;

    let mut record_bytes = 0;
    let mut long_values = LongValueSizes::default();
    for part in parts {
        let part = part?;
        record_bytes += total_record_bytes(&part);
        long_values = long_values.combine(LongValueSizes::from_batch(&part));

        let padded = pad_empty_buffers(&part)?;
        writer.write(&padded)?;

        // Ending the row group limits the memory that the writer buffers.
        if writer.memory_size() > ROW_GROUP_BYTES_MAX {
            writer.flush()?;
        }
    }

    let file = writer.into_inner()?;
    let written = file.finish(path)?;
    Ok(WrittenFile { long_values, record_bytes, ..written })
}

/// The row groups of files with the same schema that are large enough to be copied without
/// re-encoding.
struct CopyableRowGroups(Vec<(File, ArrowReaderMetadata)>);

impl CopyableRowGroups {
    fn open_if_worth_copying(paths: &[PathBuf]) -> Result<Option<Self>, StoreError> {
        let mut files = Vec::new();
        let mut groups = 0;
        let mut bytes = 0;
        for path in paths {
            let file = File::open(path).map_err(file_error(path))?;
            bytes += file.metadata().map_err(file_error(path))?.len();
            files.push(file);
        }
        if bytes < COPIED_ROW_GROUP_BYTES_MIN * files.len() as u64 {
            return Ok(None);
        }

        let mut all = Vec::new();
        for file in files {
            // Encoding statistics are copied only if they are read in full.
            let options = ArrowReaderOptions::new().with_encoding_stats_as_mask(false);
            let footer = ArrowReaderMetadata::load(&file, options)?;
            groups += footer.metadata().num_row_groups() as u64;
            all.push((file, footer));
        }

        Ok((bytes >= COPIED_ROW_GROUP_BYTES_MIN * groups).then_some(Self(all)))
    }

    /// Copies the row groups into one new file without decoding them.
    fn copy_to_file(&self, path: &Path) -> Result<WrittenFile, StoreError> {
        let writer = ArrowWriter::try_new(HashingWriter::create(path)?, columns::schema(), None)?;
        let (mut writer, _) = writer.into_serialized_writer()?;

        for (file, footer) in &self.0 {
            for group in footer.metadata().row_groups() {
                let mut copy = writer.next_row_group()?;
                for column in group.columns() {
                    let closed = ColumnCloseResult {
                        bytes_written: column.compressed_size().unsigned_abs(),
                        rows_written: group.num_rows().unsigned_abs(),
                        metadata: column.clone(),
                        bloom_filter: None,
                        column_index: None,
                        offset_index: None,
                    };
                    copy.append_column(file, closed)?;
                }
                copy.close()?;
            }
        }

        writer.into_inner()?.finish(path)
    }
}

/// Returns the total length of the canonical bytes of a batch's records.
pub fn total_record_bytes(batch: &RecordBatch) -> u64 {
    let records = batch.column_by_name(columns::RECORD_COLUMN);
    let records = records.and_then(|records| records.as_any().downcast_ref::<BinaryArray>());
    let lengths = |records: &BinaryArray| {
        let first = records.value_offsets().first();
        let last = records.value_offsets().last();
        u64::try_from(last.zip(first).map_or(0, |(last, first)| last - first)).unwrap_or(0)
    };
    records.map_or(0, lengths)
}

/// Reads `files` in the table's `directory` in order, in batches.
pub fn read_batches<'a>(
    directory: &'a Path,
    files: &'a [DataFile],
) -> impl Iterator<Item = Result<RecordBatch, StoreError>> + 'a {
    files.iter().flat_map(|file| {
        let path = directory.join(&file.path);
        let parts = File::open(&path).map_err(file_error(&path)).and_then(|opened| {
            let reader = ParquetRecordBatchReaderBuilder::try_new(opened)?;
            Ok(reader.with_batch_size(records_per_read_batch(file)).build()?)
        });
        let (parts, error) = match parts {
            Ok(parts) => (Some(parts), None),
            Err(error) => (None, Some(Err(error))),
        };
        parts.into_iter().flatten().map(|part| Ok(part?)).chain(error)
    })
}

/// Returns the batch size for reading a file, in records.
pub fn records_per_read_batch(file: &DataFile) -> usize {
    let each = file.record_bytes / file.count.max(1);
    let records = (READ_BATCH_BYTES / each.max(1)).clamp(1, READ_BATCH_RECORDS_MAX);
    usize::try_from(records).unwrap_or(1).min(file.long_values.max_batch_rows())
}

/// Returns a new file name. Its random part keeps a retry from colliding with a file left by an
/// interrupted commit.
fn generate_file_name(first: u64, count: u64) -> String {
    format!("{}-{count}-{}.parquet", name_prefix(first), ulid::Ulid::generate())
}

/// Returns the start of the name of a file whose first record has this lake index. Names sort by it.
pub(crate) fn name_prefix(first: u64) -> String {
    format!("records-{first:020}")
}

/// Returns the first lake index and the record count in a file name. Returns `None` for a name that
/// the lake never generates, including any that could escape the table's directory.
pub(crate) fn parse_index_range_from_name(path: &str) -> Option<(u64, u64)> {
    let path = Some(path).filter(|path| !path.contains(['/', '\\', '%']))?;
    let mut parts = path.strip_prefix("records-")?.strip_suffix(".parquet")?.split('-');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::row::RecordRow;

    #[test]
    fn failed_write_removes_the_partial_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let rows = [RecordRow { record: vec![7; 100], ..RecordRow::default() }];
        let part = || Ok(columns::to_batch(&rows).expect("a batch"));
        let files = || std::fs::read_dir(directory.path()).expect("a directory").count();
        let full = || Err(StoreError::State("the disk is full".to_owned()));
        write(directory.path(), 0, 2, [part(), full()]).expect_err("full");
        assert_eq!(files(), 0);
        let listed = write(directory.path(), 0, 2, [part(), part()]).expect("written");
        assert_eq!((files(), listed.file.record_bytes), (1, 200));
        let bytes = std::fs::read(directory.path().join(&listed.file.path)).expect("the file");
        assert_eq!(crate::delta::log::sha256_hex(&bytes), listed.sha256);
        assert_eq!(bytes.len() as u64, listed.file.size_bytes);
        let read: Result<Vec<_>, _> = read_batches(directory.path(), &[listed.file]).collect();
        assert_eq!(read.expect("read").iter().map(RecordBatch::num_rows).sum::<usize>(), 2);
    }

    #[test]
    fn slow_merge_copies_large_row_groups_and_combines_small_ones() {
        let directory = tempfile::tempdir().expect("a directory");
        for (record_bytes, groups) in [(10, 1), (20_000, 3)] {
            let row = |lake_index| {
                let record = (0..record_bytes).map(|_| rand::random()).collect();
                RecordRow { lake_index, kind: "intent", record, ..RecordRow::default() }
            };
            let rows: Vec<RecordRow> = (0..300).map(row).collect();
            let file = |(number, rows): (u64, &[RecordRow])| {
                let part = columns::to_batch(rows).map_err(StoreError::from);
                write(directory.path(), number * 100, 100, [part]).expect("written").file
            };
            let run: Vec<DataFile> = (0..).zip(rows.chunks(100)).map(file).collect();
            let CommittedFile { file, sha256 } = merge(directory.path(), &run).expect("merged");
            let all = columns::to_batch(&rows).expect("a batch");
            assert_eq!(
                (file.long_values, file.record_bytes),
                (LongValueSizes::from_batch(&all), 300 * record_bytes)
            );
            let bytes = std::fs::read(directory.path().join(&file.path)).expect("the file");
            assert_eq!(
                (crate::delta::log::sha256_hex(&bytes), bytes.len() as u64),
                (sha256, file.size_bytes)
            );
            let reader = ParquetRecordBatchReaderBuilder::try_new(bytes::Bytes::from(bytes));
            let reader = reader.expect("a footer");
            assert_eq!(reader.metadata().num_row_groups(), groups);
            let kind = reader.metadata().row_group(0).column(4);
            assert!(kind.page_encoding_stats_mask().is_some() && kind.statistics().is_some());
            let read: Vec<_> = reader.build().expect("a reader").flatten().collect();
            assert_eq!(arrow::compute::concat_batches(&all.schema(), &read).expect("one"), all);
        }
    }
}
