//! The supported functions and operators, under PostgreSQL's names and types.
//!
//! A function exists only if one of these tables lists it. DataFusion has hundreds more, and many
//! of them share a name with a PostgreSQL function but behave differently.

mod arrays;
mod call;
mod json;
mod numbers;
pub(super) mod patterns;
mod strings;
mod system;
mod time_parts;
mod times;

use std::collections::HashMap;
use std::sync::LazyLock;

pub(super) use call::{CallArgs, CallDescriptor, dispatch_udf};
pub use call::{
    DispatchUdf, GROWING_UDF_NAME, PLAIN_UDF_NAME, evaluate_call_on_batch, is_generate_series_call,
};
use datafusion::error::Result;
pub use strings::quote_ident;

use super::values::{PgType, PgValue};

/// Computes the result for one row.
type RowFunction = for<'a> fn(&'a CallArgs<'a>) -> Result<PgValue<'a>>;

/// The implementation of a function.
#[derive(Clone, Copy)]
pub(super) enum FunctionImpl {
    /// The DataFusion function with this name, which agrees with PostgreSQL for these argument
    /// types.
    Engine(&'static str),
    Rows(RowFunction),
}

/// An entry in a function table. Its signature has the form `name(type, …) type`, where:
/// - `|` separates alternative names, and `...` allows zero or more arguments of the last type;
/// - `INT`, `FLOAT`, `STAMP` and `JSON` expand to each type of their family;
/// - `any` accepts every type, and `list` and `item` must agree on one element type;
/// - the result type `same` is the type of the first argument;
/// - the result types `widest`, `product`, `rounded` and `field` are `numeric`, with the scale of
///   the widest argument, of a product, of the rounding, or of a date/time field.
#[derive(Clone, Copy)]
pub(super) struct FunctionEntry {
    signature: &'static str,
    pub(super) body: FunctionImpl,
    /// True if a NULL argument gives NULL without calling the body.
    is_strict: bool,
    /// True if the result can be longer than the arguments.
    pub(super) may_grow: bool,
}

const fn per_row(signature: &'static str, body: RowFunction) -> FunctionEntry {
    FunctionEntry { signature, body: FunctionImpl::Rows(body), is_strict: true, may_grow: false }
}

const fn native(signature: &'static str, name: &'static str) -> FunctionEntry {
    FunctionEntry { signature, body: FunctionImpl::Engine(name), is_strict: true, may_grow: false }
}

impl FunctionEntry {
    const fn non_strict(self) -> Self {
        Self { is_strict: false, ..self }
    }

    const fn with_growing_result(self) -> Self {
        Self { may_grow: true, ..self }
    }
}

fn ok<'a>(value: impl Into<PgValue<'a>>) -> Result<PgValue<'a>> {
    Ok(value.into())
}

/// A type in a signature.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum SignatureType {
    Kind(PgType),
    Any,
    List,
    Item,
    Same,
    Widest,
    Product,
    Rounded,
    Field,
}

impl SignatureType {
    fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "any" => Self::Any,
            "list" => Self::List,
            "item" => Self::Item,
            "same" => Self::Same,
            "widest" => Self::Widest,
            "product" => Self::Product,
            "rounded" => Self::Rounded,
            "field" => Self::Field,
            kind => Self::Kind(PgType::from_name(kind)?),
        })
    }
}

/// One overload of a function.
pub(super) struct FunctionOverload {
    /// The name with the argument types, which identifies the overload in plans.
    pub(super) name: String,
    param_types: Vec<SignatureType>,
    is_variadic: bool,
    pub(super) return_type: SignatureType,
    pub(super) entry: FunctionEntry,
}

const TYPE_FAMILIES: [(&str, &[&str]); 4] = [
    ("INT", &["int2", "int4", "int8"]),
    ("FLOAT", &["float8", "float4"]),
    ("STAMP", &["timestamptz", "timestamp"]),
    ("JSON", &["json", "jsonb"]),
];
const FUNCTION_TABLES: [&[FunctionEntry]; 8] = [
    numbers::ALL,
    arrays::ALL,
    strings::ALL,
    patterns::ALL,
    times::ALL,
    time_parts::ALL,
    json::ALL,
    system::ALL,
];

static OVERLOADS_BY_NAME: LazyLock<HashMap<String, Vec<FunctionOverload>>> = LazyLock::new(|| {
    let mut all: HashMap<String, Vec<FunctionOverload>> = HashMap::new();
    for (name, function) in
        FUNCTION_TABLES.into_iter().flatten().filter_map(FunctionEntry::expand_overloads).flatten()
    {
        all.entry(name).or_default().push(function);
    }
    all
});

