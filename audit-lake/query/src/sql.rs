//! SQL over the lake: one DataFusion session per connection, over a shared read-only catalog.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::arrow::array::{Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use datafusion::catalog::TableProvider;
use datafusion::catalog::streaming::StreamingTable;
use datafusion::common::ScalarValue;
use datafusion::common::cast::as_timestamp_microsecond_array;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::execution::disk_manager::DiskManager;
use datafusion::execution::runtime_env::{RuntimeEnv, RuntimeEnvBuilder};
use datafusion::execution::session_state::{SessionState, SessionStateBuilder};
use datafusion::physical_plan::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::PartitionStream;
use datafusion::prelude::{DataFrame, Expr, SessionConfig, SessionContext, ident, lit, when};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use writ_audit::checkpoint::{Checkpoint, SignedCheckpoint};
use writ_audit::keys::CheckpointKeys;
use writ_lake_pg_dialect::values::PgTimeZone;
use writ_lake_pg_dialect::{DATABASE, SessionIdentity, StatementContext, catalog, tokens};
use writ_lake_store::checkpoints::checkpoint_bundles;
use writ_lake_store::derived;
use writ_lake_store::derived::DerivedTable;
use writ_lake_store::lake_view::LakeView;
use writ_lake_store::records::columns;
use writ_lake_store::records::row::to_bigint;
use writ_lake_store::views::{EVENTS, VIEWS};
use writ_model::time::Timestamp;
use writ_proto::redaction::DATABASE_SET_EVENT;

use crate::lake_error::from_store_error;
use crate::memory::memory_pool::{MemoryShare, QueryMemoryPool};
use crate::memory::spill::SpillManager;
use crate::plan::cooperative_join::CooperativeJoins;
use crate::plan::pin_snapshot::PinSnapshot;
use crate::plan::result_limits::{DEFAULT_BATCH_ROWS, LimitResultSizes};
use crate::plan::window_memory::ReserveWindowMemory;
use crate::provider::{LakeTableProvider, RowSubset, ViewAsTable, register_object_stores};
use crate::scope::ReadScope;
use crate::workers::{DistributingPlanner, WorkerPool};
use crate::{internal_udfs, parquet_reader, proof_tables};

/// The memory that all queries together may reserve, in bytes. Beyond it they spill or fail. Real
/// use is twice this, because sorts, joins and windows concatenate their buffers without reserving
/// memory.
pub const QUERY_MEMORY_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The number of checkpoints per batch.
const CHECKPOINTS_PER_BATCH: usize = 1_024;
/// The name of the memory share for the lake's internal queries.
const INTERNAL_MEMORY_SHARE_NAME: &str = "";
/// An internal table from which other views are built.
const EVENTS_TABLE: &str = "events";
/// The system catalog schema.
const PG_CATALOG: &str = "pg_catalog";

/// Creates sessions that share one bounded runtime and one catalog.
#[derive(Debug, Clone)]
pub struct SqlEngine {
    lake: Arc<dyn LakeView>,
    runtime: Arc<RuntimeEnv>,
    memory: Arc<QueryMemoryPool>,
    spill: SpillManager,
    /// The session template of each scope in use. Each person has their own scope, so only the
    /// unrestricted template is kept permanently.
    templates: Arc<Mutex<BTreeMap<ReadScope, Arc<OnceCell<SessionTemplate>>>>>,
    workers: Arc<WorkerPool>,
}

/// The initial state of every session. A separate catalog would cost each session several
/// megabytes.
struct SessionTemplate(SessionState);

impl std::fmt::Debug for SessionTemplate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SessionTemplate").finish_non_exhaustive()
    }
}

/// Creates a DataFusion runtime that has no files yet.
pub(crate) fn build_runtime(
    shares: &Arc<QueryMemoryPool>,
    spill: SpillManager,
) -> Result<Arc<RuntimeEnv>> {
    RuntimeEnvBuilder::new()
        .with_memory_pool(shares.share_for_person(INTERNAL_MEMORY_SHARE_NAME))
        .with_disk_manager_builder(DiskManager::builder().with_temp_file_factory(Arc::new(spill)))
        .build_arc()
}

impl SqlEngine {
    /// Creates an engine over `lake` with its own memory pool.
    pub fn new(lake: Arc<dyn LakeView>) -> Result<Self> {
        Self::with_memory_pool(lake, QueryMemoryPool::new(QUERY_MEMORY_BYTES_MAX))
    }

