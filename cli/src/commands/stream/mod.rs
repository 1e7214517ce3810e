//! `writ audit stream`: delivers each statement to a SIEM at least once.
//!
//! The command is an ordinary reader of the lake and stores its own position. A slow or unavailable
//! receiver therefore blocks nothing else, and catches up when it returns.

mod receiver;

use std::io::ErrorKind;
use std::path::Path;

use receiver::SiemReceiver;
use serde_json::Value;
use writ_audit::ocsf::{self, SQL_COLUMN, SQL_LENGTH_COLUMN, TEXT_CHARS_MAX, TIME_COLUMN};
use writ_audit::open_lineage;
use writ_node::atomic_file::{self, FileAccess};

use super::audit::{self, INDEX_BEFORE_FIRST, LakeCursor, LakePosition, ReconnectBackoff};
use crate::args::{StreamArgs, StreamFormat};
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::output::print_note;
use crate::planes::wait_for_stop_signal;
use crate::settings::ClientSettings;

/// Maximum size of one batch of events, in bytes. A batch that the receiver rejects as too large
/// would stall the stream forever.
const BATCH_BYTES_MAX: usize = 256 * 1024;

/// Reads the position of the last delivered statement from the cursor file. Returns `None` if the
/// file does not exist.
fn read_cursor(path: &Path) -> Result<Option<LakePosition>> {
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text.map_err(|error| file_error(path, error))?,
    };
    let wrong = |_| {
        file_error(
            path,
            "invalid cursor file; it must begin with the `lake_index` of the last statement sent",
        )
    };
    let mut numbers = text.split_whitespace();
    let index = numbers.next().unwrap_or_default().parse().map_err(wrong)?;
    Ok(Some(LakePosition {
        index,
        ingested_by_us: numbers.next().map(str::parse).transpose().map_err(wrong)?,
    }))
}

/// Writes the cursor file atomically.
fn save_cursor(path: &Path, place: LakePosition) -> Result<()> {
    let numbers = std::iter::once(place.index).chain(place.ingested_by_us);
    let text: String = numbers.map(|number| format!("{number}\n")).collect();
    atomic_file::write(path, text.as_bytes(), FileAccess::Private).map_err(|error| {
        file_error(path, format!("could not write the cursor file: {}", error.kind()))
    })
}

/// Sends each statement that the lake (the audit log's server) records to a SIEM, until SIGINT or
/// SIGTERM. A cursor file keeps the position between runs.
///
/// Errors at startup end the command. Later failures are retried indefinitely.
pub(super) async fn run(settings: &ClientSettings, stream: &StreamArgs) -> Result<CommandOutcome> {
    let receiver = SiemReceiver::from_args(stream)?;
    let client = audit::connect_and_warn_if_restricted(settings, &stream.lake).await?;
    let newest_index = audit::newest_lake_index(&client).await?;

    // Resume at the saved cursor. A first run starts at the lake's end, or with `--all` at its
    // beginning.
    let mut position = match read_cursor(&stream.cursor)? {
        Some(saved) => saved,
        None if stream.all => LakePosition { index: INDEX_BEFORE_FIRST, ingested_by_us: None },
        None => {
            let index = newest_index.unwrap_or(INDEX_BEFORE_FIRST);
            LakePosition { index, ingested_by_us: None }
        }
    };

    // A position beyond the lake's end means that the lake has changed. With the time at which the
    // position was saved, `stream_statements` can find where to resume. Without it, the user must
    // start over.
    if let Some(newest_index) = newest_index
        && position.index > newest_index
        && position.ingested_by_us.is_none()
    {
        let advice = "the cursor belongs to another lake, or this lake was rolled back; delete the file to start over";
        let message = format!("record {} does not exist: {advice}", position.index);
        return Err(file_error(&stream.cursor, message));
    }
    save_cursor(&stream.cursor, position)?;
    drop(client);

    let subject = if stream.format == StreamFormat::Ocsf { "statements" } else { "runs" };
    print_note(&format!("sending {subject} from record {} on to {receiver}", position.index + 1));
    let send_forever = async {
        let mut backoff = ReconnectBackoff::default();
        loop {
            let start_index = position.index;
            let Err(failure) = stream_statements(settings, stream, &receiver, &mut position).await;
            let has_progressed = position.index != start_index;
            backoff.print_failure_and_sleep(&failure, has_progressed).await;
        }
    };

    tokio::select! {
        signal = wait_for_stop_signal() => signal.map(|()| CommandOutcome::Done),
        never = send_forever => never,
    }
}

