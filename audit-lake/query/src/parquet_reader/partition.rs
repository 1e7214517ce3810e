//! Reads one partition of a scan, file by file. In each row group it decodes the filter's columns
//! first, and then the other columns for the matching rows.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow::array::{BooleanArray, RecordBatch, RecordBatchOptions};
use arrow::compute::filter_record_batch;
use datafusion::common::exec_err;
use datafusion::datasource::physical_plan::parquet::metadata::DFParquetMetadata;
use datafusion::error::Result;
use datafusion::execution::TaskContext;
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_optimizer::pruning::{PruningPredicate, PruningPredicateBuilder};
use object_store::{GetResultPayload, ObjectMeta, ObjectStore, ObjectStoreExt};
use parquet::file::metadata::PageIndexPolicy;
use writ_lake_store::records::empty_strings::pad_empty_buffers;

use super::predicate::ScanPredicate;
use super::row_group::{DecodedBatch, OpenRowGroup, ScanRowGroup};
use super::row_selection::WantedRows;
use super::{ReadExec, TimeSlice};
use crate::scan::ScanFile;

type DecodedBatches = Box<dyn Iterator<Item = Result<DecodedBatch>> + Send>;

/// Returns true if the statistics prove that no row of the group matches.
fn can_prune_row_group(by: Option<&PruningPredicate>, group: &ScanRowGroup) -> bool {
    by.is_some_and(|by| by.prune(group).is_ok_and(|may| may == [false]))
}

pub(super) struct PartitionReader {
    scan: ReadExec,
    context: Arc<TaskContext>,
    store: Arc<dyn ObjectStore>,
    time_slice: TimeSlice,
    files: std::vec::IntoIter<ScanFile>,
    /// The remaining row groups of the current file.
    groups: VecDeque<(ObjectMeta, ScanRowGroup)>,
    /// The remaining batches of the current row group.
    rows: DecodedBatches,
}

impl PartitionReader {
    pub(super) fn new(
        scan: ReadExec,
        files: Vec<ScanFile>,
        context: Arc<TaskContext>,
    ) -> Result<Self> {
        let store =
            context.runtime_env().object_store(ObjectStoreUrl::parse(scan.definition.url)?)?;
        let time_slice = TimeSlice::new(context.session_config().batch_size());
        let files = files.into_iter();
        let rows = Box::new(std::iter::empty());
        Ok(Self { scan, context, store, time_slice, files, groups: VecDeque::new(), rows })
    }

    /// Returns the next batch of matching rows.
    pub(super) async fn next_batch(&mut self) -> Result<Option<RecordBatch>> {
        loop {
            self.time_slice.yield_if_due().await;
            if let Some(rows) = self.rows.next() {
                let rows = rows?;
                let schema = Arc::clone(self.scan.properties.eq_properties.schema());
                let columns = schema.fields().iter().map(|field| rows.column(field)).collect();
                let count = RecordBatchOptions::new().with_row_count(Some(rows.selection.len()));
                let all = RecordBatch::try_new_with_options(schema, columns, &count)?;
                let wanted = filter_record_batch(&all, &BooleanArray::from(rows.selection))?;
                return Ok(Some(pad_empty_buffers(&wanted)?));
            } else if let Some((object, group)) = self.groups.pop_front() {
                self.start_reading_row_group(&object, &group).await?;
            } else if let Some(file) = self.files.next() {
                self.groups = self.load_row_groups(file).await?;
            } else {
                return Ok(None);
            }
        }
    }

    /// Reads a file's footer, and returns its row groups in the order in which they are scanned.
    async fn load_row_groups(
        &mut self,
        file: ScanFile,
    ) -> Result<VecDeque<(ObjectMeta, ScanRowGroup)>> {
        let ScanFile { path, size_bytes, .. } = file;
        let object = ObjectMeta {
            location: path.into(),
            last_modified: Default::default(),
            size: size_bytes,
            e_tag: None,
            version: None,
        };

        // Files are immutable, so their footers are cached across queries.
        let footer_cache = self.context.runtime_env().cache_manager.get_file_metadata_cache();
        let footer_reader = DFParquetMetadata::new(&*self.store, &object)
            .with_file_metadata_cache(Some(footer_cache))
            .with_page_index_policy(Some(PageIndexPolicy::Skip));
        let footer = footer_reader.fetch_metadata().await?;

        let definition = &self.scan.definition;
        let mut group_numbers: Vec<usize> = (0..footer.num_row_groups()).collect();
        if definition.is_newest_first {
            group_numbers.reverse();
        }

        let mut groups = VecDeque::new();
        for number in group_numbers {
            let table = Arc::clone(&definition.table);
            let group = ScanRowGroup { table, footer: Arc::clone(&footer), number };
            groups.push_back((object.clone(), group));
        }
        Ok(groups)
    }

