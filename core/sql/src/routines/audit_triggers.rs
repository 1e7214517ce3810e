//! Finds the columns that triggers write in other tables, such as audit or history tables.
//!
//! A copy of a sensitive column is sensitive too. As for other columns that triggers fill, the
//! analysis uses only the words of the function body.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use writ_model::catalog::FIRST_USER_OID;
use writ_model::lineage::SourceColumn;
use writ_model::{Catalog, Relation};

use crate::routines::derived_columns;

/// A cache of the columns that each function writes, by oid. The flag is true if whole rows are
/// written.
pub(crate) type FunctionWriteCache = RefCell<BTreeMap<u32, Vec<(Vec<SourceColumn>, bool)>>>;

/// Columns that a trigger writes, and the tokens of the written values.
pub(crate) struct StoredColumns<'t> {
    pub(crate) columns: Vec<SourceColumn>,
    pub(crate) made_of: &'t [String],
    /// True if whole rows are written. Each column then derives from the source column of the same
    /// name, if there is one.
    pub(crate) by_name: bool,
}

/// The tokens of a trigger function, with the trigger's relation and arguments.
pub(crate) struct TriggerBodyScan<'c, 't> {
    pub(crate) catalog: &'c Catalog,
    /// The relation that the trigger is attached to.
    pub(crate) own: &'c Relation,
    pub(crate) arguments: &'c [String],
    pub(crate) tokens: &'t [String],
    /// The cached results for called functions.
    pub(crate) followed: &'c FunctionWriteCache,
}

impl<'t> TriggerBodyScan<'_, 't> {
    /// Returns the columns written by the body's INSERT, UPDATE and MERGE statements, and by the
    /// functions that it calls.
    pub(crate) fn stored(&self) -> Vec<StoredColumns<'t>> {
        let mut found = Vec::new();
        for statement in self.tokens.split(|token| token == ";") {
            let is =
                |at: usize, wanted: &str| statement.get(at).is_some_and(|token| token == wanted);
            let mut called = BTreeSet::new();
            for at in 0..statement.len() {
                if is(at, "insert") && is(at + 1, "into") {
                    self.inserted(statement, at + 2, &mut found);
                } else if is(at, "merge") && is(at + 1, "into") {
                    self.merged(statement, at + 2, &mut found);
                } else if is(at, "update") {
                    self.updated(statement, at + 1, &mut found);
                } else if is(at + 1, "(") {
                    called.extend(statement.get(at));
                }
            }
            called.into_iter().for_each(|name| self.called(name, statement, &mut found));
        }
        found
    }

    /// Adds the writes of the user-defined function `name`, which may derive from any of its
    /// arguments.
    fn called(&self, name: &str, statement: &'t [String], found: &mut Vec<StoredColumns<'t>>) {
        let of_users = self.catalog.functions().iter().filter(|f| f.oid >= FIRST_USER_OID);
        for function in of_users.filter(|f| f.name.to_lowercase() == name) {
            for (columns, by_name) in self.stored_by(function.oid) {
                found.push(StoredColumns { columns, made_of: statement, by_name });
            }
        }
    }

    fn stored_by(&self, function: u32) -> Vec<(Vec<SourceColumn>, bool)> {
        if let Some(known) = self.followed.borrow().get(&function) {
            return known.clone();
        }
        // A recursive call adds nothing.
        self.followed.borrow_mut().insert(function, Vec::new());
        let body = self.catalog.function_body(function).and_then(|body| body.body.as_deref());
        let text = body.unwrap_or_default();
        let tokens = derived_columns::tokens(text);
        let stored = TriggerBodyScan { tokens: &tokens, ..*self }.stored();
        let stored: Vec<_> = stored.into_iter().map(|all| (all.columns, all.by_name)).collect();
        self.followed.borrow_mut().insert(function, stored.clone());
        stored
    }

    /// Returns the relations that the name at `at` may refer to, and the index after the name. For
    /// a view, includes the relations that it reads.
    fn relations(&self, statement: &[String], at: usize) -> (Vec<&Relation>, usize) {
        let is = |at: usize, wanted: &str| statement.get(at).is_some_and(|token| token == wanted);
        let at = if is(at, "only") { at + 1 } else { at };
        let at = if is(at + 1, ".") { at + 2 } else { at };
        let name = statement.get(at).map(String::as_str).unwrap_or_default();
        let mut named = self.named(|relation| relation == name);
        if named.is_empty() && statement.iter().any(|token| token == "execute") {
            named = self.named_by_values(statement);
        }
        let below = |view: &&Relation| view.definition.is_some();
        let views: Vec<_> = named.iter().copied().filter(below).collect();
        for view in views {
            let definition =
                derived_columns::tokens(view.definition.as_deref().unwrap_or_default());
            named.extend(self.named(|relation| definition.iter().any(|word| word == relation)));
        }
        (named, at + 1)
    }

    fn named(&self, is: impl Fn(&str) -> bool) -> Vec<&Relation> {
        let all = self.catalog.relations().iter().filter(|relation| !relation.is_system());
        all.filter(|relation| is(&relation.name.to_lowercase())).collect()
    }

    /// Guesses the target of dynamic SQL from the trigger's arguments, the words of the statement,
    /// or the name of the trigger's table. Falls back to the words of the whole body.
    fn named_by_values(&self, statement: &[String]) -> Vec<&Relation> {
        let own = self.own.name.to_lowercase();
        let says = |words: &[String], word: &str| words.iter().any(|token| token == word);
        let after_own = says(statement, "tg_table_name") || says(statement, "tg_relname");
        let given = |name: &str| {
            let is = |argument: &String| {
                argument.to_lowercase().rsplit('.').next().is_some_and(|last| last == name)
            };
            self.arguments.iter().any(is)
        };
        let near = self.named(|name| {
            name != own
                && (given(name) || says(statement, name) || after_own && name.contains(&own))
        });
        match near.is_empty() {
            true => self.named(|name| name != own && says(self.tokens, name)),
            false => near,
        }
    }

    fn inserted(&self, statement: &'t [String], at: usize, found: &mut Vec<StoredColumns<'t>>) {
        let (relations, behind) = self.relations(statement, at);
        let (named, behind) = match list(statement, behind) {
            Some((named, behind)) => (Some(named), behind),
            None => (None, behind),
        };
        // Dynamic SQL has its values elsewhere in the statement.
        let is_text = statement.iter().any(|token| token == "execute");
        let is_row = statement.get(behind).is_some_and(|token| token == "values") && !is_text;
        let row = is_row.then(|| list(statement, behind + 1)).flatten();
        let rest = statement.get(behind..).unwrap_or_default();
        let conflict = rest.windows(2).position(|two| two == ["do", "update"]);
        for relation in relations {
            let names: Vec<String> = match &named {
                Some(named) if !is_text => named.iter().map(|name| name.concat()).collect(),
                _ => relation.columns.iter().map(|column| column.name.to_lowercase()).collect(),
            };
            match &row {
                Some((row, _))
                    if row.len() <= names.len() && !row.iter().any(|value| is_whole(value)) =>
                {
                    found.extend(names.iter().zip(row).map(|(name, made_of)| StoredColumns {
                        columns: columns(relation, |column| column == name),
                        made_of,
                        by_name: false,
                    }));
                }
                _ => found.push(StoredColumns {
                    columns: columns(relation, |column| names.iter().any(|name| name == column)),
                    made_of: statement,
                    by_name: true,
                }),
            }
            if let Some(conflict) = conflict {
                let set = rest.get(conflict + 2..).unwrap_or_default();
                found.extend(assigned(relation, set, is_text.then_some(statement)));
            }
        }
    }

    fn merged(&self, statement: &'t [String], at: usize, found: &mut Vec<StoredColumns<'t>>) {
        let (relations, _) = self.relations(statement, at);
        found.extend(relations.into_iter().map(|relation| StoredColumns {
            columns: columns(relation, |_| true),
            made_of: statement,
            by_name: true,
        }));
    }

    fn updated(&self, statement: &'t [String], at: usize, found: &mut Vec<StoredColumns<'t>>) {
        let (relations, behind) = self.relations(statement, at);
        let rest = statement.get(behind..).unwrap_or_default();
        let is_text = statement.iter().any(|token| token == "execute");
        for relation in relations {
            found.extend(assigned(relation, rest, is_text.then_some(statement)));
        }
    }
}

