//! A segment file of the spool: a header, a sequence of entries, then zeros.
//!
//! The header holds the magic, the first record's sequence number, the chain hash before that
//! record, a digest of the source name, and a checksum.
//!
//! Each entry starts at a multiple of eight bytes. It holds a commit word (marker and payload
//! length, written last), the record's sequence number, the chain hash after the record, the
//! payload, and zero padding to the next multiple of eight. All numbers are little-endian.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use writ_audit::{ChainHash, ChainState, ChainedRecordRef};

use super::mapped_file::{MappedFile, MappedFileWriter, WORD_BYTES};

/// The start of every segment. Its last byte is the format version, as a digit.
const MAGIC: &[u8; 8] = b"WRITSPL1";
/// The size of a segment header: magic, first sequence number, chain hash, source digest and
/// checksum.
pub(super) const SEGMENT_HEADER_BYTES: usize = 8 + 8 + 32 + 32 + 32;
/// The size of an entry header: commit word, sequence number and chain hash.
pub(super) const ENTRY_HEADER_BYTES: usize = WORD_BYTES + 8 + 32;
/// The upper half of every commit word. It prevents zeros or stale bytes from being read as an
/// entry.
const COMMIT_WORD_MAGIC: u64 = 0x5752_4954 << 32;
/// The sparse index stores the offset of one in this many entries.
const SPARSE_INDEX_STRIDE: u64 = 64;
/// Only the owner may read segments, because records contain SQL.
const PRIVATE_MODE: u32 = 0o600;
/// The size of each write of zeros, in bytes. Linux may cache a write as one unit, and a sync then rewrites all of it.
const ZERO_FILL_CHUNK_BYTES: usize = 32 * 1024;
/// The file extension of segments.
pub(super) const SEGMENT_SUFFIX: &str = "seg";

/// Returns the size of an entry with a payload of this size, in bytes.
pub(super) fn entry_size_bytes(payload: usize) -> usize {
    ENTRY_HEADER_BYTES.saturating_add(payload).next_multiple_of(WORD_BYTES)
}

/// Creates a file for reading and writing, and allocates `bytes` of disk space for it. Fails if the
/// disk is full.
pub(super) fn allocate_file(path: &Path, bytes: u64) -> io::Result<File> {
    let file =
        OpenOptions::new().read(true).write(true).create_new(true).mode(PRIVATE_MODE).open(path)?;
    let allocated = match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        // The first write to a block that is only reserved also changes metadata, which each sync would have to commit.
        Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => write_zeros(&file, bytes),
        Err(error) => Err(error.into()),
    };
    // Remove a partially allocated file, or recovery would find it at the next start.
    if let Err(error) =
        allocated.and_then(|()| file.sync_all()).and_then(|()| sync_parent_dir(path))
    {
        let _ = fs::remove_file(path);
        return Err(error);
    }
    Ok(file)
}

fn write_zeros(mut file: &File, bytes: u64) -> io::Result<()> {
    let zeros = [0; ZERO_FILL_CHUNK_BYTES];
    let mut left = bytes;
    while left > 0 {
        let count = left.min(ZERO_FILL_CHUNK_BYTES as u64);
        file.write_all(zeros.get(..count as usize).unwrap_or(&zeros))?;
        left -= count;
    }
    file.rewind()
}

fn sync_parent_dir(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or_else(|| Path::new(".")))?.sync_all()
}

/// Returns the path of the segment with this index.
pub(super) fn segment_path(dir: &Path, index: u64) -> PathBuf {
    dir.join(format!("{index:020}.{SEGMENT_SUFFIX}"))
}

/// A mapped segment file that has no position in the chain yet.
pub(super) struct UnplacedSegment {
    path: PathBuf,
    file: File,
    writer: MappedFileWriter,
}

/// The part of a segment that readers and the commit thread share.
pub(super) struct Segment {
    pub(super) path: PathBuf,
    pub(super) file: File,
    pub(super) map: Arc<MappedFile>,
    pub(super) bytes: u64,
    /// The length of the prefix that is known to be durable, in bytes.
    pub(super) synced: AtomicUsize,
}

/// A segment with its position in the chain and a sparse index of its records.
pub(super) struct IndexedSegment {
    pub(super) segment: Arc<Segment>,
    /// The chain state before the first record.
    pub(super) chain_before: ChainState,
    /// The last record's sequence number, or `before.seq` if the segment is empty.
    pub(super) last_seq: u64,
    index: Vec<usize>,
}

/// The write position in the last segment, where records are appended.
pub(super) struct ActiveSegment {
    writer: MappedFileWriter,
    end: usize,
}

/// The result of scanning a segment during recovery.
pub(super) struct SegmentScan {
    pub(super) indexed: IndexedSegment,
    pub(super) active: ActiveSegment,
    /// The chain state after the last complete record.
    pub(super) last: ChainState,
    /// The number of bytes of a torn record that were discarded.
    pub(super) torn_bytes: u64,
}

