//! The interface of an engine's database, and the steps that keep its state current.

use std::any::Any;
use std::ops::Deref;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::watch;
use writ_enforcement::ApprovedTemplate;
use writ_model::Catalog;
use writ_model::config::{ColumnClassification, EdgeConfig};

use super::{AppliedConfig, DatabaseHandle};
use crate::database::DatabaseView;
use crate::database::deployment::DeploymentReader;
use crate::database::role_setup::RoleManager;
use crate::refusal::{ClientRefusal, unreachable_refusal};

/// Time that a client waits for a database whose catalog has not been loaded yet.
const FIRST_CATALOG_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a failed reload of a catalog that is known to be stale.
const FAILED_RELOAD_DELAY: Duration = Duration::from_millis(200);

/// A database as its engine serves it: a [`DatabaseHandle`], and the state that statements are decided against.
/// No method has a default (C9).
#[async_trait::async_trait]
pub(crate) trait ServedDatabase:
    Deref<Target = DatabaseHandle> + DeploymentReader + RoleManager + Any + Send + Sync
{
    /// Replaces the state. `configured` has the database's classifications from `applied`.
    fn install_state(
        &self,
        applied: &AppliedConfig,
        configured: &[ColumnClassification],
        view: &DatabaseView,
    );

    /// Removes the state, so that the sessions of a removed database end.
    fn clear_state(&self);

    /// Corrects the privileges of the limited logins after the catalog has changed.
    async fn repair_privileges(&self);

    /// Returns the catalog against which templates are checked, or `None` if no template can run.
    fn template_catalog(&self) -> Option<Arc<Catalog>>;

    /// Returns true if the objects of a template are defined as they were at its approval.
    fn is_template_intact(&self, template: &ApprovedTemplate, catalog: &Catalog) -> bool;
}

/// Returns a database as the type of its engine. Fails if it belongs to another engine.
pub(crate) fn downcast_database<D: ServedDatabase>(
    served: &Arc<dyn ServedDatabase>,
) -> Result<Arc<D>, ClientRefusal> {
    let shared: Arc<dyn ServedDatabase> = Arc::clone(served);
    let any: Arc<dyn Any + Send + Sync> = shared;
    any.downcast::<D>().map_err(|_| unreachable_refusal(served.database().name.as_str()))
}

/// Builds the state from the latest configuration and view, unless it already has them.
pub(crate) fn rebuild_state(served: &dyn ServedDatabase) {
    let name = &served.database().name;
    let mut built_of = served.state_inputs.lock();
    let applied = served.applied.lock().clone();
    let view = served.catalog_watcher().subscribe_to_catalog_view().borrow().clone();
    let (Some(applied), Some(view)) = (applied, view) else { return };
    if !applied.config.databases.contains_key(name) {
        return;
    }

    // Rebuilding from the same inputs would only discard cached decisions.
    let same = |of: &(Arc<EdgeConfig>, Arc<DatabaseView>)| {
        Arc::ptr_eq(&of.0, &applied.config) && Arc::ptr_eq(&of.1, &view)
    };
    if built_of.as_ref().is_some_and(same) {
        return;
    }
    *built_of = Some((Arc::clone(&applied.config), Arc::clone(&view)));

    let configured = applied.config.classifications.get(name).map_or(&[][..], Vec::as_slice);
    served.install_state(&applied, configured, &view);
    served.ready.send_replace(true);
}

/// Rebuilds the database's state whenever the catalog watcher publishes a new view.
pub(super) async fn rebuild_state_on_catalog_change(
    served: Weak<dyn ServedDatabase>,
    mut views: watch::Receiver<Option<Arc<DatabaseView>>>,
) {
    loop {
        views.borrow_and_update();
        let Some(one) = served.upgrade() else { return };
        rebuild_state(&*one);
        // The watcher may have found DDL that no session will ask about.
        if !one.ddl_tracker().is_catalog_current() {
            refresh_database(&*one).await;
        }

        drop(one);
        if views.changed().await.is_err() {
            return;
        }
    }
}

/// Reloads and reclassifies the catalog, and installs the new state. Returns false if the
/// reload failed, in which case the old state stays in use.
pub(crate) async fn refresh_database(served: &dyn ServedDatabase) -> bool {
    let ddl = served.ddl_tracker();
    let changed = ddl.finished_transaction_count();

    let was_read = reload_catalog(served).await;
    if was_read {
        ddl.mark_catalog_loaded(changed);
        // The session's next statement may use the table that it has just created.
        served.repair_privileges().await;
    } else if !ddl.is_catalog_current() {
        // Sessions of masked principals retry until the reload succeeds. Pause so that they do
        // not spin.
        tokio::time::sleep(FAILED_RELOAD_DELAY).await;
    }
    was_read
}

/// Like [`refresh_database`], but repairs no privileges and leaves this edge's DDL marked as unread.
pub(crate) async fn reload_catalog(served: &dyn ServedDatabase) -> bool {
    match served.catalog_watcher().refresh().await {
        Ok(_view) => {
            rebuild_state(served);
            true
        }
        // Unknown names continue to fail closed (E2).
        Err(reason) => {
            tracing::warn!(database = %served.database().name, %reason, "the catalog could not be read");
            false
        }
    }
}

/// Waits until the first state is built. Returns false on timeout, or if the database is behind
/// a pooler.
pub(crate) async fn wait_until_ready(served: &dyn ServedDatabase) -> bool {
    let watcher = served.catalog_watcher();
    let was_idle = !watcher.is_watching();
    if watcher.is_behind_pooler() || !watcher.wait_until_caught_up().await {
        return false;
    }

    // The task that does this may not have seen the new view yet.
    rebuild_state(served);
    if was_idle {
        served.repair_privileges().await;
    }

    let mut ready = served.ready.subscribe();
    let waited = tokio::time::timeout(FIRST_CATALOG_TIMEOUT, ready.wait_for(|ready| *ready)).await;
    matches!(waited, Ok(Ok(_)))
}
