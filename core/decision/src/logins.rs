//! Finds the principals and the statements that need the main login instead of a limited one (E9).

use std::collections::BTreeSet;

use writ_model::config::PolicyFile;
use writ_model::facts::{DdlFacts, WriteExtent};
use writ_model::{StatementFacts, StatementKind};

/// The most schemas in which policy is asked about DDL. Any error is on the side of the writer role.
const SCHEMAS_MAX: usize = 32;

/// Returns sample DDL statements, as the facts that policy evaluates: creating, altering and
/// dropping a table in each schema that policy could treat differently.
///
/// The caller evaluates them to choose a principal's database login. One who may run any of them
/// without an approval needs the main login, and not a restricted one. A limited role can manage the `owned_schemas`.
pub fn ddl_probes<'s>(
    policies: &[PolicyFile],
    schemas: impl Iterator<Item = &'s str>,
    default_schema: &'s str,
    owned_schemas: &BTreeSet<String>,
) -> Vec<StatementFacts> {
    // Policy treats all schemas alike that no rule names, so `any_schema` stands for all of those.
    let is_named = |schema: &&str| policies.iter().any(|file| file.text.contains(schema));
    let mut probed_schemas: BTreeSet<&str> = schemas.filter(is_named).take(SCHEMAS_MAX).collect();
    probed_schemas.extend([default_schema, "any_schema"]);
    probed_schemas.retain(|schema| !owned_schemas.contains(*schema));

    let mut probes = Vec::new();
    for schema in probed_schemas {
        for kind in [StatementKind::Create, StatementKind::Alter, StatementKind::Drop] {
            probes.push(StatementFacts {
                kinds: [kind].into(),
                statements: 1,
                defines: [format!("{schema}.any_table")].into(),
                extent: WriteExtent::Bounded,
                ddl: DdlFacts {
                    schemas: [Some(schema.to_owned())].into(),
                    kinds: ["table".to_owned()].into(),
                    ..DdlFacts::default()
                },
                ..StatementFacts::default()
            });
        }
    }
    probes
}

/// Returns true if a statement is of a kind that the writer role may not run on any engine.
#[must_use]
pub fn has_owner_only_kind(facts: &StatementFacts) -> bool {
    use StatementKind as K;

    facts.kinds.iter().any(|kind| match kind {
        // The writer role may run these only on temporary objects. Temporary tables are not listed
        // among the writes.
        K::Truncate => !facts.writes.is_empty(),
        K::Create | K::Alter | K::AlterNew | K::Drop => facts.has_permanent_ddl(),

        // These administer the server or run code.
        K::Grant
        | K::Role
        | K::Server
        | K::Maintenance
        | K::Do
        | K::Call
        | K::CopyServerFile
        | K::CopyProgram => true,

        K::Select
        | K::Insert
        | K::Update
        | K::Delete
        | K::Merge
        | K::CopyIn
        | K::CopyOut
        | K::SetRole
        | K::Set
        | K::Transaction
        | K::Cursor
        | K::Prepare
        | K::Explain
        | K::Notify
        | K::Lock
        | K::Discard
        | K::Empty
        | K::Unknown => false,
    })
}
