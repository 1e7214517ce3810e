//! The inputs of a trace, and the tags that each column passes on.

use std::collections::BTreeSet;

use writ_model::flow::is_inherited_tag;
use writ_model::{
    Catalog, Column, ColumnMasks, ColumnRef, DelegatedContext, MaskKind, Relation, StatementFacts,
};

use super::rows::Sources;
use super::session::SessionFlowState;
use crate::SensitiveColumns;
use crate::sensitivity::{KnownColumns, column_ref};

/// The form in which a statement gets the values of a masked column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueForm {
    /// It gets the principal's masks.
    Masked,
    /// It gets the real values, as a rename or stored code does.
    Real,
}

/// The inputs of a trace besides the SQL.
#[derive(Debug, Clone, Copy)]
pub struct FlowContext<'a> {
    /// The facts of the query string.
    pub facts: &'a StatementFacts,
    /// The catalog that the statement sees.
    pub catalog: &'a Catalog,
    /// The committed catalog. A column that it lacks was created by the session's transaction.
    pub committed: &'a Catalog,
    /// The sensitive columns in `catalog`.
    pub sensitive: &'a SensitiveColumns,
    /// The overrides and the recorded flows.
    pub known: &'a KnownColumns,
    /// The masks that are applied to the statement.
    pub masks: &'a ColumnMasks,
    /// The state of the session.
    pub session: &'a SessionFlowState,
    /// The session's delegation, deployment or run, with the tags that it has read.
    pub delegated: Option<&'a DelegatedContext>,
}

