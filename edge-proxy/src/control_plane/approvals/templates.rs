//! Receives approved templates, and suspends those whose objects have changed.
//!
//! A session checks the definitions itself before each run. This task only makes the suspension
//! permanent and visible, without waiting for a run.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use writ_model::{ApprovalId, Catalog};
use writ_proto::v1;

use super::{ApprovalClient, call_rpc_with_text_error};
use crate::database::registry::DatabaseRegistry;
use crate::database::registry::served::refresh_database;

const TEMPLATE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl ApprovalClient {
    /// Suspends each template whose database objects have changed since its approval. Never
    /// returns.
    ///
    /// A template is a statement that was approved in advance. It is "intact" while the objects
    /// that it uses are defined as they were then. Sessions check that before each run, so this
    /// task only makes the suspension permanent and visible.
    pub(crate) async fn suspend_changed_templates(self, databases: Arc<DatabaseRegistry>) {
        // This maps each intact template to the catalog that it was checked against, so that it is
        // checked again only when the catalog changes. Rebuilding the map drops removed templates.
        let mut intact: HashMap<ApprovalId, Arc<Catalog>> = HashMap::new();
        loop {
            tokio::time::sleep(TEMPLATE_CHECK_INTERVAL).await;

            let previously_intact = std::mem::take(&mut intact);
            for template in databases.templates().iter() {
                let Some(database) = databases.get(&template.database) else { continue };
                let Some(catalog) = database.template_catalog() else { continue };

                let is_already_checked = previously_intact
                    .get(&template.id)
                    .is_some_and(|checked| Arc::ptr_eq(checked, &catalog));
                if is_already_checked || database.is_template_intact(template, &catalog) {
                    intact.insert(template.id.clone(), catalog);
                    continue;
                }

                // This edge's catalog may be older than the template, so it is refreshed and the
                // check is repeated.
                let is_refreshed = refresh_database(&*database).await;
                if !is_refreshed {
                    continue;
                }
                let has_changed = database
                    .template_catalog()
                    .is_some_and(|latest| !database.is_template_intact(template, &latest));
                if has_changed {
                    self.suspend_template(&template.id).await;
                }
            }
        }
    }

    async fn suspend_template(&self, id: &ApprovalId) {
        let request = v1::SuspendTemplateRequest { id: id.to_string() };
        if let Err(reason) =
            async { call_rpc_with_text_error(self.client()?.suspend_template(request)).await }.await
        {
            tracing::debug!(approval = %id, %reason, "could not suspend a template; will try again");
        }
    }
}
