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

/// The tables of row images, as pg_dump writes them.
const IMAGE_TABLES: [&str; 2] = ["writ.images", "writ.samples"];
/// The words before and after the table in each trigger of the row images, and their common end, as pg_dump writes them.
const IMAGE_TRIGGERS: [(&str, &str); 2] = [
    ("writ_images AFTER INSERT OR DELETE OR UPDATE ON ", " FOR EACH ROW"),
    ("writ_truncate AFTER TRUNCATE ON ", " FOR EACH STATEMENT"),
];
const IMAGE_TRIGGER_ACTION: &str = " WHEN ((current_setting('writ.images'::text, true) IS NOT NULL)) EXECUTE FUNCTION writ.capture();";
/// A statement that pg_dump has already sent, and that therefore changes nothing.
const NO_EFFECT: &str = "SET synchronize_seqscans TO off";

/// Returns the SQL that stands for `text`, if that is a known tool's statement.
pub(crate) fn replacement_of(text: &str) -> Option<String> {
    match REPLACEMENTS.into_iter().find(|(sent, _)| *sent == text) {
        Some((_, replacement)) => Some(replacement.to_owned()),
        None => without_row_images(text).or_else(|| replacing_image_trigger(text)),
    }
}

/// Returns a dump's definition of a trigger of the row images, in a form that replaces the trigger. The edge may have added it
/// to the restored table already.
fn replacing_image_trigger(text: &str) -> Option<String> {
    let definition = text.strip_prefix("CREATE TRIGGER ")?.trim_end();
    let start = definition.strip_suffix(IMAGE_TRIGGER_ACTION)?;

    let mut forms = IMAGE_TRIGGERS.iter();
    let table =
        forms.find_map(|(before, after)| start.strip_prefix(before)?.strip_suffix(after))?;

    // Every second part is outside of quotes.
    let mut unquoted = table.split('"').step_by(2).flat_map(str::chars);
    let is_own = table.matches('"').count().is_multiple_of(2)
        && unquoted.all(|it| it.is_alphanumeric() || "_.".contains(it));
    is_own.then(|| format!("CREATE OR REPLACE TRIGGER {definition}"))
}

/// Returns a statement of pg_dump in a form that finds the tables of row images empty. The dump then has only their definitions.
fn without_row_images(text: &str) -> Option<String> {
    if let Some(rest) = text.strip_prefix("LOCK TABLE ") {
        let (list, options) = rest.split_once(" IN ACCESS SHARE MODE")?;
        if !matches!(options, "" | " NOWAIT") || list.contains(';') {
            return None;
        }

        let (left_out, tables): (Vec<&str>, Vec<&str>) =
            list.split(", ").partition(|it| IMAGE_TABLES.contains(it));
        if left_out.is_empty() {
            return None;
        }

        return Some(match tables.is_empty() {
            true => NO_EFFECT.to_owned(),
            false => format!("LOCK TABLE {} IN ACCESS SHARE MODE{options}", tables.join(", ")),
        });
    }

    if let Some((table, rest)) = text.strip_prefix("COPY ").and_then(|it| it.split_once(" ("))
        && IMAGE_TABLES.contains(&table)
        && rest.strip_suffix(") TO stdout;").is_some_and(|it| !it.contains(';'))
    {
        return Some("COPY (SELECT 1 WHERE false) TO stdout".to_owned());
    }

    let query = text.strip_prefix("DECLARE _pg_dump_cursor CURSOR FOR SELECT ")?;
    let (columns, table) = query.split_once(" FROM ONLY ")?;
    let nulls = vec!["NULL"; columns.split(", ").count()].join(", ");
    (IMAGE_TABLES.contains(&table) && !columns.contains(';'))
        .then(|| format!("DECLARE _pg_dump_cursor CURSOR FOR SELECT {nulls} WHERE false"))
}
