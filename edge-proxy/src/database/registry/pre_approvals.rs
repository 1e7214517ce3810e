//! Converts approved changes and templates from protobuf.

use writ_edge_postgres::pre_approval::{ApprovedChange, DependencyDigests};
use writ_enforcement::ApprovedTemplate;
use writ_model::Timestamp;
use writ_model::pre_approval::DigestList;
use writ_proto::v1;

/// Converts an approved change from protobuf. Returns `None` if a newer control plane used a format
/// that this version cannot parse.
pub(super) fn change_from_proto(wire: v1::ApprovedChange) -> Option<ApprovedChange> {
    let v1::ApprovedChange {
        id,
        principal,
        database,
        statements,
        footing,
        used,
        usable_until_micros,
    } = wire;
    Some(ApprovedChange {
        id: id.parse().ok()?,
        principal: principal.parse().ok()?,
        database: database.parse().ok()?,
        statements: DigestList::from_bytes(&statements)?.0,
        dependencies: DependencyDigests::from(&DigestList::from_bytes(&footing)?),
        used_positions: used.into_iter().collect(),
        usable_until: Timestamp(usable_until_micros),
    })
}

/// Converts a template from protobuf. Returns `None` if this version cannot parse it.
pub(super) fn template_from_proto(wire: v1::ApprovedTemplate) -> Option<ApprovedTemplate> {
    let v1::ApprovedTemplate { id, database, sql, template, usable_until_micros } = wire;
    let (id, database, terms) =
        (id.parse().ok()?, database.parse().ok()?, template?.try_into().ok()?);
    Some(ApprovedTemplate {
        id,
        database,
        sql,
        terms,
        usable_until: Timestamp(usable_until_micros),
    })
}
