//! Packs older checkpoints into bundles, `checkpoints/FIRST-LAST.jsonl`.
//!
//! Each line holds one checkpoint as a delta from the previous line. The signed bytes can be
//! rebuilt from it, so every signature still verifies.

use std::collections::{HashSet, VecDeque};
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Lines, Write};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use writ_audit::checkpoint::{Checkpoint, CheckpointHash, SignedCheckpoint};
use writ_audit::keys::KeyId;
use writ_audit::merkle::MerkleHash;
use writ_model::time::Timestamp;
use writ_node::atomic_file::{FileAccess, PendingFile};

use crate::checkpoints::{self, DIRECTORY, SourceHeadJson};
use crate::delta::log;
use crate::delta::table::file_error;
use crate::error::StoreError;

/// The number of recent checkpoints that stay in separate files, so that people can copy one
/// elsewhere.
const UNBUNDLED_FILES_KEPT: usize = 50;
/// The number of additional checkpoint files that triggers bundling.
const BUNDLE_THRESHOLD_FILES: usize = 200;
/// The size at which a bundle is closed, in bytes.
const BUNDLE_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// One checkpoint in a bundle.
#[derive(Debug, Serialize, Deserialize)]
struct BundleLine {
    number: u64,
    tree_size: u64,
    root: String,
    at_us: i64,
    /// The source heads that changed since the previous line.
    heads: Vec<SourceHeadJson>,
    key: String,
    signature: String,
    /// Set only in the first line, like `previous`. Later lines have the same lake, and follow the
    /// line before them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lake: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    previous: Option<String>,
}

fn parse_hex_digest(text: &str) -> Option<[u8; 32]> {
    hex::decode(text).ok()?.try_into().ok()
}

impl BundleLine {
    /// Encodes the checkpoint `signed` as one line of a bundle, a file that holds many consecutive
    /// checkpoints. The line leaves out what `before`, the checkpoint on the previous line, already
    /// says. `before` is `None` for the first line.
    ///
    /// Returns `None` if `signed` cannot be rebuilt from `before`, and so must start a new bundle.
    fn encode_delta(before: Option<&Checkpoint>, signed: &SignedCheckpoint) -> Option<Self> {
        let Checkpoint { lake, number, tree_size, root, heads, at, previous } = &signed.content;

        // A checkpoint lists the last record (the head) of each source. A line can add or change a
        // head, but it cannot remove one.
        if let Some(before) = before {
            let sources: HashSet<&str> = heads.iter().map(|head| head.source.as_str()).collect();
            let keeps_all_sources =
                before.heads.iter().all(|head| sources.contains(head.source.as_str()));
            let is_successor = *previous == Some(before.hash()) && *lake == before.lake;
            if !is_successor || !keeps_all_sources {
                return None;
            }
        }

        let changed_heads = heads
            .iter()
            .filter(|head| before.is_none_or(|before| !before.heads.contains(head)))
            .map(SourceHeadJson::from_source_head)
            .collect();

        // Later entries take the lake and the previous hash from the entry before them.
        let starts_bundle = before.is_none();
        Some(Self {
            number: *number,
            tree_size: *tree_size,
            root: root.to_string(),
            at_us: at.0,
            heads: changed_heads,
            key: signed.key.to_string(),
            signature: hex::encode(&signed.signature),
            lake: if starts_bundle { Some(lake.clone()) } else { None },
            previous: if starts_bundle { previous.map(|hash| hash.to_string()) } else { None },
        })
    }

