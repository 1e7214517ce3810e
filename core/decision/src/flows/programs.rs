//! Follows data that leaves the database and comes back.
//!
//! No SQL shows what a program does with the values that it receives. Once the program of a run or a deployment has received
//! sensitive values, each new column that it can fill therefore *may derive* from them, and gets their tags.

use writ_model::flow::{
    ALL_COLUMNS, ColumnFlow, FlowKind, FlowStatus, deployment_source, is_program_source,
    is_same_column_name, job_source,
};
use writ_model::{Column, ColumnRef, Relation, StatementKind};

use super::context::FlowContext;
use super::rows::{Row, Sources};
use super::settle::StatementFlows;
use super::trace::{FlowTrace, TableName};
use crate::sensitivity::{column_ref, has_own_rows};

impl FlowContext<'_> {
    /// Returns the source that stands for the session's program, if it belongs to a run or a deployment.
    pub(super) fn program(&self) -> Option<ColumnRef> {
        let delegation = &self.delegated?.delegation;
        match (&delegation.job, &delegation.deployment) {
            (Some(job), _) => Some(job_source(job.as_str())),
            (None, Some(_)) => Some(deployment_source(delegation.id.as_str())),
            (None, None) => None,
        }
    }

    /// Returns true if `program` is the session's, and nobody has confirmed any column that it has made in `table`.
    pub(super) fn is_unconfirmed_output(&self, table: &Relation, program: &ColumnRef) -> bool {
        let mut recorded = self.known.flows.of_table(&table.schema, &table.name).iter();
        self.program().as_ref() == Some(program)
            && !recorded.any(|it| it.status == FlowStatus::Harmless && it.flow.source == *program)
    }

    /// Returns true if the statement may give sensitive values to a run or a deployment, or store values that it has got.
    #[must_use]
    pub fn may_involve_program(&self) -> bool {
        let Some(delegated) = self.delegated.filter(|it| it.delegation.acts_for().is_none()) else {
            return false;
        };
        (!delegated.has_read.is_empty() && self.stores_rows()) || self.may_read_sensitive_data()
    }

    fn stores_rows(&self) -> bool {
        use StatementKind as K;
        [K::Insert, K::Update, K::Merge, K::CopyIn]
            .iter()
            .any(|kind| self.facts.kinds.contains(kind))
    }
}

impl<'a> FlowTrace<'a> {
    /// Records that the client receives rows with these columns.
    pub fn return_rows(&mut self, row: &Row) {
        self.returned.add(&row.all_sources());
    }

    /// Records that the client receives no row, because of a literal such as that in `LIMIT 0`.
    pub fn return_no_rows(&mut self) {
        self.depends_on_literal = true;
    }

    /// Records that the client defines a permanent view. `has_data_constant` is true if it has a string, or a number of
    /// several digits. A single digit is most likely a position, a flag or a bound.
    pub fn define_view(&mut self, has_data_constant: bool) {
        let Some(run) = self.context.delegated.filter(|it| it.delegation.job.is_some()) else {
            return;
        };
        if run.has_read.iter().any(writ_model::flow::is_inherited_tag) {
            self.depends_on_literal = true;
            self.stores_values_in_view |= has_data_constant;
        }
    }

    /// Adds to `flows` the sensitive values that the session's program receives unmasked.
    pub(super) fn settle_returned_values(&self, flows: &mut StatementFlows) {
        let Some(program) = self.context.program() else { return };
        flows.depends_on_literal = self.depends_on_literal;

        for (source, tags) in self.returned.iter().filter(|(it, _)| !self.context.is_masked(it)) {
            flows.returned_tags.extend(tags.iter().cloned());
            if *source != program {
                let flow = ColumnFlow {
                    target: program.clone(),
                    source: source.clone(),
                    tags: tags.clone(),
                };
                flows.add_to_lineage(FlowKind::Read, flow);
            }
        }
    }

    /// Returns the columns of the catalog that the statement writes. Only the trace has those that stored code writes.
    fn written_columns(&self) -> Vec<(&'a Relation, &'a Column)> {
        let FlowContext { catalog, facts, .. } = self.context;
        let mut names: Vec<(Option<&Relation>, &String)> = Vec::new();
        let own_writes = self.context.stores_rows().then_some(&facts.writes);
        for write in own_writes.into_iter().flatten() {
            let table = catalog.relation_by_oid(write.oid);
            names.extend(write.columns.iter().map(|name| (table, name)));
        }

        // DDL that creates or renames a table stores its columns too.
        for ColumnRef { schema, relation, column } in &self.written {
            if self.exists_after_changes(&TableName::new(schema, relation)).is_none() {
                names.push((catalog.relation(schema, relation), column));
            }
        }

        let mut columns = Vec::new();
        for (table, name) in names {
            let Some(table) = table.filter(|it| has_own_rows(it.kind)) else { continue };
            let column = table.columns.iter().find(|it| is_same_column_name(&it.name, name));
            columns.extend(table.column(name).or(column).map(|column| (table, column)));
        }
        columns
    }

    /// Stores what the session's program has received in each new column that the statement can fill with it.
    pub(super) fn store_program_values(&mut self, flows: &mut StatementFlows) {
        let context = self.context;
        let (Some(program), Some(delegated)) = (context.program(), context.delegated) else {
            return;
        };
        let mut sources = Sources::default();
        for tag in delegated.has_read.iter().filter(|tag| writ_model::flow::is_inherited_tag(tag)) {
            sources.add_tag(&program, tag);
        }
        let Some((_, tags)) = sources.iter().next() else { return };

        // A deployment creates many columns that stay empty, so only its writes count.
        let is_run = delegated.delegation.job.is_some();
        let written = self.written_columns();
        let mut new_columns = Vec::new();
        if is_run || context.stores_rows() {
            new_columns.extend(self.created.iter().cloned());
        }

        for (table, column) in written {
            let target = column_ref(table, &column.name);
            if context.is_created_column(table, column)
                || is_derived_already(&context, &target, &program)
            {
                new_columns.push(target);
            } else {
                let flow = ColumnFlow { target, source: program.clone(), tags: tags.clone() };
                flows.add_to_lineage(FlowKind::Possible, flow);
            }
        }

        for target in new_columns {
            if target.column == ALL_COLUMNS || !context.known.has_harmless_override(&target) {
                let is_new = true;
                self.add_stored(target, &sources, is_new);
            }
        }
    }
}

/// Returns true if an earlier run has created `target`, and so has a recorded flow into it. Further tags then follow that flow.
fn is_derived_already(context: &FlowContext<'_>, target: &ColumnRef, program: &ColumnRef) -> bool {
    let recorded = context.known.flows.of_table(&target.schema, &target.relation);
    recorded.iter().any(|it| it.flow.source == *program && it.flow.target == *target)
}

/// Returns the way in which a flow that a statement stores came about.
pub(super) fn kind_of_stored_flow(flow: &ColumnFlow) -> FlowKind {
    if is_program_source(&flow.source) { FlowKind::Derived } else { FlowKind::Copy }
}
