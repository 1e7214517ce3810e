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

/// The table of row images, as pg_dump writes it.
const IMAGES_TABLE: &str = "writ.images";
/// A statement that pg_dump has already sent, and that therefore changes nothing.
const NO_EFFECT: &str = "SET synchronize_seqscans TO off";

/// Returns the SQL that stands for `text`, if that is a known tool's statement.
pub(crate) fn replacement_of(text: &str) -> Option<String> {
    match REPLACEMENTS.into_iter().find(|(sent, _)| *sent == text) {
        Some((_, replacement)) => Some(replacement.to_owned()),
        None => without_row_images(text),
    }
}

/// Returns a statement of pg_dump in a form that finds the table of row images empty. The dump then has only its definition.
fn without_row_images(text: &str) -> Option<String> {
    if let Some(rest) = text.strip_prefix("LOCK TABLE ") {
        let (list, options) = rest.split_once(" IN ACCESS SHARE MODE")?;
        if !matches!(options, "" | " NOWAIT") || list.contains(';') {
            return None;
        }

        let mut tables: Vec<&str> = list.split(", ").collect();
        tables.remove(tables.iter().position(|it| *it == IMAGES_TABLE)?);

        return Some(match tables.is_empty() {
            true => NO_EFFECT.to_owned(),
            false => format!("LOCK TABLE {} IN ACCESS SHARE MODE{options}", tables.join(", ")),
        });
    }

    if text.strip_prefix("COPY ").is_some_and(|rest| rest.starts_with(IMAGES_TABLE))
        && text.strip_suffix(", undoes) TO stdout;").is_some_and(|it| !it.contains(';'))
    {
        return Some("COPY (SELECT 1 WHERE false) TO stdout".to_owned());
    }

    let query = text.strip_prefix("DECLARE _pg_dump_cursor CURSOR FOR SELECT ")?;
    let (columns, table) = query.split_once(" FROM ONLY ")?;
    let nulls = vec!["NULL"; columns.split(", ").count()].join(", ");
    (table == IMAGES_TABLE && !columns.contains(';'))
        .then(|| format!("DECLARE _pg_dump_cursor CURSOR FOR SELECT {nulls} WHERE false"))
}
