//! Converts approved templates from protobuf.

use writ_enforcement::ApprovedTemplate;
use writ_model::Timestamp;
use writ_proto::v1;

/// Converts a template from protobuf. Returns `None` if this version cannot parse it.
pub(super) fn template_from_proto(wire: v1::ApprovedTemplate) -> Option<ApprovedTemplate> {
    let v1::ApprovedTemplate { id, database, sql, template, usable_until_micros } = wire;
    let id = id.parse().ok()?;
    let database = database.parse().ok()?;
    let terms = template?.try_into().ok()?;
    Some(ApprovedTemplate {
        id,
        database,
        sql,
        terms,
        usable_until: Timestamp(usable_until_micros),
    })
}
