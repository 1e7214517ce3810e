//! The Parquet files of the table: written whole or not at all, and read in parts that fit into memory however long the
//! statements in them are.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use arrow::array::{Array, BinaryArray, RecordBatch};
use arrow::datatypes::SchemaRef;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use parquet::basic::{Compression, ZstdLevel};
use parquet::file::properties::WriterProperties;
use sha2::{Digest, Sha256};

use crate::columns;
use crate::error::StoreError;
use crate::log::Listed;
use crate::long::Long;
use crate::table::{DataFile, file_error, sync};

/// How many bytes of records are read at once.
const PART_BYTES: u64 = 4 * 1024 * 1024;
/// How many records are read at once at most.
const PART_RECORDS_MAX: u64 = 8_192;

/// What of a file waits in memory to be written, in bytes.
const GROUP_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Counts and hashes what goes into a file.
struct Hashing {
    file: File,
    sha256: Sha256,
    bytes: u64,
}

impl Write for Hashing {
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

/// Writes the records `first` to `first + count - 1` into a new file of `directory`, which nobody sees yet. Where it cannot be
/// written to its end, nothing is left of it.
pub(crate) fn write(
    directory: &Path,
    (first, count): (u64, u64),
    parts: impl IntoIterator<Item = Result<RecordBatch, StoreError>>,
) -> Result<Listed, StoreError> {
    let name = file_name(first, count);
    let path = directory.join(&name);
    let written = write_parts(&path, columns::schema(), parts).and_then(|written| {
        sync(directory)?;
        Ok(written)
    });
    match written {
        Ok(Written { sha256, size_bytes, record_bytes, long }) => {
            let record_bytes = Some(record_bytes);
            let schema = columns::VERSION;
            let file =
                DataFile { first, count, path: name, size_bytes, record_bytes, long, schema };
            Ok(Listed { file, sha256 })
        }
        Err(error) => {
            // A disk that is full must not be filled by what is tried on it. The error that counts is the first one.
            let _removed = std::fs::remove_file(&path);
            Err(error)
        }
    }
}

/// What was written into a file.
pub(crate) struct Written {
    pub(crate) sha256: String,
    pub(crate) size_bytes: u64,
    pub(crate) long: Long,
    record_bytes: u64,
}

/// How files are written. Nothing is tried on a column that can come to nothing there.
fn properties() -> Result<WriterProperties, StoreError> {
    let mut all =
        WriterProperties::builder().set_compression(Compression::ZSTD(ZstdLevel::try_new(1)?));
    // No value comes again.
    for name in [
        "lake_index",
        "seq",
        "at",
        "time",
        "ended_at",
        "statement_id",
        "chain",
        columns::RECORD_COLUMN,
    ] {
        all = all.set_column_dictionary_enabled(name.into(), false);
    }
    Ok(all.set_column_compression("chain".into(), Compression::UNCOMPRESSED).build())
}

/// Writes rows of `schema` into a new file, which may be there in part after an error.
pub(crate) fn write_parts(
    path: &Path,
    schema: SchemaRef,
    parts: impl IntoIterator<Item = Result<RecordBatch, StoreError>>,
) -> Result<Written, StoreError> {
    let file = File::create_new(path).map_err(file_error(path))?;
    let hashing = Hashing { file, sha256: Sha256::new(), bytes: 0 };
    let mut writer = ArrowWriter::try_new(hashing, schema, Some(properties()?))?;
    let (mut record_bytes, mut long) = (0, Long::default());
    for part in parts {
        let part = part?;
        record_bytes += bytes_of_records(&part);
        long = long.and(Long::of(&part));
        writer.write(&part)?;
        if writer.memory_size() > GROUP_BYTES_MAX {
            writer.flush()?;
        }
    }
    let Hashing { file, sha256, bytes } = writer.into_inner()?;
    file.sync_all().map_err(file_error(path))?;
    Ok(Written { sha256: hex::encode(sha256.finalize()), size_bytes: bytes, long, record_bytes })
}

/// How long the canonical bytes of a batch's records are together.
pub(crate) fn bytes_of_records(batch: &RecordBatch) -> u64 {
    let records = batch.column_by_name(columns::RECORD_COLUMN);
    let records = records.and_then(|records| records.as_any().downcast_ref::<BinaryArray>());
    let lengths = |records: &BinaryArray| {
        let (first, last) = (records.value_offsets().first(), records.value_offsets().last());
        u64::try_from(last.zip(first).map_or(0, |(last, first)| last - first)).unwrap_or(0)
    };
    records.map_or(0, lengths)
}

/// Reads files in the table's `directory` one after the other, in parts.
pub(crate) fn read<'a>(
    directory: &'a Path,
    files: &'a [DataFile],
) -> impl Iterator<Item = Result<RecordBatch, StoreError>> + 'a {
    files.iter().flat_map(|file| {
        let path = directory.join(&file.path);
        let parts = File::open(&path).map_err(file_error(&path)).and_then(|opened| {
            let reader = ParquetRecordBatchReaderBuilder::try_new(opened)?;
            Ok(reader.with_batch_size(part_records(file)).build()?)
        });
        let (parts, error) = match parts {
            Ok(parts) => (Some(parts), None),
            Err(error) => (None, Some(Err(error))),
        };
        parts.into_iter().flatten().map(|part| Ok(part?)).chain(error)
    })
}

/// How many records of a file are read at once.
pub(crate) fn part_records(file: &DataFile) -> usize {
    let each = file.record_bytes.unwrap_or(file.size_bytes) / file.count.max(1);
    let records = (PART_BYTES / each.max(1)).clamp(1, PART_RECORDS_MAX);
    usize::try_from(records).unwrap_or(1).min(file.long.rows_at_once())
}

/// The random part keeps a retry from meeting a file that an interrupted commit left behind.
fn file_name(first: u64, count: u64) -> String {
    format!("records-{first:020}-{count}-{}.parquet", ulid::Ulid::new())
}

/// The first index and the count in a file's name. `None`: no lake gives it; so it is with all that could lead out of the table's directory.
pub(crate) fn parse_name(path: &str) -> Option<(u64, u64)> {
    let path = Some(path).filter(|path| !path.contains(['/', '\\', '%']))?;
    let mut parts = path.strip_prefix("records-")?.strip_suffix(".parquet")?.split('-');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::Row;

    #[test]
    fn a_file_that_cannot_be_finished_is_gone() {
        let directory = tempfile::tempdir().expect("a directory");
        let rows = [Row { record: vec![7; 100], ..Row::default() }];
        let part = || Ok(columns::batch(&rows).expect("a batch"));
        let files = || std::fs::read_dir(directory.path()).expect("a directory").count();
        let full = || Err(StoreError::Location("the disk is full".to_owned()));
        write(directory.path(), (0, 2), [part(), full()]).expect_err("full");
        assert_eq!(files(), 0);
        let listed = write(directory.path(), (0, 2), [part(), part()]).expect("written");
        assert_eq!((files(), listed.file.record_bytes), (1, Some(200)));
        let bytes = std::fs::read(directory.path().join(&listed.file.path)).expect("the file");
        assert_eq!(crate::log::sha256(&bytes), listed.sha256);
        assert_eq!(bytes.len() as u64, listed.file.size_bytes);
        let read: Result<Vec<_>, _> = read(directory.path(), &[listed.file]).collect();
        assert_eq!(read.expect("read").iter().map(RecordBatch::num_rows).sum::<usize>(), 2);
    }
}
