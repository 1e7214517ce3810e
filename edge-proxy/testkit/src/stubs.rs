//! Permissive methods for test doubles. The traits have no defaults, so that a real implementation cannot omit one (C9).

/// Implements the methods of `Gate` that the test gates do not simulate.
macro_rules! gate_stubs {
    () => {
        fn staleness(&self) -> writ_enforcement::staleness::Staleness {
            writ_enforcement::staleness::Staleness::default()
        }
        fn take_access_change(&mut self) -> bool {
            true
        }
        fn decide_with_hints(
            &mut self,
            text: &[u8],
            _: StatementHints,
            now: Timestamp,
        ) -> Arc<PostgresDecision> {
            self.decide(text, now)
        }
        fn submission_decision(
            &mut self,
            decision: &Arc<PostgresDecision>,
            _policy: Decision,
        ) -> Arc<PostgresDecision> {
            Arc::clone(decision)
        }
        fn decide_with_names(
            &mut self,
            before: &PostgresDecision,
            _names: &Arc<SessionNames>,
            now: Timestamp,
        ) -> Arc<PostgresDecision> {
            self.decide(&before.text, now)
        }
        fn may_run_user_code(&self, _facts: &StatementFacts) -> bool {
            true
        }
        fn may_raise_masked_value(&self, context: &str, _: Option<&StatementFacts>) -> bool {
            context.contains("reads_masked")
        }
        fn has_unclassified_tables(&self) -> bool {
            false
        }
        fn note_forwarded(&mut self, _decision: &PostgresDecision, _now: Timestamp) {}
        fn track_temporary_tables(
            &mut self,
            _: writ_edge_postgres::gate::SessionEvent<'_>,
            _now: Timestamp,
        ) {
        }
        fn note_row_quoted(&self, _relation: (&str, &str), _now: Timestamp) {}
        fn has_read_new_tags(&self, _now: Timestamp) -> bool {
            false
        }
        fn note_rolled_back(
            &mut self,
            _text: &[u8],
            _: writ_model::facts::measurement::WriteMeasurement,
            _now: Timestamp,
        ) -> bool {
            false
        }
        fn review_write(
            &self,
            _: &PostgresDecision,
            _: Option<&RowCounts>,
            _now: Timestamp,
        ) -> writ_enforcement::WriteReview {
            writ_enforcement::WriteReview::default()
        }
        fn retained_columns(&self, _facts: &StatementFacts) -> Vec<RetainedColumn> {
            Vec::new()
        }
        fn is_mask_stricter(&self, _taken: &RetainedColumn) -> bool {
            false
        }
    };
}
pub(crate) use gate_stubs;

/// Implements the methods of `ApprovalSupport` that the test gates do not simulate.
macro_rules! approval_stubs {
    () => {
        fn deployment(&self) -> Option<&writ_model::Delegation> {
            None
        }
        fn destroyed_data(
            &self,
            _decision: &PostgresDecision,
        ) -> Option<writ_postgres::DestroyedData> {
            None
        }
        fn impact(&self, _decisions: &[&PostgresDecision]) -> Option<Impact> {
            None
        }
        fn check_dry_run(&self, _decision: &PostgresDecision) -> Result<DryRunPlan, String> {
            Err("this edge cannot measure statements".to_owned())
        }
        fn parse_row_counts(&self, row: &[Option<&[u8]>]) -> Option<RowCounts> {
            parse_row_counts(row, &Catalog::default())
        }
        fn matching_template(&self, _decision: &PostgresDecision) -> Option<Arc<ApprovedTemplate>> {
            None
        }
        fn may_use_time_settings(&self, _decision: &PostgresDecision) -> bool {
            true
        }
        fn calls_user_functions(&self, decision: &PostgresDecision) -> bool {
            decision.facts.may_run_user_code(writ_model::config::DatabaseEngine::Postgresql)
        }
        fn bind_template(&self, _sql: &str, _template: &mut Template) {}
    };
}
pub(crate) use approval_stubs;

/// Implements the methods of `DatabaseStateSource` that no test needs, and those that are named.
#[macro_export]
macro_rules! source_stubs {
(@is_newest) => {
fn is_newest(&self, state: &Arc<DatabaseState>) -> bool {
        self.state().is_some_and(|newest| Arc::ptr_eq(&newest, state))
    }
};
(@common) => {
fn catalog_freshness(&self, _own: bool) -> writ_edge_postgres::gate::CatalogFreshness {
        writ_edge_postgres::gate::CatalogFreshness::Known
    }
fn catalog_check_time(&self) -> writ_model::DurationMs {
        writ_model::DurationMs(0)
    }
fn approved_templates(&self) -> Arc<Vec<Arc<writ_enforcement::ApprovedTemplate>>> {
        Arc::default()
    }
fn detector(&self) -> Option<Arc<dyn writ_edge_postgres::screen::ValueDetector>> {
        None
    }
};
($($name:ident),*) => {
        $crate::source_stubs!(@common);
        $($crate::source_stubs!(@$name);)*
    };
}

/// Implements the methods of `InputSource` that no test needs. With `ledger`, each session has a ledger of its own.
#[macro_export]
macro_rules! input_stubs {
    () => {
        fn catalog_as_of(&self) -> writ_model::Timestamp {
            writ_model::Timestamp(i64::MAX)
        }
        fn has_unread_ddl(&self) -> bool {
            false
        }
    };
    (ledger) => {
        $crate::input_stubs!();
        fn ledger(&self) -> Arc<writ_enforcement::usage::ledger::UsageLedger> {
            Arc::default()
        }
    };
}
