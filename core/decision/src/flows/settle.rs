//! Compares what a statement stores with the tags and the flows that are known, and holds exposures.

use std::collections::BTreeSet;

use writ_model::facts::TEMPORARY_SCHEMA;
use writ_model::flow::{
    ALL_COLUMNS, ColumnFlow, EXPOSURE_RULE, FlowKind, FlowStatus, OBSERVED_EXPOSURE_RULE,
    RecordedFlow, describe_flows, is_deployment_source,
};
use writ_model::{ColumnRef, Decision, Denial, DurationMs, HoldTerms, Tag, Verdict};
use writ_policy::session::PolicyContext;

use super::computed_sql::hold_untraceable_copy;
use super::context::FlowContext;
use super::programs::kind_of_stored_flow;
use super::rows::Sources;
use super::session::RetainedValues;
use super::trace::{FlowTrace, StoredValues};
use crate::sensitivity::column_ref;

/// The groups that may classify columns, and so decide an exposure.
const CLASSIFIER_GROUPS: [&str; 2] = ["dba", "admins"];
/// The time for which a statement waits for the decision on an exposure.
const EXPOSURE_WAIT: DurationMs = DurationMs::from_seconds(5 * 60);

/// What must happen because of the sensitive data that a statement stores.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StatementFlows {
    /// The flows that every edge must have before the statement runs.
    pub unpublished: Vec<ColumnFlow>,
    /// The flows into existing columns that lack their tags. A person must decide them.
    pub exposures: Vec<ColumnFlow>,
    /// The renames that would give a column that is masked for the principal a name that is known as harmless.
    unmasking_renames: Vec<ColumnFlow>,
    /// The reason why the statement's stored code may copy sensitive data into an unknown table.
    untraceable_copy: Option<String>,
    /// True if the statement defines a view whose constants may be values that its run has received.
    stores_values_in_view: bool,
    /// All flows of the statement, for the audit log.
    pub lineage: BTreeSet<(FlowKind, ColumnFlow)>,
    /// The tags of the values that the session's run or deployment receives unmasked.
    pub returned_tags: BTreeSet<Tag>,
    /// The columns that the statement creates, if it belongs to a run. A new table is listed once, with [`ALL_COLUMNS`].
    pub created: BTreeSet<ColumnRef>,
    pub(super) depends_on_literal: bool,
    pub(super) retained: RetainedValues,
}

impl StatementFlows {
    /// Returns true if the flows need only be recorded, so that the decision can be used for the same SQL again.
    #[must_use]
    pub fn is_repeatable(&self) -> bool {
        let Self {
            unpublished,
            exposures,
            unmasking_renames,
            untraceable_copy,
            stores_values_in_view,
            lineage: _,
            returned_tags: _,
            created,
            depends_on_literal,
            retained,
        } = self;
        [unpublished, exposures, unmasking_renames].iter().all(|flows| flows.is_empty())
            && created.is_empty()
            && untraceable_copy.is_none()
            && !stores_values_in_view
            && !depends_on_literal
            && *retained == RetainedValues::default()
    }

    /// Returns true if a run may have put sensitive values that it has read into the statement.
    #[must_use]
    pub fn may_have_program_values(&self) -> bool {
        let mut kinds = self.lineage.iter().map(|(kind, _)| kind);
        self.stores_values_in_view
            || kinds.any(|kind| matches!(kind, FlowKind::Derived | FlowKind::Possible))
    }

    /// Adds a flow to those for the audit log. The tags from a deployment's program last only until its end, and are left out.
    pub(super) fn add_to_lineage(&mut self, kind: FlowKind, flow: ColumnFlow) {
        if !is_deployment_source(&flow.source) && !is_deployment_source(&flow.target) {
            self.lineage.insert((kind, flow));
        }
    }

    /// Adds the flows of a prepared statement that this one runs.
    pub fn add(&mut self, other: &Self) {
        self.unpublished.extend_from_slice(&other.unpublished);
        self.exposures.extend_from_slice(&other.exposures);
        self.lineage.extend(other.lineage.iter().cloned());
        self.returned_tags.extend(other.returned_tags.iter().cloned());
        for (column, sources) in &other.retained.sources {
            self.retained.sources.entry(column.clone()).or_default().add(sources);
        }
        self.remove_duplicates();
    }

