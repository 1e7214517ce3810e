//! Impact reports, the conditions for a dry run, and template matching for [`PolicyGate`].

use std::sync::Arc;

use writ_enforcement::ApprovedTemplate;
use writ_model::approval::digest_list::DigestList;
use writ_model::approval::impact::{Impact, RowCounts};
use writ_model::approval::template::Template;
use writ_model::facts::WriteExtent;
use writ_model::{Catalog, ColumnRef, StatementFacts, StatementKind, Verdict};
use writ_postgres::ImpactContext;

use super::basis::BasisInputs;
use super::{PolicyGate, definitions_digest};
use crate::gate::PostgresDecision;
use crate::gate::approval_support::{ApprovalSupport, DryRunPlan, parse_row_counts};
use crate::policy_gate::StatementEvaluator;

impl PolicyGate {
    /// Returns the templates that this principal may use in this database now.
    #[must_use]
    pub fn usable_templates(&self) -> Vec<Arc<ApprovedTemplate>> {
        let is_usable = |it: &&Arc<ApprovedTemplate>| {
            it.database == self.evaluator.inputs.state().database.name
                && self.evaluator.inputs.refreshed_at() < it.usable_until
                && it.terms.is_usable_by(self.evaluator.inputs.authorization().actor())
        };
        let templates = self.evaluator.inputs.source().approved_templates();
        templates.iter().filter(is_usable).cloned().collect()
    }
}

impl StatementEvaluator {
    fn with_impact_context<T>(&self, with: impl FnOnce(ImpactContext<'_>) -> T) -> Option<T> {
        let masks = self.scope.masks.as_deref().ok()?;
        let sensitive = self.sensitive_columns();
        let tag_of = |column: &ColumnRef| sensitive.tag(column).map(ToString::to_string);
        Some(with(ImpactContext {
            catalog: self.catalog(),
            names: &self.sql_names,
            masks,
            tag_of: &tag_of,
        }))
    }

    /// Returns the search path without the session's temporary schema.
    fn search_path_without_temp_schema(&self) -> Vec<String> {
        self.names.search_path.iter().filter(|it| !it.starts_with("pg_temp")).cloned().collect()
    }

    /// Returns true if a name in the statement could refer to a temporary relation or its type.
    fn may_reference_temp_relation(&self, decision: &PostgresDecision) -> bool {
        let text = String::from_utf8_lossy(&decision.text).to_lowercase();
        let is_named = |name: &String| text.contains(&name.to_lowercase()) || text.contains("u&");
        self.names.temp_relations.iter().any(is_named)
    }
}

impl ApprovalSupport for PolicyGate {
    fn deployment(&self) -> Option<&writ_model::Delegation> {
        self.evaluator.inputs.authorization().deployment()
    }

    fn destroyed_data(&self, decision: &PostgresDecision) -> Option<writ_postgres::DestroyedData> {
        let allowance =
            &self.evaluator.inputs.authorization().deployment()?.deployment.as_ref()?.allowance;
        let text = std::str::from_utf8(&decision.text).ok()?;
        if decision.joined_rule_ids() != writ_policy::session::deployment::DROP_RULE {
            return None;
        }

        let effects = writ_postgres::guarded_effects(
            text,
            self.evaluator.catalog(),
            &self.evaluator.sql_names,
            allowance,
        )
        .ok()?;
        Some(effects.destroyed).filter(|it| !it.0.is_empty())
    }

    fn impact(&self, decisions: &[&PostgresDecision]) -> Option<Impact> {
        let statements: Vec<_> = decisions
            .iter()
            .filter_map(|it| Some((std::str::from_utf8(&it.text).ok()?, &*it.facts)))
            .collect();
        let is_captured = self.evaluator.inputs.session_terms().has_row_images;

        self.evaluator.with_impact_context(|context| {
            let mut impact = writ_postgres::assess_impact(&statements, context);
            impact.undo = writ_postgres::predict_undo(&statements, is_captured, context);
            let known = self.evaluator.inputs.state().classified_catalog().known;
            known.add_downstream_copies(context.catalog, &mut impact);
            impact
        })
    }

