//! Of `IN` and `EXISTS` it only matters whether a row has a partner, but the engine goes through all of them: with a key of few values that takes
//! the product of both sides. So most repeated rows are taken out of the side that is only asked.

use std::sync::Arc;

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

use crate::around::Way;

/// So many bytes of rows are remembered; then it begins anew.
const KNOWN_BYTES_MAX: usize = 2 * 1024 * 1024;

type Plan = Arc<dyn ExecutionPlan>;

/// Hands on at least one of the rows that are the same in these columns.
#[derive(Debug, Clone)]
pub(crate) struct Thinned(pub(crate) Vec<usize>);

impl Thinned {
    /// The sides of a join of this kind; `read` says which columns of one it looks at.
    pub(crate) fn sides(
        kind: JoinType,
        [left, right]: [Plan; 2],
        read: impl Fn(JoinSide, &Plan) -> Vec<usize>,
    ) -> [Plan; 2] {
        use JoinType::{LeftAnti, LeftMark, LeftSemi, RightAnti, RightMark, RightSemi};
        let thinned = |side, rows| match read(side, &rows) {
            columns if columns.is_empty() => rows,
            columns => Self(columns).around(rows),
        };
        match kind {
            LeftSemi | LeftAnti | LeftMark => [left, thinned(JoinSide::Right, right)],
            RightSemi | RightAnti | RightMark => [thinned(JoinSide::Left, left), right],
            _ => [left, right],
        }
    }
}

impl Way for Thinned {
    const NAME: &'static str = "ThinnedExec";

    fn run(
        &self,
        input: &dyn ExecutionPlan,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let (columns, mut known) = (self.0.clone(), None);
        let new = input.execute(partition, context)?.map(move |rows| {
            let rows = rows?;
            Ok(filter_record_batch(&rows, &unknown(&rows.project(&columns)?, &mut known)?)?)
        });
        let new = new.try_filter(|rows| ready(rows.num_rows() > 0));
        Ok(Box::pin(RecordBatchStreamAdapter::new(input.schema(), new)))
    }
}

/// Which rows are neither known nor like one before them; afterwards all are known.
fn unknown(rows: &RecordBatch, known: &mut Option<Box<dyn GroupValues>>) -> Result<BooleanArray> {
    let none = || new_group_values(crate::derived::plain(&rows.schema()), &GroupOrdering::None);
    let mut all = known.take().map_or_else(none, Ok)?;
    let (before, mut numbers) = (all.len(), Vec::new());
    all.intern(rows.columns(), &mut numbers)?;
    let mut is_due = vec![true; all.len() - before];
    let is_first = |number: usize| {
        number.checked_sub(before).and_then(|new| is_due.get_mut(new)).is_some_and(std::mem::take)
    };
    let first = BooleanArray::from(numbers.into_iter().map(is_first).collect::<Vec<_>>());
    *known = Some(all).filter(|all| all.size() <= KNOWN_BYTES_MAX);
    Ok(first)
}