/// The result of checking an existing segment file's header.
pub(super) enum SegmentHeaderCheck {
    /// Allocated, but never used.
    Unused,
    /// The header is invalid. Holds the file's length up to its last non-zero byte.
    Damaged(u64),
    /// The file belongs to another source.
    OtherSource,
    /// The file has this later format version.
    UnknownVersion(u8),
    /// The header is valid. Holds the chain state before the first record.
    Placed(ChainState),
}

impl UnplacedSegment {
    /// Creates a fully allocated segment file.
    pub(super) fn create(dir: &Path, index: u64, bytes: u64) -> io::Result<Self> {
        let path = segment_path(dir, index);
        let file = allocate_file(&path, bytes)?;
        let writer =
            MappedFileWriter::new(&file, usize::try_from(bytes).map_err(io::Error::other)?)?;
        Ok(Self { path, file, writer })
    }

    /// Opens an existing file. Returns `None` if it is too short to have been used.
    pub(super) fn open(path: PathBuf) -> io::Result<Option<Self>> {
        let file = OpenOptions::new().read(true).write(true).open(&path)?;
        let bytes = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
        if bytes < SEGMENT_HEADER_BYTES {
            return Ok(None);
        }
        let writer = MappedFileWriter::new(&file, bytes)?;
        Ok(Some(Self { path, file, writer }))
    }

    /// Returns the file size, in bytes.
    pub(super) fn size_bytes(&self) -> u64 {
        self.writer.len() as u64
    }

    /// Reads and checks the header.
    pub(super) fn check_header(&self, source: &str) -> SegmentHeaderCheck {
        let all = self.writer.all_bytes();
        let header = all.get(..SEGMENT_HEADER_BYTES).unwrap_or_default();
        let extent = len_without_trailing_zeros(all);
        if extent == 0 {
            return SegmentHeaderCheck::Unused;
        }
        if let Some(version) = later_format_version(header) {
            return SegmentHeaderCheck::UnknownVersion(version);
        }
        let Some((first, chain)) = read_header(header) else {
            return SegmentHeaderCheck::Damaged(extent as u64);
        };
        let before = ChainState { seq: first.saturating_sub(1), chain };
        if header == encode_header(before, source) {
            SegmentHeaderCheck::Placed(before)
        } else if extent <= SEGMENT_HEADER_BYTES && before.seq == 0 {
            // The header was written, and then the source was renamed.
            SegmentHeaderCheck::Unused
        } else {
            SegmentHeaderCheck::OtherSource
        }
    }

    /// Writes the header, which gives an unused file its position in the chain.
    pub(super) fn write_header_and_activate(
        mut self,
        before: ChainState,
        source: &str,
    ) -> (IndexedSegment, ActiveSegment) {
        self.writer.write(0, &encode_header(before, source));
        self.into_parts(before, before.seq, SEGMENT_HEADER_BYTES, Vec::new())
    }

    /// Verifies the chain from `before`, and zeroes everything after the last valid record.
    pub(super) fn verify_and_truncate(mut self, before: ChainState) -> SegmentScan {
        let mut last = before;
        let mut end = SEGMENT_HEADER_BYTES;
        let mut index = Vec::new();
        let all = self.writer.all_bytes();
        while let Some((record, next)) = entry_at(all, end) {
            if last.verify_and_advance(record).is_err() {
                break;
            }
            update_sparse_index(&mut index, before, record.seq, end);
            end = next;
        }
        let torn = len_without_trailing_zeros(all.get(end..).unwrap_or_default());
        self.writer.zero(end, torn);
        if last.seq > before.seq {
            self.writer.publish_recovered(end);
        }
        let (indexed, active) = self.into_parts(before, last.seq, end, index);
        SegmentScan { indexed, active, last, torn_bytes: torn as u64 }
    }

    fn into_parts(
        self,
        chain_before: ChainState,
        last_seq: u64,
        end: usize,
        index: Vec<usize>,
    ) -> (IndexedSegment, ActiveSegment) {
        let Self { path, file, writer } = self;
        let map = writer.reader();
        let bytes = writer.len() as u64;
        let segment = Arc::new(Segment { path, file, map, bytes, synced: AtomicUsize::new(0) });
        (IndexedSegment { segment, chain_before, last_seq, index }, ActiveSegment { writer, end })
    }

    /// Removes the file.
    pub(super) fn discard(self) -> io::Result<()> {
        fs::remove_file(&self.path)
    }
}

impl Segment {
    /// Returns true if some published bytes are not known to be durable.
    pub(super) fn is_dirty(&self) -> bool {
        self.synced.load(Ordering::Acquire) < self.map.published_bytes().len()
    }
}

impl IndexedSegment {
    /// Returns the offset of record `seq`, or of the first record after it.
    pub(super) fn offset_of(&self, seq: u64) -> usize {
        let nth = seq.saturating_sub(self.chain_before.seq).saturating_sub(1) / SPARSE_INDEX_STRIDE;
        let nth = usize::try_from(nth).unwrap_or(usize::MAX);
        let start = self.index.get(nth).or(self.index.last()).copied();
        let mut at = start.unwrap_or(SEGMENT_HEADER_BYTES);
        let bytes = self.segment.map.published_bytes();
        while let Some((record, next)) = entry_at(bytes, at) {
            if record.seq >= seq {
                break;
            }
            at = next;
        }
        at
    }

