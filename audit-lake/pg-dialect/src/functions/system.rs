//! System information functions, which client tools use to inspect the server and its catalog.

use datafusion::error::Result;

use super::{CallArgs, FunctionEntry, native, ok, per_row};
use crate::catalog::describe::OWNER_ROLE;
use crate::catalog::{PgCatalog, describe};
use crate::error::{CARDINALITY_VIOLATION, OUT_OF_RANGE, pg_error};
use crate::values::decimal::DIGITS_MAX;
use crate::values::{PgType, PgValue};

/// The result of `version()`. It names the PostgreSQL release whose catalog and functions the lake
/// partly implements.
const VERSION: &str = "PostgreSQL 17.0 (the audit lake of Writ)";
/// PostgreSQL's encoding id for UTF-8.
const UTF8_ENCODING_ID: i64 = 6;

pub(super) const ALL: &[FunctionEntry] = &[
    per_row("version() text", |_| ok(VERSION)),
    per_row("current_schema() text", |_| ok("public")),
    per_row("current_schemas(bool) text[]", |a| {
        Ok(["pg_catalog", "public"].into_iter().skip(usize::from(a.int(0) == 0)).collect())
    }),
    per_row("pg_is_in_recovery() bool", |_| ok(false)),
    per_row("pg_advisory_unlock_all() text", |_| ok("")),
    per_row("pg_client_encoding|getdatabaseencoding() text", |_| ok("UTF8")),
    per_row("pg_encoding_to_char(int4) text", |a| {
        ok(if a.int(0) == UTF8_ENCODING_ID { "UTF8" } else { "" })
    }),
    per_row("pg_char_to_encoding(text) int4", |a| {
        ok(if a.text(0).eq_ignore_ascii_case("utf8") { UTF8_ENCODING_ID } else { -1 })
    }),
    native("gen_random_uuid() text", "uuid"),
    per_row("num_nulls(any, any...) int4", |a| {
        ok(a.values.iter().filter(|value| value.is_null()).count())
    })
    .non_strict(),
    per_row("num_nonnulls(any, any...) int4", |a| {
        ok(a.values.iter().filter(|value| !value.is_null()).count())
    })
    .non_strict(),
    per_row("sum of(numeric, float8) same", |a| {
        match a.float(1).abs() < 10_f64.powi((DIGITS_MAX - a.arg_type(0).scale()).into()) {
            true => ok(a.numeric(0)),
            false => Err(pg_error(
                OUT_OF_RANGE,
                format!(
                    "a sum has more than {DIGITS_MAX} digits; round the summed values, or cast them to float8"
                ),
            )),
        }
    }),
    per_row("one row(int8) bool", |a| match a.int(0) {
        2.. => Err(pg_error(
            CARDINALITY_VIOLATION,
            "more than one row returned by a subquery used as an expression",
        )),
        _ => ok(true),
    }),
    per_row("parse_ident(text) text[]", |a| {
        Ok(describe::split_qualified_name(a.text(0))?.into_iter().collect())
    })
    .with_growing_result(),
    per_row("number as(text, oid) oid", |a| ok(a.int(1))),
    per_row("number as(text, text) oid", |a| {
        ok(PgCatalog::get()?.resolve_name_to_oid(a.text(0), a.text(1))?)
    }),
    per_row("number as(text, text, bool) oid", |a| {
        ok(PgCatalog::get()?.resolve_name_to_oid(a.text(0), a.text(1)).ok())
    }),
    per_row("name as(text, oid) text", |a| {
        ok(PgCatalog::get()?
            .oid_to_name(a.text(0), a.int(1))
            .unwrap_or_else(|| a.int(1).to_string()))
    }),
    per_row("format_type(int8, int8) text", |a| {
        ok(a.non_null_value(0)
            .map(|kind| {
                PgCatalog::get().map(|catalog| {
                    catalog.format_type_name(kind.int(), a.non_null_value(1).map(PgValue::int))
                })
            })
            .transpose()?)
    })
    .non_strict(),
    per_row("pg_get_userbyid(int8) text", |a| {
        ok(if a.int(0) == OWNER_ROLE.0 {
            OWNER_ROLE.1.to_owned()
        } else {
            format!("unknown (OID={})", a.int(0))
        })
    }),
    per_row("pg_get_indexdef(int8) text", |a| ok(PgCatalog::get()?.index_definition(a.int(0), 0))),
    per_row("pg_get_indexdef(int8, int8, bool) text", |a| {
        ok(PgCatalog::get()?.index_definition(a.int(0), a.int(1)))
    }),
    per_row("pg_get_constraintdef(int8, bool...) text", |a| {
        ok(PgCatalog::get()?.constraint_definition(a.int(0)))
    }),
    per_row("pg_get_function_arguments|pg_get_function_identity_arguments(int8) text", |a| {
        ok(PgCatalog::get()?.format_argument_types(a.int(0)))
    }),
    per_row("pg_get_function_result(int8) text", |a| {
        let catalog = PgCatalog::get()?;
        ok(catalog
            .row_by_oid("pg_proc", a.int(0))
            .map(|function| catalog.format_type_name(function.int("prorettype"), None)))
    }),
    per_row("obj_description(int8, text...) text", |a| {
        ok(PgCatalog::get()?
            .row_by_oid("pg_description", a.int(0))
            .map(|row| row.text("description")))
    }),
    per_row("pg_table_is_visible(int8) bool", |a| {
        ok(PgCatalog::get()?.is_on_search_path("pg_class", a.int(0)))
    }),
    per_row("pg_function_is_visible(int8) bool", |a| {
        ok(PgCatalog::get()?.is_on_search_path("pg_proc", a.int(0)))
    }),
    per_row(
        "pg_type_is_visible|pg_operator_is_visible|pg_collation_is_visible|pg_opclass_is_visible|pg_opfamily_is_visible(int8) bool",
        |a| {
            ok(PgCatalog::get()?
                .is_on_search_path(a.function_name().trim_end_matches("_is_visible"), a.int(0)))
        },
    ),
    per_row(
        "has_table_privilege|has_any_column_privilege|has_column_privilege(any, any, any...) bool",
        |a| {
            let is_of_column = a.function_name() == "has_column_privilege";
            let table = a.values.len().saturating_sub(2 + usize::from(is_of_column));
            if *a.arg_type(table) == PgType::Text {
                PgCatalog::get()?.resolve_name_to_oid("regclass", a.text(table))?;
            }
            eval_has_privilege(a)
        },
    ),
    per_row(
        "has_schema_privilege|has_database_privilege|has_function_privilege|has_type_privilege(any, any, any...) bool",
        eval_has_privilege,
    ),
    per_row("pg_tablespace_location(int8) text", |_| ok("")),
    per_row("pg_size_pretty(int8) text", |a| ok(format_byte_size(a.int(0)))),
    per_row("pg_size_pretty(numeric) text", |a| ok(format_byte_size(a.float(0) as i64))),
    per_row("pg_stat_get_numscans(int8) int8", |_| ok(0)),
    per_row("pg_partition_ancestors(oid) oid[]", |_| Ok(PgValue::List(Vec::new()))),
    // These return NULL: the lake has no such objects, or does not report them.
    per_row(
        "col_description|shobj_description|pg_describe_object|pg_get_expr|pg_get_functiondef|pg_get_function_sqlbody|pg_get_partkeydef|\
         pg_get_partition_constraintdef|pg_get_ruledef|pg_get_serial_sequence|pg_get_statisticsobjdef_columns|pg_get_triggerdef|pg_get_viewdef(any, any...) text",
        always_null,
    ),
    per_row(
        "pg_database_size|pg_indexes_size|pg_relation_size|pg_table_size|pg_tablespace_size|pg_total_relation_size(any) int8",
        always_null,
    ),
    per_row(
        "pg_conversion_is_visible|pg_relation_is_publishable|pg_statistics_obj_is_visible|pg_ts_config_is_visible|pg_ts_dict_is_visible|\
         pg_ts_parser_is_visible|pg_ts_template_is_visible(any) bool",
        always_null,
    ),
];

fn always_null<'a>(_: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    Ok(PgValue::Null)
}

/// Implements the `has_*_privilege` functions. Every role has read privileges and no others.
fn eval_has_privilege<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let reads = |right: &str| {
        ["select", "usage", "connect", "execute"]
            .iter()
            .any(|known| known.eq_ignore_ascii_case(right.trim()))
    };
    ok(a.values.last().is_some_and(|rights| rights.text().split(',').any(reads)))
}

/// Formats a size in the smallest unit that keeps the number below 10,240. Halves round away from
/// zero.
fn format_byte_size(bytes: i64) -> String {
    if bytes.unsigned_abs() < 10_240 {
        return format!("{bytes} bytes");
    }
    let mut halves = bytes / 512;
    let mut units = &["kB", "MB", "GB", "TB", "PB"][..];
    while let [_, larger @ ..] = units
        && !larger.is_empty()
        && halves.unsigned_abs() >= 2 * 10_240 - 1
    {
        halves /= 1_024;
        units = larger;
    }
    format!("{} {}", (halves + halves.signum()) / 2, units.first().unwrap_or(&""))
}
