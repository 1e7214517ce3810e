//! Follows view definitions to the relations that they read.

use std::borrow::Cow;

use pg_query::protobuf as pb;
use writ_model::{ColumnMasks, OpaqueReason, Relation, StatementFacts};

use crate::analyzer::{Analyzer, CodeTracker, NameResolver, VIEW_DEPTH_MAX};
use crate::mask_sql::mask;
use crate::names::search_path::NameContext;
use crate::syntax_tree::parse;

/// One rewrite puts at most this many view definitions into the statement.
const VIEW_EXPANSIONS_MAX: usize = 256;

impl Analyzer<'_> {
    /// Records the reads of a view's definition.
    pub(crate) fn record_view_reads(&mut self, view: &Relation) {
        let Some(definition) = &view.definition else { return };
        // System views are known. Their sensitive columns are listed in `system_catalogs`.
        if view.is_system() || !self.resolver.views_seen.insert(view.oid) {
            return;
        }
        if let Err(reason) = self.expand_view(view, definition) {
            self.collector.mark_opaque(reason);
        }
    }

    /// Parses the `definition` of a view, analyses it like a subquery, and returns it with any
    /// masking rewrites applied. Fails if it cannot be parsed or exceeds a limit.
    ///
    /// The analyser is in the middle of the query that uses the view. Its name resolution state is
    /// therefore saved and cleared for the definition, and restored afterwards.
    pub(crate) fn expand_view(
        &mut self,
        view: &Relation,
        definition: &str,
    ) -> Result<Box<pb::SelectStmt>, OpaqueReason> {
        let Self { resolver, script, code, .. } = self;
        resolver.view_expansions += 1;
        if resolver.view_depth >= VIEW_DEPTH_MAX || resolver.view_expansions > VIEW_EXPANSIONS_MAX {
            let why = format!("view {} depends on too many other views", view.name);
            return Err(OpaqueReason::Limit(why));
        }

        let tree_depth = crate::syntax_tree::limits::check_and_estimate_depth(definition)?;
        if !parse::fits_on_stack(tree_depth + crate::REWRITE_EXTRA_DEPTH) {
            // This makes the whole analysis restart on a larger stack.
            resolver.too_deep = true;
            return Err(OpaqueReason::Limit("a view definition is nested too deeply".into()));
        }
        let mut select = parse::parse_query(definition)?;

        // A view's names were bound at creation, so they do not follow the session's search path.
        // The bodies of the functions that it calls do, so `bodies.session` keeps that path for
        // them.
        let view_names = NameContext { search_path: Vec::new(), ..NameContext::default() };
        let outer_names = std::mem::replace(&mut resolver.names, Cow::Owned(view_names));
        if code.bodies.session.is_none() {
            code.bodies.session = Some(NameContext::clone(&outer_names));
        }

        // The definition cannot see the FROM items (`levels`) or CTEs of the outer query. Nor is it
        // affected if earlier statements have changed what names mean.
        let outer_levels = std::mem::take(&mut resolver.levels);
        let outer_ctes = std::mem::take(&mut resolver.ctes);
        let outer_names_changed = std::mem::take(&mut script.names_changed);
        resolver.view_depth += 1;

        self.analyze_select(&mut select);

        // Restore the state of the outer query.
        let Self { resolver, script, .. } = self;
        resolver.view_depth -= 1;
        script.names_changed = outer_names_changed;
        resolver.ctes = outer_ctes;
        resolver.levels = outer_levels;
        resolver.names = outer_names;
        Ok(select)
    }
}

impl NameResolver<'_> {
    /// Returns true if a view may expose masked columns of its base relations.
    pub(crate) fn view_exposes_masked(
        &self,
        view: &Relation,
        masks: &ColumnMasks,
        code: &CodeTracker,
    ) -> bool {
        let facts = self.view_definition_facts(view, code);
        !facts.opaque.is_empty() || mask::reads_masked_column(self.catalog, masks, &facts)
    }

    /// Analyses a view's definition. The result decides whether the view runs without a rewrite, so every name counts with all
    /// of its possible meanings.
    pub(crate) fn view_definition_facts(
        &self,
        view: &Relation,
        code: &CodeTracker,
    ) -> StatementFacts {
        let mut below = Analyzer::new(self.catalog, &self.names, None);
        below.resolver.reads_all_scopes = true;
        below.code.bodies.session.clone_from(&code.bodies.session);
        below.record_view_reads(view);
        below.record_implicit_code();
        let mut facts = below.collector.into_facts();
        if view.kind == writ_model::RelationKind::MaterializedView {
            let more = self.possible_refresh_reads(&facts);
            facts.reads.extend(more);
        }
        facts
    }

    pub(crate) fn is_inside_view(&self) -> bool {
        self.view_depth > 0
    }
}
