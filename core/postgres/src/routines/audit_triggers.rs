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
    /// True if the written values may come from a query, and not only from the function's arguments.
    may_query: bool,
}

/// Columns that a trigger writes, and the tokens of the written values.
pub(crate) struct StoredColumns<'t> {
    pub(crate) columns: Vec<SourceColumn>,
    pub(crate) source_tokens: &'t [String],
    /// True if whole rows are written. Each column then derives from the source column of the same
    /// name, if there is one.
    pub(crate) by_name: bool,
    /// For one item of a select list, the FROM clause whose tables it reads.
    pub(crate) from_clause: &'t [String],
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
            let mut called_functions = BTreeSet::new();
            for (index, token) in statement.iter().enumerate() {
                // The name of the written table follows the keywords.
                let next_token = statement.get(index + 1).map(String::as_str);
                match (token.as_str(), next_token) {
                    ("insert", Some("into")) => {
                        self.add_insert_writes(statement, index + 2, &mut writes);
                    }
                    ("merge", Some("into")) => {
                        self.add_merge_writes(statement, index + 2, &mut writes);
                    }
                    ("update", _) => self.add_update_writes(statement, index + 1, &mut writes),
                    // Any other word before a parenthesis may be the name of a function.
                    (_, Some("(")) => {
                        called_functions.insert((token, index + 1));
                    }
                    _ => {}
                }
            }

            for (name, arguments_start) in called_functions {
                self.add_called_function_writes(name, statement, arguments_start, &mut writes);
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
        arguments_start: usize,
        found: &mut Vec<StoredColumns<'t>>,
    ) {
        // An argument can name a value that another part of the statement has read.
        let arguments = parse_paren_list(statement, arguments_start)
            .and_then(|(_, end)| statement.get(arguments_start..end))
            .filter(|it| it.len() == "()".len() || !may_read_other_values(statement));

        let of_users = self.catalog.functions().iter().filter(|f| f.oid >= FIRST_USER_OID);
        for function in of_users.filter(|f| f.name.to_lowercase() == name) {
            for FunctionWrite { columns, by_name, may_query } in self.function_writes(function.oid)
            {
                let source_tokens = match arguments {
                    Some(arguments) if !may_query => arguments,
                    _ => statement,
                };
                found.push(StoredColumns { columns, source_tokens, by_name, from_clause: &[] });
            }
        }
    }

    /// Returns true if a function, or one that it calls, names the trigger's table or has dynamic SQL.
    fn may_query_trigger_table(&self, function: u32, seen: &mut BTreeSet<u32>) -> bool {
        if !seen.insert(function) {
            return false;
        }
        let body = self.catalog.function_body(function).and_then(|body| body.body.as_deref());
        let words = BTreeSet::from_iter(derived_columns::tokenize(body.unwrap_or_default()));
        if words.contains("execute") || words.contains(&self.trigger_table.name.to_lowercase()) {
            return true;
        }

        let mut of_users = self.catalog.functions().iter().filter(|f| f.oid >= FIRST_USER_OID);
        of_users.any(|f| {
            words.contains(&f.name.to_lowercase()) && self.may_query_trigger_table(f.oid, seen)
        })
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
        let may_query =
            !stored.is_empty() && self.may_query_trigger_table(function, &mut BTreeSet::new());
        let stored: Vec<_> = stored
            .into_iter()
            .filter(|it| !is_clock_or_role(it.source_tokens))
            .map(|it| FunctionWrite { columns: it.columns, by_name: it.by_name, may_query })
            .collect();
        self.cache.borrow_mut().insert(function, stored.clone());
        stored
    }

    /// Returns the relations that the name at token `start` may refer to, and the index after the
    /// name. For a view, includes the relations that it reads.
    fn resolve_relations_at_token(
        &self,
        statement: &[String],
        start: usize,
    ) -> (Vec<&Relation>, usize) {
        let token_at = |index: usize| statement.get(index).map(String::as_str);

        // The name has the form `[ONLY] [schema .] name`. It is looked up in every schema.
        let mut name_index = start;
        if token_at(name_index) == Some("only") {
            name_index += 1;
        }
        if token_at(name_index + 1) == Some(".") {
            name_index += 2;
        }
        let name = token_at(name_index).unwrap_or_default();
        let mut relations = self.relations_matching(|relation| relation == name);

        // Dynamic SQL may compute the name.
        let is_dynamic = statement.iter().any(|token| token == "execute");
        if relations.is_empty() && is_dynamic {
            relations = self.guess_dynamic_sql_targets(statement);
        }

        // A write to a view may reach any relation that its definition names.
        let mut base_relations = Vec::new();
        for relation in &relations {
            let Some(definition) = &relation.definition else { continue };
            let words = derived_columns::tokenize(definition);
            let is_named = |base: &str| words.iter().any(|word| word == base);
            base_relations.extend(self.relations_matching(is_named));
        }
        relations.extend(base_relations);

        (relations, name_index + 1)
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

    /// Adds to `writes` the columns that an INSERT in a trigger function fills, each with the
    /// tokens of the value that it gets.
    ///
    /// `statement` is a list of lower-case tokens, in which the table's name starts at
    /// `name_start`. The name is not resolved exactly, so every relation that it may mean is
    /// covered.
    fn add_insert_writes(
        &self,
        statement: &'t [String],
        name_start: usize,
        writes: &mut Vec<StoredColumns<'t>>,
    ) {
        // The statement continues with `name [(columns)] source [ON CONFLICT … DO UPDATE SET …]`.
        let (relations, after_name) = self.resolve_relations_at_token(statement, name_start);
        let (column_list, source_start) = match parse_paren_list(statement, after_name) {
            Some((column_list, after_list)) => (Some(column_list), after_list),
            None => (None, after_name),
        };
        let source = statement.get(source_start..).unwrap_or_default();
        let set_clause = Self::tokens_after_do_update(source);

        // EXECUTE assembles its SQL from strings and arguments, so the column list and VALUES
        // cannot be relied on. Any column may then get its value from any token of the statement.
        let is_dynamic = statement.iter().any(|token| token == "execute");
        let dynamic_source = if is_dynamic { Some(statement) } else { None };
        let first_row =
            if is_dynamic { None } else { Self::first_values_row(statement, source_start) };
        let plain_select = if is_dynamic { None } else { split_plain_select(source) };

        for relation in relations {
            let column_names: Vec<String> = match &column_list {
                Some(listed) if !is_dynamic => listed.iter().map(|name| name.concat()).collect(),
                _ => relation.columns.iter().map(|column| column.name.to_lowercase()).collect(),
            };
            let filled_names = match &plain_select {
                Some(select) if column_list.is_some() => {
                    columns_of_unknown_origin(&column_names, select, statement)
                }
                _ => column_names.clone(),
            };
            writes.extend(Self::inserted_columns(
                relation,
                &filled_names,
                first_row.as_deref(),
                statement,
            ));
            if let Some((items, from_clause)) = &plain_select {
                for (name, &source_tokens) in column_names.iter().zip(items) {
                    let columns = columns_matching(relation, |column| column == name);
                    writes.push(StoredColumns {
                        columns,
                        source_tokens,
                        by_name: false,
                        from_clause,
                    });
                }
            }
            if let Some(set_clause) = set_clause {
                writes.extend(set_clause_columns(relation, set_clause, dynamic_source));
            }
        }
    }

    /// Returns the values of the first row, if a VALUES list begins at token `start`.
    fn first_values_row(statement: &'t [String], start: usize) -> Option<Vec<&'t [String]>> {
        if statement.get(start)? != "values" {
            return None;
        }
        let (values, _) = parse_paren_list(statement, start + 1)?;
        Some(values)
    }

    /// Pairs the columns `names` of `relation` with the tokens from which an INSERT fills them.
    fn inserted_columns(
        relation: &Relation,
        names: &[String],
        first_row: Option<&[&'t [String]]>,
        statement: &'t [String],
    ) -> Vec<StoredColumns<'t>> {
        if let Some(values) = first_row
            && values.len() <= names.len()
            && !values.iter().any(|value| is_row_star(value))
        {
            // Each value fills the column at its position.
            let mut writes = Vec::new();
            for (name, &value) in names.iter().zip(values) {
                let columns = columns_matching(relation, |column| column == name);
                writes.push(StoredColumns {
                    columns,
                    source_tokens: value,
                    by_name: false,
                    from_clause: &[],
                });
            }
            return writes;
        }

        // The positions are unknown, so the whole statement is the source of every column.
        let is_filled = |column: &str| names.iter().any(|name| name == column);
        let columns = columns_matching(relation, is_filled);
        vec![StoredColumns { columns, source_tokens: statement, by_name: true, from_clause: &[] }]
    }

    /// Returns the tokens that follow the `DO UPDATE` of an upsert, if there is one.
    fn tokens_after_do_update(tokens: &[String]) -> Option<&[String]> {
        let position = tokens.windows(2).position(|pair| pair == ["do", "update"])?;
        tokens.get(position + 2..)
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
            from_clause: &[],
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
        from_clause: &[],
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

/// Returns true if a statement can give a name to a value, or pass one on in a setting.
fn may_read_other_values(statement: &[String]) -> bool {
    const WORDS: [&str; 6] = ["from", "using", "execute", "returning", "excluded", "set_config"];
    statement.iter().any(|token| WORDS.contains(&token.as_str()))
}

/// Returns the `names` in an INSERT's column list, without those whose origin their item of the select list shows.
fn columns_of_unknown_origin(
    names: &[String],
    (items, from_clause): &PlainSelect<'_>,
    statement: &[String],
) -> Vec<String> {
    // A star, a comment or a string can shift the items, and a nested query can rename a value.
    let is_uncertain =
        |token: &String| matches!(token.as_str(), "*" | "-" | "|" | "union" | "with" | "returning");
    let tables: Vec<&String> = from_clause.iter().take_while(|token| *token != "where").collect();
    let has_nested_query = from_clause.iter().any(|token| token == "select")
        || tables.iter().any(|token| *token == "(");
    if names.len() != items.len() || has_nested_query || statement.iter().any(is_uncertain) {
        return names.to_vec();
    }

    let mut unknown = Vec::new();
    for (name, item) in names.iter().zip(items) {
        let is_known = match item {
            // The name of a table stands for its whole row.
            [word] => !tables.contains(&word),
            [_, dot, _] if dot == "." => true,
            _ => is_clock_or_role(item),
        };
        if !is_known {
            unknown.push(name.clone());
        }
    }
    unknown
}

/// Returns true for a value that is only the time, the role or the trigger's operation.
fn is_clock_or_role(value: &[String]) -> bool {
    match value {
        [word] => {
            matches!(word.as_str(), "current_timestamp" | "current_user" | "session_user" | "tg_op")
        }
        [name, open, close] => {
            matches!(name.as_str(), "now" | "clock_timestamp") && open == "(" && close == ")"
        }
        _ => false,
    }
}

/// The items of a select list, and the clauses after it.
type PlainSelect<'t> = (Vec<&'t [String]>, &'t [String]);

/// Splits `SELECT a, b FROM …` at the commas and at FROM. Returns `None` for any other source of rows.
fn split_plain_select(source: &[String]) -> Option<PlainSelect<'_>> {
    let (first, rest) = source.split_first()?;
    if first != "select" {
        return None;
    }

    let mut items = Vec::new();
    let mut depth = 0_usize;
    let mut start = 0;
    for (place, token) in rest.iter().enumerate() {
        match token.as_str() {
            "(" | "[" => depth += 1,
            ")" | "]" => depth = depth.saturating_sub(1),
            "," | "from" if depth == 0 => {
                items.push(rest.get(start..place)?);
                start = place + 1;
                if token == "from" {
                    return Some((items, rest.get(start..)?));
                }
            }
            _ => {}
        }
    }

    items.push(rest.get(start..)?);
    Some((items, &[]))
}