    /// Rebuilds the checkpoint that this line encodes as a delta from `before`, which is `None` for
    /// the first line of a bundle. Returns `None` if the line is malformed.
    fn decode_delta(self, before: Option<&Checkpoint>) -> Option<SignedCheckpoint> {
        // The line holds only the heads that changed. The heads stay sorted by source.
        let mut heads = before.map(|before| before.heads.clone()).unwrap_or_default();
        for head in self.heads {
            let head = head.into_source_head()?;
            match heads.binary_search_by(|existing| existing.source.cmp(&head.source)) {
                Ok(index) => *heads.get_mut(index)? = head,
                Err(index) => heads.insert(index, head),
            }
        }

        // Only the first line states the lake and the previous hash. Later lines use `before`.
        let lake = match before {
            Some(before) => before.lake.clone(),
            None => self.lake?,
        };
        let previous = match (before, self.previous) {
            (Some(before), _) => Some(before.hash()),
            (None, Some(hash)) => Some(CheckpointHash(parse_hex_digest(&hash)?)),
            (None, None) => None,
        };

        let checkpoint = Checkpoint {
            lake,
            number: self.number,
            tree_size: self.tree_size,
            root: MerkleHash(parse_hex_digest(&self.root)?),
            heads,
            at: Timestamp(self.at_us),
            previous,
        };
        let signature = hex::decode(self.signature).ok()?;
        Some(SignedCheckpoint { content: checkpoint, key: KeyId(self.key), signature })
    }
}

/// Parses the line that follows `before`. Accepts only the exact serialization that the lake
/// writes.
fn parse_line(line: &str, before: Option<&Checkpoint>) -> Option<SignedCheckpoint> {
    let signed = serde_json::from_str::<BundleLine>(line).ok()?.decode_delta(before)?;
    let again = serde_json::to_string(&BundleLine::encode_delta(before, &signed)?).ok()?;
    (again == line).then_some(signed)
}

/// Returns the range of checkpoint numbers that a file name denotes.
pub(crate) fn parse_checkpoint_range(name: &str) -> Option<RangeInclusive<u64>> {
    if let Some(number) = log::version_from_name(name) {
        return Some(number..=number);
    }
    let (first, last) = name.strip_suffix(".jsonl")?.split_once('-')?;
    let first = first.parse().ok()?;
    let last = last.parse().ok()?;
    (bundle_file_name(first, last) == name).then_some(first..=last)
}

fn bundle_file_name(first: u64, last: u64) -> String {
    format!("{first:020}-{last:020}.jsonl")
}

/// A file of checkpoints.
#[derive(Debug, Clone)]
struct CheckpointFileRange {
    path: PathBuf,
    numbers: RangeInclusive<u64>,
}

impl CheckpointFileRange {
    /// Returns true if `other` is a different file that covers all checkpoints of this one.
    fn is_covered_by(&self, other: &Self) -> bool {
        let from = other.numbers.contains(self.numbers.start());
        let to = other.numbers.contains(self.numbers.end());
        self.path != other.path && from && to
    }

    fn is_single_checkpoint(&self) -> bool {
        self.path.extension().is_some_and(|extension| extension == "json")
    }
}

/// Lists a lake's checkpoint files, sorted by number.
fn list_checkpoint_files(lake: &Path) -> Result<Vec<CheckpointFileRange>, StoreError> {
    let directory = lake.join(DIRECTORY);
    let names = match log::sorted_file_names(&directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        names => names.map_err(file_error(&directory))?,
    };
    let part = |name: &String| {
        Some(CheckpointFileRange {
            path: directory.join(name),
            numbers: parse_checkpoint_range(name)?,
        })
    };
    let mut parts: Vec<CheckpointFileRange> = names.iter().filter_map(part).collect();
    // After a crash, a file may overlap a larger bundle. The larger one sorts first.
    parts.sort_by_key(|part| (*part.numbers.start(), std::cmp::Reverse(*part.numbers.end())));
    Ok(parts)
}

/// An iterator over the checkpoints in one file. It ends after the first unreadable one.
pub(crate) struct CheckpointFileIter {
    path: PathBuf,
    lines: Option<Lines<BufReader<File>>>,
    is_single_file: bool,
    previous: Option<SignedCheckpoint>,
}

/// Opens a checkpoint file or bundle for iteration.
pub(crate) fn open_file(path: &Path) -> io::Result<CheckpointFileIter> {
    let lines = Some(BufReader::new(File::open(path)?).lines());
    let is_single_file = path.extension().is_some_and(|extension| extension == "json");
    Ok(CheckpointFileIter { path: path.to_owned(), lines, is_single_file, previous: None })
}