impl FunctionEntry {
    /// Expands the entry into its overloads, each with the name that it is called by. Returns
    /// `None` if the signature is malformed.
    fn expand_overloads(&self) -> Option<Vec<(String, FunctionOverload)>> {
        // A type family such as `INT` gives one signature for each of its member types.
        let used_family = TYPE_FAMILIES.iter().find(|(family, _)| self.signature.contains(family));
        let signatures = match used_family {
            Some((family, members)) => {
                members.iter().map(|member| self.signature.replace(family, member)).collect()
            }
            None => vec![self.signature.to_owned()],
        };

        let mut overloads = Vec::new();
        for signature in signatures {
            // A signature has the form `names(type, type) return_type`. A parameter list that ends
            // in `...` is variadic.
            let (names, after_names) = signature.split_once('(')?;
            let (param_list, return_type) = after_names.split_once(") ")?;
            let param_types = param_list
                .trim_end_matches("...")
                .split_terminator(", ")
                .map(SignatureType::from_name)
                .collect::<Option<Vec<_>>>()?;

            // Alternative names are separated by `|`. An operator can contain that character, so a
            // list that starts with an operator uses spaces.
            let is_operator = !names.starts_with(char::is_alphabetic);
            let separator = if is_operator { ' ' } else { '|' };
            for name in names.split(separator) {
                let overload = FunctionOverload {
                    name: format!("{name}({param_list})"),
                    param_types: param_types.clone(),
                    is_variadic: param_list.ends_with("..."),
                    return_type: SignatureType::from_name(return_type)?,
                    entry: *self,
                };
                overloads.push((name.to_owned(), overload));
            }
        }

        Some(overloads)
    }
}

/// Returns the names of the functions that SQL can call by name.
pub fn callable_function_names() -> impl Iterator<Item = &'static str> {
    OVERLOADS_BY_NAME
        .keys()
        .map(String::as_str)
        .filter(|name| name.chars().all(|letter| letter.is_alphanumeric() || letter == '_'))
}

/// Returns the signatures in the function tables that are malformed or duplicated.
pub fn unusable_signatures() -> Vec<&'static str> {
    let mut unusable = Vec::new();
    for entry in FUNCTION_TABLES.into_iter().flatten() {
        if entry.expand_overloads().is_none() {
            unusable.push(entry.signature);
        }
    }

    for function in OVERLOADS_BY_NAME.values().flatten() {
        if overload_by_name(&function.name).is_none_or(|found| !std::ptr::eq(found, function)) {
            unusable.push(function.name.as_str());
        }
    }
    unusable
}

pub(super) fn has_function(name: &str) -> bool {
    OVERLOADS_BY_NAME.contains_key(name)
}

/// Looks up an overload by its [`FunctionOverload::name`].
fn overload_by_name(name: &str) -> Option<&'static FunctionOverload> {
    OVERLOADS_BY_NAME.get(name.split_once('(')?.0)?.iter().find(|function| function.name == name)
}

/// Returns the overload that PostgreSQL would choose for arguments of these types.
pub(super) fn resolve_overload(name: &str, given: &[PgType]) -> Option<&'static FunctionOverload> {
    let all = OVERLOADS_BY_NAME.get(name)?;
    // An untyped literal is first assumed to have the type of the other operand.
    if let [PgType::Unknown, other] | [other, PgType::Unknown] = given
        && !name.starts_with(char::is_alphabetic)
        && let Some(alike) = all.iter().find(|function| {
            function
                .score_argument_match(&[other.clone(), other.clone()])
                .is_some_and(|(exact, _)| exact == 2)
        })
    {
        return Some(alike);
    }
    // On a tie, the first overload wins.
    all.iter()
        .rev()
        .filter_map(|function| Some((function.score_argument_match(given)?, function)))
        .max_by_key(|(fit, _)| *fit)
        .map(|(_, function)| function)
}

impl FunctionOverload {
    /// Returns the type of the parameter at index `at`.
    pub(super) fn param_type(&self, at: usize) -> Option<&SignatureType> {
        match self.param_types.get(at) {
            None if self.is_variadic => self.param_types.last(),
            declared => declared,
        }
    }

    /// Scores this overload as (exact matches, preference score of the coerced arguments). Returns
    /// `None` if it does not accept the arguments.
    fn score_argument_match(&self, given: &[PgType]) -> Option<(usize, usize)> {
        if given.len() + usize::from(self.is_variadic) < self.param_types.len() {
            return None;
        }

        let mut exact = 0;
        let mut liked = 0;
        for (at, kind) in given.iter().enumerate() {
            match self.param_type(at)? {
                SignatureType::Kind(wanted) if kind.eq_ignoring_scale(wanted) => exact += 1,
                SignatureType::Kind(wanted) if !kind.can_implicitly_cast_to(wanted) => return None,
                SignatureType::Kind(PgType::Text) => liked += 2,
                SignatureType::Kind(PgType::Float8 | PgType::Timestamptz | PgType::Interval) => {
                    liked += 1
                }
                SignatureType::List if kind.element_type().is_some() => exact += 1,
                SignatureType::List if *kind != PgType::Unknown => return None,
                SignatureType::Item if kind.element_type().is_some() => return None,
                _ => {}
            }
        }

        Some((exact, liked))
    }
}