    /// Checks whether a statement that awaits approval may have a dry run. A dry run executes it on
    /// another connection and rolls it back, to count the rows that it would change.
    ///
    /// Returns what remains to be done on that connection, or else the reason why
    /// there can be no dry run.
    fn check_dry_run(&self, decision: &PostgresDecision) -> Result<DryRunPlan, String> {
        if self.evaluator.may_reference_temp_relation(decision) {
            let reason = "it may use a temporary table, which no other connection can see";
            return Err(reason.to_owned());
        }

        // Find out what the run would read. This fails if a rollback would not undo all of its
        // effects.
        let sql = String::from_utf8_lossy(&decision.text);
        let analyzed = self.evaluator.with_impact_context(|context| {
            writ_postgres::dry_run_scope(&sql, &decision.facts, context)
        });
        let scope = match analyzed {
            Some(Ok(scope)) => scope,
            Some(Err(refusal)) => return Err(refusal.to_string()),
            None => return Err("the requester's masks are not known".to_owned()),
        };

        // The requester could learn about masked values from the outcome, even after the rollback.
        let mut obstacles = scope.obstacles_to_check();
        if decision.guesses_per_row > 0 {
            let obstacle = self.evaluator.with_impact_context(|context| {
                writ_postgres::check_single_guess(&sql, &decision.facts, context)
            });
            let reason = "it changes or tests columns that are masked for the requester";
            obstacles.push(obstacle.flatten().ok_or(reason)?);
        }

        // The row count says as much as a SELECT of the same data. Describe such a SELECT, and ask
        // policy whether the requester could run it without an approval.
        let query = StatementFacts {
            kinds: [StatementKind::Select].into(),
            statements: 1,
            reads: scope.reads.clone(),
            extent: WriteExtent::Bounded,
            ..StatementFacts::default()
        };
        let inputs = &self.evaluator.inputs;
        let context = inputs.context_at_refresh();
        let sensitive = self.evaluator.sensitive_columns().used_by_statement(&query);
        let policy =
            inputs.state().policies.decide(&inputs.subject(), &context, &query, &sensitive);

        if !matches!(policy.verdict, Verdict::Allow) {
            return Err("its counts would reveal rows that the requester may not read".to_owned());
        }

        let matches_masked_values = decision.masking.matched_values > 0;
        let sample = self.evaluator.with_impact_context(|context| {
            writ_postgres::plan_sample(&decision.facts, &scope, matches_masked_values, context)
        });
        Ok(DryRunPlan { obstacles, sample: sample.flatten() })
    }

    fn parse_row_counts(&self, row: &[Option<&[u8]>]) -> Option<RowCounts> {
        parse_row_counts(row, self.evaluator.catalog())
    }

    fn matching_template(&self, decision: &PostgresDecision) -> Option<Arc<ApprovedTemplate>> {
        let text = std::str::from_utf8(&decision.text).ok()?;
        let covers = |it: &Arc<ApprovedTemplate>| {
            self.evaluator.names.standard_conforming_strings
                && writ_postgres::matches_template(&it.sql, text)
                && it.terms.search_path == self.evaluator.search_path_without_temp_schema()
                && !self.evaluator.may_reference_temp_relation(decision)
                && are_template_objects_unchanged(it, self.evaluator.catalog())
        };
        self.usable_templates().into_iter().find(covers)
    }

    fn uses_uncommitted_definitions(&self, decision: &PostgresDecision) -> bool {
        let own = self.evaluator.basis_inputs();
        let committed = BasisInputs { catalog: &self.evaluator.inputs.state().catalog, ..own };
        let digest = |inputs: &BasisInputs<'_>| {
            inputs.digest_dependencies(&[&decision.text], &decision.facts, &|_| false)
        };

        self.evaluator.local_catalog.is_some() && digest(&own) != digest(&committed)
    }

    fn reads_masked_columns(&self, decision: &PostgresDecision) -> bool {
        let Ok(masks) = &self.evaluator.scope.masks else { return true };
        let catalog = self.evaluator.catalog();

        decision.facts.reads.iter().any(|read| {
            catalog.relation_by_oid(read.oid).is_some_and(|relation| {
                let masked = writ_postgres::relation_masks(catalog, masks, relation);
                masked.keys().any(|column| read.columns.contains(column))
            })
        })
    }

    fn may_use_time_settings(&self, decision: &PostgresDecision) -> bool {
        writ_postgres::may_use_date_or_time(
            &String::from_utf8_lossy(&decision.text),
            &decision.facts,
            self.evaluator.catalog(),
        )
    }

    fn calls_user_functions(&self, decision: &PostgresDecision) -> bool {
        let catalog = self.evaluator.catalog();
        let is_called = |name: &String| {
            let (schema, name) = name.split_once('.').unwrap_or_default();
            let mut overloads =
                catalog.functions_named(name).filter(|it| it.schema == schema).peekable();
            schema != "pg_catalog"
                && (overloads.peek().is_none()
                    || !overloads.all(|it| catalog.implicit_code().is_trigger_function(it.oid)))
        };
        let is_known = decision
            .facts
            .opaque
            .iter()
            .all(|it| matches!(it, writ_model::OpaqueReason::StoredCode(_)));
        !is_known || decision.facts.functions.iter().any(is_called)
    }

    fn bind_template(&self, sql: &str, template: &mut Template) {
        template.search_path = self.evaluator.search_path_without_temp_schema();
        template.definitions = DigestList(vec![definitions_digest(
            sql,
            &template.search_path,
            self.evaluator.catalog(),
        )]);
    }
}

/// Returns true if the objects that the template uses are defined in `catalog` as they were approved.
#[must_use]
pub fn are_template_objects_unchanged(template: &ApprovedTemplate, catalog: &Catalog) -> bool {
    let now = definitions_digest(&template.sql, &template.terms.search_path, catalog);
    template.terms.definitions.0 == [now]
}
