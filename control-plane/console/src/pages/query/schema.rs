//! The schema browser, and approved templates as forms.

use maud::{Html, html};
use writ_model::engine::DatabaseEngine;
use writ_proto::v1;

use super::run_fields;
use crate::database_ref::{DatabaseRef, engine_of};
use crate::error::PageResult;
use crate::user::SignedInUser;
use crate::view::icons::{self, icon};
use crate::view::text::{Untrusted, sql_block};
use crate::view::{Tone, badge, pluralize};

/// The most tables for which all schemas start open.
const UNFOLDED_TABLES_MAX: usize = 25;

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
) -> Html {
    let schema = match schema {
        Ok(schema) => schema,
        Err(error) => return error.render_notice(),
    };
    let engine = match engine_of(database) {
        Ok(engine) => engine,
        Err(error) => return error.render_notice(),
    };

    let schemas = Vec::from_iter(schema.tables.chunk_by(|one, other| one.schema == other.schema));
    let is_short = schemas.len() == 1 || schema.tables.len() <= UNFOLDED_TABLES_MAX;
    html! {
        form method="post" action="/query" data-run {
            (run_fields(user, &database.into()))
            @if schema.tables.is_empty() { p.muted { "No table that you may read matches." } }
            ul.tables {
                @for tables in &schemas {
                    li {
                        details open[is_short] {
                            summary { strong { (Untrusted(&tables[0].schema)) } " " small { (pluralize(tables.len() as u64, "table")) } }
                            ul.tables { @for table in *tables { (render_table(table, engine)) } }
                        }
                    }
                }
            }
            @if schema.has_more_tables { p.hint { "There are more tables. Search to find them." } }
        }
    }
}

/// Renders a table of the schema browser: its columns, and a button that selects its first rows.
fn render_table(table: &v1::SchemaTable, engine: DatabaseEngine) -> Html {
    let name = html! { (Untrusted(&table.name)) };
    let preview_sql = format!(
        "SELECT * FROM {}.{} LIMIT 100",
        quote_name(&table.schema, engine),
        quote_name(&table.name, engine)
    );
    let masked_count = table.columns.iter().filter(|column| !column.mask_tag.is_empty()).count();

    // A masked column shows a badge in place of its type, which moves into the tooltip.
    let columns = html! {
        @for column in &table.columns {
            li {
                code { (Untrusted(&column.name)) }
                @if column.mask_tag.is_empty() {
                    small { (Untrusted(&column.r#type)) }
                } @else {
                    span title={ (column.r#type) ", " (column.mask_tag) } {
                        (badge(Tone::Info, "Masked"))
                    }
                }
            }
        }
    };

    html! {
        li {
            details {
                summary {
                    code { (name) }
                    @if table.is_view { " " span.kind { "view" } }
                    @if masked_count > 0 { " " small { (masked_count) " masked" } }
                }
                ul.column-list { (columns) }
                @if table.is_view { p.hint { "The masks of its tables also apply to a view." } }
            }
            button.plain-icon name="sql" value=(preview_sql) title="Show its first rows" {
                (icon(icons::PLAY))
                span.hidden { "Show rows of " (name) }
            }
        }
    }
}

/// Renders each approved template as a form that runs it. Renders nothing if there is no template.
pub(super) fn render_templates(
    user: &SignedInUser,
    database: &DatabaseRef,
    templates: &[v1::SchemaTemplate],
) -> Html {
    if templates.is_empty() {
        return html! {};
    }

    html! {
        section.card.templates {
            h2 { "Templates" }
            @for template in templates {
                details {
                    summary { code { (Untrusted(&template.name)) } }
                    (render_template_form(template, &run_fields(user, database)))
                }
            }
        }
    }
}

/// Renders the form that asks for a template's parameters and runs it.
fn render_template_form(template: &v1::SchemaTemplate, hidden_fields: &Html) -> Html {
    html! {
        form.stack method="post" action="/query/template" data-run {
            (hidden_fields)
            input type="hidden" name="template" value=(template.name);

            @if !template.description.is_empty() { p { (Untrusted(&template.description)) } }
            (sql_block(&template.sql))
            @for parameter in &template.parameters {
                label.field { span { (Untrusted(parameter)) } input name="value" required; }
            }

            p.hint {
                "It runs without an approval, for up to " (pluralize(template.rows_max, "row")) "."
            }
            button.primary { "Run " (Untrusted(&template.name)) }
        }
    }
}
