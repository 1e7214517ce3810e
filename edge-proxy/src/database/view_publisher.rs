//! Combines a catalog with the findings of its samples, and publishes the result as a view.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use writ_classify::propagate_tags;
use writ_model::Catalog;

use super::DatabaseView;
use super::sampler_task::TableSamplerHandle;
use super::tag_keeper::TagKeeper;

/// The maximum time that a new catalog waits for its new tables to be sampled. The session that
/// created them is waiting, and others may be too.
const SAMPLING_WAIT_MAX: Duration = Duration::from_millis(500);

/// The maximum sampling wait for the first catalog, without which no statement can be decided. It
/// is shorter than the time that sessions wait for that catalog.
const FIRST_SAMPLING_WAIT_MAX: Duration = Duration::from_secs(4);

/// The sampler of one database, and the sender of its views.
pub(crate) struct ViewPublisher {
    pub(crate) sampler: TableSamplerHandle,
    tag_keeper: TagKeeper,
    /// The findings' change counter at the time of the published view.
    findings_revision: u64,
    views: watch::Sender<Option<Arc<DatabaseView>>>,
}

impl ViewPublisher {
    pub(crate) fn new(
        sampler: TableSamplerHandle,
        tag_keeper: TagKeeper,
        views: watch::Sender<Option<Arc<DatabaseView>>>,
    ) -> Self {
        Self { sampler, tag_keeper, findings_revision: 0, views }
    }

    /// Returns the published view.
    pub(crate) fn latest(&self) -> Option<Arc<DatabaseView>> {
        self.views.borrow().clone()
    }

    /// Has the tables of a new catalog sampled, and waits briefly for the result.
    pub(crate) async fn sample_new_catalog(&mut self, catalog: &Arc<Catalog>) {
        let wait =
            if self.latest().is_some() { SAMPLING_WAIT_MAX } else { FIRST_SAMPLING_WAIT_MAX };
        self.sampler.sample_catalog(catalog, wait).await;
    }

    /// Publishes and returns a view: a snapshot of `catalog` with the sampler's current findings on
    /// which columns are sensitive. Returns the previous view if nothing has changed.
    ///
    /// `engine_details` is called only for a new view, so its result must be the same for the same
    /// catalog.
    pub(crate) fn publish<D: Any + Send + Sync>(
        &mut self,
        catalog: Arc<Catalog>,
        engine_details: impl FnOnce() -> D,
    ) -> Arc<DatabaseView> {
        let previous = self.latest();
        let revision = self.sampler.revision();

        // Nothing has changed if the catalog is the same and the sampler has no new findings.
        let same_catalog_view =
            previous.clone().filter(|view| Arc::ptr_eq(&view.catalog, &catalog));
        if revision == self.findings_revision
            && let Some(view) = &same_catalog_view
        {
            return Arc::clone(view);
        }

        self.findings_revision = revision;
        let (mut findings, is_classified) = self.sampler.findings_for(&catalog);
        self.tag_keeper.add_kept_tags(previous.as_deref(), &catalog, &self.sampler, &mut findings);
        // A column that a foreign key links to a sensitive column is sensitive too.
        propagate_tags(&mut findings, &catalog);
        self.tag_keeper.describe_schema(&catalog, &mut findings);

        // A new revision can still have the same findings. That must not create a new view, which
        // would invalidate the results cached for the old one.
        if let Some(view) = same_catalog_view
            && *view.findings == findings
            && view.is_classified == is_classified
        {
            return view;
        }

        let version = previous.map_or(0, |view| view.version) + 1;
        let view = Arc::new(DatabaseView {
            version,
            catalog,
            engine_details: Arc::new(engine_details()),
            findings: Arc::new(findings),
            is_classified,
        });
        self.views.send_replace(Some(Arc::clone(&view)));
        view
    }
}
