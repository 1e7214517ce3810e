//! Rules about columns: those for `Read`, `Write`, `Export` or `WithoutApproval` that name a column, a tag,
//! `resource.masked` or `resource.table`, and those that forbid a name inside one table.
//!
//! Access is granted per table. Column rules then narrow it, so a column needs no `permit`. Only column rules
//! are evaluated on columns, because a rule such as "nothing but this table" would otherwise forbid the
//! table's own columns.

use std::collections::{BTreeMap, BTreeSet};

use cedar_policy::{ActionConstraint, Effect, Policy};
use writ_model::{ColumnMasks, ColumnRef, RelationUse, StatementFacts, StatementKind, Tag};

use crate::compile::{MASK_ACTIONS, Policies};
use crate::entities::{ColumnResource, ColumnSensitivity};
use crate::limits::{applies_to_action, applies_to_any_action};
use crate::tokens::CedarToken::Word;
use crate::tokens::{mentions_any, tokenize};

/// The actions that column rules apply to.
const ACTIONS: [&str; 4] = ["Read", "Write", "Export", "WithoutApproval"];

/// Returns true if `policy` is a column rule. Fails for a `permit` that appears to grant single columns.
pub(crate) fn is_column_rule(policy: &Policy) -> Result<bool, String> {
    let text = policy.to_string();
    let names_part_of_table = policy.effect() == Effect::Forbid
        && mentions_any(&text, &["name"])
        && tokenize(&text).windows(2).any(|it| matches!(it, [(_, Word("in")), (_, Word("Table"))]));
    let is_one = applies_to_any_action(policy, |action| ACTIONS.contains(&action))
        && (mentions_any(&text, &["Column", "tag", "masked", "table"]) || names_part_of_table);
    let has_other_use = policy.action_constraint() == ActionConstraint::Any
        || applies_to_any_action(policy, |action| {
            MASK_ACTIONS.contains(&action) || action == "WithoutApproval"
        });
    if is_one && policy.effect() == Effect::Permit && !has_other_use {
        return Err("access is granted per table, not per column; permit the table, and forbid the columns \
                    that must not be used"
            .to_owned());
    }
    Ok(is_one)
}

/// The requests about the columns of a statement, for one round of evaluation.
pub(crate) type ColumnRequests = BTreeMap<ColumnRef, (ColumnResource, BTreeSet<&'static str>)>;

impl Policies {
    /// Returns the questions to ask the policy's column rules: for each column that the statement
    /// uses, the actions that it performs on that column.
    ///
    /// A sensitive column has one or more tags, which say what kind of data it holds. A Cedar
    /// entity can carry only one tag, so the questions are grouped into rounds of evaluation, and a
    /// column appears in one round for each of its tags.
    pub(crate) fn column_requests(
        &self,
        facts: &StatementFacts,
        sensitive: &[ColumnSensitivity],
        masks: &ColumnMasks,
    ) -> Vec<ColumnRequests> {
        let mut tags_by_column: BTreeMap<&ColumnRef, BTreeSet<&Tag>> = BTreeMap::new();
        for ColumnSensitivity { column, tag, .. } in sensitive {
            tags_by_column.entry(column).or_default().insert(tag);
        }

        let mut rounds: Vec<ColumnRequests> = Vec::new();
        for (table, actions) in self.actions_with_column_rules(facts) {
            for name in &table.columns {
                let column = ColumnRef {
                    schema: table.schema.clone(),
                    relation: table.name.clone(),
                    column: name.clone(),
                };
                let masked = masks
                    .masks_of_relation(&table.schema, &table.name)
                    .is_some_and(|table_masks| table_masks.contains_key(name));

                // A column that is not sensitive is evaluated once, with an empty tag.
                let tags: Vec<&str> = match tags_by_column.get(&column) {
                    Some(tags) => tags.iter().map(|tag| tag.as_str()).collect(),
                    None => vec![""],
                };

                // The first tag goes into the first round, the second into the second, and so on.
                if rounds.len() < tags.len() {
                    rounds.resize_with(tags.len(), ColumnRequests::new);
                }
                for (round, tag) in rounds.iter_mut().zip(tags) {
                    let resource = ColumnResource {
                        column: column.clone(),
                        tag: tag.to_owned(),
                        masked,
                        through_view: table.through_view,
                    };
                    add_request(round, resource, &actions);
                }
            }
        }

        rounds
    }

    /// Returns each use of a relation with its actions, if a column rule applies to one of them.
    pub(crate) fn actions_with_column_rules<'f>(
        &self,
        facts: &'f StatementFacts,
    ) -> Vec<(&'f RelationUse, Vec<&'static str>)> {
        let exports = facts.kinds.contains(&StatementKind::CopyOut);
        let of = |own: &[&'static str]| -> Vec<&'static str> {
            let is_ruled =
                |action: &&str| self.columns.policies().any(|rule| applies_to_action(rule, action));
            own.iter().copied().chain(["WithoutApproval"]).filter(is_ruled).collect()
        };
        let read = of(if exports { &["Read", "Export"] } else { &["Read"] });
        let write = of(&["Write"]);
        let reads = facts.reads.iter().map(|table| (table, read.clone()));
        let writes = facts.writes.iter().map(|table| (table, write.clone()));
        reads
            .chain(writes)
            .filter(|(table, actions)| !actions.is_empty() && !table.columns.is_empty())
            .collect()
    }
}

/// Adds `actions` to the request about a column, which the round may already have.
fn add_request(round: &mut ColumnRequests, resource: ColumnResource, actions: &[&'static str]) {
    let through_view = resource.through_view;
    let (merged_resource, merged_actions) =
        round.entry(resource.column.clone()).or_insert((resource, BTreeSet::new()));
    // One direct use means that the column is not used only through views.
    merged_resource.through_view &= through_view;
    merged_actions.extend(actions);
}
