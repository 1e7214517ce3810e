//! The functions and operators that there are, by PostgreSQL's names and types. What is in none of these tables is not there: the engine has
//! hundreds more, and many of them have a name of PostgreSQL's with another meaning.

mod call;
mod json;
mod lists;
mod numbers;
pub(super) mod patterns;
mod system;
mod texts;
mod time_parts;
mod times;

use std::collections::HashMap;
use std::sync::LazyLock;

use datafusion::error::Result;

pub(super) use call::Call;
pub(crate) use call::{Calls, GROWING, PLAIN, invoke, is_series};
pub(super) use call::{Described, udf};
pub(crate) use texts::in_quotes;

use super::values::{Kind, Value};

/// Makes the result of one row.
type Rows = for<'a> fn(&'a Call<'a>) -> Result<Value<'a>>;

/// What answers.
#[derive(Clone, Copy)]
pub(super) enum Body {
    /// The engine's function of this name, which agrees with PostgreSQL's for these types.
    Engine(&'static str),
    Rows(Rows),
}

/// A line of a table. Its signature is `name(type, …) type`, where
/// - several names stand with `|` between them, and `...` repeats the last type or leaves it out;
/// - `INT`, `FLOAT`, `STAMP` and `JSON` stand for each type of their family in turn;
/// - `any` takes what it gets, and `list` and `item` agree on one type of items;
/// - a result may be `same` as the first argument, or a number with the decimals of the `widest`, of a `product`, of what is `rounded`,
///   or of a `field` of a time.
#[derive(Clone, Copy)]
pub(super) struct Entry {
    signature: &'static str,
    pub(super) body: Body,
    /// NULL in gives NULL out, without asking.
    is_strict: bool,
    /// Its result may be longer than its arguments.
    pub(super) grows: bool,
}

const fn rows(signature: &'static str, body: Rows) -> Entry {
    Entry { signature, body: Body::Rows(body), is_strict: true, grows: false }
}

const fn engine(signature: &'static str, name: &'static str) -> Entry {
    Entry { signature, body: Body::Engine(name), is_strict: true, grows: false }
}

impl Entry {
    const fn with_null(self) -> Self {
        Self { is_strict: false, ..self }
    }

    const fn growing(self) -> Self {
        Self { grows: true, ..self }
    }
}

fn ok<'a>(value: impl Into<Value<'a>>) -> Result<Value<'a>> {
    Ok(value.into())
}

/// A type in a signature.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Slot {
    Kind(Kind),
    Any,
    List,
    Item,
    Same,
    Widest,
    Product,
    Rounded,
    Field,
}

impl Slot {
    fn named(name: &str) -> Option<Self> {
        Some(match name {
            "any" => Self::Any,
            "list" => Self::List,
            "item" => Self::Item,
            "same" => Self::Same,
            "widest" => Self::Widest,
            "product" => Self::Product,
            "rounded" => Self::Rounded,
            "field" => Self::Field,
            kind => Self::Kind(Kind::named(kind)?),
        })
    }
}

/// One function with one list of types.
pub(super) struct Function {
    /// With its types: plans know it by this.
    pub(super) name: String,
    takes: Vec<Slot>,
    repeats: bool,
    pub(super) gives: Slot,
    pub(super) entry: Entry,
}

const FAMILIES: [(&str, &[&str]); 4] = [
    ("INT", &["int2", "int4", "int8"]),
    ("FLOAT", &["float8", "float4"]),
    ("STAMP", &["timestamptz", "timestamp"]),
    ("JSON", &["json", "jsonb"]),
];
const TABLES: [&[Entry]; 8] = [
    numbers::ALL,
    lists::ALL,
    texts::ALL,
    patterns::ALL,
    times::ALL,
    time_parts::ALL,
    json::ALL,
    system::ALL,
];

static FUNCTIONS: LazyLock<HashMap<String, Vec<Function>>> = LazyLock::new(|| {
    let mut all: HashMap<String, Vec<Function>> = HashMap::new();
    for (name, function) in TABLES.into_iter().flatten().filter_map(Entry::functions).flatten() {
        all.entry(name).or_default().push(function);
    }
    all
});

