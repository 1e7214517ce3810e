//! Decides which sensitive columns are masked for an actor, and with which method.

use std::collections::BTreeMap;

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

    pub(crate) fn evaluate_masks(
        &self,
        s: &PolicySubject<'_>,
        c: &RequestContext,
        sensitive: &[ColumnSensitivity],
    ) -> Result<ColumnMasks, PolicyDenial> {
        let mut masks = ColumnMasks::default();
        if c.deployment().is_some() {
            return Ok(masks);
        }

        let principals = principal_chain_uids(s).map_err(|e| denial_from_build_error(&e))?;
        let mut by_tag: BTreeMap<&Tag, Option<MaskDecision>> = BTreeMap::new();
        for batch in split_into_unique_column_batches(sensitive) {
            let candidates = self.columns_to_evaluate(&batch);
            let tables = candidates
                .iter()
                .map(|resource| {
                    (resource.column.schema.as_str(), resource.column.relation.as_str())
                })
                .collect();
            let entities = build_entities(s, &tables, &candidates, &ExtraEntities::default())
                .map_err(|e| denial_from_build_error(&e))?;
            let context = build_context(s, c, &empty_facts(), &[])
                .map_err(|e| denial_from_build_error(&e))?;
            let evaluator = PolicyEvaluator {
                policies: self,
                set: &self.set,
                entities,
                context,
                authorizer: Authorizer::new(),
            };

            for ColumnSensitivity { column, tag } in batch {
                // If the rules depend only on tags, one decision serves all columns of a tag.
                let is_decided = self.masks_by_tag && by_tag.contains_key(tag);
                if !is_decided {
                    let resource =
                        column_uid(s, column).map_err(|e| denial_from_build_error(&e))?;
                    let decision = decide_column_mask(&evaluator, &principals, &resource)?;
                    by_tag.insert(tag, decision);
                }

                if let Some(Some(mask)) = by_tag.get(tag) {
                    add_mask(&mut masks, column, tag, mask.clone());
                }
            }
        }

        Ok(masks)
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
    let MaskDecision { mut kind, mut may_match, mut may_compute } = hidden;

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
    /// True if the real values may still be compared for equality.
    may_match: bool,
    /// True if a statement may compute on a constant mask.
    may_compute: bool,
}

/// Returns the masking decision, or `None` if every principal in the chain may see the column
/// unmasked.
fn decide_column_mask(
    asker: &PolicyEvaluator<'_>,
    principals: &[(PrincipalId, EntityUid)],
    column: &EntityUid,
) -> Result<Option<MaskDecision>, PolicyDenial> {
    let Some(kind) = combined_mask_kind(asker, principals, column)? else { return Ok(None) };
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
    Ok(Some(MaskDecision { kind, may_match, may_compute }))
}

/// Returns the combination of the masks of all denials, or `None` if no principal is denied.
fn combined_mask_kind(
    asker: &PolicyEvaluator<'_>,
    principals: &[(PrincipalId, EntityUid)],
    column: &EntityUid,
) -> Result<Option<MaskKind>, PolicyDenial> {
    let mut strongest: Option<MaskKind> = None;
    for (_, principal) in principals {
        match asker.authorize(principal, UNMASKED_ACTION, column) {
            AuthorizationResult::Yes(_) => {}
            AuthorizationResult::No(rules) => {
                let kinds = rules.iter().map(|r| r.mask.clone());
                let kind = kinds.reduce(MaskKind::combine).unwrap_or(MaskKind::Redact);
                strongest = Some(match strongest {
                    Some(other) => other.combine(kind),
                    None => kind,
                });
            }
            AuthorizationResult::Broken(rule, error) => {
                return Err(evaluation_error_denial(rule, &error));
            }
        }
    }

    Ok(strongest)
}
