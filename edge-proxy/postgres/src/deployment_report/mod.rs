//! The queries that read a PostgreSQL database for a deployment's report.

use std::collections::BTreeSet;

use writ_enforcement::deployment::{
    CopySourceSearch, DatabaseSnapshot, SAMPLE_ROWS, VALUE_CHARS_MIN, printable_text,
};
use writ_model::ColumnRef;
use writ_postgres::hardening::{SchemaInspector, SchemaObjects, map_role_plans};

use crate::policy_gate::state::DatabaseState;

/// The query whose rows [`snapshot_from_rows`] takes.
pub const OBJECTS_QUERY: &str = include_str!("objects.sql");

/// Creates a snapshot without samples from the rows of [`OBJECTS_QUERY`].
#[must_use]
pub fn snapshot_from_rows(
    state: &DatabaseState,
    rows: &[Vec<Option<impl AsRef<[u8]>>>],
) -> DatabaseSnapshot {
    // The edge itself changes the grants of these roles.
    let is_limited_role = |owner: &str| {
        let settings = state.database.limited_roles.as_deref();
        settings
            .zip(owner.strip_prefix("role "))
            .is_some_and(|(it, name)| it.kind_of_role(name).is_some())
    };

    let mut objects = Vec::new();
    for row in rows {
        let values: Vec<String> = row.iter().map(printable_text).collect();
        let Ok(object) = <[String; 6]>::try_from(values) else { continue };
        let [_identity, _name, owner, ..] = &object;
        if !is_limited_role(owner) {
            objects.push(object);
        }
    }

    DatabaseSnapshot::from_objects(
        &state.catalog,
        state.sensitive_columns(),
        &state.known_columns,
        objects,
    )
}

/// Returns the query that samples columns of one table, for [`DatabaseSnapshot::add_samples`].
#[must_use]
pub fn sample_query(columns: &[ColumnRef]) -> String {
    column_value_hashes_query(columns, SAMPLE_ROWS, "true")
}

/// Returns the query that performs `search`, for [`DatabaseSnapshot::add_samples`].
#[must_use]
pub fn copy_source_query(search: &CopySourceSearch) -> String {
    let hashes: Vec<String> = search.hashes.iter().map(ToString::to_string).collect();
    let condition = format!("h.hash = ANY ('{{{}}}'::int8[])", hashes.join(","));
    column_value_hashes_query(&search.columns, search.rows_max, &condition)
}

/// Returns a query for the hashes that meet `condition`, as rows of a column's position and an array.
fn column_value_hashes_query(columns: &[ColumnRef], rows_max: usize, condition: &str) -> String {
    let quoted = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
    // `concat` calls no user-defined cast. A copy may differ in case, in punctuation, or in a number's scale.
    let value = |(position, it): (usize, &ColumnRef)| {
        let start =
            format!("lower(left(concat(sample.{}) COLLATE \"C\", 200))", quoted(&it.column));
        format!("({position}, translate(regexp_replace({start}, '[.]0+$', ''), ' -()+', ''))")
    };
    let table = columns
        .first()
        .map(|it| format!("{}.{}", quoted(&it.schema), quoted(&it.relation)))
        .unwrap_or_default();
    format!(
        "SELECT v.place, array_agg(DISTINCT h.hash) FROM (TABLE {table} LIMIT {rows_max}) AS sample, LATERAL (VALUES {}) AS v (place, value), \
         LATERAL (SELECT hashtextextended(v.value, 0)) AS h (hash) WHERE length(v.value) >= {VALUE_CHARS_MIN} AND {condition} GROUP BY 1",
        columns.iter().enumerate().map(value).collect::<Vec<_>>().join(", ")
    )
}

/// Returns the findings of `writ databases harden --check`, or `None` if the database has no limited role.
#[must_use]
pub fn role_hardening_problems(state: &DatabaseState) -> Option<BTreeSet<String>> {
    state.database.limited_roles.as_ref()?;
    let mut base_roles = Vec::new();
    let problems = map_role_plans(
        &state.catalog,
        state.sensitive_columns(),
        &state.declared_views,
        state.roles.iter(),
        |plan| {
            if plan.role.is_base() {
                base_roles.push(plan.planned_access());
            }
            plan.find_role_problems()
        },
    );
    let inspector = SchemaInspector {
        database: &state.database,
        catalog: &state.catalog,
        sensitive: state.sensitive_columns(),
        objects: &SchemaObjects::from_catalog(&state.catalog),
        roles: &base_roles,
        search_path: "public",
    };

    let mut findings = BTreeSet::new();
    for problem in problems.into_iter().flatten() {
        let line = format!("{}, {}: {}", problem.role, problem.object, problem.description);
        findings.insert(printable_text(&Some(line)));
    }
    for obstacle in inspector.inspect()?.obstacles {
        let line = format!(
            "{} fails under the roles; see `writ databases harden --check`",
            obstacle.object
        );
        findings.insert(printable_text(&Some(line)));
    }
    Some(findings)
}
