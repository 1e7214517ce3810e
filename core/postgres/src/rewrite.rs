//! Rewrites an analysed query string to read masked values in place of masked columns (E3).

use std::collections::BTreeSet;

use pg_query::protobuf as pb;
use writ_model::{Catalog, ColumnMasks, OpaqueReason, StatementKind};

use crate::analyzer::{Analyzer, MaskRewriter};
use crate::lineage::{self, MaskUses};
use crate::mask_sql::named_columns::NamedColumns;
use crate::masking::mask_write_back::writes_masked_columns;
use crate::names::search_path::NameContext;
use crate::syntax_tree::parse;
use crate::{
    Analysis, REWRITE_EXTRA_DEPTH, Rewrite, RewriteOutcome, analyze_statements, mask_sql, resolve,
    side_channels,
};

const CREATES_FROM_PREPARED: &str = "masks cannot be followed from EXECUTE into a new table; write the query itself after AS, or send CREATE separately";
const TOO_LONG_TO_REWRITE: &str = "the INSERT is too long to be rewritten, and it reads a masked column or may store a mask; send fewer rows at a time";

/// What the facts of a query string require of its rewrite.
#[derive(Clone, Copy)]
struct RewriteNeeds {
    /// True if it reads masked columns, or explains a prepared statement that may read them.
    reads_masks: bool,
    /// True if the options that make PostgreSQL report its activity must be removed.
    hides_activity: bool,
    /// True if EXPLAIN must not show the planner's estimates.
    hides_costs: bool,
}

impl RewriteNeeds {
    /// Returns true if the query string is rewritten even if masking changes nothing in its tree.
    fn must_rewrite(self) -> bool {
        self.reads_masks || self.hides_activity
    }
}

impl Analysis {
    /// Rewrites the query string to read masked values in place of masked columns (E3). `catalog`
    /// and `names` must be those of the analysis.
    ///
    /// Fails if no sound rewrite is known. The statement must not run then.
    pub fn rewrite(
        &self,
        catalog: &Catalog,
        names: &NameContext,
        masks: &ColumnMasks,
    ) -> Result<Rewrite, OpaqueReason> {
        let mut rewritten = self.rewrite_with_findings(catalog, names, masks)?;
        match rewritten.masked_definitions.pop_first() {
            Some(reason) => Err(reason),
            None => Ok(rewritten.rewrite),
        }
    }

    /// Like [`Self::rewrite`], but also returns the findings that policy must decide or the client
    /// must be told about.
    pub fn rewrite_with_findings(
        &self,
        catalog: &Catalog,
        names: &NameContext,
        masks: &ColumnMasks,
    ) -> Result<RewriteOutcome, OpaqueReason> {
        let constants = side_channels::masks_for_estimates(masks, &self.facts);
        let with_estimates =
            constants.and_then(|it| self.rewrite_with_masks(catalog, names, &it, true).ok());
        let mut outcome = match with_estimates.filter(|it| it.mask_uses.computations.is_empty()) {
            Some(outcome) => outcome,
            None => self.rewrite_with_masks(catalog, names, masks, false)?,
        };

        let may_create_table =
            self.facts.kinds.contains(&StatementKind::Create) && !masks.is_empty();
        if may_create_table && !self.facts.executes.is_empty() {
            return Err(OpaqueReason::Rewrite(CREATES_FROM_PREPARED.to_owned()));
        }

        let may_use_copies = may_create_table || !names.temporary_copies.is_empty();
        if may_use_copies && !self.reads_masked_columns(catalog, masks) {
            outcome.mask_uses = self.uses_of_temporary_copies(catalog, names, masks);
        }
        Ok(outcome)
    }

    /// Returns what a query string that reads no masked column does with the masks in temporary tables.
    fn uses_of_temporary_copies(
        &self,
        catalog: &Catalog,
        names: &NameContext,
        masks: &ColumnMasks,
    ) -> MaskUses {
        let uses = parse::with_enough_stack(&self.text, REWRITE_EXTRA_DEPTH, || {
            let tree = parse::parse(&self.text)?;
            let matched_filters = BTreeSet::new();
            Ok(Some(lineage::find_computations_on_masks(
                &tree,
                &self.facts,
                catalog,
                names,
                masks,
                &matched_filters,
            )))
        });

        // Text that cannot be parsed is opaque, and is decided as such.
        uses.unwrap_or_default()
    }

    /// Rewrites the query string to read `masks` in place of the masked columns. The default
    /// outcome means that it can run unchanged. An error says why it cannot be masked.
    ///
    /// With `keeps_estimates`, an EXPLAIN of a masked read may still show the planner's estimates.
    fn rewrite_with_masks(
        &self,
        catalog: &Catalog,
        names: &NameContext,
        masks: &ColumnMasks,
        keeps_estimates: bool,
    ) -> Result<RewriteOutcome, OpaqueReason> {
        // A rewrite is certainly needed if the query reads masked columns, or has options with
        // which the server would report on them, as those of EXPLAIN can.
        let reads_masks =
            self.reads_masked_columns(catalog, masks) || self.explains_prepared_statement(masks);
        let needs = RewriteNeeds {
            reads_masks,
            hides_activity: side_channels::options_may_leak(catalog, masks, &self.facts),
            hides_costs: reads_masks && !keeps_estimates,
        };

        // In three more cases the rewriting pass runs as a precaution. The analysis may have missed
        // a column of a masked relation that the query names (E7). A materialized view may hold
        // what its functions read earlier. A setting whose name is a parameter could be any
        // setting.
        let uses_matview = !masks.is_empty() && self.uses_matview_and_user_functions(catalog);
        let names_masked = self.names_masked_relation(catalog, masks);
        let may_need_rewrite = names_masked || uses_matview || self.reads_bound_setting;
        if !needs.must_rewrite() && !may_need_rewrite {
            return Ok(RewriteOutcome::default());
        }

        // `opaque` lists what the analysis did not understand. Policy decides on untrusted
        // functions, but anything else could hide a read of a masked column.
        for reason in &self.facts.opaque {
            if !matches!(reason, OpaqueReason::UntrustedFunction(_)) {
                return Err(reason.clone());
            }
        }

        // Insert the schema names first, so that the server resolves names as the analysis did.
        let text = resolve::qualify::insert_qualifiers(&self.text, &self.qualifiers);
        parse::with_enough_stack(&self.text, REWRITE_EXTRA_DEPTH, || {
            self.rewrite_on_current_stack(&text, catalog, names, masks, needs)
        })
    }