impl Iterator for CheckpointFileIter {
    type Item = Result<SignedCheckpoint, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_single_file {
            self.lines.take()?;
            return Some(checkpoints::read(&self.path));
        }
        let line = self.lines.as_mut()?.next()?;
        let before = self.previous.take().map(|before| before.content);
        let signed = line.ok().and_then(|line| parse_line(&line, before.as_ref()));
        self.previous.clone_from(&signed);
        if signed.is_none() {
            self.lines = None;
        }
        let damaged = || StoreError::Checkpoint {
            path: self.path.clone(),
            reason: match before {
                Some(before) => format!("the line after checkpoint {} is damaged", before.number),
                None => "its first line is damaged".to_owned(),
            },
        };
        Some(signed.ok_or_else(damaged))
    }
}

/// A lazy iterator over all checkpoints of a lake, oldest first. It tolerates concurrent bundling.
pub struct CheckpointIter {
    lake: PathBuf,
    /// The next number; smaller ones were returned.
    next: u64,
    files: VecDeque<CheckpointFileRange>,
    current_file: Option<CheckpointFileIter>,
}

/// Returns an iterator over all checkpoints of the lake in `lake`.
pub fn read_all(lake: &Path) -> Result<CheckpointIter, StoreError> {
    Ok(CheckpointIter {
        lake: lake.to_owned(),
        next: 0,
        files: list_checkpoint_files(lake)?.into(),
        current_file: None,
    })
}

impl CheckpointIter {
    fn open_next_file(&mut self) -> Result<bool, StoreError> {
        while let Some(part) = self.files.pop_front() {
            if *part.numbers.end() < self.next {
                continue;
            }
            match open_file(&part.path) {
                Ok(reading) => {
                    self.current_file = Some(reading);
                    return Ok(true);
                }
                // The file was bundled after it was listed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    self.files = list_checkpoint_files(&self.lake)?.into();
                }
                Err(error) => return Err(file_error(&part.path)(error)),
            }
        }
        Ok(false)
    }
}

impl Iterator for CheckpointIter {
    type Item = Result<SignedCheckpoint, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.current_file.as_mut().and_then(Iterator::next) {
                Some(Ok(signed)) if signed.content.number < self.next => {}
                Some(Ok(signed)) => {
                    self.next = signed.content.number.saturating_add(1);
                    return Some(Ok(signed));
                }
                Some(Err(error)) => return Some(Err(error)),
                None => match self.open_next_file() {
                    Ok(true) => {}
                    Ok(false) => return None,
                    Err(error) => return Some(Err(error)),
                },
            }
        }
    }
}

/// Returns the checkpoints that seal at least `records` records, oldest first.
pub(crate) fn covering_checkpoints(
    lake: &Path,
    records: u64,
) -> Result<impl Iterator<Item = Result<SignedCheckpoint, StoreError>>, StoreError> {
    let seals_fewer = move |signed: &Result<SignedCheckpoint, StoreError>| {
        signed.as_ref().is_ok_and(|signed| signed.content.tree_size < records)
    };
    let mut files = list_checkpoint_files(lake)?;
    let begins_before = |part: &CheckpointFileRange| {
        let first = open_file(&part.path).ok().and_then(|mut reading| reading.next());
        first.is_some_and(|first| seals_fewer(&first))
    };
    let last = files.partition_point(begins_before);
    let files = files.split_off(last.saturating_sub(1)).into();
    let all = CheckpointIter { lake: lake.to_owned(), next: 0, files, current_file: None };
    Ok(all.skip_while(seals_fewer))
}

/// Returns a lake's latest checkpoint.
pub fn read_latest(lake: &Path) -> Result<Option<SignedCheckpoint>, StoreError> {
    let Some(part) =
        list_checkpoint_files(lake)?.into_iter().max_by_key(|part| *part.numbers.end())
    else {
        return Ok(None);
    };
    open_file(&part.path).map_err(file_error(&part.path))?.last().transpose()
}

