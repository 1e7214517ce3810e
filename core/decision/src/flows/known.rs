//! The recorded flows of a database, by the name of their target's table.

use std::collections::{BTreeSet, HashMap};

use writ_model::approval::impact::{DownstreamCopy, Impact};
use writ_model::flow::{ALL_COLUMNS, FlowStatus, RecordedFlow};
use writ_model::{Catalog, ColumnRef, Relation, Tag};

use crate::sensitivity::column_ref;

/// Flows apply to names and not to objects. A tag is therefore in place before its table is created or swapped in.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct KnownFlows(HashMap<String, HashMap<String, Vec<RecordedFlow>>>);

impl KnownFlows {
    pub(crate) fn new(flows: &[RecordedFlow]) -> Self {
        let mut known = Self::default();
        for recorded in flows {
            let ColumnRef { schema, relation, .. } = &recorded.flow.target;
            let of_schema = known.0.entry(schema.clone()).or_default();
            of_schema.entry(relation.clone()).or_default().push(recorded.clone());
        }
        known
    }

    /// Returns the flows into a table, including the harmless ones.
    pub(crate) fn of_table(&self, schema: &str, name: &str) -> &[RecordedFlow] {
        self.0.get(schema).and_then(|tables| tables.get(name)).map_or(&[], Vec::as_slice)
    }

    /// Returns the flows that give `column` tags. A flow into all columns spares one that `is_marked_harmless`.
    pub(crate) fn tagging<'a>(
        &'a self,
        column: &'a ColumnRef,
        is_marked_harmless: bool,
    ) -> impl Iterator<Item = &'a RecordedFlow> {
        self.of_table(&column.schema, &column.relation).iter().filter(move |recorded| {
            let is_spared = is_marked_harmless && recorded.flow.target.column == ALL_COLUMNS;
            recorded.status != FlowStatus::Harmless
                && recorded.flow.fills_column(&column.column)
                && !is_spared
        })
    }

    /// Adds to `impact` the columns in `catalog` that were filled from its written tables, also through tables that are gone.
    pub(crate) fn add_downstream_copies(&self, catalog: &Catalog, impact: &mut Impact) {
        let mut targets: HashMap<&ColumnRef, Vec<&ColumnRef>> = HashMap::new();
        for RecordedFlow { flow, .. } in self.0.values().flat_map(HashMap::values).flatten() {
            targets.entry(&flow.source).or_default().push(&flow.target);
        }

        let written: BTreeSet<String> =
            impact.writes.iter().map(|write| write.table.clone()).collect();
        let is_written = |column: &&&ColumnRef| {
            written.contains(&format!("{}.{}", column.schema, column.relation))
        };
        for source in targets.keys().filter(is_written) {
            let mut seen = BTreeSet::from([*source]);
            let mut pending = vec![*source];
            while let Some(column) = pending.pop() {
                let unseen =
                    targets.get(column).into_iter().flatten().filter(|it| seen.insert(**it));
                pending.extend(unseen);

                if column != *source && catalog.relation(&column.schema, &column.relation).is_some()
                {
                    impact.downstream.insert(DownstreamCopy {
                        column: column.to_string(),
                        source: source.to_string(),
                    });
                }
            }
        }
        impact.truncate();
    }

    /// Adds the tags that the columns of `relation` have inherited.
    pub(crate) fn collect_tags(
        &self,
        relation: &Relation,
        is_marked_harmless: impl Fn(&ColumnRef) -> bool,
        tags: &mut BTreeSet<(ColumnRef, Tag)>,
    ) {
        for RecordedFlow { flow, status } in self.of_table(&relation.schema, &relation.name) {
            if *status == FlowStatus::Harmless {
                continue;
            }

            let filled = relation.columns.iter().filter(|column| flow.fills_column(&column.name));
            let mut columns: Vec<ColumnRef> =
                filled.map(|it| column_ref(relation, &it.name)).collect();
            if flow.target.column == ALL_COLUMNS {
                columns.retain(|column| !is_marked_harmless(column));
            } else if columns.is_empty() {
                // The catalog may be a moment behind. A mask makes `*` select only the known columns.
                columns.push(flow.target.clone());
            }

            for column in columns {
                tags.extend(flow.tags.iter().map(|tag| (column.clone(), tag.clone())));
            }
        }
    }
}
