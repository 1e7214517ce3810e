//! Translates the protocol's FunctionCall message, which names a function by oid, into an
//! equivalent SELECT that policy can decide.

use writ_model::Catalog;
use writ_model::catalog::FIRST_USER_OID;

use crate::mask_sql::mask::quote_ident;

/// The large object functions, which client libraries call with this message. Built-in oids never
/// change (see PostgreSQL's `pg_proc.dat`).
const LARGE_OBJECT_FUNCTIONS: [(u32, &str); 13] = [
    (715, "lo_create"),
    (952, "lo_open"),
    (953, "lo_close"),
    (954, "loread"),
    (955, "lowrite"),
    (956, "lo_lseek"),
    (957, "lo_creat"),
    (958, "lo_tell"),
    (964, "lo_unlink"),
    (1004, "lo_truncate"),
    (3170, "lo_lseek64"),
    (3171, "lo_tell64"),
    (3172, "lo_truncate64"),
];

/// Returns the SELECT that calls function `oid` with `arguments` parameters. A comment with the oid
/// distinguishes overloads.
///
/// Returns `None` unless the function is user-defined or a large object function.
#[must_use]
pub fn function_call_as_select(catalog: &Catalog, oid: u32, arguments: u32) -> Option<String> {
    let system = LARGE_OBJECT_FUNCTIONS.iter().find(|(known, _)| *known == oid);
    let function = || {
        catalog
            .function_by_oid(oid)
            .filter(|f| f.oid >= FIRST_USER_OID)
            .map(|f| (f.schema.as_str(), f.name.as_str()))
    };
    let (schema, name) = system.map(|(_, name)| ("pg_catalog", *name)).or_else(function)?;
    let parameters: Vec<_> = (1..=arguments).map(|n| format!("${n}")).collect();
    let schema = quote_ident(schema);
    let name = quote_ident(name);
    let parameters = parameters.join(", ");
    Some(format!("SELECT {schema}.{name}({parameters}) /* function {oid} */"))
}
