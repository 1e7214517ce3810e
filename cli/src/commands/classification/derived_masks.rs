//! Shows the masks that columns get from other columns. Only an edge knows them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};
use writ_decision::limited_roles::{DerivedMask, RoleAction, RoleRequest};

use crate::failure::{Failure, Result};
use crate::output::print_note;
use crate::role_client::ask_edge;
use crate::settings::ClientSettings;

/// The time that `classify` waits for an edge.
const EDGE_WAIT_MAX: Duration = Duration::from_secs(10);
/// The most source columns that are named for one mask.
const LISTED_SOURCES_MAX: usize = 2;

/// Adds the derived masks to the rows of `writ databases classify`, or says that they are missing.
pub(super) async fn add_to_rows(settings: &ClientSettings, database: &str, rows: &mut [Value]) {
    let masks = match fetch(settings, database).await {
        Ok(masks) => masks,
        Err(failure) => {
            return print_note(&format!(
                "note: columns that are filled from sensitive ones are masked too, but no edge could list them: {failure}"
            ));
        }
    };

    let masks: BTreeMap<&str, &DerivedMask> =
        masks.iter().map(|it| (it.column.as_str(), it)).collect();
    for row in rows {
        if let Some(mask) = row["column"].as_str().and_then(|column| masks.get(column).copied()) {
            add_to_row(row, mask);
        }
    }
}

async fn fetch(settings: &ClientSettings, database: &str) -> Result<Vec<DerivedMask>> {
    let request = RoleRequest::new(RoleAction::ListDerivedMasks);
    let answer =
        tokio::time::timeout(EDGE_WAIT_MAX, ask_edge(settings, database, None, &request)).await;
    let answer = answer.map_err(|_| Failure::other("the edge did not answer in time"))?;
    Ok(answer??.derived_masks)
}

fn add_to_row(row: &mut Value, mask: &DerivedMask) {
    let origin = format!("filled from {}", list_sources(mask));
    let own_tags = row["also_holds"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let mut other_tags: BTreeSet<String> = own_tags.map(str::to_owned).collect();
    other_tags.extend(mask.tags.iter().cloned());

    if row["holds"] == "harmless" {
        row["holds"] = json!(other_tags.pop_first());
        row["confidence"] = json!("");
        row["source"] = json!("the schema");
        row["reason"] = json!(origin);
    } else {
        other_tags.retain(|tag| row["holds"] != *tag);
        row["reason"] = json!(format!("{}; {origin}", row["reason"].as_str().unwrap_or_default()));
    }
    row["also_holds"] = json!(other_tags);
    row["filled_from"] = json!(mask.sources);
}

/// Names the first columns from which a column is filled.
pub(crate) fn list_sources(mask: &DerivedMask) -> String {
    let listed: Vec<&str> =
        mask.sources.iter().take(LISTED_SOURCES_MAX).map(String::as_str).collect();
    match mask.sources.len() - listed.len() {
        0 => listed.join(" and "),
        more => format!("{} and {more} more", listed.join(", ")),
    }
}