    /// Returns the chain hash after record `seq`, or `None` if the record is not in this segment.
    pub(super) fn chain_hash_at(&self, seq: u64) -> Option<ChainHash> {
        if seq == self.chain_before.seq {
            return Some(self.chain_before.chain);
        }
        let (record, _) = entry_at(self.segment.map.published_bytes(), self.offset_of(seq))?;
        (record.seq == seq).then_some(record.chain)
    }

    /// Notes a record that was just appended at offset `at`.
    pub(super) fn index_appended_record(&mut self, seq: u64, at: usize) {
        update_sparse_index(&mut self.index, self.chain_before, seq, at);
        self.last_seq = seq;
    }
}

impl ActiveSegment {
    /// Returns true if a payload of this size still fits.
    pub(super) fn has_room_for(&self, payload: usize) -> bool {
        self.writer.len().saturating_sub(self.end) >= entry_size_bytes(payload)
    }

    /// Returns true if the segment is more than half full, so that the next one should be prepared.
    pub(super) fn is_half_full(&self) -> bool {
        self.end > self.writer.len() / 2
    }

    /// Appends a record, which must fit, and returns its offset.
    pub(super) fn push(&mut self, seq: u64, chain: &ChainHash, payload: &[u8]) -> usize {
        let at = self.end;
        self.writer.write(at + ENTRY_HEADER_BYTES, payload);
        self.writer.write(at + WORD_BYTES, &seq.to_le_bytes());
        self.writer.write(at + WORD_BYTES + 8, &chain.0);
        self.end = at + entry_size_bytes(payload.len());
        // E6: the commit word is written last. Until then, recovery stops before this entry.
        self.writer.publish_with_commit_word(
            at,
            COMMIT_WORD_MAGIC | payload.len() as u64,
            self.end,
        );
        at
    }

    /// Rewrites the header of an empty segment with a new position in the chain.
    pub(super) fn rewrite_header(&mut self, before: ChainState, source: &str) {
        self.writer.write(0, &encode_header(before, source));
    }
}

/// Returns the entry at offset `at` and the offset of the next one, or `None` if there is no
/// complete entry.
pub(super) fn entry_at(bytes: &[u8], at: usize) -> Option<(ChainedRecordRef<'_>, usize)> {
    let rest = bytes.get(at..)?;
    let (word, rest) = rest.split_first_chunk()?;
    let word = u64::from_le_bytes(*word);
    if word & (u64::MAX << 32) != COMMIT_WORD_MAGIC {
        return None;
    }
    let length = usize::try_from(word & u64::from(u32::MAX)).ok()?;
    let (seq, rest) = rest.split_first_chunk()?;
    let (chain, rest) = rest.split_first_chunk()?;
    let payload = rest.get(..length)?;
    let next = at.checked_add(entry_size_bytes(length)).filter(|next| *next <= bytes.len())?;
    let record = ChainedRecordRef {
        seq: u64::from_le_bytes(*seq),
        bytes: payload,
        chain: ChainHash(*chain),
    };
    Some((record, next))
}

fn update_sparse_index(index: &mut Vec<usize>, before: ChainState, seq: u64, at: usize) {
    if seq.saturating_sub(before.seq).saturating_sub(1).is_multiple_of(SPARSE_INDEX_STRIDE) {
        index.push(at);
    }
}

/// Returns the length of `bytes` without trailing zeros.
fn len_without_trailing_zeros(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// Computes a checksum that detects torn writes. It is not keyed.
pub(super) fn checksum(bytes: &[u8]) -> ChainHash {
    ChainHash::START.next_hash_after(bytes)
}

fn encode_header(before: ChainState, source: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(SEGMENT_HEADER_BYTES);
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(&before.seq.saturating_add(1).to_le_bytes());
    out.extend_from_slice(&before.chain.0);
    out.extend_from_slice(&checksum(source.as_bytes()).0);
    let sum = checksum(&out);
    out.extend_from_slice(&sum.0);
    out
}

fn read_header(header: &[u8]) -> Option<(u64, ChainHash)> {
    let (body, sum) = header.split_last_chunk::<32>()?;
    let rest = body.strip_prefix(MAGIC)?;
    let (first, rest) = rest.split_first_chunk()?;
    let (chain, _source) = rest.split_first_chunk()?;
    (checksum(body).0 == *sum).then_some((u64::from_le_bytes(*first), ChainHash(*chain)))
}

/// Returns the format version in a segment's header, if it is later than this build's.
fn later_format_version(header: &[u8]) -> Option<u8> {
    let (own_digit, name) = MAGIC.split_last()?;
    let digit = header.strip_prefix(name)?.first()?;
    (digit.is_ascii_digit() && digit > own_digit).then(|| digit - b'0')
}
