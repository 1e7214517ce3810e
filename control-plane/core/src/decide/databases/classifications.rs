//! Decides the classifications that edges detect, and manual overrides.

use std::collections::BTreeSet;

use writ_model::config::{ClassificationSource, ColumnClassification};
use writ_model::delegation::untrusted_text::{TRUSTED_TEXT, UNTRUSTED_TEXT, is_text_trust_tag};
use writ_model::ids::DETECTED_TAGS;
use writ_model::mask::{SAFE_VIEW_COLUMN, is_safe_view_tag};
use writ_model::{ColumnRef, DatabaseKey, Tag};

use crate::event::Event;
use crate::state::ControlState;
use crate::types::databases::classifications::ClassifiedColumns;
use crate::types::refusal::Refusal;
use crate::types::text::check_length;

/// The maximum number of classified columns in one database.
const CLASSIFIED_COLUMNS_MAX: usize = 200_000;
/// The maximum serialized size of the columns in one event, in bytes. The rest go into further
/// events.
const CLASSIFICATION_BYTES_PER_EVENT: usize = 4 * 1024 * 1024;
/// The maximum number of removed columns in one event. With the longest names, that is about 4 MB.
const REMOVED_COLUMNS_PER_EVENT_MAX: usize = 5_000;
/// The maximum length of a schema, relation or column name, in bytes. MySQL allows 64 characters of
/// four bytes; PostgreSQL allows 63 bytes.
const COLUMN_NAME_BYTES_MAX: usize = 256;
/// The minimum Jaro-Winkler similarity (0 to 1) at which a column name is treated as a typo of
/// another.
const TYPO_SIMILARITY_MIN: f64 = 0.85;
/// The maximum edit distance at which a tag is treated as a typo of another.
const TAG_TYPO_DISTANCE_MAX: usize = 2;

/// Handles an edge's report on which columns of the database `key` it found to be sensitive, and returns the events to
/// log. The report replaces the previous one, and the events have only the differences.
pub(super) fn decide_detection_report(
    state: &ControlState,
    key: &DatabaseKey,
    columns: &[ColumnClassification],
) -> Result<Vec<Event>, Refusal> {
    if columns.len() > CLASSIFIED_COLUMNS_MAX {
        return Err(Refusal::Invalid(format!(
            "a database can have at most {CLASSIFIED_COLUMNS_MAX} classified columns, not {}",
            columns.len()
        )));
    }
    if columns.iter().any(|column| column.source != ClassificationSource::Detected) {
        return Err(Refusal::Invalid(
            "an edge may report only detected classifications, not overrides".to_owned(),
        ));
    }
    for column in columns {
        check_length("the reason of a classification", &column.reason)?;
        check_name_lengths(&column.column)?;
        column.filled_from.iter().try_for_each(check_name_lengths)?;
    }

    // The stored list is sorted by column, so that it can be searched and compared.
    let mut reported = columns.to_vec();
    reported.sort_by(|left, right| left.column.cmp(&right.column));
    reported.dedup_by(|left, right| left.column == right.column);

    let stored = state.classifications.get(key).cloned().unwrap_or_default();
    let mut removed = Vec::new();
    for ColumnClassification { column, .. } in stored.detected.iter() {
        if reported.binary_search_by(|it| it.column.cmp(column)).is_err() {
            removed.push(column.clone());
        }
    }

    // Edges report repeatedly, from different samples of the data. Each logged report makes a new
    // configuration version for all edges, so an equivalent one is not logged.
    reported.retain(|new| {
        !stored.find_detected(&new.column).is_some_and(|old| old.is_equivalent_to(new))
    });
    if reported.is_empty() && removed.is_empty() && state.classifications.contains_key(key) {
        return Ok(Vec::new());
    }
    Ok(split_report_into_events(key, state.classifications.get(key), reported, &removed))
}

/// Returns the events that bring back the column tags that a restore from a backup has lost.
///
/// `reported` has the newer classifications that a node still holds. Each of its tags is adopted
/// where `state` has another tag or none. No column is marked as harmless this way,
/// and no view is declared safe.
pub(crate) fn adopt_sensitive_tags(
    state: &ControlState,
    database: &DatabaseKey,
    reported: &[ColumnClassification],
) -> Vec<Event> {
    let stored = state.classifications.get(database).cloned().unwrap_or_default();
    let effective = stored.effective_classifications();

    // `effective` is sorted by column.
    let current_tag = |column: &ColumnRef| {
        let index = effective.binary_search_by(|entry| entry.column.cmp(column)).ok()?;
        effective.get(index)?.tag.as_ref()
    };

    // A tag that was set by hand (an override) gets its own event. Detected tags are adopted
    // together.
    let mut events = Vec::new();
    let mut detected = Vec::new();
    for entry in reported {
        let has_new_tag = entry.tag.is_some() && current_tag(&entry.column) != entry.tag.as_ref();
        if !has_new_tag || entry.tag.as_ref().is_some_and(is_safe_view_tag) {
            continue;
        }
        if entry.source == ClassificationSource::Override {
            events.push(Event::ClassificationOverridden {
                database: database.clone(),
                classification: ColumnClassification { definition: None, ..entry.clone() },
            });
        } else {
            detected.push(entry.clone());
        }
    }

    if !detected.is_empty() {
        events.extend(adopt_detected_tags(database, &stored, detected));
    }
    events
}

