//! Returns a control plane's events to it. If its machine is lost and its backup is old, the lake
//! still has them.

use std::collections::VecDeque;
use std::fs;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow::array::{Array, BinaryArray, BooleanArray, Int64Array, RecordBatch, StringArray};
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{
    ArrowPredicateFn, ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder, RowFilter,
};
use prost::Message;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use writ_lake_store::delta::table;
use writ_lake_store::delta::table::{DataFile, file_error};
use writ_lake_store::error::StoreError;
use writ_lake_store::lake_state::LakeState;
use writ_lake_store::layout::LOG_HEADS_DIRECTORY;
use writ_lake_store::records::columns::RECORD_COLUMN;
use writ_lake_store::records::data_files::records_per_read_batch;
use writ_model::config::EdgeConfig;
use writ_node::atomic_file::{self, FileAccess};
use writ_node::peer::PeerRole;
use writ_proto::v1;
use writ_proto::v1::control_log_service_server::{ControlLogService, ControlLogServiceServer};

use crate::grpc::{IngestPeer, check_source_matches_cert};

/// The maximum size of a stored log head, in bytes.
const LOG_HEAD_BYTES_MAX: usize = 1_024;
/// The size at which a reply is full, in bytes of records.
const REPLY_BYTES_MAX: usize = 4 * 1024 * 1024;

type ReadBackResult = Result<v1::ReadBackReply, Status>;

pub(crate) struct ControlLogHandler {
    shared: Arc<LakeState>,
    config: watch::Receiver<Arc<EdgeConfig>>,
}

/// Returns the gRPC service for control planes.
pub(crate) fn control_log_service(
    shared: Arc<LakeState>,
    config: watch::Receiver<Arc<EdgeConfig>>,
) -> ControlLogServiceServer<ControlLogHandler> {
    ControlLogServiceServer::new(ControlLogHandler { shared, config })
}

