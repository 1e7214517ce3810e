//! What each source wrote, and whether it reaches to the end of the period.

use std::collections::{BTreeMap, BTreeSet};

use writ_audit::{RecordBody, Record};

use super::{Event, field};
use crate::moment::Moment;
use crate::tables::{Settings, Stream};

/// Stands between an edge's name and the number of a stream of it.
const STREAM_MARK: char = '#';

/// The records of one source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct StreamCount {
    /// The number of the first.
    pub(crate) first_seq: u64,
    /// The number of the last.
    pub(crate) last_seq: u64,
    /// How many there are.
    pub(crate) records: u64,
    /// Whether each has the number after the one before it.
    pub(crate) goes_on: bool,
    /// How many the source says it lost; one where it cannot say how many.
    pub(crate) lost: u64,
    /// How often it started after a crash.
    pub(crate) unclean_starts: u64,
    /// The time of the latest.
    latest: i64,
}

/// The records of each source, in all and by day.
#[derive(Debug, Default)]
pub(super) struct Streams {
    all: BTreeMap<String, StreamCount>,
    days: BTreeMap<Moment, BTreeMap<String, StreamCount>>,
}

/// An edge, as the control plane knows it.
#[derive(Debug)]
pub(super) struct Edge {
    enrolled: Moment,
    removed: Option<Moment>,
}

impl StreamCount {
    fn take(&mut self, record: &Record, at: Moment) {
        if self.records == 0 {
            self.first_seq = record.seq;
            self.goes_on = true;
        } else if record.seq != self.last_seq.saturating_add(1) {
            self.goes_on = false;
        }
        self.last_seq = record.seq;
        self.records += 1;
        self.latest = self.latest.max(at.micros());
        match &record.body {
            // Without numbers the second says how many; 0: nobody knows.
            RecordBody::Gap(gap) if gap.first == 0 => self.lost += gap.last.max(1),
            RecordBody::Gap(gap) => self.lost += gap.last.saturating_sub(gap.first).saturating_add(1),
            RecordBody::SourceStarted(started) if !started.clean && record.seq > 1 => {
                self.unclean_starts += 1;
            }
            _ => {}
        }
    }
}

impl Streams {
    pub(super) fn take(&mut self, record: &Record, at: Moment) {
        if !self.all.contains_key(&record.source) {
            self.all.insert(record.source.clone(), StreamCount::default());
        }
        let Some(stream) = self.all.get_mut(&record.source) else { return };
        stream.take(record, at);
        // Numbers go on where threads write a moment apart, also over midnight.
        let day = self.days.entry(Moment::at(stream.latest).day()).or_default();
        match day.get_mut(&record.source) {
            Some(stream) => stream.take(record, at),
            None => day.entry(record.source.clone()).or_default().take(record, at),
        }
    }

    /// A row for each stream, and for each edge without any: of the whole period, or of one day of it.
    pub(super) fn rows(
        &self,
        edges: &BTreeMap<String, Edge>,
        settings: &Settings,
        is_day: bool,
    ) -> Vec<Stream> {
        let name = |source: &str| source.split(STREAM_MARK).next().unwrap_or(source).to_owned();
        let mut latest: BTreeMap<String, i64> = BTreeMap::new();
        for (source, stream) in &self.all {
            let known = latest.entry(name(source)).or_default();
            *known = stream.latest.max(*known);
        }
        let (none, end) = (BTreeMap::new(), settings.period_end);
        let streams =
            if is_day { self.days.get(&settings.period_start).unwrap_or(&none) } else { &self.all };
        // Of a removed edge nothing more can come.
        let reaches = |edge: &str| {
            let gone = |edge: &Edge| edge.removed.is_some_and(|at| at < end);
            let known = edges.get(edge)?;
            Some(gone(known) || latest.get(edge).is_some_and(|last| *last >= end.micros()))
        };
        let row = |source: &str, stream: &StreamCount| Stream {
            source: source.into(),
            first_seq: stream.first_seq,
            last_seq: stream.last_seq,
            records: stream.records,
            lost: stream.lost,
            unclean_starts: stream.unclean_starts,
            reaches_period_end: reaches(&name(source)),
        };
        let mut rows: Vec<Stream> = streams.iter().map(|(source, s)| row(source, s)).collect();
        let empty = StreamCount { first_seq: 1, ..StreamCount::default() };
        let here: BTreeSet<String> = streams.keys().map(|source| name(source)).collect();
        let is_silent = |(edge, known): &(&String, &Edge)| {
            let was_gone = known.removed.is_some_and(|at| at < settings.period_start);
            !was_gone && known.enrolled < end && !here.contains(*edge)
        };
        rows.extend(edges.iter().filter(is_silent).map(|(edge, _)| row(edge, &empty)));
        rows
    }

    /// The records of each source in all.
    pub(super) fn all(self) -> BTreeMap<String, StreamCount> {
        self.all
    }
}

/// The edges that were ever enrolled.
pub(super) fn edges(events: &[Event]) -> BTreeMap<String, Edge> {
    let mut edges: BTreeMap<String, Edge> = BTreeMap::new();
    for event in events {
        match event.body.kind.as_str() {
            "node_enrolled" => {
                let payload = event.payload();
                if field(&payload, "/kind") == "edge" {
                    let edge = Edge { enrolled: event.at, removed: None };
                    edges.insert(field(&payload, "/name").to_owned(), edge);
                }
            }
            "node_removed" => {
                if let Some(edge) = edges.get_mut(field(&event.payload(), "/name")) {
                    edge.removed = Some(event.at);
                }
            }
            _ => {}
        }
    }
    edges
}