/// Returns the events that put a node's `detected` tags into effect over the `stored` ones.
fn adopt_detected_tags(
    database: &DatabaseKey,
    stored: &ClassifiedColumns,
    detected: Vec<ColumnClassification>,
) -> Vec<Event> {
    // If the node has a detected tag for a column that is overridden here, the override must have
    // been reset since the backup.
    let mut events = Vec::new();
    for entry in &detected {
        if stored.overrides.iter().any(|overridden| overridden.column == entry.column) {
            let column = entry.column.clone();
            events.push(Event::ClassificationReset { database: database.clone(), column });
        }
    }

    events.extend(split_report_into_events(database, Some(stored), detected, &[]));
    events
}

/// Splits a report into several events. A database with 100,000 columns is common, and does not fit
/// in one. `stored` is `None` for the first report.
fn split_report_into_events(
    database: &DatabaseKey,
    stored: Option<&ClassifiedColumns>,
    columns: Vec<ColumnClassification>,
    removed: &[ColumnRef],
) -> Vec<Event> {
    // Each part takes columns until it would exceed the limit, but takes at least one.
    let mut parts = Vec::new();
    let mut part = Vec::new();
    let mut part_bytes = 0;

    for column in columns {
        // A serialization error is reported later, when the event is sealed.
        let column_bytes = serde_json::to_string(&column).map_or(0, |text| text.len());
        if part_bytes + column_bytes > CLASSIFICATION_BYTES_PER_EVENT && !part.is_empty() {
            parts.push(std::mem::take(&mut part));
            part_bytes = 0;
        }
        part_bytes += column_bytes;
        part.push(column);
    }
    parts.push(part);

    let removed_parts: Vec<&[ColumnRef]> = removed.chunks(REMOVED_COLUMNS_PER_EVENT_MAX).collect();
    parts.resize_with(parts.len().max(removed_parts.len()), Vec::new);

    let mut events = Vec::new();
    for (index, columns) in parts.into_iter().enumerate() {
        events.push(Event::ClassificationDetected {
            database: database.clone(),
            newly_sensitive: stored.map(|it| newly_sensitive(it, &columns)).unwrap_or_default(),
            columns,
            removed: removed_parts.get(index).copied().unwrap_or_default().to_vec(),
        });
    }
    events
}

/// Returns the names of the `reported` columns that have a tag, and that have none in `stored`.
fn newly_sensitive(stored: &ClassifiedColumns, reported: &[ColumnClassification]) -> Vec<String> {
    let is_sensitive = |entry: &ColumnClassification| {
        entry.tag.as_ref().is_some_and(|tag| tag.as_str() != writ_model::mask::UNCLASSIFIED)
    };

    let mut names = Vec::new();
    for entry in reported {
        let ColumnRef { schema, relation, column } = &entry.column;
        if is_sensitive(entry) && !stored.find_detected(&entry.column).is_some_and(is_sensitive) {
            names.push(format!("{schema}.{relation}.{column}"));
        }
    }
    names
}

/// Overrides a column's classification. If `ahead` is true, the column and the tag need not exist
/// yet. If `is_new_tag` is, only the tag need not.
pub(super) fn decide_override(
    state: &ControlState,
    database: &DatabaseKey,
    column: &ColumnRef,
    ahead: bool,
    tag: Option<&Tag>,
    is_new_tag: bool,
    reason: &str,
) -> Result<Vec<Event>, Refusal> {
    // Only the edges know the views, and they check the declaration.
    let declares_view = tag.is_some_and(is_safe_view_tag);
    if declares_view && column.column != SAFE_VIEW_COLUMN {
        return Err(Refusal::Invalid(format!(
            "this tag declares a whole view safe, but {column} is a column; use --safe-view"
        )));
    }

    if !ahead && !declares_view {
        check_column_exists(state, database, column)?;
        if !is_new_tag && let Some(tag) = tag {
            check_tag_typo(state, tag)?;
        }
    }
    if tag.is_some_and(is_text_trust_tag) {
        check_mask_preserved(state, database, column)?;
    }
    override_events(state, database, column, tag, reason)
}

/// Fails if a marker would replace an override that masks the column. A column has one override.
fn check_mask_preserved(
    state: &ControlState,
    database: &DatabaseKey,
    column: &ColumnRef,
) -> Result<(), Refusal> {
    let overrides = state.classifications.get(database).into_iter().flat_map(|it| &*it.overrides);
    let mut tags = overrides.filter(|it| it.column == *column).filter_map(|it| it.tag.as_ref());
    tags.find(|tag| !is_text_trust_tag(tag)).map_or(Ok(()), |tag| {
        Err(Refusal::Conflict(format!(
            "{column} is masked because of its manual tag {tag}, which this tag would replace; reset the column first if that is intended"
        )))
    })
}