    fn remove_duplicates(&mut self) {
        for flows in [&mut self.unpublished, &mut self.exposures] {
            flows.sort();
            flows.dedup();
        }
    }
}

impl FlowTrace<'_> {
    /// Ends the trace of stored code. Returns each column that it fills with each of that column's sources.
    #[must_use]
    pub fn into_copies(self) -> Vec<(ColumnRef, ColumnRef)> {
        let mut copies = Vec::new();
        for (target, stored) in &self.stored {
            copies
                .extend(stored.sources.iter().map(|(source, _)| (target.clone(), source.clone())));
        }
        copies
    }

    /// Ends the trace. Returns `None` if the statement moves no sensitive data.
    #[must_use]
    pub fn finish(mut self) -> Option<StatementFlows> {
        let context = self.context;
        let earlier = &context.session.retained;
        let mut flows = StatementFlows {
            untraceable_copy: self.untraceable_copy.take(),
            stores_values_in_view: self.stores_values_in_view,
            ..StatementFlows::default()
        };
        self.settle_returned_values(&mut flows);
        self.store_program_values(&mut flows);
        if context.session.run.is_some() {
            flows.created = self.created_tables_and_columns();
        }

        for (target, StoredValues { sources, is_new }) in self.stored {
            if target.schema != TEMPORARY_SCHEMA {
                if self.has_renames {
                    flows.unmasking_renames.extend(find_unmasking(&context, &target, &sources));
                }
                settle_column(&context, &target, &sources, is_new, &mut flows);
            } else if !earlier.sources.get(&target).is_some_and(|known| known.includes(&sources)) {
                flows.retained.sources.insert(target, sources);
            }
        }

        for (table, shape) in self.changed {
            if table.is_temporary()
                && let Some(shape) = shape
            {
                flows.retained.shapes.insert(table, shape);
            }
        }

        flows.remove_duplicates();
        (flows != StatementFlows::default()).then_some(flows)
    }
}

/// Returns the flow of a rename if a decision that was made for other data would unmask a source for the principal.
fn find_unmasking(
    context: &FlowContext<'_>,
    target: &ColumnRef,
    sources: &Sources,
) -> Option<ColumnFlow> {
    let recorded = context.known.flows.of_table(&target.schema, &target.relation);
    let is_harmless = |source: &ColumnRef| {
        let mut declared = recorded.iter().filter(|it| it.status == FlowStatus::Harmless);
        context.known.has_harmless_override(target)
            || declared.any(|it| it.flow.source == *source && it.flow.fills_column(&target.column))
    };

    let (source, tags) = sources.iter().find(|(it, _)| context.is_masked(it) && is_harmless(it))?;
    Some(ColumnFlow { target: target.clone(), source: source.clone(), tags: tags.clone() })
}

/// Adds what must happen before values with these `sources` are stored in `target`.
fn settle_column(
    context: &FlowContext<'_>,
    target: &ColumnRef,
    sources: &Sources,
    is_new: bool,
    flows: &mut StatementFlows,
) {
    let known = context.known;
    if target.column == ALL_COLUMNS {
        // A flow into all columns spares these, so each needs a decision of its own.
        for harmless in known.harmless_overrides_of(&target.schema, &target.relation) {
            settle_column(context, harmless, sources, is_new, flows);
        }
    }

    let holders = columns_masking(context, target, is_new);
    let mut inherited: Vec<&RecordedFlow> = Vec::new();
    let mut tags: BTreeSet<&Tag> = BTreeSet::new();
    for holder in &holders {
        inherited.extend(known.flows.tagging(holder, known.has_harmless_override(holder)));
        // The detected tags under a new column's name belong to an earlier column, and end with the next scan.
        if !is_new && !known.has_harmless_keys(holder) {
            tags.extend(context.sensitive.tags(holder));
        }
    }
    tags.extend(inherited.iter().flat_map(|recorded| &recorded.flow.tags));

    // A tag that the column only has from a program ends with a confirmation, so it covers no other flow.
    let mut provisional = tags.clone();
    provisional.retain(|tag| holders.iter().any(|it| !known.program_sources(it, tag).is_empty()));
    tags.retain(|tag| !provisional.contains(tag));

    for (source, source_tags) in sources.iter() {
        if source == target && !is_new {
            continue;
        }

        let flow = ColumnFlow {
            target: target.clone(),
            source: source.clone(),
            tags: source_tags.clone(),
        };
        flows.add_to_lineage(kind_of_stored_flow(&flow), flow.clone());

        let of_table = known.flows.of_table(&target.schema, &target.relation);
        let is_recorded = of_table.iter().any(|recorded| recorded.flow.covers(&flow));
        let is_masked_already =
            source_tags.iter().all(|tag| tags.contains(tag) || provisional.contains(tag));

        if is_recorded || source_tags.iter().all(|tag| tags.contains(tag)) {
            let pending = inherited.iter().filter(|it| it.status == FlowStatus::Pending);
            let needed = pending.filter(|it| !it.flow.tags.is_disjoint(source_tags));
            flows.unpublished.extend(needed.map(|recorded| recorded.flow.clone()));
        } else if (is_new || is_masked_already) && !known.has_harmless_override(target) {
            flows.unpublished.push(flow);
        } else {
            flows.exposures.push(flow);
        }
    }
}

