//! The audit log's search box. A term such as `table:orders` sets a filter, and other words are searched as text.

use maud::{Html, html};

use super::filter::AuditFilter;

/// Splits text at blanks outside double quotes.
fn split_terms(text: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let is_separator = move |letter: char| {
        is_quoted ^= letter == '"';
        letter == ' ' && !is_quoted
    };
    text.split(is_separator).filter(|term| !term.is_empty())
}

fn unquote(value: &str) -> String {
    match value.strip_prefix('"').and_then(|it| it.strip_suffix('"')) {
        Some(inner) => inner.replace("\"\"", "\""),
        None => value.to_owned(),
    }
}

impl AuditFilter {
    /// Returns the filters that a term can set, each with its name.
    fn term_fields(&mut self) -> [(&'static str, &mut String); 10] {
        [
            ("person", &mut self.person),
            ("actor", &mut self.actor),
            ("kind", &mut self.kind),
            ("delegation", &mut self.delegation),
            ("schema", &mut self.schema),
            ("table", &mut self.table),
            ("column", &mut self.column),
            ("tag", &mut self.tag),
            ("rule", &mut self.rule),
            ("sql", &mut self.sql),
        ]
    }

    /// Moves the terms of the search box into their filters.
    pub(super) fn with_expanded_search(mut self) -> Self {
        let text = std::mem::take(&mut self.search);

        let mut words = Vec::new();
        for term in split_terms(&text) {
            let (name, value) = term.split_once(':').unwrap_or_default();
            match self.term_fields().into_iter().find(|(known, _)| *known == name) {
                Some((_, field)) => *field = unquote(value),
                None => words.push(term),
            }
        }

        self.search = words.join(" ");
        self
    }

    /// Returns the text that [`Self::with_expanded_search`] turns into this filter.
    fn search_text(mut self) -> String {
        let mut terms = Vec::new();
        for (name, value) in self.term_fields() {
            if value.contains([' ', '"']) {
                terms.push(format!("{name}:\"{}\"", value.replace('"', "\"\"")));
            } else if !value.is_empty() {
                terms.push(format!("{name}:{value}"));
            }
        }

        terms.push(self.search);
        terms.join(" ").trim_end().to_owned()
    }
}

pub(super) fn render(filter: &AuditFilter) -> Html {
    html! {
        .field.search-box {
            label for="field-search" { "Search" }
            input #field-search type="search" name="search" value=(filter.clone().search_text())
                placeholder="Text, or person:dana table:orders column:ssn tag:pii rule:pack.hold-ddl";
        }
    }
}
