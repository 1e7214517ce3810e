//! Decides which sensitive columns are masked for an actor, and with which method.

use std::collections::{BTreeMap, BTreeSet};

use cedar_policy::{Authorizer, EntityUid};
use writ_model::mask::ColumnMask;
use writ_model::{ColumnMasks, ColumnRef, Denial, MaskKind, PrincipalId, Tag};

use crate::compile::{COMPUTE_ON_MASK_ACTION, MATCH_ACTION, Policies, UNMASKED_ACTION};
use crate::decide::{empty_facts, principal_chain_uids};
use crate::entities::{
    ColumnResource, ColumnSensitivity, ExtraEntities, PolicySubject, RequestContext, build_context,
    build_entities, column_uid,
};
use crate::evaluator::{AuthorizationResult, PolicyEvaluator};
use crate::explain::{PolicyDenial, denial_from_build_error, evaluation_error_denial};

impl Policies {
    /// Returns the actor's masks. A column is masked unless every principal in the chain may see it
    /// unmasked. Fails if any rule cannot be evaluated (C5).
    pub fn masks(
        &self,
        s: &PolicySubject<'_>,
        c: &RequestContext,
        sensitive: &[ColumnSensitivity],
    ) -> Result<ColumnMasks, Denial> {
        self.evaluate_masks(s, c, sensitive).map_err(|error| error.denial)
    }

    /// Decides which of the `sensitive` columns are masked for the actor, and how. Each entry pairs
    /// a column with one tag, which is a kind of sensitive data. Fails if a rule cannot be
    /// evaluated.
    pub(crate) fn evaluate_masks(
        &self,
        subject: &PolicySubject<'_>,
        context: &RequestContext,
        sensitive: &[ColumnSensitivity],
    ) -> Result<ColumnMasks, PolicyDenial> {
        // The session of an approved deployment has no masks.
        let mut masks = ColumnMasks::default();
        if context.deployment().is_some() {
            return Ok(masks);
        }

        let principals =
            principal_chain_uids(subject).map_err(|error| denial_from_build_error(&error))?;
        // This has the latest decision for each tag. `None` means that the column is not masked.
        let mut decisions_by_tag: BTreeMap<&Tag, Option<MaskDecision>> = BTreeMap::new();

        // A Cedar entity has one tag, so a column with several tags is in one batch per tag.
        for batch in split_into_unique_column_batches(sensitive) {
            let evaluator = self.build_mask_evaluator(subject, context, &batch)?;

            for sensitivity in batch {
                let ColumnSensitivity { column, tag, .. } = sensitivity;
                // If no rule looks at more of a column than its tag, the decision for one column is
                // reused for the others. Otherwise each column is evaluated, and overwrites it.
                let is_decided = self.masks_by_tag && decisions_by_tag.contains_key(tag);
                if !is_decided {
                    let resource = column_uid(subject, column)
                        .map_err(|error| denial_from_build_error(&error))?;
                    let decision = decide_column_mask(&evaluator, &principals, &resource, tag)?;
                    decisions_by_tag.insert(tag, decision);
                }

                if let Some(Some(mask)) = decisions_by_tag.get(tag) {
                    let mask = mask.for_column(sensitivity, subject);
                    add_mask(&mut masks, column, tag, mask);
                }
            }
        }

        Ok(masks)
    }

    /// Builds an evaluator for the columns of one batch, with a context that has no statement.
    fn build_mask_evaluator(
        &self,
        subject: &PolicySubject<'_>,
        context: &RequestContext,
        batch: &[&ColumnSensitivity],
    ) -> Result<PolicyEvaluator<'_>, PolicyDenial> {
        let columns = self.columns_to_evaluate(batch);
        let tables = columns
            .iter()
            .map(|resource| (resource.column.schema.as_str(), resource.column.relation.as_str()))
            .collect();

        Ok(PolicyEvaluator {
            policies: self,
            set: &self.set,
            entities: build_entities(subject, &tables, &columns, &ExtraEntities::default())
                .map_err(|error| denial_from_build_error(&error))?,
            context: build_context(subject, context, &empty_facts(), &[])
                .map_err(|error| denial_from_build_error(&error))?,
            authorizer: Authorizer::new(),
        })
    }

    /// Returns the columns to evaluate: all of them, or the first of each tag if no rule can
    /// distinguish them.
    fn columns_to_evaluate(&self, sensitive: &[&ColumnSensitivity]) -> Vec<ColumnResource> {
        if !self.masks_by_tag {
            return sensitive.iter().copied().map(Into::into).collect();
        }
        let mut first: BTreeMap<&Tag, &ColumnSensitivity> = BTreeMap::new();
        for found in sensitive {
            first.entry(&found.tag).or_insert(found);
        }
        first.into_values().map(Into::into).collect()
    }
}

/// Splits the entries into rounds that contain each column at most once, in order. A column with
/// several tags would otherwise be several Cedar entities with the same ID.
fn split_into_unique_column_batches(
    sensitive: &[ColumnSensitivity],
) -> Vec<Vec<&ColumnSensitivity>> {
    let mut rounds: Vec<Vec<&ColumnSensitivity>> = Vec::new();
    let mut seen: BTreeMap<&ColumnRef, usize> = BTreeMap::new();
    for found in sensitive {
        let round = seen.entry(&found.column).and_modify(|round| *round += 1).or_insert(0);
        match rounds.get_mut(*round) {
            Some(columns) => columns.push(found),
            None => rounds.push(vec![found]),
        }
    }
    rounds
}

