//! Finds known phrases in a column's name in one pass. A large database has 100,000 names to check against 1,000 phrases.

use aho_corasick::AhoCorasick;

use crate::tags::DataCategory;

/// A searchable list of phrases, each with the category that it indicates.
pub(crate) struct PhraseMatcher {
    phrases: Vec<(&'static str, DataCategory)>,
    searcher: AhoCorasick,
}

impl PhraseMatcher {
    /// Builds the searcher. A phrase for which `is_word` returns true matches only between
    /// underscores. Other phrases also match inside a word.
    pub(crate) fn new(
        phrases: Vec<(&'static str, DataCategory)>,
        is_word: fn(&str) -> bool,
    ) -> Self {
        let pattern = |(phrase, _): &(&str, DataCategory)| match is_word(phrase) {
            true => format!("_{phrase}_"),
            false => (*phrase).to_owned(),
        };
        let searcher = AhoCorasick::new(phrases.iter().map(pattern)).expect("a short list");
        Self { phrases, searcher }
    }

    /// Returns the longest phrase in `joined`. Ties go to the phrase listed first.
    pub(crate) fn longest_match(&self, joined: &str) -> Option<(&'static str, DataCategory)> {
        let places = self.searcher.find_overlapping_iter(joined).map(|m| m.pattern().as_usize());
        let found = places.filter_map(|place| Some((place, *self.phrases.get(place)?)));
        let best = found.min_by_key(|(place, (phrase, _))| (usize::MAX - phrase.len(), *place));
        best.map(|(_, phrase)| phrase)
    }
}
