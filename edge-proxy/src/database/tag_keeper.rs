//! Carries the tags of a database's columns from one catalog to the next, and across restarts.

use std::sync::Arc;

use writ_decision::SensitiveColumns;
use writ_decision::kept_tags::{KeptTags, untagged_columns};
use writ_decision::reported_schema::{self, reported_catalog, reported_derivations};
use writ_decision::sensitivity::{KnownColumns, add_sensitive_user_columns};
use writ_decision::successors::{
    ObjectIds, Successor, columns_with_lost_sources, guess_successors, inherited_columns,
};
use writ_model::Catalog;
use writ_model::config::ColumnClassification;
use writ_model::lineage::DerivedColumn;

use super::sampler_task::TableSamplerHandle;
use super::{ColumnClassifierFn, DatabaseView};

/// Returns the database's classifications in the current configuration.
type ConfiguredClassifications = Box<dyn Fn() -> Vec<ColumnClassification> + Send + Sync>;

/// The two origins of a database's classifications.
pub(crate) struct ClassificationInputs {
    pub(crate) classifier: ColumnClassifierFn,
    pub(crate) configured: ConfiguredClassifications,
}

/// How an engine's columns get and lose their tags.
#[derive(Clone, Copy)]
pub(crate) struct TagSources {
    /// Returns the columns that are filled from others, sorted.
    pub(crate) derived_columns: fn(&Catalog) -> Vec<DerivedColumn>,
    pub(crate) ids: ObjectIds,
}

/// The kept tags of one database.
pub(crate) struct TagKeeper {
    configured: ConfiguredClassifications,
    sources: TagSources,
    kept: KeptTags,
    /// The derived and inherited columns of the previous catalog, sorted.
    derived: Vec<DerivedColumn>,
}

impl TagKeeper {
    pub(crate) fn new(configured: ConfiguredClassifications, sources: TagSources) -> Self {
        Self { configured, sources, kept: KeptTags::default(), derived: Vec::new() }
    }

    /// Adds the kept tags to the `findings` for `catalog`. `previous` is the last published view.
    pub(super) fn add_kept_tags(
        &mut self,
        previous: Option<&DatabaseView>,
        catalog: &Arc<Catalog>,
        sampler: &TableSamplerHandle,
        findings: &mut [ColumnClassification],
    ) {
        let is_same_catalog = previous.is_some_and(|view| Arc::ptr_eq(&view.catalog, catalog));
        let before = match previous {
            Some(view) => self.state_of_view(view),
            None => self.start_from_report(catalog),
        };

        if !is_same_catalog {
            self.derived = (self.sources.derived_columns)(catalog);
            self.derived.extend(inherited_columns(catalog));
            self.derived.sort_unstable();

            self.kept.follow_names(catalog);
            self.inherit(&before, &guess_successors(&before.catalog, catalog, before.ids));
        }
        self.apply(catalog, sampler, findings);

        // A copy keeps its data when its source is emptied, and so loses its tag.
        let untagged = untagged_columns(&before.findings, &before.catalog, findings, catalog);
        let orphans =
            columns_with_lost_sources(&before.derived, &self.derived, |it| untagged.contains(&it));
        if !orphans.is_empty() {
            self.inherit(&before, &orphans);
            self.apply(catalog, sampler, findings);
        }
    }

    /// Describes the latest catalog in its `findings`, so that the next edge can tell what has changed.
    pub(super) fn describe_schema(&self, catalog: &Catalog, findings: &mut [ColumnClassification]) {
        reported_schema::add_sources(findings, &self.derived, catalog);
        reported_schema::add_definitions(findings, catalog);
    }

    fn state_of_view(&self, view: &DatabaseView) -> EarlierState {
        EarlierState {
            catalog: Arc::clone(&view.catalog),
            findings: Arc::clone(&view.findings),
            derived: self.derived.clone(),
            ids: self.sources.ids,
        }
    }

    /// Keeps the tags of the last report of any edge, and returns the state that it describes.
    fn start_from_report(&mut self, now: &Catalog) -> EarlierState {
        let configured = (self.configured)();
        self.kept = KeptTags::from_reports(&configured, now);

        let catalog = reported_catalog(&configured, now);
        EarlierState {
            derived: reported_derivations(&configured, &catalog),
            catalog: Arc::new(catalog),
            findings: Arc::new(configured),
            ids: ObjectIds::ByName,
        }
    }

    fn inherit(&mut self, before: &EarlierState, successors: &[Successor]) {
        if successors.is_empty() {
            return;
        }

        let known = KnownColumns::new(&(self.configured)(), &before.findings);
        let tagged =
            add_sensitive_user_columns(&before.catalog, &known, &before.derived, |_| false, vec![]);
        let sensitive = SensitiveColumns::new(tagged);
        self.kept.inherit(successors, &before.catalog, &before.findings, &sensitive);
    }

    fn apply(
        &mut self,
        catalog: &Catalog,
        sampler: &TableSamplerHandle,
        findings: &mut [ColumnClassification],
    ) {
        self.kept.forget_refuted(catalog, |column| sampler.evidence(catalog, column));
        self.kept.add_to_findings(findings);
    }
}

/// A database before a change.
struct EarlierState {
    catalog: Arc<Catalog>,
    findings: Arc<Vec<ColumnClassification>>,
    derived: Vec<DerivedColumn>,
    ids: ObjectIds,
}
