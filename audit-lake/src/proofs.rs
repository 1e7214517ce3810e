//! The table `retirement`: what proves the records that went by rule, so that others than `writ audit verify` can hold what is left against the checkpoints.
//! It has one row, or none while all records are there.

use std::sync::Arc;

use datafusion::arrow::array::{Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use datafusion::catalog::TableProvider;
use datafusion::catalog::streaming::StreamingTable;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::physical_plan::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::PartitionStream;
use writ_audit::Frontier;

use crate::provider::Listed;
use crate::row::bigint;
use crate::visible::Visible;

/// Its name.
pub(crate) const TABLE: &str = "retirement";

#[derive(Debug)]
struct Retired {
    lake: Arc<dyn Visible>,
    schema: SchemaRef,
}

/// The table, as it is at the moment of the scan.
pub(crate) fn table(lake: Arc<dyn Visible>) -> Result<Arc<dyn TableProvider>> {
    let time = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
    let schema = Arc::new(Schema::new(vec![
        Field::new("time", time, true),
        Field::new("records", DataType::Int64, true),
        Field::new("rule", DataType::Utf8, true),
        Field::new("proof", DataType::Utf8, true),
    ]));
    let stream = Retired { lake, schema: Arc::clone(&schema) };
    let table = StreamingTable::try_new(schema, vec![Arc::new(stream)])?;
    Ok(Arc::new(Listed(Arc::new(table))))
}

impl Retired {
    fn batch(&self) -> Result<RecordBatch> {
        let signed = self.lake.retired().map_err(DataFusionError::from)?;
        let all = || signed.iter().map(|signed| &signed.content);
        let records = |frontier: &[u8]| {
            Frontier::from_bytes(frontier).ok().map(|frontier| bigint(frontier.size()))
        };
        let times: TimestampMicrosecondArray = all().map(|one| Some(one.at.0)).collect();
        let sizes: Int64Array = all().map(|one| records(&one.frontier)).collect();
        let rules: StringArray = all().map(|one| Some(one.rule.as_str())).collect();
        let proofs = signed.iter().map(|signed| Some(hex::encode(signed.to_bytes())));
        let proofs: StringArray = proofs.collect();
        let columns: Vec<Arc<dyn datafusion::arrow::array::Array>> = vec![
            Arc::new(times.with_timezone("UTC")),
            Arc::new(sizes),
            Arc::new(rules),
            Arc::new(proofs),
        ];
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns)?)
    }
}

impl PartitionStream for Retired {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _context: Arc<TaskContext>) -> SendableRecordBatchStream {
        let batches = futures::stream::iter([self.batch()]);
        Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.schema), batches))
    }
}