    /// Creates an engine whose queries take their memory from `shares`.
    pub fn with_memory_pool(lake: Arc<dyn LakeView>, shares: Arc<QueryMemoryPool>) -> Result<Self> {
        let spill = SpillManager::new(None)?;
        let runtime = build_runtime(&shares, spill.clone())?;
        register_object_stores(&runtime, lake.directory())?;
        Ok(Self {
            lake,
            runtime,
            memory: shares,
            spill,
            templates: Default::default(),
            workers: Default::default(),
        })
    }

    /// Sets the workers. Must be called before any session is created.
    pub fn with_workers(self, workers: Arc<WorkerPool>) -> Self {
        Self { workers, ..self }
    }

    /// Returns the workers across which large queries are distributed.
    pub fn workers(&self) -> &Arc<WorkerPool> {
        &self.workers
    }

    /// Returns the spill file factory.
    pub fn spill_manager(&self) -> &SpillManager {
        &self.spill
    }

    /// Returns the lake's public checkpoint key.
    pub fn checkpoint_public_key(&self) -> &CheckpointKeys {
        self.lake.key()
    }

    /// Returns the memory share of this person, which all of their sessions use together.
    pub fn memory_share(&self, person: &str) -> Arc<MemoryShare> {
        self.memory.share_for_person(person)
    }

    /// Creates an isolated session with unrestricted access to all tables.
    pub async fn unrestricted_session(&self) -> Result<SessionContext> {
        self.scoped_session(self.memory_share(INTERNAL_MEMORY_SHARE_NAME), &ReadScope::ALL).await
    }

    /// Creates a session that takes its memory from `share`, and sees only the records in `scope`.
    pub async fn scoped_session(
        &self,
        share: Arc<MemoryShare>,
        scope: &ReadScope,
    ) -> Result<SessionContext> {
        let held = {
            let mut templates = self.templates.lock();
            templates.retain(|of, held| *of == ReadScope::ALL || Arc::strong_count(held) > 1);
            Arc::clone(templates.entry(scope.clone()).or_default())
        };
        let template = held.get_or_try_init(|| self.session_template(scope)).await?;
        let runtime = RuntimeEnv { memory_pool: share, ..RuntimeEnv::clone(&self.runtime) };
        let state = SessionStateBuilder::new_from_existing(template.0.clone());
        let mut state = state.with_runtime_env(Arc::new(runtime)).build();
        state.config_mut().set_extension(held);
        Ok(SessionContext::new_with_state(state))
    }

    /// Builds the initial state of the sessions with this `scope`: every table and view restricted
    /// to the scope, and the lake's own planning rules.
    async fn session_template(&self, scope: &ReadScope) -> Result<SessionTemplate> {
        let context =
            SessionContext::new_with_config_rt(session_config(), Arc::clone(&self.runtime));
        self.register_scoped_tables(&context, scope)?;

        // The events table is unrestricted, so it is registered only while the views are planned.
        let events = self.events_table().await?;
        context.register_table(EVENTS_TABLE, events)?;
        for (name, definition) in VIEWS {
            let view = self.plan_view(&context, name, definition).await?;
            // A view over `statements` already has that table's restrictions.
            let table = if definition.contains("FROM statements") {
                ReadScope::ALL.restrict_table(view)?
            } else {
                scope.restrict_table(view)?
            };
            context.register_table(*name, table)?;
        }
        context.deregister_table(EVENTS_TABLE)?;

        internal_udfs::register_named_udfs(&context);
        register_pg_catalog(&context).await?;

        Ok(SessionTemplate(self.state_with_lake_rules(&context)))
    }

