//! Lists the classification of a database's columns, for `writ databases classify`.

pub(super) mod derived_masks;

use serde_json::{Value, json};
use writ_proto::v1;

use crate::client;
use crate::failure::{CommandOutcome, Result};
use crate::output::print_rows;
use crate::settings::ClientSettings;

/// Prints the classification of a database's columns, or only that of `only_column`.
pub(super) async fn show_classifications(
    settings: &ClientSettings,
    database: String,
    only_column: Option<String>,
    include_harmless: bool,
) -> Result<CommandOutcome> {
    let request = v1::ShowClassificationRequest { database: database.clone() };
    let reply = client::connect(settings).await?.show_classification(request).await?.into_inner();
    let is_classified = !reply.columns.is_empty();

    let mut rows: Vec<Value> = reply.columns.into_iter().map(classification_row).collect();
    if is_classified {
        derived_masks::add_to_rows(settings, &database, &mut rows).await;
    }
    if let Some(column) = &only_column {
        rows.retain(|row| row["column"] == json!(column));
    } else if !include_harmless {
        // A harmless column is still shown if its text is untrusted.
        rows.retain(|row| row["holds"] != json!("harmless") || row["untrusted"] == json!(true));
    }

    let columns = [
        ("COLUMN", "column"),
        ("HOLDS", "holds"),
        ("TEXT", "text"),
        ("SURE", "confidence"),
        ("SAID BY", "source"),
        ("WHY", "reason"),
    ];
    let empty_text = if is_classified {
        "no such columns"
    } else {
        "not classified yet: edges classify a database within a minute after it is added, and all columns are masked until then"
    };
    print_rows(settings.format, &columns, &rows, empty_text);

    // An empty list is a negative answer only if the user asked for a specific column.
    let is_column_missing = only_column.is_some() && rows.is_empty();
    Ok(if is_column_missing { CommandOutcome::No } else { CommandOutcome::Done })
}

/// Describes the classification of one column for `writ databases classify`.
fn classification_row(classification: v1::ColumnClassification) -> Value {
    let source = match classification.source() {
        v1::ClassificationSource::Override => "a person",
        _ if writ_model::flow::is_inheritance_reason(&classification.reason) => "a flow",
        _ => "detection",
    };

    let v1::ColumnClassification {
        schema,
        relation,
        column,
        tag,
        confidence_percent,
        mut reason,
        untrusted,
        other_tags,
        harmless_keys,
        filled_from: _,
        position: _,
        type_category: _,
        source: _,
    } = classification;

    // A column without a tag is harmless. If it has several tags, the reason lists the others.
    let holds = if tag.is_empty() { "harmless" } else { tag.as_str() };
    if !other_tags.is_empty() {
        reason += &format!("; it also holds {}", other_tags.join(", "));
    }
    if !harmless_keys.is_empty() {
        reason += &format!("; harmless keys: {}", harmless_keys.join(", "));
    }
    let text_label = if untrusted { "untrusted" } else { "" };

    json!({
        "column": format!("{schema}.{relation}.{column}"),
        "holds": holds,
        "also_holds": other_tags,
        "harmless_keys": harmless_keys,
        "confidence": format!("{confidence_percent} %"),
        "source": source,
        "reason": reason,
        "untrusted": untrusted,
        "text": text_label,
    })
}
