//! Installs and removes a database's row images, adds their triggers to new tables, and expires old images.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use writ_decision::limited_roles::{RoleReport, RoleSetupError};
use writ_edge_postgres::policy_gate::DatabaseStateSource;
use writ_model::RelationKind;
use writ_model::row_images::RowImageSetup;
use writ_postgres::decision::row_images::{install_script, is_installed, removal_script};

use super::served::PostgresDatabase;
use super::{
    PostgresReadError, QUERY_WAIT_MAX, READER_CONNECT_LIMITS, expect_single_text_value,
    open_internal_connection, run_query,
};
use crate::database::registry::served::refresh_database;
use crate::engines::postgres::upstream::{QueryError, UpstreamConnection};

/// The interval at which images are expired, and at which triggers that were dropped or disabled are restored.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The first wait before a table that was locked is tried again. It doubles each time.
const RETRY_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The most times that a script runs while other sessions hold the locks that it needs.
const LOCK_ATTEMPTS_MAX: usize = 40;
const LOCK_NOT_AVAILABLE: &str = "55P03";

/// Selects the tables that lack the triggers, apart from those of extensions.
const UNCOVERED_QUERY: &str = "SELECT t::oid, t FROM writ.uncovered_tables() AS t \
    WHERE NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = t AND deptype = 'e') \
    AND NOT pg_is_in_recovery()";

/// Keeps the images of a database in order while the edge is connected to it, until the database is removed.
pub(super) async fn run_row_image_upkeep_loop(
    served: Weak<PostgresDatabase>,
    changed: Arc<Notify>,
) {
    let mut covered = BTreeSet::new();
    let mut expired_at: Option<Instant> = None;
    let mut wait = EXPIRY_INTERVAL;

    while let Some(database) = served.upgrade() {
        let tables = database.tables_with_row_images();
        let must_expire = expired_at.is_none_or(|at| at.elapsed() >= EXPIRY_INTERVAL);

        if !tables.is_empty() && (must_expire || !tables.is_subset(&covered)) {
            let outcome = database.maintain_row_images(must_expire).await;
            if must_expire {
                expired_at = Some(Instant::now());
            }
            if let Err(error) = &outcome {
                tracing::info!(database = %database.database().name, %error, "could not maintain the row images");
            }

            if outcome.is_ok_and(|uncovered| uncovered.is_empty()) {
                covered = tables;
                wait = EXPIRY_INTERVAL;
            } else if wait == EXPIRY_INTERVAL {
                wait = RETRY_INTERVAL_MIN;
            } else {
                wait = (wait * 2).min(EXPIRY_INTERVAL / 2);
            }
        }

        drop(database);
        let _ = tokio::time::timeout(wait, changed.notified()).await;
    }
}

impl PostgresDatabase {
    /// Returns the OIDs of the tables that should have images. There are none while the edge is not connected.
    fn tables_with_row_images(&self) -> BTreeSet<u32> {
        let Some(state) = self.state() else { return BTreeSet::new() };
        if !self.catalog_watcher().is_watching() || !is_installed(&state.catalog) {
            return BTreeSet::new();
        }

        let relations = state.catalog.relations().iter();
        relations
            .filter(|it| it.kind == RelationKind::Table && !it.is_system())
            .map(|it| it.oid)
            .collect()
    }

    /// Returns the names of the tables that still lack their triggers.
    async fn maintain_row_images(
        &self,
        must_expire: bool,
    ) -> Result<Vec<String>, PostgresReadError> {
        let mut connection = self.connect_for_row_images().await?;
        let uncovered = cover_tables(&mut connection).await?;
        if must_expire {
            run_query(&mut connection, "SELECT writ.expire() WHERE NOT pg_is_in_recovery()")
                .await?;
        }

        connection.close().await;
        Ok(uncovered)
    }

    async fn connect_for_row_images(&self) -> Result<UpstreamConnection, PostgresReadError> {
        let target = self.main_login_target();
        let mut connection =
            open_internal_connection(target, &READER_CONNECT_LIMITS, QUERY_WAIT_MAX).await?;
        run_query(&mut connection, "SET default_transaction_read_only = off").await?;
        Ok(connection)
    }

    /// Carries out an administrator's order. The report has only notes, or the script of a dry run.
    pub(super) async fn set_up_row_images(
        &self,
        setup: &RowImageSetup,
    ) -> Result<RoleReport, RoleSetupError> {
        if let RowImageSetup::Enable { retention, megabytes_max, is_dry_run: true } = setup {
            let script = install_script(*retention, *megabytes_max);
            return Ok(RoleReport { script, ..RoleReport::default() });
        }

        let notes = self.run_row_image_setup(setup).await.map_err(|error| match error {
            PostgresReadError::Query(refusal) => RoleSetupError::failed(refusal),
            other => RoleSetupError::failed(other),
        })?;
        refresh_database(self).await;
        Ok(RoleReport { notes, ..RoleReport::default() })
    }

    async fn run_row_image_setup(
        &self,
        setup: &RowImageSetup,
    ) -> Result<Vec<String>, PostgresReadError> {
        let mut connection = self.connect_for_row_images().await?;

        let notes = match setup {
            RowImageSetup::Enable { retention, megabytes_max, is_dry_run: _ } => {
                run_script(&mut connection, &install_script(*retention, *megabytes_max)).await?;
                let uncovered = cover_tables(&mut connection).await?;
                let describe = |table| {
                    format!(
                        "{table} has no images yet, because it is locked or the main login lacks TRIGGER on it"
                    )
                };
                uncovered.into_iter().map(describe).collect()
            }
            RowImageSetup::Disable => {
                run_script(&mut connection, &removal_script()).await?;
                Vec::new()
            }
            RowImageSetup::Erase(changes) => {
                let numbers: Vec<String> = changes.iter().map(i64::to_string).collect();
                let erase = format!("SELECT writ.erase('{{{}}}')", numbers.join(","));
                // A sample can have the same rows, and cannot be searched.
                run_query(&mut connection, "DELETE FROM writ.samples").await?;
                let count = expect_single_text_value(run_query(&mut connection, &erase).await?)?;
                vec![format!("erased the images of {count} of {} changes", changes.len())]
            }
        };

        connection.close().await;
        Ok(notes)
    }
}

/// Runs a script as one transaction. It waits for a lock only briefly, so that it does not block the sessions behind it.
async fn run_script(
    connection: &mut UpstreamConnection,
    script: &str,
) -> Result<(), PostgresReadError> {
    let mut attempts = 1;
    loop {
        match run_query(connection, script).await {
            Err(PostgresReadError::Query(QueryError::Server(error)))
                if error.sqlstate == LOCK_NOT_AVAILABLE && attempts < LOCK_ATTEMPTS_MAX =>
            {
                attempts += 1;
            }
            outcome => return outcome.map(drop),
        }
    }
}

/// Adds the triggers to each table that lacks them, in a transaction of its own. Returns the names of those where that failed.
async fn cover_tables(
    connection: &mut UpstreamConnection,
) -> Result<Vec<String>, PostgresReadError> {
    let mut uncovered = Vec::new();
    for row in run_query(connection, UNCOVERED_QUERY).await? {
        let [Some(oid), Some(name)] = row.as_slice() else { return Err(PostgresReadError::Shape) };
        let oid: u32 =
            String::from_utf8_lossy(oid).parse().map_err(|_| PostgresReadError::Shape)?;

        let rows = run_query(connection, &format!("SELECT writ.cover({oid})")).await?;
        if expect_single_text_value(rows)? != "t" {
            uncovered.push(String::from_utf8_lossy(name).into_owned());
        }
    }
    Ok(uncovered)
}