    /// Registers the tables of records, checkpoints and proofs, each restricted to `scope`.
    fn register_scoped_tables(&self, context: &SessionContext, scope: &ReadScope) -> Result<()> {
        // Include the leaves of redacted records too: a reader with all leaves can verify that none
        // is missing.
        let records_provider = self.table_provider(RowSubset::Records, columns::schema());
        let records = context.read_table(records_provider)?;
        let leaf = internal_udfs::leaf_hash_udf().call(vec![ident(columns::RECORD_COLUMN)]);
        let redacted = redact_addresses_and_credentials(records.with_column("leaf", leaf)?)?;
        context.register_table("records", scope.restrict_table(redacted)?)?;

        let checkpoints_provider = checkpoints_table(Arc::clone(&self.lake))?;
        let checkpoints = context.read_table(checkpoints_provider)?;
        context.register_table("checkpoints", scope.restrict_table(checkpoints)?)?;

        for (name, provider) in proof_tables::build_table_providers(&self.lake)? {
            let proofs = context.read_table(provider)?;
            context.register_table(name, scope.restrict_table(proofs)?)?;
        }
        Ok(())
    }

    /// Plans the view `name` from its SQL `definition`. The caller restricts it to a scope.
    async fn plan_view(
        &self,
        context: &SessionContext,
        name: &str,
        definition: &str,
    ) -> Result<DataFrame> {
        // These views are precomputed, except for the newest records.
        let derived_table = match name {
            "statements" => Some(DerivedTable::Statements),
            "access" => Some(DerivedTable::Access),
            "disclosures" => Some(DerivedTable::Disclosures),
            "sessions" => Some(DerivedTable::Sessions),
            _ => None,
        };
        let view = match derived_table {
            Some(table) => self.union_derived_with_newer_records(table, definition).await?,
            None => context.sql(definition).await?,
        };

        if name == "ocsf_datastore_activity" {
            return view.with_column("event", internal_udfs::ocsf_event_expr());
        }
        Ok(view)
    }

    /// Returns the state of `context`, with the lake's analyzer rules, optimizers and planner.
    fn state_with_lake_rules(&self, context: &SessionContext) -> SessionState {
        let mut builder = SessionStateBuilder::new_from_existing(context.state());
        if let Some(analyzer) = builder.analyzer() {
            analyzer.rules.insert(0, Arc::new(PinSnapshot));
            // This rule must run after type coercion.
            analyzer.rules.push(Arc::new(LimitResultSizes));
        }

        let physical_rules = writ_lake_pg_dialect::optimizer::physical::physical_optimizer_rules();
        builder
            .with_optimizer_rules(writ_lake_pg_dialect::optimizer::logical_optimizer_rules())
            .with_physical_optimizer_rules(physical_rules)
            .with_physical_optimizer_rule(Arc::new(ReserveWindowMemory))
            .with_physical_optimizer_rule(Arc::new(CooperativeJoins))
            .with_query_planner(Arc::new(DistributingPlanner(Arc::clone(&self.workers))))
            .build()
    }

    /// Returns the union of a derived table and the same view over the newer records.
    async fn union_derived_with_newer_records(
        &self,
        table: DerivedTable,
        definition: &str,
    ) -> Result<DataFrame> {
        let mut newer = vec![self.table_provider(RowSubset::Recent, columns::schema())];
        if matches!(table, DerivedTable::Statements | DerivedTable::Sessions) {
            // Open statements and sessions may have ended since.
            newer.push(
                self.table_provider(RowSubset::Derived(DerivedTable::Open), columns::schema()),
            );
        }
        // This session is used only for planning.
        let context = crate::derive::session_with_records_union(&self.runtime, 1, newer)?;
        let newer = context.sql(definition).await?;
        let schema = derived::storage_schema(newer.schema().as_arrow());
        let derived = context.read_table(self.table_provider(RowSubset::Derived(table), schema))?;
        derived.union(newer)
    }

    /// Returns the table behind the views of control events, approvals, gaps and refused
    /// connections.
    async fn events_table(&self) -> Result<Arc<dyn TableProvider>> {
        let events = self.union_derived_with_newer_records(DerivedTable::Events, EVENTS).await?;
        Ok(Arc::new(ViewAsTable(redact_addresses_and_credentials(events)?.into_view())))
    }

    fn table_provider(&self, selection: RowSubset, schema: SchemaRef) -> Arc<dyn TableProvider> {
        Arc::new(LakeTableProvider::new(Arc::clone(&self.lake), selection, schema))
    }

