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

/// A cache of the columns that each function writes, by oid.
pub(crate) type FunctionWriteCache = RefCell<BTreeMap<u32, Vec<FunctionWrite>>>;

/// Columns that a called function writes.
#[derive(Clone)]
pub(crate) struct FunctionWrite {
    columns: Vec<SourceColumn>,
    /// True if whole rows are written.
    by_name: bool,
}

/// Columns that a trigger writes, and the tokens of the written values.
pub(crate) struct StoredColumns<'t> {
    pub(crate) columns: Vec<SourceColumn>,
    pub(crate) source_tokens: &'t [String],
    /// True if whole rows are written. Each column then derives from the source column of the same
    /// name, if there is one.
    pub(crate) by_name: bool,
}

/// The tokens of a trigger function, with the trigger's relation and arguments.
pub(crate) struct TriggerBodyScan<'c, 't> {
    pub(crate) catalog: &'c Catalog,
    /// The relation that the trigger is attached to.
    pub(crate) trigger_table: &'c Relation,
    pub(crate) arguments: &'c [String],
    pub(crate) tokens: &'t [String],
    /// The cached results for called functions.
    pub(crate) cache: &'c FunctionWriteCache,
}

impl<'t> TriggerBodyScan<'_, 't> {
    /// Returns the columns written by the body's INSERT, UPDATE and MERGE statements, and by the
    /// functions that it calls.
    pub(crate) fn written_columns(&self) -> Vec<StoredColumns<'t>> {
        let mut writes = Vec::new();
        for statement in self.tokens.split(|token| token == ";") {
            let token_is =
                |at: usize, wanted: &str| statement.get(at).is_some_and(|token| token == wanted);
            let mut called_functions = BTreeSet::new();
            for (at, token) in statement.iter().enumerate() {
                if token == "insert" && token_is(at + 1, "into") {
                    self.add_insert_writes(statement, at + 2, &mut writes);
                } else if token == "merge" && token_is(at + 1, "into") {
                    self.add_merge_writes(statement, at + 2, &mut writes);
                } else if token == "update" {
                    self.add_update_writes(statement, at + 1, &mut writes);
                } else if token_is(at + 1, "(") {
                    called_functions.insert(token);
                }
            }

            for name in called_functions {
                self.add_called_function_writes(name, statement, &mut writes);
            }
        }

        writes
    }

    /// Adds the writes of the user-defined function `name`, which may derive from any of its
    /// arguments.
    fn add_called_function_writes(
        &self,
        name: &str,
        statement: &'t [String],
        found: &mut Vec<StoredColumns<'t>>,
    ) {
        let of_users = self.catalog.functions().iter().filter(|f| f.oid >= FIRST_USER_OID);
        for function in of_users.filter(|f| f.name.to_lowercase() == name) {
            for FunctionWrite { columns, by_name } in self.function_writes(function.oid) {
                found.push(StoredColumns { columns, source_tokens: statement, by_name });
            }
        }
    }

    fn function_writes(&self, function: u32) -> Vec<FunctionWrite> {
        if let Some(known) = self.cache.borrow().get(&function) {
            return known.clone();
        }
        // A recursive call adds nothing.
        self.cache.borrow_mut().insert(function, Vec::new());
        let body = self.catalog.function_body(function).and_then(|body| body.body.as_deref());
        let text = body.unwrap_or_default();
        let tokens = derived_columns::tokenize(text);
        let stored = TriggerBodyScan { tokens: &tokens, ..*self }.written_columns();
        let stored: Vec<_> = stored
            .into_iter()
            .map(|all| FunctionWrite { columns: all.columns, by_name: all.by_name })
            .collect();
        self.cache.borrow_mut().insert(function, stored.clone());
        stored
    }

    /// Returns the relations that the name at `at` may refer to, and the index after the name. For
    /// a view, includes the relations that it reads.
    fn resolve_relations_at_token(
        &self,
        statement: &[String],
        at: usize,
    ) -> (Vec<&Relation>, usize) {
        let is = |at: usize, wanted: &str| statement.get(at).is_some_and(|token| token == wanted);
        let at = if is(at, "only") { at + 1 } else { at };
        let at = if is(at + 1, ".") { at + 2 } else { at };
        let name = statement.get(at).map(String::as_str).unwrap_or_default();

        let mut named = self.relations_matching(|relation| relation == name);
        if named.is_empty() && statement.iter().any(|token| token == "execute") {
            named = self.guess_dynamic_sql_targets(statement);
        }

        let below = |view: &&Relation| view.definition.is_some();
        let views: Vec<_> = named.iter().copied().filter(below).collect();
        for view in views {
            let definition =
                derived_columns::tokenize(view.definition.as_deref().unwrap_or_default());
            named.extend(
                self.relations_matching(|relation| definition.iter().any(|word| word == relation)),
            );
        }

        (named, at + 1)
    }

    fn relations_matching(&self, is: impl Fn(&str) -> bool) -> Vec<&Relation> {
        let all = self.catalog.relations().iter().filter(|relation| !relation.is_system());
        all.filter(|relation| is(&relation.name.to_lowercase())).collect()
    }

    /// Guesses the target of dynamic SQL from the trigger's arguments, the words of the statement,
    /// or the name of the trigger's table. Falls back to the words of the whole body.
    fn guess_dynamic_sql_targets(&self, statement: &[String]) -> Vec<&Relation> {
        let own = self.trigger_table.name.to_lowercase();
        let says = |words: &[String], word: &str| words.iter().any(|token| token == word);
        let after_own = says(statement, "tg_table_name") || says(statement, "tg_relname");
        let given = |name: &str| {
            let is = |argument: &String| {
                argument.to_lowercase().rsplit('.').next().is_some_and(|last| last == name)
            };
            self.arguments.iter().any(is)
        };
        let near = self.relations_matching(|name| {
            name != own
                && (given(name) || says(statement, name) || after_own && name.contains(&own))
        });
        match near.is_empty() {
            true => self.relations_matching(|name| name != own && says(self.tokens, name)),
            false => near,
        }
    }

    fn add_insert_writes(
        &self,
        statement: &'t [String],
        at: usize,
        found: &mut Vec<StoredColumns<'t>>,
    ) {
        let (relations, after_name) = self.resolve_relations_at_token(statement, at);
        let (column_list, source_start) = match parse_paren_list(statement, after_name) {
            Some((column_list, after_list)) => (Some(column_list), after_list),
            None => (None, after_name),
        };

        // Dynamic SQL has its values elsewhere in the statement.
        let is_dynamic = statement.iter().any(|token| token == "execute");
        let has_values = statement.get(source_start).is_some_and(|token| token == "values");
        let row = if has_values && !is_dynamic {
            parse_paren_list(statement, source_start + 1)
        } else {
            None
        };
        let rest = statement.get(source_start..).unwrap_or_default();
        let conflict_update = rest.windows(2).position(|pair| pair == ["do", "update"]);

        for relation in relations {
            let names: Vec<String> = match &column_list {
                Some(listed) if !is_dynamic => listed.iter().map(|name| name.concat()).collect(),
                _ => relation.columns.iter().map(|column| column.name.to_lowercase()).collect(),
            };

            if let Some((values, _)) = &row
                && values.len() <= names.len()
                && !values.iter().any(|value| is_row_star(value))
            {
                for (name, value) in names.iter().zip(values) {
                    let columns = columns_matching(relation, |column| column == name);
                    found.push(StoredColumns { columns, source_tokens: value, by_name: false });
                }
            } else {
                let columns =
                    columns_matching(relation, |column| names.iter().any(|name| name == column));
                found.push(StoredColumns { columns, source_tokens: statement, by_name: true });
            }

            if let Some(position) = conflict_update {
                let set_clause = rest.get(position + 2..).unwrap_or_default();
                found.extend(set_clause_columns(
                    relation,
                    set_clause,
                    is_dynamic.then_some(statement),
                ));
            }
        }
    }

    fn add_merge_writes(
        &self,
        statement: &'t [String],
        at: usize,
        found: &mut Vec<StoredColumns<'t>>,
    ) {
        let (relations, _) = self.resolve_relations_at_token(statement, at);
        found.extend(relations.into_iter().map(|relation| StoredColumns {
            columns: columns_matching(relation, |_| true),
            source_tokens: statement,
            by_name: true,
        }));
    }

    fn add_update_writes(
        &self,
        statement: &'t [String],
        at: usize,
        found: &mut Vec<StoredColumns<'t>>,
    ) {
        let (relations, behind) = self.resolve_relations_at_token(statement, at);
        let rest = statement.get(behind..).unwrap_or_default();
        let is_text = statement.iter().any(|token| token == "execute");
        for relation in relations {
            found.extend(set_clause_columns(relation, rest, is_text.then_some(statement)));
        }
    }
}