impl FlowContext<'_> {
    /// Returns true if a value of the statement can have a sensitive source.
    #[must_use]
    pub fn may_read_sensitive_data(&self) -> bool {
        self.session.holds_sensitive_data()
            || !self.facts.opaque.is_empty()
            || !self.sources_read_by(self.facts, ValueForm::Masked).is_empty()
    }

    /// Returns the sensitive columns that a statement with these facts reads.
    #[must_use]
    pub fn sources_read_by(&self, facts: &StatementFacts, form: ValueForm) -> Sources {
        let mut sources = Sources::default();
        for read in &facts.reads {
            let Some(relation) = self.catalog.relation_by_oid(read.oid) else { continue };
            let relatives = self.relations_sharing_rows(relation);
            for column in &read.columns {
                sources.add(&self.column_sources(&relatives, column, form));
            }
        }
        sources
    }

    /// Returns `relation` first, and then its partitions and its parents. A tag on any of them masks the others.
    pub(super) fn relations_sharing_rows<'r>(
        &'r self,
        relation: &'r Relation,
    ) -> Vec<&'r Relation> {
        let mut related = self.relation_and_ancestors(relation);
        let descendants = self.reachable(relation, |it| self.catalog.child_relation_oids(it.oid));
        related.extend(descendants.into_iter().skip(1));
        related
    }

    /// Returns `relation` first, and then the tables that include all of its rows.
    pub(super) fn relation_and_ancestors<'r>(
        &'r self,
        relation: &'r Relation,
    ) -> Vec<&'r Relation> {
        self.reachable(relation, |it| &it.parents)
    }

    fn reachable<'r>(
        &'r self,
        start: &'r Relation,
        neighbors: impl Fn(&'r Relation) -> &'r [u32],
    ) -> Vec<&'r Relation> {
        let mut found = vec![start];
        let mut seen = BTreeSet::from([start.oid]);

        let mut next = 0;
        while let Some(current) = found.get(next).copied() {
            let unseen = neighbors(current).iter().filter(|oid| seen.insert(**oid));
            found.extend(unseen.filter_map(|oid| self.catalog.relation_by_oid(*oid)));
            next += 1;
        }
        found
    }

    /// Returns true if the statement's principal gets a mask for this column.
    pub(super) fn is_masked(&self, column: &ColumnRef) -> bool {
        let masks = self.masks.masks_of_relation(&column.schema, &column.relation);
        masks.is_some_and(|masks| masks.contains_key(&column.column))
    }

    /// Returns the tags that a column passes on. `relatives` is the result of [`Self::relations_sharing_rows`].
    pub(super) fn column_sources(
        &self,
        relatives: &[&Relation],
        column: &str,
        form: ValueForm,
    ) -> Sources {
        let mut sources = Sources::default();
        let Some(named) = relatives.first() else { return sources };

        for relation in relatives {
            let masks = self.masks.masks_of_relation(&relation.schema, &relation.name);
            let mask = masks.and_then(|masks| masks.get(column));
            if form == ValueForm::Masked && mask.is_some_and(|it| !reveals_part_of_value(&it.kind))
            {
                continue;
            }

            let holder = column_ref(relation, column);
            if is_statistics_table(relation) && !self.sensitive.tags(&holder).is_empty() {
                let all_tags = self.sensitive.list().iter().map(|entry| &entry.tag);
                all_tags
                    .filter(|tag| is_inherited_tag(tag))
                    .for_each(|tag| sources.add_tag(&holder, tag));
            }

            for tag in self.sensitive.tags(&holder).iter().filter(|tag| is_inherited_tag(tag)) {
                // A program's copy of a column that only may derive from its own data is confirmed, or released, with
                // that column. Nobody else's copy may use the program's confirmations, nor may that of a kept column.
                let programs = self.known.program_sources(&holder, tag);
                match programs.as_slice() {
                    [program]
                        if mask.is_none() && self.is_unconfirmed_output(relation, program) =>
                    {
                        sources.add_tag(program, tag)
                    }
                    _ => sources.add_tag(&column_ref(named, column), tag),
                }
            }
        }
        sources
    }

    /// Returns true if the session's transaction, run or deployment has created the column, or the deployment has renamed it.
    pub(super) fn is_new_column(&self, table: &Relation, column: &Column) -> bool {
        let baseline = self.session.baseline.as_ref();
        let is_renamed =
            baseline.is_some_and(|it| it.has_number(table, column) && !it.contains(table, column));
        is_renamed || self.is_created_column(table, column)
    }

    /// Returns true if the session's transaction, run or deployment has created the column. A tag on a partition masks its
    /// parents, so their columns must be new too.
    pub(super) fn is_created_column(&self, table: &Relation, column: &Column) -> bool {
        self.relation_and_ancestors(table).into_iter().all(|holder| {
            let Some(column) = holder.column(&column.name) else { return true };
            let committed = self.committed.relation_by_oid(holder.oid);
            let is_committed = committed
                .is_some_and(|it| it.columns.iter().any(|old| old.number == column.number));

            let SessionFlowState { baseline, run, .. } = self.session;
            !is_committed
                || baseline.as_ref().is_some_and(|baseline| !baseline.has_number(holder, column))
                || run.as_ref().is_some_and(|run| run.contains(&column_ref(holder, &column.name)))
        })
    }
}

/// Returns true for a table in which the server keeps sample values of every column.
fn is_statistics_table(table: &Relation) -> bool {
    const NAMES: [&str; 7] = [
        "pg_statistic",
        "pg_statistic_ext_data",
        "pg_stats",
        "pg_stats_ext",
        "pg_stats_ext_exprs",
        "column_stats",
        "column_statistics",
    ];
    table.is_system() && NAMES.iter().any(|name| table.name.eq_ignore_ascii_case(name))
}

/// Returns true if a mask shows something that another principal's mask of the same tag may hide. A pseudonym does not.
fn reveals_part_of_value(mask: &MaskKind) -> bool {
    match mask {
        MaskKind::Redact
        | MaskKind::Null
        | MaskKind::Hash { .. }
        | MaskKind::Token
        | MaskKind::HarmlessKeys { .. }
        | MaskKind::SqlText => false,
        MaskKind::Partial(_)
        | MaskKind::Bucket(_)
        | MaskKind::Noise { .. }
        | MaskKind::Shift { .. }
        | MaskKind::Json { .. } => true,
    }
}