    /// Rewrites `text`, the query string with its schema names inserted, to read `masks` in place
    /// of the masked columns. An error says why it cannot be masked.
    ///
    /// `Ok(None)` means that the stack was too small for the definitions of its views, and that the
    /// caller must try again on a larger one.
    fn rewrite_on_current_stack(
        &self,
        text: &str,
        catalog: &Catalog,
        names: &NameContext,
        masks: &ColumnMasks,
        needs: RewriteNeeds,
    ) -> Result<Option<RewriteOutcome>, OpaqueReason> {
        let mut tree = parse::parse(text)?;
        // The caller must know where the query filters, joins or groups on masks. Look for that
        // before the tree is changed.
        let find_computations =
            |tree: &pb::ParseResult, matched_filters: &BTreeSet<i32>| match needs.reads_masks {
                true => lineage::find_computations_on_masks(
                    tree,
                    &self.facts,
                    catalog,
                    names,
                    masks,
                    matched_filters,
                ),
                false => Default::default(),
            };
        let mut computations = find_computations(&tree, &BTreeSet::new());

        // An analyzer that has masks rewrites the tree in place. It replaces each masked relation
        // with a subquery, which can omit the columns that the query does not use.
        let mut analyzer = Analyzer::new(catalog, names, Some(masks));
        analyzer.rewriter.known_reads = Some(&self.facts.reads);
        analyzer.rewriter.computed_keys.clone_from(&computations.computed_keys);
        analyzer.rewriter.named_columns = NamedColumns::find(&mut tree);
        analyze_statements(&mut analyzer, &mut tree);
        let Analyzer { resolver, collector, rewriter, .. } = analyzer;
        if resolver.too_deep {
            return Ok(None);
        }

        // Fail if the rewriter refused. Also fail if this pass did not understand something that
        // the first pass did, because policy sees only the facts of the first.
        let new_opaque = collector.facts.opaque.difference(&self.facts.opaque).next();
        if let Some(reason) = rewriter.refusal.as_ref().or(new_opaque) {
            return Err(reason.clone());
        }

        // A definition over masked columns, such as an index, works on their real values. No SQL is
        // returned for it, because policy must decide on it first.
        let mut masked_definitions = collector.masked_definitions;
        if !masked_definitions.is_empty() {
            let original = parse::parse(text)?;
            if lineage::defines_view_computing_on_masks(
                original,
                &self.facts,
                catalog,
                names,
                masks,
            ) {
                let detail = writ_model::facts::VIEW_COMPUTES_ON_MASKS.to_owned();
                masked_definitions.insert(OpaqueReason::Replacement(detail));
            }
            return Ok(Some(RewriteOutcome { masked_definitions, ..RewriteOutcome::default() }));
        }

        // If the pass was only a precaution and changed nothing, the original SQL can run.
        if !needs.must_rewrite() && !rewriter.is_changed {
            let assigned_numbers = rewriter.assigned_numbers;
            return Ok(Some(RewriteOutcome { assigned_numbers, ..RewriteOutcome::default() }));
        }

        // Only the rewrite shows which filters compare real values.
        if !rewriter.matched_filters.is_empty() {
            computations = find_computations(&parse::parse(text)?, &rewriter.matched_filters);
        }
        let outcome = self.print_rewrite(text, tree, rewriter, masks, needs)?;
        Ok(Some(RewriteOutcome { mask_uses: computations, ..outcome }))
    }

    /// Turns `tree`, which `rewriter` made from `text`, into the SQL to run.
    fn print_rewrite(
        &self,
        text: &str,
        mut tree: pb::ParseResult,
        rewriter: MaskRewriter<'_>,
        masks: &ColumnMasks,
        needs: RewriteNeeds,
    ) -> Result<RewriteOutcome, OpaqueReason> {
        // A shortened INSERT lacks some of its rows, so its rewrite must not run.
        if self.is_shortened {
            return Err(OpaqueReason::Limit(TOO_LONG_TO_REWRITE.to_owned()));
        }

        let RewriteNeeds { hides_activity, hides_costs, .. } = needs;
        let costs_disabled =
            side_channels::strip_leaking_options(&mut tree, masks, hides_activity, hides_costs);

        // Splicing keeps the client's text, so printing the whole tree is only the fallback.
        let spliced = mask_sql::splice::apply(text, rewriter.splices, &tree);
        let sql = if let Some(sql) = spliced { sql } else { parse::print(tree)? };

        Ok(RewriteOutcome {
            rewrite: Rewrite::Text(sql),
            write_backs: rewriter.write_backs,
            assigned_numbers: rewriter.assigned_numbers,
            matched_values: rewriter.matched_values,
            is_precaution: !needs.must_rewrite() && !writes_masked_columns(masks, &self.facts),
            costs_disabled,
            ..RewriteOutcome::default()
        })
    }
}