    fn pruning_predicate(&self, by: &Arc<dyn PhysicalExpr>) -> Option<PruningPredicate> {
        let builder = PruningPredicateBuilder::new()
            .with_file_schema(Arc::clone(&self.scan.definition.table));
        builder.try_build(Arc::clone(by)).ok()
    }

    /// Finds the rows of a Parquet row group that pass the filters, and sets `self.rows` to an
    /// iterator that decodes them. Leaves `self.rows` unchanged if no row passes.
    async fn start_reading_row_group(
        &mut self,
        object: &ObjectMeta,
        group: &ScanRowGroup,
    ) -> Result<()> {
        // Skip the group if its statistics prove that no row passes the scan's filter.
        let definition = Arc::clone(&self.scan.definition);
        let filter_pruning =
            definition.pruning.get_or_init(|| self.pruning_predicate(definition.filter.as_ref()?));
        if can_prune_row_group(filter_pruning.as_ref(), group) {
            return Ok(());
        }

        // While the query runs, sorts and joins above the scan supply further filters (hints), such
        // as the range of a join's keys. These can rule the group out in the same way.
        let hints = self.scan.current_dynamic_filters()?;
        for hint in &hints {
            let hint_pruning = self.pruning_predicate(hint);
            if can_prune_row_group(hint_pruning.as_ref(), group) {
                return Ok(());
            }
        }

        let fetched = self.store.get(&object.location).await?;
        let GetResultPayload::File(file, _) = fetched.payload else {
            return exec_err!("{} is not a local file", object.location);
        };

        // Decode only the filters' columns first, to find the rows that match.
        let mut hint_predicates = Vec::new();
        for hint in &hints {
            hint_predicates.push(ScanPredicate::new(hint, &definition.table)?);
        }
        let opened = OpenRowGroup { group, file: &file };
        let wanted = self.apply_predicates(opened, &hint_predicates).await?;

        // The output columns are then decoded for those rows, batch by batch.
        if wanted.count() > 0 {
            let batch_rows = self.time_slice.rows;
            let batches =
                group.decode_columns(&file, &definition.columns, &[], &wanted, batch_rows)?;
            self.rows = Box::new(batches);
        }
        Ok(())
    }

    /// Returns the rows of a row group that pass the scan's conditions and the `hints`. Conditions
    /// come from the query and must hold. Hints come from sorts and joins, and only save work.
    ///
    /// Predicates run cheapest first, and may be evaluated on rows that others reject. An error
    /// from such a row must not fail the statement. So a condition that fails is retried at the
    /// end, only on the rows that passed all others.
    async fn apply_predicates(
        &mut self,
        opened: OpenRowGroup<'_>,
        hints: &[ScanPredicate],
    ) -> Result<WantedRows> {
        // Conditions come before hints in the numbering, so a condition's number is its index in
        // `conditions`. The retry below relies on that.
        let conditions = &self.scan.definition.conditions;
        let mut by_cost: Vec<(usize, &ScanPredicate)> =
            conditions.iter().chain(hints).enumerate().collect();
        by_cost.sort_by_cached_key(|(_, predicate)| predicate.cost_per_rejected_row(opened.group));

        // Each predicate narrows the wanted rows. An error here may come from an unwanted row.
        let mut wanted = WantedRows::all(opened.group.row_count());
        let mut failed_indexes = Vec::new();
        for (index, predicate) in by_cost {
            let outcome = predicate.filter_rows(opened, &wanted, &mut self.time_slice).await;
            match outcome {
                Ok(remaining) if remaining.count() == 0 => return Ok(remaining),
                Ok(remaining) => wanted = remaining,
                Err(_) => failed_indexes.push(index),
            }
        }

        // Only conditions are retried; a hint that failed is left out.
        for (index, condition) in conditions.iter().enumerate() {
            if failed_indexes.contains(&index) {
                wanted = condition
                    .filter_wanted_rows_only(opened, &wanted, &mut self.time_slice)
                    .await?;
            }
        }
        Ok(wanted)
    }
}
