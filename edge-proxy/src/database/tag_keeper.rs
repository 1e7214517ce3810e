//! Carries the tags of a database's columns from one catalog to the next, and across restarts.

use std::sync::Arc;

use writ_decision::SensitiveColumns;
use writ_decision::kept_tags::{KeptTags, columns_with_lost_sources, guess_renamed_columns};
use writ_decision::reported_schema::{self, reported_catalog, reported_derivations};
use writ_decision::sensitivity::{KnownColumns, add_sensitive_user_columns};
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
    /// True if tables and columns keep their IDs when they are renamed.
    pub(crate) has_stable_ids: bool,
}

/// The kept tags of one database.
pub(crate) struct TagKeeper {
    configured: ConfiguredClassifications,
    sources: TagSources,
    kept: KeptTags,
    /// The derived columns of the previous catalog.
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
        match previous {
            Some(view) if Arc::ptr_eq(&view.catalog, catalog) => {}
            Some(view) => self.follow_change(view, catalog, sampler.revision()),
            None => self.follow_changes_since_report(catalog),
        }

        self.kept.forget_refuted(catalog, |column| sampler.evidence(catalog, column));
        self.kept.add_to_findings(findings);
    }

    /// Names the sources of derived columns in the `findings` for the latest catalog, so that the next edge knows them.
    pub(super) fn add_sources(&self, catalog: &Catalog, findings: &mut [ColumnClassification]) {
        reported_schema::add_sources(findings, &self.derived, catalog);
    }

    fn follow_change(&mut self, before: &DatabaseView, now: &Catalog, latest_sample: u64) {
        let derived = (self.sources.derived_columns)(now);
        let derived_before = std::mem::replace(&mut self.derived, derived);

        let mut successors = columns_with_lost_sources(&derived_before, &self.derived);
        if !self.sources.has_stable_ids {
            successors.extend(guess_renamed_columns(&before.catalog, now));
        }
        if successors.is_empty() {
            return;
        }

        let known = KnownColumns::new(&(self.configured)(), &before.findings);
        let sensitive = sensitive_columns(&before.catalog, &known, &derived_before);
        self.kept.inherit(&successors, latest_sample, &before.catalog, &sensitive);
    }

    /// Starts from the last report of any edge. A report has only names, so renames are guessed on every engine.
    fn follow_changes_since_report(&mut self, now: &Catalog) {
        let configured = (self.configured)();
        self.kept = KeptTags::from_reports(&configured, now);
        self.derived = (self.sources.derived_columns)(now);

        let before = reported_catalog(&configured, now);
        let derived_before = reported_derivations(&configured, &before);
        let mut successors = columns_with_lost_sources(&derived_before, &self.derived);
        successors.extend(guess_renamed_columns(&before, now));
        if successors.is_empty() {
            return;
        }

        // Every sample of this edge is newer than those changes.
        let latest_sample = 0;
        let known = KnownColumns::new(&configured, &[]);
        let sensitive = sensitive_columns(&before, &known, &derived_before);
        self.kept.inherit(&successors, latest_sample, &before, &sensitive);
    }
}

fn sensitive_columns(
    catalog: &Catalog,
    known: &KnownColumns,
    derived: &[DerivedColumn],
) -> SensitiveColumns {
    SensitiveColumns::new(add_sensitive_user_columns(catalog, known, derived, |_| false, vec![]))
}
