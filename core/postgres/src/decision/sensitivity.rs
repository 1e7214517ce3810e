//! Finds the sensitive columns of a database, including those of the system catalogs, and a principal's masks on them.

use writ_decision::sensitivity::{
    KnownColumns, SYSTEM_SENSITIVE, ServerColumn, add_sensitive_user_columns,
};
use writ_model::mask::{SERVER_ACTIVITY_TAG, SERVER_STATISTICS_TAG};
use writ_model::{Catalog, ColumnMasks, Denial, Relation};
use writ_policy::{ColumnSensitivity, Policies, PolicySubject, RequestContext};

use crate::side_channels::{SERVER_ACTIVITY_COLUMN, SERVER_STATISTICS_COLUMN};

const ALL_ACTIVITY: ServerColumn =
    ServerColumn { path: SERVER_ACTIVITY_COLUMN, tag: SERVER_ACTIVITY_TAG };
const STATISTICS: ServerColumn =
    ServerColumn { path: SERVER_STATISTICS_COLUMN, tag: SERVER_STATISTICS_TAG };

/// The columns that stand for the kinds of server activity in policy.
pub const SERVER_COLUMNS: &[ServerColumn] = &[ALL_ACTIVITY, STATISTICS];

/// Returns all sensitive columns of a catalog. `is_own` identifies relations that this session
/// created in its open transaction, and which therefore hold only the session's own data.
#[must_use]
pub fn sensitive_columns(
    catalog: &Catalog,
    known: &KnownColumns,
    is_own: impl Fn(&Relation) -> bool,
) -> Vec<ColumnSensitivity> {
    let of_server = crate::sensitive_system_columns()
        .iter()
        .filter_map(|&path| ServerColumn { path, tag: SYSTEM_SENSITIVE }.sensitivity())
        .collect();

    let derived = crate::derived_columns(catalog);
    add_sensitive_user_columns(catalog, known, &derived, is_own, of_server)
}

/// Returns the masks that apply to a principal on the `sensitive` columns.
///
/// The server's statistics and activity views can reveal masked values indirectly (E3). If any user
/// data is masked, they are therefore masked too, unless policy explicitly permits them.
pub fn masks_for_principal(
    policies: &Policies,
    subject: &PolicySubject<'_>,
    context: &RequestContext,
    sensitive: &[ColumnSensitivity],
    catalog: &Catalog,
) -> Result<ColumnMasks, Denial> {
    let mut masks = policies.masks(subject, context, sensitive)?;
    if masks.is_empty() {
        return Ok(masks);
    }

    // Policy masks only columns, so each kind of server activity is represented by one
    // column. The activity is permitted if policy leaves that column unmasked.
    let is_permitted = |column: ServerColumn| -> Result<bool, Denial> {
        let column_masks = policies.masks(subject, context, column.sensitivity().as_slice())?;
        Ok(column_masks.is_empty())
    };
    let sees_all_activity = is_permitted(ALL_ACTIVITY)?;
    let sees_statistics = sees_all_activity || is_permitted(STATISTICS)?;

    // The statistics must be marked as visible first, so that masking the rest leaves them alone.
    if sees_statistics {
        crate::show_server_activity(&mut masks);
    }
    if !sees_all_activity && masks.masks_non_system_column() {
        crate::mask_server_activity(catalog, &mut masks);
    }

    Ok(masks)
}
