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
    /// Checks each template whenever its database's catalog changes. Never returns.
    pub(crate) async fn suspend_changed_templates(self, databases: Arc<DatabaseRegistry>) {
        let mut intact: HashMap<ApprovalId, Arc<Catalog>> = HashMap::new();
        loop {
            tokio::time::sleep(TEMPLATE_CHECK_INTERVAL).await;

            let before = std::mem::take(&mut intact);
            for template in databases.templates().iter() {
                let Some(database) = databases.get(&template.database) else { continue };
                let Some(now) = database.template_catalog() else { continue };
                if before.get(&template.id).is_some_and(|it| Arc::ptr_eq(it, &now))
                    || database.is_template_intact(template, &now)
                {
                    intact.insert(template.id.clone(), now);
                    continue;
                }

                // This edge's catalog may be older than the template.
                if refresh_database(&*database).await
                    && database
                        .template_catalog()
                        .is_some_and(|it| !database.is_template_intact(template, &it))
                {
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