/// Returns the query for the columns that events are built from. It avoids the view's `event`
/// column, which the lake would compute for all remaining rows before returning the first.
fn event_columns_query() -> String {
    let cut =
        ocsf::truncated_columns().map(|name| format!("left({name}, {TEXT_CHARS_MAX}) AS {name}"));
    format!(
        "SELECT * FROM (SELECT metadata_sequence AS lake_index, floor(extract(epoch FROM time) * 1000) AS {TIME_COLUMN}, \
         octet_length({SQL_COLUMN}) AS {SQL_LENGTH_COLUMN}, {} FROM ocsf_datastore_activity) events",
        ocsf::untruncated_columns().map(str::to_owned).chain(cut).collect::<Vec<_>>().join(", ")
    )
}

/// Reads the statements after `position` from the lake (the audit log's server), and sends them to
/// `receiver`. After each delivered batch, it advances `position` and saves it in the cursor file.
/// Returns only on a failure.
async fn stream_statements(
    settings: &ClientSettings,
    stream: &StreamArgs,
    receiver: &SiemReceiver,
    position: &mut LakePosition,
) -> Result<std::convert::Infallible> {
    let client = audit::connect_and_warn_if_restricted(settings, &stream.lake).await?;

    // If the lake was restored from a copy, `LakeCursor::new` moves back to the first record that
    // has changed. That corrected position is saved at once.
    let query = match stream.format {
        StreamFormat::Ocsf => event_columns_query(),
        StreamFormat::Openlineage => open_lineage::RUN_EVENTS_SQL.to_owned(),
    };
    let mut cursor = LakeCursor::new(query, *position, &client).await?;
    *position = cursor.last;
    save_cursor(&stream.cursor, *position)?;

    let mut has_sent = false;
    loop {
        let rows = cursor.next_rows(&client).await?;
        for (last_index, batch) in build_batches(stream.format, &rows) {
            if let Err(error) = receiver.send(&batch).await {
                return Err(Failure::other(format!("{receiver}: {error}")));
            }
            if !has_sent {
                has_sent = true;
                print_note(&format!("{receiver} is accepting events"));
            }

            // The position is saved only after delivery, so that a failure skips no event. The
            // cursor is already past all batches, so the index comes from this batch.
            let index = last_index.unwrap_or(position.index);
            *position = LakePosition { index, ..cursor.last };
            save_cursor(&stream.cursor, *position)?;
        }
    }
}

/// Converts rows of the lake to batches of events, each with the lake index of its last one.
fn build_batches(format: StreamFormat, rows: &[Value]) -> Vec<(Option<i64>, Vec<Value>)> {
    match format {
        StreamFormat::Ocsf => {
            let events = events_from_rows(rows);
            split_into_batches(&events)
                .into_iter()
                .map(|batch| (last_lake_index(batch), batch.to_vec()))
                .collect()
        }
        StreamFormat::Openlineage => open_lineage::events_from_rows(rows)
            .into_iter()
            .map(|(index, event)| (Some(index), vec![event]))
            .collect(),
    }
}

/// Converts rows of the lake to OCSF events.
fn events_from_rows(rows: &[Value]) -> Vec<Value> {
    rows.iter().map(|row| ocsf::event_from_row(|column| row[column].as_str())).collect()
}

/// Splits `events` into the batches in which they are sent. No batch is empty.
fn split_into_batches(events: &[Value]) -> Vec<&[Value]> {
    let mut batches = Vec::new();
    let mut remaining = events;
    loop {
        let (batch, after_batch) = remaining.split_at(next_batch_len(remaining));
        if batch.is_empty() {
            return batches;
        }
        batches.push(batch);
        remaining = after_batch;
    }
}

/// Returns the lake index of the last event in `batch`, which is that event's sequence number.
fn last_lake_index(batch: &[Value]) -> Option<i64> {
    batch.last()?["metadata"]["sequence"].as_i64()
}

/// Returns the number of events in the next batch, which is at least one unless `events` is empty.
fn next_batch_len(events: &[Value]) -> usize {
    let mut bytes = 0;
    let fits = |event: &&Value| {
        bytes += event.to_string().len();
        bytes <= BATCH_BYTES_MAX
    };
    events.iter().take_while(fits).count().max(1).min(events.len())
}
