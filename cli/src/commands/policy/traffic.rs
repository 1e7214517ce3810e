//! Reads the recorded statements of a period from the lake.

use writ_decision::replay::traffic::RecordedTraffic;
use writ_lake_client::LakeReader;
use writ_lake_client::traffic::TrafficScope;
use writ_model::{DurationMs, Timestamp};

use crate::args::LakeAddress;
use crate::commands::audit;
use crate::failure::{Failure, Result};
use crate::output::now_micros;
use crate::settings::ClientSettings;

/// Returns the start of a period of `length` that ends now.
pub(super) fn period_start(length: DurationMs) -> Timestamp {
    let micros = i64::try_from(length.0.saturating_mul(1_000)).unwrap_or(i64::MAX);
    Timestamp(now_micros().saturating_sub(micros).max(0))
}

/// Reads the statements of the last `period`. `more_keys` are further columns to group by.
pub(super) async fn load(
    settings: &ClientSettings,
    lake: &LakeAddress,
    period: DurationMs,
    scope: TrafficScope<'_>,
    more_keys: &[&str],
) -> Result<RecordedTraffic> {
    let client = audit::connect(settings, lake).await;
    let client = client
        .map_err(|error| Failure::other(format!("could not read the audit lake: {error}")))?;
    if let Some(scope) = audit::query_read_restriction(&client).await? {
        return Err(Failure::other(format!(
            "you can read only the records {scope}; ask a member of admins or auditors"
        )));
    }
    Ok(LakeReader::new(client).read_traffic(period_start(period), scope, more_keys).await?)
}
