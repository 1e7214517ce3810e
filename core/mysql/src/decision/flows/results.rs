//! Finds the columns of a query's result that show values of given columns.
//!
//! The server does not tell: it reports the name that a derived table or a view has given to a value.

use std::collections::BTreeSet;

use writ_decision::SensitiveColumns;
use writ_decision::flows::{FlowContext, SessionFlowState};
use writ_decision::sensitivity::KnownColumns;
use writ_model::{ColumnMasks, ColumnRef, StatementKind};

use super::FlowTracer;
use crate::catalog::MysqlCatalog;
use crate::syntax::lexer::tokenize;
use crate::{NameScope, StatementAnalysis};

/// Returns the positions, counted from 0, of the result columns that are computed from any of `columns`.
///
/// Returns `None` if they are not known, as for the results of a procedure.
#[must_use]
pub fn result_positions_of(
    columns: &[ColumnRef],
    analysis: &StatementAnalysis,
    catalog: &MysqlCatalog,
    names: &NameScope,
) -> Option<BTreeSet<usize>> {
    if analysis.facts.kinds.iter().any(|kind| *kind != StatementKind::Select) {
        return None;
    }

    let context = FlowContext {
        facts: &analysis.facts,
        catalog: &catalog.shared,
        committed: &catalog.shared,
        sensitive: &SensitiveColumns::of_columns(columns.to_vec()),
        known: &KnownColumns::default(),
        masks: &ColumnMasks::default(),
        session: SessionFlowState::empty(),
        delegated: None,
    };
    let tokens = tokenize(&analysis.sql, catalog.version, names.is_latin1).ok()?;
    let result = FlowTracer::new(catalog, names, context).trace_query(&tokens, 0..tokens.len());

    if result.rest.is_some() && !result.all_sources().is_empty() {
        return None;
    }
    Some((0..result.columns.len()).filter(|at| !result.sources_at(*at).is_empty()).collect())
}
