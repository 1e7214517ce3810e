//! The tables that expose the lake's proofs: `retirement` and `erasures` for deleted data, and `witnessed_checkpoints` and
//! `witnesses` for cosignatures. They let a verifier without the lake's files check the records.

use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, BooleanArray, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray,
};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use datafusion::catalog::TableProvider;
use datafusion::catalog::streaming::StreamingTable;
use datafusion::error::Result;
use datafusion::execution::TaskContext;
use datafusion::physical_plan::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::PartitionStream;
use writ_audit::erasure::SignedErasure;
use writ_audit::merkle::MerkleFrontier;
use writ_audit::retirement::SignedRetirement;
use writ_audit::witness::CheckpointNote;
use writ_lake_store::error::StoreError;
use writ_lake_store::lake_view::LakeView;
use writ_lake_store::records::row::to_bigint;
use writ_lake_store::witnessing::{WitnessingState, read_archived_notes};
use writ_model::time::Timestamp;

use crate::lake_error::from_store_error;
use crate::provider::ViewAsTable;

/// A row of `retirement` or `erasures`.
struct ProofRow {
    at: Timestamp,
    /// The number of records that were deleted, or whose text was erased.
    records: Option<u64>,
    rule: String,
    signed: String,
}

/// Reads the columns of a table.
type ColumnLoader = fn(&dyn LakeView) -> std::result::Result<Vec<ArrayRef>, StoreError>;

fn time_column<T>(rows: &[T], get: impl Fn(&T) -> Option<Timestamp>) -> ArrayRef {
    Arc::new(
        rows.iter()
            .map(|row| get(row).map(|it| it.0))
            .collect::<TimestampMicrosecondArray>()
            .with_timezone("UTC"),
    )
}

fn number_column<T>(rows: &[T], get: impl Fn(&T) -> Option<u64>) -> ArrayRef {
    Arc::new(rows.iter().map(|row| get(row).map(to_bigint)).collect::<Int64Array>())
}

fn text_column<T>(rows: &[T], get: impl Fn(&T) -> Option<String>) -> ArrayRef {
    Arc::new(rows.iter().map(get).collect::<StringArray>())
}

fn proof_columns(rows: &[ProofRow]) -> Vec<ArrayRef> {
    vec![
        time_column(rows, |it| Some(it.at)),
        number_column(rows, |it| it.records),
        text_column(rows, |it| Some(it.rule.clone())),
        text_column(rows, |it| Some(it.signed.clone())),
    ]
}

fn witness_columns(lake: &dyn LakeView) -> Vec<ArrayRef> {
    let rows = Vec::from_iter(WitnessingState::read(lake.directory()).witnesses);
    vec![
        text_column(&rows, |(name, _)| Some(name.clone())),
        number_column(&rows, |(_, it)| Some(it.size)),
        time_column(&rows, |(_, it)| it.cosigned_at),
        number_column(&rows, |(_, it)| Some(it.failures)),
        time_column(&rows, |(_, it)| it.failing_since),
        text_column(&rows, |(_, it)| it.problem.clone()),
    ]
}

fn witnessed_checkpoint_columns(
    lake: &dyn LakeView,
) -> std::result::Result<Vec<ArrayRef>, StoreError> {
    let WitnessingState { notes, quorum_size, .. } = WitnessingState::read(lake.directory());
    let mut rows: Vec<_> =
        read_archived_notes(lake.directory())?.into_iter().map(|it| (true, it)).collect();
    let is_archived = |note: &CheckpointNote| rows.iter().any(|(_, it)| it.body() == note.body());
    let latest: Vec<_> = notes
        .into_iter()
        .filter(|it| !is_archived(it))
        .map(|it| (Some(it.size) == quorum_size, it))
        .collect();
    rows.extend(latest);
    Ok(vec![
        text_column(&rows, |(_, it)| Some(it.origin.clone())),
        number_column(&rows, |(_, it)| Some(it.size)),
        text_column(&rows, |(_, it)| Some(it.root.to_string())),
        Arc::new(rows.iter().map(|(has_quorum, _)| Some(*has_quorum)).collect::<BooleanArray>()),
        text_column(&rows, |(_, it)| Some(it.to_string())),
    ])
}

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
    loader: ColumnLoader,
}

/// Returns the tables with their names. Each scan reads the current proofs.
pub(crate) fn build_table_providers(
    lake: &Arc<dyn LakeView>,
) -> Result<Vec<(&'static str, Arc<dyn TableProvider>)>> {
    let nullable = true;
    let timestamptz = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
    let time = |name| Field::new(name, timestamptz.clone(), nullable);
    let number = |name| Field::new(name, DataType::Int64, nullable);
    let text = |name| Field::new(name, DataType::Utf8, nullable);

    let proof_fields = || vec![time("time"), number("records"), text("rule"), text("proof")];
    let witness_fields = vec![
        text("witness"),
        number("tree_size"),
        time("cosigned_at"),
        number("failures"),
        time("failing_since"),
        text("problem"),
    ];
    let checkpoint_fields = vec![
        text("origin"),
        number("tree_size"),
        text("root"),
        Field::new("has_quorum", DataType::Boolean, nullable),
        text("note"),
    ];

    // Each table has a name, its fields, and the function that loads its columns for a scan.
    let tables: [(_, _, ColumnLoader); 4] = [
        ("retirement", proof_fields(), |lake| Ok(proof_columns(&retirement_proof_rows(lake)?))),
        ("erasures", proof_fields(), |lake| Ok(proof_columns(&erasure_proof_rows(lake)?))),
        ("witnesses", witness_fields, |lake| Ok(witness_columns(lake))),
        ("witnessed_checkpoints", checkpoint_fields, witnessed_checkpoint_columns),
    ];

    let mut providers = Vec::new();
    for (name, fields, loader) in tables {
        let schema = Arc::new(Schema::new(fields));
        let partition =
            ProofsPartition { lake: Arc::clone(lake), schema: Arc::clone(&schema), loader };
        let table = StreamingTable::try_new(schema, vec![Arc::new(partition)])?;
        let provider: Arc<dyn TableProvider> = Arc::new(ViewAsTable(Arc::new(table)));
        providers.push((name, provider));
    }
    Ok(providers)
}

impl ProofsPartition {
    fn load_batch(&self) -> Result<RecordBatch> {
        let columns = (self.loader)(&*self.lake).map_err(from_store_error)?;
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