    /// Returns the receive time of the last of the first `records` records, or `None` if it has
    /// none.
    pub async fn last_receive_time(&self, records: u64) -> Result<Option<Timestamp>> {
        let last = RowSubset::Range(records.saturating_sub(1)..records);
        let config = parquet_reader::base_session_config();
        let context = SessionContext::new_with_config_rt(config, Arc::clone(&self.runtime));
        let last = context.read_table(self.table_provider(last, columns::schema()))?;
        let found = last.select_columns(&[columns::RECEIVED_COLUMN])?.collect().await?;
        let times = found.iter().map(|batch| as_timestamp_microsecond_array(batch.column(0)));
        let times = times.collect::<Result<Vec<_>>>()?;
        Ok(times.into_iter().flat_map(|times| times.iter()).flatten().next().map(Timestamp))
    }

    /// Runs one query in a new session, in the same way as an auditor's, and returns all rows.
    pub async fn query(&self, sql: &str) -> Result<Vec<RecordBatch>> {
        let session = self.unrestricted_session().await?;
        let now = writ_lake_pg_dialect::now_micros();
        let context = StatementContext {
            zone: PgTimeZone::UTC,
            start_times: (now, now),
            settings: Vec::new(),
            identity: SessionIdentity::default(),
        };

        let query = tokens::parse_query(sql)?;
        let planned =
            writ_lake_pg_dialect::plan_read_only_query(query, session.state(), context, Vec::new())
                .await?;
        let frame = session.execute_logical_plan(planned.plan.clone()).await?;
        let batches = frame.collect().await?;

        // Give the columns the names that a client would see.
        let is_nullable = true;
        let mut renamed = Vec::new();
        for batch in batches {
            let mut named_columns = Vec::new();
            for ((name, _), column) in planned.result_columns().into_iter().zip(batch.columns()) {
                named_columns.push((name, Arc::clone(column), is_nullable));
            }
            renamed.push(RecordBatch::try_from_iter_with_nullable(named_columns)?);
        }
        Ok(renamed)
    }
}

/// Returns the DataFusion settings of a SQL session.
fn session_config() -> SessionConfig {
    parquet_reader::base_session_config()
        // In PostgreSQL, `SELECT * FROM (… ORDER BY n) t LIMIT 10` returns the first ten, and
        // tools rely on it.
        .set_bool("datafusion.sql_parser.enable_subquery_sort_elimination", false)
        // Keep a single stream, such as a series, in order. Scans of several files still have
        // one stream per core.
        .with_round_robin_repartition(false)
        // DataFusion is inconsistent about the nullability of booleans, and would fail a GROUP
        // BY on one.
        .set_bool("datafusion.execution.skip_physical_aggregate_schema_check", true)
        .with_default_catalog_and_schema(DATABASE, "public")
        .with_create_default_catalog_and_schema(true)
        .with_batch_size(DEFAULT_BATCH_ROWS)
}

/// Adds `pg_catalog`, which describes the session's tables.
async fn register_pg_catalog(context: &SessionContext) -> Result<()> {
    let database = context
        .catalog(DATABASE)
        .ok_or_else(|| DataFusionError::Internal("no catalog".to_owned()))?;
    let mut tables = BTreeMap::new();
    for name in database.schema("public").map(|public| public.table_names()).unwrap_or_default() {
        tables.insert(name.clone(), context.table_provider(name).await?.schema());
    }
    database
        .register_schema(PG_CATALOG, catalog::CatalogSchemaProvider::for_tables(tables))
        .map(drop)
}

/// Redacts database addresses and credentials from the records. Only administrators may see them,
/// in `writ cluster events`. The files keep them, because the proofs depend on them.
fn redact_addresses_and_credentials(records: DataFrame) -> Result<DataFrame> {
    let names = records.schema().fields().iter().map(|field| field.name().clone());
    let instead = |name: &str, value: Expr| {
        let says_where = ident("event_kind").eq(lit(DATABASE_SET_EVENT));
        when(says_where, value).otherwise(ident(name)).map(|shown| shown.alias(name))
    };
    let shown = names.map(|name| match name.as_str() {
        "payload" => instead(
            &name,
            internal_udfs::redact_database_location_udf().call(vec![ident("payload")]),
        ),
        "record" => instead(&name, lit(ScalarValue::Binary(None))),
        _ => Ok(ident(name)),
    });
    let shown = shown.collect::<Result<Vec<_>>>()?;
    records.select(shown)
}

/// The `checkpoints` table. Each scan reads the current checkpoints.
#[derive(Debug)]
struct CheckpointsPartition {
    lake: Arc<dyn LakeView>,
    schema: SchemaRef,
}

