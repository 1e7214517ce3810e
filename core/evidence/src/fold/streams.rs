//! Builds the `streams` table: each source's record counts, and whether they reach the end of the period.

use std::collections::{BTreeMap, BTreeSet};

use writ_audit::{Record, RecordBody};

use super::statements::COUNT_MAX;
use super::{TimedEvent, json_str_at};
use crate::moment::Moment;
use crate::tables::{PeriodSettings, StreamRow};

/// Separates an edge's name from its stream number.
const STREAM_SEPARATOR: char = '#';

/// Statistics for one source's records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct StreamCount {
    /// The first sequence number.
    pub(crate) first_seq: u64,
    /// The last sequence number.
    pub(crate) last_seq: u64,
    /// The number of records present.
    pub(crate) records: u64,
    /// True if the sequence numbers are consecutive.
    pub(crate) is_contiguous: bool,
    /// The number of records reported lost. A loss of unknown size counts as one.
    pub(crate) lost: u64,
    /// The number of restarts after a crash.
    pub(crate) unclean_starts: u64,
    /// The time of the latest record.
    latest: i64,
}

/// Statistics for each source, in total and by day.
#[derive(Debug, Default)]
pub(super) struct StreamFold {
    totals: BTreeMap<String, StreamCount>,
    days: BTreeMap<Moment, BTreeMap<String, StreamCount>>,
}

/// An enrolled edge.
#[derive(Debug)]
pub(super) struct Edge {
    enrolled: Moment,
    removed: Option<Moment>,
    /// The times at which an edge of this name was removed or replaced while the lake may have lacked some of its records.
    gaps: Vec<Moment>,
}

impl StreamCount {
    fn add_record(&mut self, record: &Record, at: Moment) {
        if self.records == 0 {
            self.first_seq = record.seq;
            self.is_contiguous = true;
        } else if record.seq != self.last_seq.saturating_add(1) {
            self.is_contiguous = false;
        }

        self.last_seq = record.seq;
        self.records += 1;
        self.latest = self.latest.max(at.micros());

        match &record.body {
            // Without a first sequence number, the second field is a count; 0 means unknown.
            RecordBody::Gap(gap) if gap.first == 0 => self.add_lost_records(gap.last.max(1)),
            RecordBody::Gap(gap) => {
                self.add_lost_records(gap.last.saturating_sub(gap.first).saturating_add(1))
            }
            RecordBody::SourceStarted(started) if !started.was_clean_shutdown && record.seq > 1 => {
                self.unclean_starts += 1;
            }
            _ => {}
        }
    }

    /// Counts lost records. A source can report any number, and the sum must not wrap around to 0.
    fn add_lost_records(&mut self, records: u64) {
        self.lost = self.lost.saturating_add(records).min(COUNT_MAX);
    }
}

impl StreamFold {
    pub(super) fn add_record(&mut self, record: &Record, at: Moment) {
        if !self.totals.contains_key(&record.source) {
            self.totals.insert(record.source.clone(), StreamCount::default());
        }
        let Some(stream) = self.totals.get_mut(&record.source) else { return };
        stream.add_record(record, at);
        // Use the latest time so far: threads may write slightly out of order, even across midnight.
        let day = self.days.entry(Moment::from_micros(stream.latest).start_of_day()).or_default();
        match day.get_mut(&record.source) {
            Some(stream) => stream.add_record(record, at),
            None => day.entry(record.source.clone()).or_default().add_record(record, at),
        }
    }