fn internal_error(error: &dyn std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

impl ControlLogHandler {
    /// C6: checks that the caller is a control-plane node and that `source` is its own.
    fn authorize_control_plane<T>(&self, request: &Request<T>, source: &str) -> Result<(), Status> {
        let shipper = IngestPeer::from_request(request, &self.config)?;
        if shipper.peer.role != PeerRole::ControlPlane {
            return Err(Status::permission_denied("only control-plane nodes may use this service"));
        }
        check_source_matches_cert(&shipper.source, source)
    }

    fn log_head_path(&self, source: &str) -> PathBuf {
        self.shared.directory.join(LOG_HEADS_DIRECTORY).join(source)
    }
}

/// Stores a log head atomically.
fn store_log_head(path: &Path, head: &[u8]) -> Result<(), StoreError> {
    let directory = path.parent().unwrap_or(path);
    fs::create_dir_all(directory).map_err(file_error(directory))?;
    atomic_file::write(path, head, FileAccess::Shared).map_err(file_error(path))
}

#[tonic::async_trait]
impl ControlLogService for ControlLogHandler {
    async fn store_head(
        &self,
        request: Request<v1::LogHead>,
    ) -> Result<Response<v1::StoreHeadReply>, Status> {
        self.authorize_control_plane(&request, &request.get_ref().source)?;
        let head = request.into_inner();
        if head.encoded_len() > LOG_HEAD_BYTES_MAX {
            return Err(Status::invalid_argument("the log head is too large"));
        }
        let path = self.log_head_path(&head.source);
        let kept =
            tokio::task::spawn_blocking(move || store_log_head(&path, &head.encode_to_vec())).await;
        kept.map_err(|e| internal_error(&e))?.map_err(|e| internal_error(&e))?;
        Ok(Response::new(v1::StoreHeadReply {}))
    }

    type ReadBackStream = ReceiverStream<ReadBackResult>;

    /// Streams a control plane's own audit records back to it, from after the sequence number
    /// `after`. A control plane uses this to recover events that its backup lacks.
    async fn read_back(
        &self,
        request: Request<v1::ReadBackRequest>,
    ) -> Result<Response<Self::ReadBackStream>, Status> {
        let v1::ReadBackRequest { source, after } = request.get_ref().clone();
        self.authorize_control_plane(&request, &source)?;

        // The log head is the latest event that the control plane has reported to this lake. It is
        // left out of the reply if it is missing or cannot be decoded.
        let head = match fs::read(self.log_head_path(&source)) {
            Ok(bytes) => v1::LogHead::decode(bytes.as_slice()).ok(),
            Err(_) => None,
        };

        let (replies, stream) = mpsc::channel(1);
        let shared = Arc::clone(&self.shared);
        tokio::task::spawn_blocking(move || {
            // This closure returns false once the client has disconnected, which ends the task.
            let send = |reply: ReadBackResult| replies.blocking_send(reply).is_ok();

            // The first reply carries only the head, and the later ones only records.
            let is_connected = send(Ok(v1::ReadBackReply { head, records: Vec::new() }));
            if !is_connected {
                return;
            }

            let mut send_records = |records| send(Ok(v1::ReadBackReply { head: None, records }));
            if let Err(error) = stream_source_records(&shared, &source, after, &mut send_records) {
                let _ = send(Err(internal_error(&error)));
            }
        });

        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

fn typed_column<'b, T: 'static>(batch: &'b RecordBatch, name: &str) -> Option<&'b T> {
    batch.column_by_name(name)?.as_any().downcast_ref()
}

/// Returns, for each row, its sequence number if it is a record of `source` later than `after`.
fn source_seqs_after(batch: &RecordBatch, source: &str, after: u64) -> Vec<Option<u64>> {
    let columns =
        typed_column::<StringArray>(batch, "source").zip(typed_column::<Int64Array>(batch, "seq"));
    let Some((sources, numbers)) = columns else { return vec![None; batch.num_rows()] };
    let number = |row: usize| {
        let number = u64::try_from(numbers.value(row)).ok()?;
        (sources.value(row) == source && number > after).then_some(number)
    };
    (0..batch.num_rows()).map(number).collect()
}

fn open_data_file(
    directory: &Path,
    file: &DataFile,
) -> Result<ParquetRecordBatchReaderBuilder<File>, StoreError> {
    let path = directory.join(&file.path);
    let opened = File::open(&path).map_err(file_error(&path))?;
    Ok(ParquetRecordBatchReaderBuilder::try_new(opened)?)
}

/// Returns the sequence number of a file's first record of `source` later than `after`.
fn first_source_seq_after(
    directory: &Path,
    file: &DataFile,
    source: &str,
    after: u64,
) -> Result<Option<u64>, StoreError> {
    let builder = open_data_file(directory, file)?;
    let columns = ProjectionMask::columns(builder.parquet_schema(), ["source", "seq"]);
    for batch in builder.with_projection(columns).build()? {
        // A source's records are stored in order.
        if let Some(first) = source_seqs_after(&batch?, source, after).into_iter().flatten().next()
        {
            return Ok(Some(first));
        }
    }
    Ok(None)
}

/// Returns a reader of only those records in a file that are of `source` and later than `after`.
fn read_source_records_after(
    directory: &Path,
    file: &DataFile,
    source: &str,
    after: u64,
) -> Result<ParquetRecordBatchReader, StoreError> {
    let builder = open_data_file(directory, file)?;
    let mask =
        |names: &[&str]| ProjectionMask::columns(builder.parquet_schema(), names.iter().copied());
    let looked_at = mask(&["source", "seq"]);
    let given = mask(&["seq", "chain", RECORD_COLUMN]);
    let source = source.to_owned();
    let is_wanted = move |batch: RecordBatch| {
        let rows = source_seqs_after(&batch, &source, after);
        Ok(rows.iter().map(|number| Some(number.is_some())).collect::<BooleanArray>())
    };
    let filter = RowFilter::new(vec![Box::new(ArrowPredicateFn::new(looked_at, is_wanted))]);
    let builder = builder.with_projection(given).with_row_filter(filter);
    Ok(builder.with_batch_size(records_per_read_batch(file)).build()?)
}

fn batch_to_framed_records(batch: &RecordBatch) -> impl Iterator<Item = v1::FramedRecord> {
    let numbers = typed_column::<Int64Array>(batch, "seq");
    let chains = typed_column::<BinaryArray>(batch, "chain");
    let records = typed_column::<BinaryArray>(batch, RECORD_COLUMN);
    let columns = numbers.zip(chains).zip(records);
    columns.into_iter().flat_map(|((numbers, chains), records)| {
        (0..numbers.len()).map(|row| v1::FramedRecord {
            seq: u64::try_from(numbers.value(row)).unwrap_or(0),
            record: records.value(row).to_vec(),
            chain: chains.value(row).to_vec(),
        })
    })
}

/// Passes the records of `source` with a sequence number above `after` to `send`, in order, until
/// it returns false.
fn stream_source_records(
    shared: &LakeState,
    source: &str,
    after: u64,
    send: &mut dyn FnMut(Vec<v1::FramedRecord>) -> bool,
) -> Result<(), StoreError> {
    // The lake has no later records of this source.
    if shared.source_chain_head(source).seq <= after {
        return Ok(());
    }

    let directory = shared.directory.join(table::DIRECTORY);
    let files = shared.files();

    // Search the newest files first, because the requested records are recent.
    let mut files_to_read = VecDeque::new();
    for file in files.iter().rev() {
        let first_seq = first_source_seq_after(&directory, file, source, after)?;
        if first_seq.is_some() {
            files_to_read.push_front(file);
        }
        // This file has the first requested record, so older files have none.
        if first_seq == Some(after.saturating_add(1)) {
            break;
        }
    }

    // Collect the records into replies, and send each reply when it is full.
    let mut records = Vec::new();
    let mut reply_bytes = 0;
    for file in files_to_read {
        for batch in read_source_records_after(&directory, file, source, after)? {
            for record in batch_to_framed_records(&batch?) {
                reply_bytes += record.record.len();
                records.push(record);
                if reply_bytes >= REPLY_BYTES_MAX {
                    reply_bytes = 0;
                    let wants_more = send(std::mem::take(&mut records));
                    if !wants_more {
                        return Ok(());
                    }
                }
            }
        }
    }

    if !records.is_empty() {
        send(records);
    }
    Ok(())
}