/// Adds a mask. For a column with several tags, the masks are combined, and matching is allowed
/// only if every tag allows it.
fn add_mask(masks: &mut ColumnMasks, column: &ColumnRef, tag: &Tag, hidden: MaskDecision) {
    let MaskDecision { mut kind, mut may_match, mut may_compute, .. } = hidden;

    let table_masks = masks.masks_of_relation(&column.schema, &column.relation);
    if let Some(earlier) = table_masks.and_then(|columns| columns.get(&column.column)) {
        kind = earlier.kind.clone().combine(kind);
        may_match &= masks.may_match_real_values(column);
        may_compute &= masks.may_compute_on_mask(column);
    }

    masks.set_may_compute_on_mask(column, may_compute);
    let mask = ColumnMask { kind, tag: tag.clone() };
    masks.insert(&column.schema, &column.relation, &column.column, mask);
    masks.set_may_match_real_values(column.clone(), may_match);
}

/// The masking decision for one column and tag.
#[derive(Clone)]
struct MaskDecision {
    kind: MaskKind,
    /// True if a JSON document keeps its harmless keys, whatever `kind` is.
    shows_keys: bool,
    /// True if the real values may still be compared for equality.
    may_match: bool,
    /// True if a statement may compute on a constant mask.
    may_compute: bool,
}

impl MaskDecision {
    /// Returns the decision for one column, which may have harmless keys.
    fn for_column(&self, column: &ColumnSensitivity, subject: &PolicySubject<'_>) -> Self {
        let engine = subject.database.engine.properties();
        let shows_keys = self.shows_keys
            && !column.harmless_keys.is_empty()
            && (engine.roles.computes_mask)(&MaskKind::HarmlessKeys { keys: BTreeSet::new() });

        let kind = match &self.kind {
            _ if shows_keys => MaskKind::showing_keys(column.harmless_keys.clone()),
            MaskKind::HarmlessKeys { .. } => MaskKind::Redact,
            other => other.clone(),
        };
        Self { kind, ..*self }
    }
}

/// Returns true if a JSON document that holds data with this tag keeps its harmless keys. `rule_mask` is the mask of a
/// rule, or `None` if no rule names one.
///
/// A role must read a whole document to mask it by key. So only a rule can do that to payment data and secrets (E9).
fn shows_harmless_keys(rule_mask: Option<&MaskKind>, tag: &Tag) -> bool {
    match rule_mask {
        Some(MaskKind::HarmlessKeys { .. }) => true,
        Some(MaskKind::Redact | MaskKind::Null | MaskKind::Json { .. } | MaskKind::SqlText) => {
            false
        }
        // These masks do not apply to documents.
        None
        | Some(
            MaskKind::Partial(_)
            | MaskKind::Hash { .. }
            | MaskKind::Token
            | MaskKind::Bucket(_)
            | MaskKind::Noise { .. }
            | MaskKind::Shift { .. },
        ) => ["pii.", "health."].iter().any(|family| tag.as_str().starts_with(family)),
    }
}

/// Returns the masking decision, or `None` if every principal in the chain may see the column
/// unmasked.
fn decide_column_mask(
    asker: &PolicyEvaluator<'_>,
    principals: &[(PrincipalId, EntityUid)],
    column: &EntityUid,
    tag: &Tag,
) -> Result<Option<MaskDecision>, PolicyDenial> {
    let rule_masks = find_rule_masks(asker, principals, column)?;
    let shows_keys = rule_masks.iter().all(|mask| shows_harmless_keys(mask.as_ref(), tag));
    let kinds = rule_masks.into_iter().map(|mask| mask.unwrap_or(MaskKind::Redact));
    let Some(kind) = kinds.reduce(MaskKind::combine) else { return Ok(None) };

    let all_may = |action| {
        for (_, principal) in principals {
            match asker.authorize(principal, action, column) {
                AuthorizationResult::Yes(_) => {}
                AuthorizationResult::No(_) => return Ok(false),
                AuthorizationResult::Broken(rule, error) => {
                    return Err(evaluation_error_denial(rule, &error));
                }
            }
        }
        Ok(true)
    };

    let may_match = asker.policies.permits_match && all_may(MATCH_ACTION)?;
    let may_compute = asker.policies.permits_computing && all_may(COMPUTE_ON_MASK_ACTION)?;
    Ok(Some(MaskDecision { kind, shows_keys, may_match, may_compute }))
}

/// Returns the mask of each rule that forbids one of the `principals` to see `column` unmasked, and `None` for each
/// principal that only lacks a `permit`. The result is empty if all of them may see the column.
///
/// `principals` has the actor and everyone on whose behalf it acts.
fn find_rule_masks(
    evaluator: &PolicyEvaluator<'_>,
    principals: &[(PrincipalId, EntityUid)],
    column: &EntityUid,
) -> Result<Vec<Option<MaskKind>>, PolicyDenial> {
    let mut masks = Vec::new();
    for (_, principal) in principals {
        match evaluator.authorize(principal, UNMASKED_ACTION, column) {
            AuthorizationResult::Yes(_) => {}
            AuthorizationResult::No(rules) if rules.is_empty() => masks.push(None),
            AuthorizationResult::No(rules) => {
                masks.extend(rules.iter().map(|rule| Some(rule.mask.clone())));
            }
            AuthorizationResult::Broken(rule, error) => {
                return Err(evaluation_error_denial(rule, &error));
            }
        }
    }

    Ok(masks)
}
