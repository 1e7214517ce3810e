//! The schema browser, and approved templates as forms.

use maud::{Markup, html};
use writ_model::engine::DatabaseEngine;
use writ_proto::v1;

use super::run_fields;
use crate::database_ref::{DatabaseRef, engine_of};
use crate::error::PageResult;
use crate::user::SignedInUser;
use crate::view::icons::{self, icon};
use crate::view::text::{Untrusted, sql_block};
use crate::view::{Tone, badge, pluralize};

/// Returns a name as SQL. Only plain names that are no keyword go without quotes.
fn quote_name(name: &str, engine: DatabaseEngine) -> String {
    let is_plain = name.starts_with(|it: char| it.is_ascii_lowercase())
        && name.bytes().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || it == b'_');
    match is_plain && !crate::view::sql::KEYWORDS.split(' ').chain(["user"]).any(|it| it == name) {
        true => name.to_owned(),
        false => engine.quote_identifier(name),
    }
}

pub(super) fn render_tables(
    user: &SignedInUser,
    database: &v1::Database,
    schema: &PageResult<v1::QuerySchema>,
) -> Markup {
    let schema = match schema {
        Ok(schema) => schema,
        Err(error) => return error.render_notice(),
    };
    let engine = match engine_of(database) {
        Ok(engine) => engine,
        Err(error) => return error.render_notice(),
    };

    let has_one_schema = schema.tables.windows(2).all(|pair| pair[0].schema == pair[1].schema);
    html! {
        form method="post" action="/query" data-run {
            (run_fields(user, &database.into()))
            @if schema.tables.is_empty() { p.muted { "No table that you may read matches." } }
            ul.tables { @for table in &schema.tables { (render_table(table, engine, has_one_schema)) } }
            @if schema.has_more_tables { p.hint { "There are more tables. Search to find them." } }
        }
    }
}

fn render_table(table: &v1::SchemaTable, engine: DatabaseEngine, hides_schema: bool) -> Markup {
    let name =
        html! { @if !hides_schema { (Untrusted(&table.schema)) "." } (Untrusted(&table.name)) };
    let sql = format!(
        "SELECT * FROM {}.{} LIMIT 100",
        quote_name(&table.schema, engine),
        quote_name(&table.name, engine)
    );
    let masked = table.columns.iter().filter(|it| !it.mask_tag.is_empty()).count();

    html! {
        li {
            details {
                summary { code { (name) } @if table.is_view { " " span.kind { "view" } } @if masked > 0 { " " small { (masked) " masked" } } }
                ul.column-list {
                    @for column in &table.columns {
                        li {
                            code { (Untrusted(&column.name)) }
                            @if column.mask_tag.is_empty() { small { (Untrusted(&column.r#type)) } }
                            @else { span title={ (column.r#type) ", " (column.mask_tag) } { (badge(Tone::Info, "Masked")) } }
                        }
                    }
                }
                @if table.is_view { p.hint { "The masks of its tables also apply to a view." } }
            }
            button.plain-icon name="sql" value=(sql) title="Show its first rows" { (icon(icons::PLAY)) span.hidden { "Show rows of " (name) } }
        }
    }
}

pub(super) fn render_templates(
    user: &SignedInUser,
    database: &DatabaseRef,
    templates: &[v1::SchemaTemplate],
) -> Markup {
    html! {
        @if !templates.is_empty() {
            section.card.templates {
                h2 { "Templates" }
                @for template in templates {
                    details {
                        summary { code { (Untrusted(&template.name)) } }
                        form.stack method="post" action="/query/template" data-run {
                            (run_fields(user, database))
                            input type="hidden" name="template" value=(template.name);
                            @if !template.description.is_empty() { p { (Untrusted(&template.description)) } }
                            (sql_block(&template.sql))
                            @for parameter in &template.parameters { label.field { span { (Untrusted(parameter)) } input name="value" required; } }
                            p.hint { "It runs without an approval, for up to " (pluralize(template.rows_max, "row")) "." }
                            button.primary { "Run " (Untrusted(&template.name)) }
                        }
                    }
                }
            }
        }
    }
}