impl Entry {
    /// `None`: its signature is wrongly written.
    fn functions(&self) -> Option<Vec<(String, Function)>> {
        let signatures = match FAMILIES.iter().find(|(family, _)| self.signature.contains(family)) {
            Some((family, members)) => {
                members.iter().map(|member| self.signature.replace(family, member)).collect()
            }
            None => vec![self.signature.to_owned()],
        };
        let mut all = Vec::new();
        for signature in signatures {
            let (names, rest) = signature.split_once('(')?;
            let (types, gives) = rest.split_once(") ")?;
            let takes = types
                .trim_end_matches("...")
                .split_terminator(", ")
                .map(Slot::named)
                .collect::<Option<Vec<_>>>()?;
            let is_operator = !names.starts_with(char::is_alphabetic);
            for name in names.split(if is_operator { ' ' } else { '|' }) {
                let (takes, repeats, gives) =
                    (takes.clone(), types.ends_with("..."), Slot::named(gives)?);
                all.push((
                    name.to_owned(),
                    Function {
                        name: format!("{name}({types})"),
                        takes,
                        repeats,
                        gives,
                        entry: *self,
                    },
                ));
            }
        }
        Some(all)
    }
}

/// Those that can be called by a name.
#[cfg(test)]
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    FUNCTIONS
        .keys()
        .map(String::as_str)
        .filter(|name| name.chars().all(|letter| letter.is_alphanumeric() || letter == '_'))
}

pub(super) fn exists(name: &str) -> bool {
    FUNCTIONS.contains_key(name)
}

/// By its [`Function::name`].
fn known(name: &str) -> Option<&'static Function> {
    FUNCTIONS.get(name.split_once('(')?.0)?.iter().find(|function| function.name == name)
}

/// The function that PostgreSQL would choose for arguments of these types.
pub(super) fn resolve(name: &str, given: &[Kind]) -> Option<&'static Function> {
    let all = FUNCTIONS.get(name)?;
    // A constant in quotes is first taken for what stands on the other side of its operator.
    if let [Kind::Unknown, other] | [other, Kind::Unknown] = given
        && !name.starts_with(char::is_alphabetic)
        && let Some(alike) = all.iter().find(|function| {
            function.fit(&[other.clone(), other.clone()]).is_some_and(|(exact, _)| exact == 2)
        })
    {
        return Some(alike);
    }
    // Of those that fit alike, the first.
    all.iter()
        .rev()
        .filter_map(|function| Some((function.fit(given)?, function)))
        .max_by_key(|(fit, _)| *fit)
        .map(|(_, function)| function)
}

impl Function {
    /// What it takes in this place.
    pub(super) fn slot(&self, at: usize) -> Option<&Slot> {
        self.takes.get(at).or(self.takes.last().filter(|_| self.repeats))
    }

    /// How many arguments it takes as they are, and how well liked the types are that the others become; `None`: it does not take them.
    fn fit(&self, given: &[Kind]) -> Option<(usize, usize)> {
        if given.len() + usize::from(self.repeats) < self.takes.len() {
            return None;
        }
        let (mut exact, mut liked) = (0, 0);
        for (at, kind) in given.iter().enumerate() {
            match self.slot(at)? {
                Slot::Kind(wanted) if kind.is_like(wanted) => exact += 1,
                Slot::Kind(wanted) if !kind.widens_to(wanted) => return None,
                Slot::Kind(Kind::Text) => liked += 2,
                Slot::Kind(Kind::Float8 | Kind::Timestamptz | Kind::Interval) => liked += 1,
                Slot::List if kind.item().is_some() => exact += 1,
                Slot::List if *kind != Kind::Unknown => return None,
                Slot::Item if kind.item().is_some() => return None,
                _ => {}
            }
        }
        Some((exact, liked))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_function_is_held_against_postgresql() {
        let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/answers.d"))
            .expect("the cases");
        let read = |file: std::io::Result<std::fs::DirEntry>| std::fs::read_to_string(file?.path());
        let cases =
            files.map(read).collect::<std::io::Result<String>>().expect("read").to_lowercase();
        let words: Vec<&str> =
            cases.split(|letter: char| !letter.is_alphanumeric() && letter != '_').collect();
        assert_eq!(
            names().filter(|name| !words.contains(name)).collect::<Vec<_>>(),
            [""; 0],
            "these have no case"
        );
    }

    #[test]
    fn all_signatures_can_be_read_and_none_is_there_twice() {
        for entry in TABLES.into_iter().flatten() {
            assert!(entry.functions().is_some(), "{}", entry.signature);
        }
        for function in FUNCTIONS.values().flatten() {
            assert!(
                known(&function.name).is_some_and(|found| std::ptr::eq(found, function)),
                "{}",
                function.name
            );
        }
    }
}