/// Returns the event that tags a column by hand. A `tag` of `None` marks the column as harmless.
fn override_events(
    state: &ControlState,
    database: &DatabaseKey,
    column: &ColumnRef,
    tag: Option<&Tag>,
    reason: &str,
) -> Result<Vec<Event>, Refusal> {
    check_length("the reason", reason)?;
    check_name_lengths(column)?;

    let classification = ColumnClassification {
        column: column.clone(),
        tag: tag.cloned(),
        other_tags: [].into(),
        filled_from: [].into(),
        definition: None,
        pseudonym_length: None,
        keys: Default::default(),
        confidence_percent: 100,
        reason: reason.to_owned(),
        source: ClassificationSource::Override,
    };

    if let Some(stored) = state.classifications.get(database) {
        // Repeating an identical override changes nothing, unless a flow has tagged the column since.
        let ends_flow = tag.is_none() && stored.flows.has_overridable_flow(column);
        if stored.overrides.contains(&classification) && !ends_flow {
            return Ok(Vec::new());
        }
        let is_replacement = stored.overrides.iter().any(|existing| existing.column == *column);
        if !is_replacement && stored.overrides.len() >= CLASSIFIED_COLUMNS_MAX {
            return Err(Refusal::Conflict(format!(
                "{database} has reached the limit of {CLASSIFIED_COLUMNS_MAX} overridden columns"
            )));
        }
    }

    Ok(vec![Event::ClassificationOverridden { database: database.clone(), classification }])
}

/// Removes a column's override, so that the detected classification applies again.
pub(super) fn decide_remove_override(
    state: &ControlState,
    database: &DatabaseKey,
    column: &ColumnRef,
) -> Vec<Event> {
    let known = state.classifications.get(database);
    if !known.is_some_and(|known| known.overrides.iter().any(|entry| entry.column == *column)) {
        return Vec::new();
    }
    vec![Event::ClassificationReset { database: database.clone(), column: column.clone() }]
}

/// Checks the length of the column's names. They are stored in the log and on every node of the
/// environment.
pub(super) fn check_name_lengths(column: &ColumnRef) -> Result<(), Refusal> {
    let ColumnRef { schema, relation, column } = column;
    let longest = [schema, relation, column].into_iter().map(String::len).max().unwrap_or(0);
    if longest <= COLUMN_NAME_BYTES_MAX {
        return Ok(());
    }
    Err(Refusal::Invalid(format!(
        "a column, table or schema name has {longest} bytes; the limit is {COLUMN_NAME_BYTES_MAX}"
    )))
}

/// Returns an error if edges have scanned the database and found no such column. A typo would
/// otherwise leave the intended column unchanged.
fn check_column_exists(
    state: &ControlState,
    database: &DatabaseKey,
    column: &ColumnRef,
) -> Result<(), Refusal> {
    // Until the first scan, the columns are unknown, so any name is accepted.
    let Some(stored) = state.classifications.get(database) else { return Ok(()) };
    if stored.detected.is_empty() {
        return Ok(());
    }

    if stored.find_detected(column).is_some() {
        return Ok(());
    }

    // The refusal suggests the most similar column, if it is close enough to be the intended one.
    let wanted = column.to_string();
    let scored_names = stored.detected.iter().map(|entry| {
        let name = entry.column.to_string();
        (strsim::jaro_winkler(&name, &wanted), name)
    });
    let closest = scored_names.max_by(|(left, _), (right, _)| left.total_cmp(right));
    let suggestion = match closest {
        Some((similarity, name)) if similarity >= TYPO_SIMILARITY_MIN => {
            format!("did you mean {name}? ")
        }
        _ => String::new(),
    };

    Err(Refusal::NoColumn { column: wanted, database: database.to_string(), suggestion })
}

/// Returns an error if `tag` is unknown but close to a known tag. A typo would otherwise leave the
/// column without the intended mask.
pub(crate) fn check_tag_typo(state: &ControlState, tag: &Tag) -> Result<(), Refusal> {
    let wanted = tag.as_str();
    let overrides = state.classifications.values().flat_map(|known| known.overrides.iter());
    let override_tags = overrides.filter_map(|column| column.tag.as_ref()).map(Tag::as_str);
    let known: BTreeSet<&str> = DETECTED_TAGS
        .into_iter()
        .chain([UNTRUSTED_TEXT, TRUSTED_TEXT])
        .chain(override_tags)
        .collect();
    let quoted = format!("\"{wanted}\"");
    if known.contains(wanted) || state.policies.iter().any(|file| file.text.contains(&quoted)) {
        return Ok(());
    }
    let slips = |name: &&str| strsim::damerau_levenshtein(name, wanted);
    let near =
        known.into_iter().min_by_key(slips).filter(|name| slips(name) <= TAG_TYPO_DISTANCE_MAX);
    near.map_or(Ok(()), |near| {
        Err(Refusal::NoTag { tag: wanted.to_owned(), suggestion: near.to_owned() })
    })
}