/// Packs old checkpoints into bundles, once there are enough of them. The lake writes each
/// checkpoint to a file of its own (a single), and a bundle is one file for a range of them.
pub(crate) fn bundle_old_checkpoints(lake: &Path) -> Result<(), StoreError> {
    let files = list_checkpoint_files(lake)?;
    let (singles, bundles): (Vec<CheckpointFileRange>, Vec<CheckpointFileRange>) =
        files.into_iter().partition(CheckpointFileRange::is_single_checkpoint);
    if singles.len() < UNBUNDLED_FILES_KEPT + BUNDLE_THRESHOLD_FILES {
        return Ok(());
    }

    // The most recent checkpoints stay in separate files.
    let old_singles = &singles[..singles.len() - UNBUNDLED_FILES_KEPT];
    let newest_bundle = bundles.iter().max_by_key(|bundle| *bundle.numbers.end());
    let last_bundled = newest_bundle.map_or(0, |newest_bundle| *newest_bundle.numbers.end());

    // If the newest bundle has room, it is written again with the new checkpoints appended.
    let continued = newest_bundle.filter(|newest_bundle| {
        std::fs::metadata(&newest_bundle.path).is_ok_and(|file| file.len() < BUNDLE_BYTES_MAX)
    });
    let mut writer = BundleWriter::new(lake.join(DIRECTORY));
    write_bundles(&mut writer, continued, old_singles, last_bundled)?;

    // A crash may have left a bundle that a larger one supersedes.
    let superseded = bundles.iter().filter(|bundle| {
        newest_bundle.is_some_and(|newest_bundle| bundle.is_covered_by(newest_bundle))
    });

    // The new bundles are durable, so the files that they replace can go. A new bundle may have the
    // same name as one of those files, and must then be kept.
    for file in old_singles.iter().chain(continued).chain(superseded) {
        if !writer.written.contains(&file.path) {
            std::fs::remove_file(&file.path).map_err(file_error(&file.path))?;
        }
    }

    Ok(())
}

/// Writes the checkpoints of the `continued` bundle, and then the `singles` that follow the number
/// `last_bundled`. After a crash, a bundle may already hold the earlier ones.
fn write_bundles(
    writer: &mut BundleWriter,
    continued: Option<&CheckpointFileRange>,
    singles: &[CheckpointFileRange],
    last_bundled: u64,
) -> Result<(), StoreError> {
    if let Some(bundle) = continued {
        let bundled = open_file(&bundle.path).map_err(file_error(&bundle.path))?;
        for signed in bundled {
            writer.append_checkpoint(&signed?)?;
        }
    }

    for single in singles {
        if *single.numbers.start() > last_bundled {
            let signed = checkpoints::read(&single.path)?;
            writer.append_checkpoint(&signed)?;
        }
    }
    writer.finish_bundle()?;
    Ok(())
}

/// Writes bundles.
struct BundleWriter {
    directory: PathBuf,
    open: Option<OpenBundle>,
    written: Vec<PathBuf>,
}

/// A bundle that is being written.
struct OpenBundle {
    file: BufWriter<PendingFile>,
    bytes: u64,
    first: u64,
    last: Option<Checkpoint>,
}

impl BundleWriter {
    fn new(directory: PathBuf) -> Self {
        Self { directory, open: None, written: Vec::new() }
    }

    fn append_checkpoint(&mut self, signed: &SignedCheckpoint) -> Result<(), StoreError> {
        let open = self.open.as_ref().filter(|open| open.bytes < BUNDLE_BYTES_MAX);
        let line = match open.and_then(|open| BundleLine::encode_delta(open.last.as_ref(), signed))
        {
            Some(line) => Some(line),
            None => {
                self.finish_bundle()?;
                let file = PendingFile::create(&self.directory, FileAccess::Shared)
                    .map_err(file_error(&self.directory))?;
                let file = BufWriter::new(file);
                let first = signed.content.number;
                self.open = Some(OpenBundle { file, bytes: 0, first, last: None });
                BundleLine::encode_delta(None, signed)
            }
        };

        let text = serde_json::to_string(&line).unwrap_or_default() + "\n";
        if let Some(open) = &mut self.open {
            open.file.write_all(text.as_bytes()).map_err(file_error(&self.directory))?;
            open.bytes += text.len() as u64;
            open.last = Some(signed.content.clone());
        }
        Ok(())
    }