/// Returns `target`, and the columns of its parents. The tag of a partition does not cover the rows of its siblings.
fn columns_masking(context: &FlowContext<'_>, target: &ColumnRef, is_new: bool) -> Vec<ColumnRef> {
    match context.catalog.relation(&target.schema, &target.relation) {
        Some(relation) if !is_new => {
            let relatives = context.relation_and_ancestors(relation);
            relatives.into_iter().map(|it| column_ref(it, &target.column)).collect()
        }
        _ => vec![target.clone()],
    }
}

/// Holds a statement that may otherwise run, if it has exposures. Policy's own hold comes after that decision. Refuses a
/// rename that would unmask a column for its own principal, and a view that may have a run's sensitive values.
///
/// In observe mode, the statement runs, and its record names a rule that raises an alert.
pub fn hold_exposures(policy: &PolicyContext<'_>, flows: &StatementFlows, decision: &mut Decision) {
    if matches!(decision.verdict, Verdict::Deny(_)) {
        return;
    }
    if let Some(flow) = flows.unmasking_renames.first() {
        return refuse_unmasking_rename(flow, decision);
    }

    let is_deployment = policy.context.deployment().is_some();
    let is_observed = policy.subject.actor.principal.is_in_observe_mode() && !is_deployment;
    if flows.stores_values_in_view && !is_observed {
        return refuse_view_with_values(decision);
    }

    let terms = HoldTerms {
        approvers: CLASSIFIER_GROUPS.iter().filter_map(|name| name.parse().ok()).collect(),
        quorum: 1,
        expires: EXPOSURE_WAIT,
        ..HoldTerms::default()
    };

    if flows.exposures.is_empty() {
        // A deployment's copies are found by their values when it ends.
        if let Some(reason) = &flows.untraceable_copy
            && decision.verdict == Verdict::Allow
            && !(is_deployment || is_observed)
        {
            hold_untraceable_copy(reason.clone(), terms, decision);
        }
        return;
    }

    decision.strict = true;
    if is_observed {
        decision.rules.extend(OBSERVED_EXPOSURE_RULE.parse().ok());
        return;
    }

    let copies = describe_flows(&flows.exposures);
    let reason = format!("it copies sensitive data into a column that lacks its tag: {copies}");
    decision.rules = EXPOSURE_RULE.parse().into_iter().collect();
    decision.verdict = Verdict::Hold(HoldTerms { reason, ..terms });
}

/// A view has no tags of its own, and everybody can read its definition. A request for an approval would show the values too.
fn refuse_view_with_values(decision: &mut Decision) {
    decision.rules = EXPOSURE_RULE.parse().into_iter().collect();
    decision.verdict = Verdict::Deny(Denial {
        reason: "this run has read sensitive values, and the view has constants, which Writ cannot mask".to_owned(),
        next_step: "put the values into a new table, or create the view before the run reads sensitive data".to_owned(),
    });
}

fn refuse_unmasking_rename(flow: &ColumnFlow, decision: &mut Decision) {
    let source = flow.source_name();
    let target = flow.target_name();

    decision.rules = EXPOSURE_RULE.parse().into_iter().collect();
    decision.verdict = Verdict::Deny(Denial {
        reason: format!("it would unmask {source}, because {target} is known as harmless"),
        next_step: "choose another name, or ask somebody who sees this column unmasked to run the statement"
            .to_owned(),
    });
}
