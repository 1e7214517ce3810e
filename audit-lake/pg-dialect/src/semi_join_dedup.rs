//! Removes most duplicates from the lookup side of semi, anti and mark joins.
//!
//! `IN` and `EXISTS` need only one match per row, but DataFusion visits all of them. With a
//! low-cardinality key, that costs the product of both sides.

use std::sync::Arc;

use arrow::datatypes::{Schema, SchemaRef};
use datafusion::arrow::array::{BooleanArray, RecordBatch};
use datafusion::arrow::compute::filter_record_batch;
use datafusion::common::{JoinSide, JoinType};
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::group_values::{GroupValues, new_group_values};
use datafusion::physical_plan::aggregates::order::GroupOrdering;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::future::ready;
use futures::{StreamExt, TryStreamExt};

use crate::passthrough_exec::ExecutionStrategy;

/// The size of the set of seen rows at which it is reset, in bytes.
const SEEN_ROWS_BYTES_MAX: usize = 2 * 1024 * 1024;

type JoinInputPlan = Arc<dyn ExecutionPlan>;

/// Best-effort deduplication on these columns. At least one row of each distinct value passes.
#[derive(Debug, Clone)]
pub struct SemiJoinDedup(pub Vec<usize>);

impl SemiJoinDedup {
    /// Wraps the lookup side of a join of this kind. `read` returns the columns that the join uses
    /// from a side.
    pub fn dedup_lookup_side(
        kind: JoinType,
        [left, right]: [JoinInputPlan; 2],
        read: impl Fn(JoinSide, &JoinInputPlan) -> Vec<usize>,
    ) -> [JoinInputPlan; 2] {
        use JoinType::{LeftAnti, LeftMark, LeftSemi, RightAnti, RightMark, RightSemi};
        let thinned = |side, rows| match read(side, &rows) {
            columns if columns.is_empty() => rows,
            columns => Self(columns).wrap_plan(rows),
        };
        match kind {
            LeftSemi | LeftAnti | LeftMark => [left, thinned(JoinSide::Right, right)],
            RightSemi | RightAnti | RightMark => [thinned(JoinSide::Left, left), right],
            _ => [left, right],
        }
    }
}

impl ExecutionStrategy for SemiJoinDedup {
    const NAME: &'static str = "ThinnedExec";

    fn run(
        &self,
        input: &dyn ExecutionPlan,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let columns = self.0.clone();
        let mut known = None;
        let new = input.execute(partition, context)?.map(move |rows| {
            let rows = rows?;
            Ok(filter_record_batch(
                &rows,
                &flag_and_remember_new_rows(&rows.project(&columns)?, &mut known)?,
            )?)
        });
        let new = new.try_filter(|rows| ready(rows.num_rows() > 0));
        Ok(Box::pin(RecordBatchStreamAdapter::new(input.schema(), new)))
    }
}

fn nullable_schema(schema: &Schema) -> SchemaRef {
    let fields = schema.fields().iter().map(|field| field.as_ref().clone().with_nullable(true));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// Returns a mask of the rows that were not seen before, and adds them to `known`.
fn flag_and_remember_new_rows(
    rows: &RecordBatch,
    known: &mut Option<Box<dyn GroupValues>>,
) -> Result<BooleanArray> {
    let none = || new_group_values(nullable_schema(&rows.schema()), &GroupOrdering::None);
    let mut all = known.take().map_or_else(none, Ok)?;
    let before = all.len();
    let mut numbers = Vec::new();
    all.intern(rows.columns(), &mut numbers)?;
    let mut is_due = vec![true; all.len() - before];
    let is_first = |number: usize| {
        number.checked_sub(before).and_then(|new| is_due.get_mut(new)).is_some_and(std::mem::take)
    };
    let first = BooleanArray::from(numbers.into_iter().map(is_first).collect::<Vec<_>>());
    *known = Some(all).filter(|all| all.size() <= SEEN_ROWS_BYTES_MAX);
    Ok(first)
}
