//! The `retirement` and `erasures` tables, which expose the lake's signed proofs for deleted data.
//!
//! They let verifiers other than `writ audit verify` check the remaining records against the
//! checkpoints. Both are empty until something is deleted.

use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray,
};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use datafusion::catalog::TableProvider;
use datafusion::catalog::streaming::StreamingTable;
use datafusion::error::Result;
use datafusion::execution::TaskContext;
use datafusion::physical_plan::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::PartitionStream;
use writ_audit::merkle::MerkleFrontier;
use writ_audit::retirement::SignedRetirement;
use writ_lake_store::erasure::SignedErasure;
use writ_lake_store::error::StoreError;
use writ_lake_store::lake_view::LakeView;
use writ_lake_store::records::row::to_bigint;
use writ_model::time::Timestamp;

use crate::lake_error::from_store_error;
use crate::provider::ViewAsTable;

/// A row of either table.
struct ProofRow {
    at: Timestamp,
    /// The number of records that were deleted, or whose text was erased.
    records: Option<u64>,
    rule: String,
    signed: String,
}

type ProofLoader = fn(&dyn LakeView) -> std::result::Result<Vec<ProofRow>, StoreError>;

fn retirement_proof_rows(lake: &dyn LakeView) -> std::result::Result<Vec<ProofRow>, StoreError> {
    let proof = |signed: SignedRetirement| ProofRow {
        at: signed.content.at,
        records: MerkleFrontier::from_bytes(&signed.content.frontier).ok().map(|tree| tree.size()),
        signed: hex::encode(signed.to_bytes()),
        rule: signed.content.rule,
    };
    Ok(lake.retirement_proof()?.into_iter().map(proof).collect())
}

fn erasure_proof_rows(lake: &dyn LakeView) -> std::result::Result<Vec<ProofRow>, StoreError> {
    let proof = |erasure: SignedErasure| ProofRow {
        at: erasure.order.at,
        records: Some(erasure.order.erasable_count),
        rule: erasure.order.to_string(),
        signed: erasure.to_json().to_string(),
    };
    Ok(lake.erasure_orders()?.into_iter().map(proof).collect())
}

#[derive(Debug)]
struct ProofsPartition {
    lake: Arc<dyn LakeView>,
    schema: SchemaRef,
    loader: ProofLoader,
}

/// Returns both tables with their names. Each scan reads the current proofs.
pub(crate) fn build_table_providers(
    lake: &Arc<dyn LakeView>,
) -> Result<Vec<(&'static str, Arc<dyn TableProvider>)>> {
    let time = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
    let schema = Arc::new(Schema::new(vec![
        Field::new("time", time, true),
        Field::new("records", DataType::Int64, true),
        Field::new("rule", DataType::Utf8, true),
        Field::new("proof", DataType::Utf8, true),
    ]));
    let table = |(name, loader): (&'static str, ProofLoader)| {
        let stream =
            ProofsPartition { lake: Arc::clone(lake), schema: Arc::clone(&schema), loader };
        let table = StreamingTable::try_new(Arc::clone(&schema), vec![Arc::new(stream)])?;
        Ok((name, Arc::new(ViewAsTable(Arc::new(table))) as _))
    };
    [("retirement", retirement_proof_rows as ProofLoader), ("erasures", erasure_proof_rows)]
        .into_iter()
        .map(table)
        .collect()
}

impl ProofsPartition {
    fn load_batch(&self) -> Result<RecordBatch> {
        let all = (self.loader)(&*self.lake).map_err(from_store_error)?;
        let times: TimestampMicrosecondArray = all.iter().map(|one| Some(one.at.0)).collect();
        let sizes: Int64Array = all.iter().map(|one| one.records.map(to_bigint)).collect();
        let rules: StringArray = all.iter().map(|one| Some(&one.rule)).collect();
        let proofs: StringArray = all.iter().map(|one| Some(&one.signed)).collect();
        let columns: Vec<ArrayRef> = vec![
            Arc::new(times.with_timezone("UTC")),
            Arc::new(sizes),
            Arc::new(rules),
            Arc::new(proofs),
        ];
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns)?)
    }
}

impl PartitionStream for ProofsPartition {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _context: Arc<TaskContext>) -> SendableRecordBatchStream {
        let batches = futures::stream::iter([self.load_batch()]);
        Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.schema), batches))
    }
}