    /// Returns one row per stream of records, and one per edge that has no stream. If `is_day` is
    /// true, `settings` covers a single day, and only the records of that day are counted.
    ///
    /// A stream is the numbered sequence of audit records that one source, such as an edge proxy,
    /// writes. Its row shows whether records were lost.
    pub(super) fn stream_rows(
        &self,
        edges: &BTreeMap<String, Edge>,
        settings: &PeriodSettings,
        is_day: bool,
    ) -> Vec<StreamRow> {
        let no_streams = BTreeMap::new();
        let streams = if is_day {
            self.days.get(&settings.period_start).unwrap_or(&no_streams)
        } else {
            &self.totals
        };

        let complete_by_edge = self.completeness_by_edge(edges, settings);
        let to_row = |source: &str, stream: &StreamCount| StreamRow {
            source: source.into(),
            first_seq: stream.first_seq,
            last_seq: stream.last_seq,
            records: stream.records,
            lost: stream.lost,
            unclean_starts: stream.unclean_starts,
            reaches_period_end: complete_by_edge.get(edge_of_source(source)).copied(),
        };

        let mut rows = Vec::new();
        let mut reporting_edges = BTreeSet::new();
        for (source, stream) in streams {
            rows.push(to_row(source, stream));
            reporting_edges.insert(edge_of_source(source));
        }

        // An edge that was enrolled during the period but wrote no records gets an empty row.
        let empty_stream = StreamCount { first_seq: 1, ..StreamCount::default() };
        for (name, edge) in edges {
            let was_removed_before = edge.removed.is_some_and(|time| time < settings.period_start);
            let was_enrolled = edge.enrolled < settings.period_end && !was_removed_before;
            if was_enrolled && !reporting_edges.contains(name.as_str()) {
                rows.push(to_row(name, &empty_stream));
            }
        }

        rows
    }

    /// Returns, for each of `edges`, whether its records reach the end of the period.
    fn completeness_by_edge<'e>(
        &self,
        edges: &'e BTreeMap<String, Edge>,
        settings: &PeriodSettings,
    ) -> BTreeMap<&'e str, bool> {
        let end = settings.period_end;

        // An edge can write several streams.
        let mut latest_by_edge: BTreeMap<&str, i64> = BTreeMap::new();
        for (source, stream) in &self.totals {
            let latest = latest_by_edge.entry(edge_of_source(source)).or_default();
            *latest = stream.latest.max(*latest);
        }

        let mut complete_by_edge = BTreeMap::new();
        for (name, edge) in edges {
            let latest_micros = latest_by_edge.get(name.as_str());
            let has_reported = latest_micros.is_some_and(|latest| *latest >= end.micros());
            // A removed edge cannot report anything later.
            let is_removed = edge.removed.is_some_and(|time| time < end);
            let has_lost_records =
                edge.gaps.iter().any(|time| (settings.period_start..end).contains(time));
            complete_by_edge
                .insert(name.as_str(), (has_reported || is_removed) && !has_lost_records);
        }
        complete_by_edge
    }

    /// Returns the totals for each source.
    pub(super) fn into_totals(self) -> BTreeMap<String, StreamCount> {
        self.totals
    }
}

/// Returns every edge that was ever enrolled.
pub(super) fn enrolled_edges(events: &[TimedEvent]) -> BTreeMap<String, Edge> {
    let mut edges: BTreeMap<String, Edge> = BTreeMap::new();
    let mut gaps: BTreeMap<String, Vec<Moment>> = BTreeMap::new();
    for event in events {
        let is_enrolment = match event.body.kind.as_str() {
            "node_enrolled" => true,
            "node_removed" => false,
            _ => continue,
        };
        let payload = event.payload();
        let name = json_str_at(&payload, "/name");

        if is_enrolment && json_str_at(&payload, "/kind") == "edge" {
            edges.insert(
                name.to_owned(),
                Edge { enrolled: event.at, removed: None, gaps: Vec::new() },
            );
        }
        if !is_enrolment && let Some(edge) = edges.get_mut(name) {
            edge.removed = Some(event.at);
        }
        if !json_str_at(&payload, "/gap").is_empty() {
            gaps.entry(name.to_owned()).or_default().push(event.at);
        }
    }

    // A gap outlasts a new enrolment under the same name.
    for (name, edge) in &mut edges {
        edge.gaps = gaps.remove(name).unwrap_or_default();
    }
    edges
}

/// Returns the name of the edge that writes the stream `source`.
fn edge_of_source(source: &str) -> &str {
    source.split(STREAM_SEPARATOR).next().unwrap_or(source)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forged_gaps_cannot_wrap_the_count_of_lost_records_to_zero() {
        let mut stream = StreamCount::default();
        stream.add_lost_records(1);
        assert_eq!(stream.lost, 1);
        stream.add_lost_records(u64::MAX);
        assert_eq!(stream.lost, COUNT_MAX);
    }
}
