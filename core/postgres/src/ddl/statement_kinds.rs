//! Classifies DDL statements by their node type alone.

use pg_query::NodeEnum;
use writ_model::StatementKind as Kind;

/// Returns the kind of a statement that neither reads nor writes rows and has no expression over
/// them.
pub(super) fn rowless_statement_kind(statement: &NodeEnum) -> Option<Kind> {
    use NodeEnum as N;
    Some(match statement {
        N::CreateRoleStmt(_)
        | N::AlterRoleStmt(_)
        | N::AlterRoleSetStmt(_)
        | N::DropRoleStmt(_)
        | N::GrantRoleStmt(_)
        | N::DropOwnedStmt(_)
        | N::ReassignOwnedStmt(_) => Kind::Role,
        N::AlterDefaultPrivilegesStmt(_) => Kind::Grant,
        N::CreateRangeStmt(_)
        | N::DefineStmt(_)
        | N::CreateOpClassStmt(_)
        | N::CreateOpFamilyStmt(_)
        | N::CreateCastStmt(_)
        | N::CreateConversionStmt(_)
        | N::CreateTransformStmt(_)
        | N::CreateEventTrigStmt(_)
        | N::CreateAmStmt(_)
        | N::CreatePlangStmt(_) => Kind::Create,
        N::AlterCollationStmt(_)
        | N::AlterFunctionStmt(_)
        | N::AlterObjectDependsStmt(_)
        | N::AlterOperatorStmt(_)
        | N::AlterOpFamilyStmt(_)
        | N::AlterTypeStmt(_)
        | N::AlterEventTrigStmt(_)
        | N::AlterExtensionContentsStmt(_)
        // A published table without a key can no longer be updated.
        | N::CreatePublicationStmt(_)
        | N::AlterPublicationStmt(_)
        | N::AlterStatsStmt(_)
        | N::AlterTsdictionaryStmt(_)
        | N::AlterTsconfigurationStmt(_)
        | N::ReplicaIdentityStmt(_) => Kind::Alter,
        N::CreateExtensionStmt(_)
        | N::AlterExtensionStmt(_)
        | N::CreateFdwStmt(_)
        | N::AlterFdwStmt(_)
        | N::CreateForeignServerStmt(_)
        | N::AlterForeignServerStmt(_)
        | N::CreateUserMappingStmt(_)
        | N::AlterUserMappingStmt(_)
        | N::DropUserMappingStmt(_)
        | N::ImportForeignSchemaStmt(_)
        | N::CreateSubscriptionStmt(_)
        | N::AlterSubscriptionStmt(_)
        | N::DropSubscriptionStmt(_)
        | N::CreateTableSpaceStmt(_)
        | N::DropTableSpaceStmt(_)
        | N::AlterTableSpaceOptionsStmt(_)
        | N::AlterTableMoveAllStmt(_)
        | N::CreatedbStmt(_)
        | N::AlterDatabaseStmt(_)
        | N::AlterDatabaseRefreshCollStmt(_)
        | N::AlterDatabaseSetStmt(_)
        | N::DropdbStmt(_) => Kind::Server,
        _ => return None,
    })
}