/// Returns the columns that a SET clause in `rest` assigns. For dynamic SQL, `text` is the whole
/// statement, which holds the values.
fn assigned<'t>(
    relation: &Relation,
    rest: &'t [String],
    text: Option<&'t [String]>,
) -> Option<StoredColumns<'t>> {
    let set = rest.iter().position(|token| token == "set")?;
    let rest = rest.get(set + 1..).unwrap_or_default();
    let end = rest.iter().position(|token| token == "where").unwrap_or(rest.len());
    let assigned = rest.get(..end).unwrap_or(rest);
    Some(StoredColumns {
        columns: columns(relation, |column| assigned.iter().any(|token| token == column)),
        made_of: text.unwrap_or(assigned),
        by_name: false,
    })
}

fn columns(relation: &Relation, wanted: impl Fn(&str) -> bool) -> Vec<SourceColumn> {
    let named = relation.columns.iter().filter(|column| wanted(&column.name.to_lowercase()));
    named.map(|c| SourceColumn { relation: relation.oid, column: c.number }).collect()
}

/// Returns the items of the parenthesised list that starts at `at`, and the index after it.
fn list(statement: &[String], at: usize) -> Option<(Vec<&[String]>, usize)> {
    statement.get(at).filter(|token| *token == "(")?;
    let (mut parts, mut depth, mut start) = (Vec::new(), 0_usize, at + 1);
    for (place, token) in statement.iter().enumerate().skip(at + 1) {
        match token.as_str() {
            "(" | "[" => depth += 1,
            ")" if depth == 0 => {
                parts.push(statement.get(start..place)?);
                return Some((parts, place + 1));
            }
            ")" | "]" => depth = depth.saturating_sub(1),
            "," if depth == 0 => {
                parts.push(statement.get(start..place)?);
                start = place + 1;
            }
            _ => {}
        }
    }
    None
}

/// Returns true for `row.*`, which expands to one value per column.
fn is_whole(value: &[String]) -> bool {
    matches!(value, [.., dot, star] if dot == "." && star == "*")
}