fn checkpoints_table(lake: Arc<dyn LakeView>) -> Result<Arc<dyn TableProvider>> {
    let text = |name| Field::new(name, DataType::Utf8, true);
    let integer = |name| Field::new(name, DataType::Int64, true);
    let time = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
    let schema = Arc::new(Schema::new(vec![
        Field::new("time", time, true),
        integer("number"),
        integer("tree_size"),
        text("root"),
        text("hash"),
        text("previous"),
        text("key"),
        text("signature"),
        integer("sources"),
        text("lake"),
        text("public_key"),
    ]));
    let stream = CheckpointsPartition { lake, schema: Arc::clone(&schema) };
    let table = StreamingTable::try_new(schema, vec![Arc::new(stream)])?;
    Ok(Arc::new(ViewAsTable(Arc::new(table))))
}

impl CheckpointsPartition {
    /// Converts rows of the `checkpoints` table to a batch, column by column.
    fn to_batch(&self, rows: &[CheckpointsTableRow]) -> Result<RecordBatch> {
        let text_column = |get: fn(&CheckpointsTableRow) -> Option<&str>| {
            Arc::new(rows.iter().map(get).collect::<StringArray>())
        };
        let integer_column = |get: fn(&CheckpointsTableRow) -> u64| {
            Arc::new(rows.iter().map(|row| Some(to_bigint(get(row)))).collect::<Int64Array>())
        };

        let times: TimestampMicrosecondArray = rows.iter().map(|row| Some(row.at)).collect();

        // A checkpoint that none of the lake's keys has signed shows NULL.
        let keys = self.lake.key();
        let keys_text = keys.to_string();
        let key_ids: Vec<String> = keys.all().map(|key| key.id().0).collect();
        let public_keys: StringArray = rows
            .iter()
            .map(|row| key_ids.contains(&row.key).then_some(keys_text.as_str()))
            .collect();

        // The columns are listed in the order of the table's schema.
        let batch = RecordBatch::try_new(
            Arc::clone(&self.schema),
            vec![
                Arc::new(times.with_timezone("UTC")),
                integer_column(|row| row.number),
                integer_column(|row| row.tree_size),
                text_column(|row| Some(&row.root)),
                text_column(|row| Some(&row.hash)),
                text_column(|row| row.previous.as_deref()),
                text_column(|row| Some(&row.key)),
                text_column(|row| Some(&row.signature)),
                integer_column(|row| row.sources),
                text_column(|row| Some(&row.lake)),
                Arc::new(public_keys),
            ],
        )?;
        Ok(batch)
    }
}

/// A row of the `checkpoints` table. It omits the source heads, which would take too much memory.
struct CheckpointsTableRow {
    at: i64,
    number: u64,
    tree_size: u64,
    root: String,
    hash: String,
    previous: Option<String>,
    key: String,
    signature: String,
    sources: u64,
    lake: String,
}

impl From<SignedCheckpoint> for CheckpointsTableRow {
    fn from(signed: SignedCheckpoint) -> Self {
        let hash = signed.content.hash().to_string();
        let Checkpoint { lake, number, tree_size, root, heads, at, previous } = signed.content;
        Self {
            at: at.0,
            number,
            tree_size,
            root: root.to_string(),
            hash,
            previous: previous.map(|hash| hash.to_string()),
            key: signed.key.to_string(),
            signature: hex::encode(signed.signature),
            sources: heads.len() as u64,
            lake,
        }
    }
}

impl PartitionStream for CheckpointsPartition {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _context: Arc<TaskContext>) -> SendableRecordBatchStream {
        let this = Self { lake: Arc::clone(&self.lake), schema: Arc::clone(&self.schema) };
        let read = move || -> Result<_> {
            let mut all = checkpoint_bundles::read_all(this.lake.directory())
                .map_err(from_store_error)?
                .peekable();
            Ok(std::iter::from_fn(move || {
                all.peek()?;
                let next = all.by_ref().take(CHECKPOINTS_PER_BATCH);
                let shown = next
                    .map(|signed| signed.map(CheckpointsTableRow::from))
                    .collect::<Result<Vec<_>, _>>();
                Some(shown.map_err(from_store_error).and_then(|shown| this.to_batch(&shown)))
            }))
        };