/// Returns the columns that a SET clause in `rest` assigns. For dynamic SQL, `text` is the whole
/// statement, which holds the values.
fn set_clause_columns<'t>(
    relation: &Relation,
    rest: &'t [String],
    text: Option<&'t [String]>,
) -> Option<StoredColumns<'t>> {
    let set = rest.iter().position(|token| token == "set")?;
    let rest = rest.get(set + 1..).unwrap_or_default();
    let end = rest.iter().position(|token| token == "where").unwrap_or(rest.len());
    let assigned = rest.get(..end).unwrap_or(rest);
    Some(StoredColumns {
        columns: columns_matching(relation, |column| assigned.iter().any(|token| token == column)),
        source_tokens: text.unwrap_or(assigned),
        by_name: false,
    })
}

fn columns_matching(relation: &Relation, wanted: impl Fn(&str) -> bool) -> Vec<SourceColumn> {
    let named = relation.columns.iter().filter(|column| wanted(&column.name.to_lowercase()));
    named.map(|c| SourceColumn { relation: relation.oid, column: c.number }).collect()
}

/// Returns the items of the parenthesised list that starts at `at`, and the index after it.
fn parse_paren_list(statement: &[String], at: usize) -> Option<(Vec<&[String]>, usize)> {
    statement.get(at).filter(|token| *token == "(")?;

    let mut parts = Vec::new();
    let mut depth = 0_usize;
    let mut start = at + 1;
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
fn is_row_star(value: &[String]) -> bool {
    matches!(value, [.., dot, star] if dot == "." && star == "*")
}