    /// Finishes the open bundle and makes it durable.
    fn finish_bundle(&mut self) -> Result<(), StoreError> {
        let Some(OpenBundle { file, first, last, .. }) = self.open.take() else { return Ok(()) };
        let last = last.map_or(first, |last| last.number);
        let path = self.directory.join(bundle_file_name(first, last));
        let file = file.into_inner().map_err(io::Error::from);
        file.and_then(|file| file.persist_replacing(&path)).map_err(file_error(&path))?;
        self.written.push(path);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use writ_audit::chain::ChainHash;
    use writ_audit::checkpoint::SourceHead;
    use writ_audit::keys::SigningKey;
    use writ_audit::merkle;
    use writ_audit::merkle::MerkleFrontier;

    use super::*;

    /// Checkpoints of two sources, of which one has something new each time.
    fn sample_checkpoints(count: u64) -> Vec<SignedCheckpoint> {
        let key = SigningKey::from_seed(&[5; 32]).expect("a seed");
        let mut frontier = MerkleFrontier::default();
        let mut previous = None;
        let head = |source: &str, seq| SourceHead {
            source: source.to_owned(),
            seq,
            chain: ChainHash([u8::try_from(seq % 250).expect("small"); 32]),
        };
        let one = |number: u64| {
            frontier.push(merkle::leaf_hash(&number.to_be_bytes()));
            let mut heads = vec![head("edge-1", number)];
            if number > 3 {
                heads.push(head("edge-2", 7));
            }
            let checkpoint = Checkpoint {
                lake: "lake-1".to_owned(),
                number,
                tree_size: number,
                root: frontier.root(),
                heads,
                at: Timestamp(i64::try_from(number).expect("small")),
                previous: previous.take(),
            };
            previous = Some(checkpoint.hash());
            checkpoint.sign(&key)
        };
        (1..=count).map(one).collect()
    }

    fn file_names(lake: &Path) -> Vec<String> {
        log::sorted_file_names(&lake.join(DIRECTORY)).expect("names")
    }

    #[test]
    fn slow_bundled_checkpoints_round_trip_and_edits_fail_verification() {
        let lake = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(lake.path().join(DIRECTORY)).expect("made");
        let signed = sample_checkpoints(700);
        let there = || read_all(lake.path()).expect("listed").collect::<Result<Vec<_>, _>>();
        for (at, checkpoint) in signed.iter().enumerate() {
            checkpoints::write(lake.path(), checkpoint).expect("written");
            if at % 100 == 99 {
                bundle_old_checkpoints(lake.path()).expect("packed");
                assert!(file_names(lake.path()).len() <= 251, "{}", file_names(lake.path()).len());
                assert_eq!(there().expect("read"), signed[..=at]);
                assert_eq!(read_latest(lake.path()).expect("read").as_ref(), Some(checkpoint));
            }
        }
        let bundles: Vec<_> =
            file_names(lake.path()).into_iter().filter(|name| name.ends_with("jsonl")).collect();
        assert_eq!(bundles, [bundle_file_name(1, 650)]);

        let path = lake.path().join(DIRECTORY).join(&bundles[0]);
        let text = std::fs::read_to_string(&path).expect("a bundle");
        for (from, to) in
            [("\"at_us\":300,", "\"at_us\":299,"), ("\"at_us\":300,", "\"at_us\": 300,")]
        {
            std::fs::write(&path, text.replace(from, to)).expect("edited");
            let public = SigningKey::from_seed(&[5; 32]).expect("a seed").public_key();
            let holds = |signed: Result<SignedCheckpoint, StoreError>| {
                signed.is_ok_and(|signed| signed.verify(&public.into()).is_ok())
            };
            let read = open_file(&path).expect("opened").map(holds);
            assert_eq!(read.take_while(|holds| *holds).count(), 299, "{to}");
        }
    }
}
