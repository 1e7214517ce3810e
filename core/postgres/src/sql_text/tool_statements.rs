//! Statements of known tools that the analysis would refuse. Each is matched exactly, and replaced.

/// The SQL that a tool sends, and the SQL that the server gets.
const REPLACEMENTS: [(&str, &str); 2] = [
    // pg_dump changes this setting only if the server has it.
    (
        "SELECT set_config(name, 'view, foreign-table', false) FROM pg_settings WHERE name = 'restrict_nonsystem_relation_kind'",
        "SELECT pg_catalog.set_config('restrict_nonsystem_relation_kind', 'view, foreign-table', false) FROM pg_catalog.pg_settings WHERE name OPERATOR(pg_catalog.=) 'restrict_nonsystem_relation_kind'",
    ),
    (
        "SELECT set_config(name, 'view', false) FROM pg_settings WHERE name = 'restrict_nonsystem_relation_kind'",
        "SELECT pg_catalog.set_config('restrict_nonsystem_relation_kind', 'view', false) FROM pg_catalog.pg_settings WHERE name OPERATOR(pg_catalog.=) 'restrict_nonsystem_relation_kind'",
    ),
];

/// Returns the SQL that stands for `text`, if that is a known tool's statement.
pub(crate) fn replacement_of(text: &str) -> Option<&'static str> {
    REPLACEMENTS.into_iter().find(|(sent, _)| *sent == text).map(|(_, replacement)| replacement)
}
