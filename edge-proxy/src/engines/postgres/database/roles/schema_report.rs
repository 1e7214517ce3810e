//! Adds the objects that fail under the roles, and the sources of masks, to the report on a database's roles.

use writ_decision::limited_roles::{
    DerivedMask, RoleProblem, RoleReport, RoleSetupError, derived_masks,
};
use writ_edge_postgres::policy_gate::hardening::{
    RoleAccess, SchemaFindings, SchemaInspector, SchemaObjects,
};
use writ_model::Catalog;
use writ_model::config::LoginKind;
use writ_postgres::derived_columns;

use super::setup::RoleSetup;
use crate::engines::postgres::database::served::PostgresDatabase;
use crate::engines::postgres::database::{
    CATALOG_TIMEOUT, PostgresReadError, READER_CONNECT_LIMITS, expect_single_text_value,
    open_internal_connection, run_query,
};

impl PostgresDatabase {
    /// Returns the masks that columns get from other columns.
    pub(super) async fn list_derived_masks(&self) -> Result<Vec<DerivedMask>, RoleSetupError> {
        let state = self.current_state()?;
        let list = move || {
            derived_masks(
                &state.catalog,
                state.sensitive_columns(),
                derived_columns(&state.catalog),
            )
        };
        tokio::task::spawn_blocking(list).await.map_err(RoleSetupError::failed)
    }

    /// Adds the derived masks to `report`, and the objects that fail under `base_roles` if there are any.
    pub(super) async fn add_schema_findings(
        &self,
        setup: &RoleSetup<'_>,
        base_roles: Vec<RoleAccess>,
        report: &mut RoleReport,
    ) -> Result<(), RoleSetupError> {
        let state = self.current_state()?;
        let search_path = setup.server.search_path.clone();

        // Printing a definition waits for locks. That must not fail a set-up that has succeeded.
        let mut objects = None;
        if !base_roles.is_empty() {
            match self.read_schema_objects(setup).await {
                Ok(found) => objects = Some(found),
                Err(error) => report.problems.push(RoleProblem {
                    role: setup.settings.base_role_name(LoginKind::Writer),
                    kind: "unchecked".to_owned(),
                    object: "triggers, views and policies".to_owned(),
                    description: format!("they were not checked, so try again: {error}"),
                }),
            }
        }

        if objects.is_some() {
            report.notes.extend(note_on_postgis_views(&state.catalog));
        }

        let inspect = move || {
            let Some(objects) = &objects else { return Some(SchemaFindings::default()) };
            let inspector = SchemaInspector {
                database: &state.database,
                catalog: &state.catalog,
                sensitive: state.sensitive_columns(),
                objects,
                roles: &base_roles,
                search_path: &search_path,
            };
            inspector.inspect()
        };
        let findings =
            tokio::task::spawn_blocking(inspect).await.map_err(RoleSetupError::failed)?;
        let findings =
            findings.ok_or_else(|| RoleSetupError::failed("the schema could not be analyzed"))?;

        report.derived_masks = self.list_derived_masks().await?;
        report.obstacles = findings.obstacles;
        if !findings.unchecked_functions.is_empty() {
            report.notes.push(format!(
                "these functions use dynamic SQL or another language, so they may fail too: {}",
                Vec::from_iter(findings.unchecked_functions).join(", ")
            ));
        }
        Ok(())
    }

    async fn read_schema_objects(
        &self,
        setup: &RoleSetup<'_>,
    ) -> Result<SchemaObjects, PostgresReadError> {
        let target = self.main_login_target();
        let mut upstream =
            open_internal_connection(target, &READER_CONNECT_LIMITS, CATALOG_TIMEOUT).await?;
        let rows =
            run_query(&mut upstream, &SchemaObjects::query(self.database(), &setup.settings))
                .await?;
        upstream.close().await;
        serde_json::from_str(&expect_single_text_value(rows)?).map_err(|_| PostgresReadError::Shape)
    }
}

/// Returns a note if PostGIS's lists of spatial columns are empty under the roles, which have only column privileges.
fn note_on_postgis_views(catalog: &Catalog) -> Option<String> {
    let view = catalog.relations_named("geometry_columns").next()?;
    let needs_table_privilege = view.definition.as_deref()?.contains("has_table_privilege");
    needs_table_privilege.then(|| {
        "PostGIS's geometry_columns and geography_columns list no table under the roles. If a GIS client needs them, \
         see \"PostGIS\" in the guide on database roles"
            .to_owned()
    })
}
