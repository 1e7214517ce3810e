//! Recognizes a `tsvector` that only indexes harmless columns of its own table.

use std::collections::BTreeSet;

use crate::column::{base_type_name, is_text_or_document};
use crate::{ColumnFinding, ColumnSample, embedded};

/// The minimum number of sampled vectors. A wrong verdict is costly, because results of this type
/// are not screened.
const VECTORS_MIN: usize = 100;
/// The percentage of distinct lexemes that must be the stem of a word in another column. Stemming
/// changes a few words beyond recognition.
const KNOWN_STEMS_PERCENT_MIN: usize = 90;

/// Removes the tag of each such column, if no other column of the table has a tag.
pub(crate) fn untag_harmless_tsvectors(samples: &[ColumnSample], findings: &mut [ColumnFinding]) {
    let is_vector = |sample: &ColumnSample| base_type_name(sample) == "tsvector";
    let is_harmless = samples.iter().zip(&*findings).all(|(sample, finding)| {
        finding.tag.as_ref().is_none_or(|tag| is_vector(sample) && tag.as_str() == "unclassified")
    });
    if !is_harmless || !samples.iter().any(is_vector) {
        return;
    }
    let texts = samples.iter().filter(|it| is_text_or_document(it)).flat_map(|it| &it.values);
    let words = texts.flat_map(|text| text.split(|c: char| !c.is_alphanumeric()));
    let words: BTreeSet<String> = words.map(str::to_lowercase).collect();
    for (sample, finding) in samples.iter().zip(findings).filter(|(it, _)| is_vector(it)) {
        if sample.values.len() >= VECTORS_MIN && are_lexemes_harmless_stems(&sample.values, &words)
        {
            finding.tag = None;
            finding.confidence_percent = 70;
            "a search vector of the table's harmless columns".clone_into(&mut finding.reason);
        }
    }
}

fn are_lexemes_harmless_stems(vectors: &[String], words: &BTreeSet<String>) -> bool {
    let lexemes: BTreeSet<&str> =
        vectors.iter().flat_map(|vector| vector.split('\'').skip(1).step_by(2)).collect();
    let is_stem = |part: &str| {
        // The stem of `academy` is `academi`.
        let stem = part.strip_suffix('i').unwrap_or(part).to_owned();
        words.range(stem.clone()..).next().is_some_and(|word| word.starts_with(&stem))
    };
    let explained =
        lexemes.iter().filter(|it| it.split(|c: char| !c.is_alphanumeric()).all(is_stem));
    explained.count() * 100 >= lexemes.len() * KNOWN_STEMS_PERCENT_MIN
        && lexemes.iter().all(|lexeme| embedded::most_sensitive_category(lexeme).is_none())
}
