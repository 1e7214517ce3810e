//! Decides which C functions are known to only compute on their arguments.
//!
//! The body of a C function cannot be analysed. IMMUTABLE promises stable results, but some such
//! functions run an argument as SQL or look up relations by name. A function is therefore trusted
//! only if it is on a list, or if no argument can hold a string or a name (E2).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use writ_model::catalog::Volatility;
use writ_model::implicit_code::FunctionBody;
use writ_model::{Catalog, Function};

use crate::builtin_functions::is_comment;

const PURE_FUNCTION_LIST: &str = include_str!("known/compiled.txt");
/// Stands for all functions of an extension.
const ALL_FUNCTIONS_WILDCARD: &str = "*";

/// A PostGIS function, and the functions that it calls with an expression such as `[rast1.val]` to
/// intersect rasters. The geometry intersection has the same name.
const POSTGIS_MAP_ALGEBRA_CALLS: (&str, &[&str]) =
    ("st_intersection", &["st_mapalgebra", "st_mapalgebraexpr"]);

/// The names of known functions by extension.
static PURE_FUNCTIONS_BY_EXTENSION: LazyLock<BTreeMap<&str, BTreeSet<&str>>> =
    LazyLock::new(|| {
        let mut known: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for line in PURE_FUNCTION_LIST.lines().filter(|line| !is_comment(line)) {
            let mut words = line.split_whitespace();
            let Some(extension) = words.next() else { continue };
            known.entry(extension).or_default().extend(words);
        }
        known
    });

/// Returns true if a C function only computes.
pub(crate) fn is_pure_computation(function: &Function, body: &FunctionBody) -> bool {
    let names =
        body.extension.as_deref().and_then(|extension| PURE_FUNCTIONS_BY_EXTENSION.get(extension));
    let is_known = names.is_some_and(|names| {
        names.contains(ALL_FUNCTIONS_WILDCARD) || names.contains(function.name.as_str())
    });
    is_known
        || (function.volatility == Volatility::Immutable && body.has_scalar_args && !body.trigger)
}

/// Returns the extension functions that run a string as SQL, as `schema.name`, and that function
/// `oid` of the same extension is known to call only with its own fixed strings.
pub(crate) fn trusted_dynamic_sql_callees(catalog: &Catalog, oid: u32) -> Vec<String> {
    let extension =
        |oid: u32| catalog.function_body(oid).and_then(|body| body.extension.as_deref());
    let Some(function) = catalog.function_by_oid(oid) else { return Vec::new() };
    let (caller, called) = POSTGIS_MAP_ALGEBRA_CALLS;
    if extension(oid) != Some("postgis_raster") || function.name != caller {
        return Vec::new();
    }
    let is_own = |name: &&&str| {
        let mut named = catalog.functions_named(name).filter(|f| f.schema == function.schema);
        named.all(|f| extension(f.oid) == extension(oid))
    };
    called.iter().filter(is_own).map(|name| format!("{}.{name}", function.schema)).collect()
}