        let batches: Box<dyn Iterator<Item = _> + Send> = match read() {
            Ok(batches) => Box::new(batches),
            Err(error) => Box::new(std::iter::once(Err(error))),
        };
        let batches = futures::stream::iter(batches);
        Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.schema), batches))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::path::Path;

    use writ_lake_store::delta::table::DataFile;
    use writ_lake_store::error::StoreError;

    use super::*;
    use crate::memory::spill::SPILL_BYTES_MAX;

    #[derive(Debug)]
    struct Empty;

    impl LakeView for Empty {
        fn files(&self) -> std::result::Result<Arc<Vec<DataFile>>, StoreError> {
            Ok(Arc::default())
        }
        fn directory(&self) -> &Path {
            Path::new("nowhere")
        }
        fn key(&self) -> &CheckpointKeys {
            static KEYS: CheckpointKeys =
                CheckpointKeys { current: writ_audit::PublicKey([0; 32]), retired: Vec::new() };
            &KEYS
        }
        fn retirement_proof(
            &self,
        ) -> std::result::Result<Option<writ_audit::retirement::SignedRetirement>, StoreError>
        {
            Ok(None)
        }
        fn erasure_orders(
            &self,
        ) -> std::result::Result<Vec<writ_audit::erasure::SignedErasure>, StoreError> {
            Ok(Vec::new())
        }
    }

    /// An engine over a lake without records.
    pub(crate) fn empty_engine() -> SqlEngine {
        SqlEngine::new(Arc::new(Empty)).expect("an engine")
    }

    #[tokio::test]
    async fn sessions_share_one_catalog_that_is_freed_with_the_engine() {
        let engine = empty_engine();
        let one = engine.unrestricted_session().await.expect("one");
        let two = engine.unrestricted_session().await.expect("two");
        let catalog = |session: &SessionContext| Arc::clone(session.state().catalog_list());
        assert!(Arc::ptr_eq(&catalog(&one), &catalog(&two)));
        // What one session sets is not seen by the other.
        one.sql("SET datafusion.execution.batch_size = 7").await.expect("set");
        assert_eq!(
            (one.copied_config().batch_size(), two.copied_config().batch_size() > 7),
            (7, true)
        );
        let tables = "SELECT count(*) FROM pg_catalog.pg_class WHERE relname = 'statements'";
        let found = two.sql(tables).await.expect("planned").collect().await.expect("run");
        assert_eq!(found.iter().map(RecordBatch::num_rows).sum::<usize>(), 1);
        let left = Arc::downgrade(&catalog(&one));
        drop((one, two));
        assert!(left.upgrade().is_some(), "the engine has it");
        drop(engine);
        assert!(left.upgrade().is_none(), "nobody has it any more");
    }

    #[tokio::test]
    async fn slow_spilling_is_limited_to_the_disk_budget_that_others_leave() {
        let sorted =
            "SELECT md5(CAST(value AS TEXT)) AS t FROM generate_series(1, 400000) ORDER BY t";
        for (left, state) in [(SPILL_BYTES_MAX, None), (1024 * 1024, Some("53100"))] {
            let memory = QueryMemoryPool::new(16 * 1024 * 1024);
            let engine = SqlEngine::with_memory_pool(Arc::new(Empty), memory).expect("an engine");
            engine.spill.update_disk_limit_and_get_usage(SPILL_BYTES_MAX - left);
            let session = engine.unrestricted_session().await.expect("a session");
            let answer = session.sql(sorted).await.expect("planned").collect().await;
            let fault = answer
                .err()
                .map(|error| writ_lake_pg_dialect::error::PgError::from_datafusion(&error));
            assert_eq!(fault.as_ref().map(|it| it.state.0), state, "{fault:?}");
        }
    }

    #[tokio::test]
    async fn scoped_catalog_is_freed_after_its_last_session() {
        let engine = empty_engine();
        let session = engine
            .scoped_session(engine.memory_share("dana"), &ReadScope::none())
            .await
            .expect("hers");
        let left = Arc::downgrade(session.state().catalog_list());
        drop(engine.unrestricted_session().await.expect("another"));
        session.sql("SELECT * FROM pg_catalog.pg_class").await.expect("she still has it");
        drop(session);
        drop(engine.unrestricted_session().await.expect("another"));
        assert!(left.upgrade().is_none());
    }
}
