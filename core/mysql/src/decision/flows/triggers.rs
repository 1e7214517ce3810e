//! Finds the columns that triggers fill from other columns.
//!
//! A trigger runs whoever changes its table, also on a direct connection. Its targets therefore get their tags from the
//! catalog, as generated columns do, and not from the flows of a statement.

use writ_decision::SensitiveColumns;
use writ_decision::flows::{FlowContext, SessionFlowState};
use writ_decision::sensitivity::KnownColumns;
use writ_model::{ColumnMasks, StatementFacts};

use super::FlowTracer;
use crate::NameScope;
use crate::catalog::{CatalogListing, MysqlCatalog, MysqlRoutine, TextRow, TriggerCopies};

/// Builds the catalog of `listing`, with what its triggers copy. See [`MysqlCatalog::from_rows`] for the other arguments.
#[must_use]
pub fn build_catalog(
    listing: &CatalogListing,
    estimates: &[TextRow],
    before: Option<&MysqlCatalog>,
) -> Option<MysqlCatalog> {
    let mut catalog =
        MysqlCatalog::from_rows(&listing.server, &listing.definitions, estimates, before)?;
    catalog.schemas_with_hidden_triggers.clone_from(&listing.schemas_with_hidden_triggers);

    let copies = trace_triggers(&catalog);
    catalog.add_trigger_copies(copies);
    Some(catalog)
}

fn trace_triggers(catalog: &MysqlCatalog) -> Vec<TriggerCopies> {
    let tables = catalog.schemas().flat_map(|schema| catalog.tables_of(schema));
    let tables: Vec<_> = tables.filter(|table| !table.triggers.is_empty()).collect();
    if tables.is_empty() {
        return Vec::new();
    }

    let names = NameScope::default();
    let context = FlowContext {
        facts: &StatementFacts::default(),
        catalog: &catalog.shared,
        committed: &catalog.shared,
        sensitive: &SensitiveColumns::of_every_column(&catalog.shared),
        known: &KnownColumns::default(),
        masks: &ColumnMasks::default(),
        session: SessionFlowState::empty(),
        delegated: None,
    };

    let mut found = Vec::new();
    for table in tables {
        for [name, _, body] in &table.triggers {
            let routine = MysqlRoutine::without_parameters(&table.schema, body);
            let mut tracer = FlowTracer::new(catalog, &names, context);
            tracer.trace_trigger(&routine, table);

            found.push(TriggerCopies {
                trigger: format!("{}.{name}", table.schema),
                is_complete: !tracer.has_gaps,
                copies: tracer.trace.into_copies(),
            });
        }
    }
    found
}
