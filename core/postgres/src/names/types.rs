//! The names of types, which a temporary relation of the same name would hide.

use writ_model::Catalog;

/// The types in `pg_catalog` of PostgreSQL 18, apart from arrays and the names that start with `pg_`.
const BUILT_IN_TYPES: &str = "
    aclitem any anyarray anycompatible anycompatiblearray anycompatiblemultirange anycompatiblenonarray
    anycompatiblerange anyelement anyenum anymultirange anynonarray anyrange bit bool box bpchar bytea char cid cidr
    circle cstring date datemultirange daterange event_trigger fdw_handler float4 float8 gtsvector index_am_handler
    inet int2 int2vector int4 int4multirange int4range int8 int8multirange int8range internal interval json jsonb
    jsonpath language_handler line lseg macaddr macaddr8 money name numeric nummultirange numrange oid oidvector path
    point polygon record refcursor regclass regcollation regconfig regdictionary regnamespace regoper regoperator
    regproc regprocedure regrole regtype table_am_handler text tid time timestamp timestamptz timetz trigger
    tsm_handler tsmultirange tsquery tsrange tstzmultirange tstzrange tsvector txid_snapshot unknown uuid varbit
    varchar void xid xid8 xml
";

/// Returns true if a type other than a table's row type has this name, in any schema.
pub(crate) fn is_type_name(catalog: &Catalog, name: &str) -> bool {
    let is_listed = |name: &str| {
        BUILT_IN_TYPES.split_ascii_whitespace().any(|listed| listed == name)
            || catalog.implicit_code().type_names.iter().any(|listed| listed == name)
    };

    // The name of an array type is that of its element, after an underscore.
    name.starts_with("pg_") || is_listed(name) || name.strip_prefix('_').is_some_and(is_listed)
}
