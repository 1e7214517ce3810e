//! Finds the columns that a value in a trigger may come from.
//!
//! A value is traced if each of its words is known: a column of NEW or OLD, a column of a table in
//! a plain statement, a keyword or a function. It derives from those columns, and from all that
//! those functions read. Any other value derives from all that the trigger reads, in any table,
//! also through functions and views.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use writ_model::catalog::FIRST_USER_OID;
use writ_model::lineage::SourceColumn;
use writ_model::{Catalog, Relation, RelationKind};

use crate::routines::body_tokens::{
    STRING, has_row_star, has_token, is_row_star, is_word, neighbor, runs_sql, split_words,
    tokenize,
};

/// The words of an expression that read no data.
const KEYWORDS: &str = "and any array as at between case current_date current_role \
    current_timestamp current_user day default distinct else end epoch false from ilike in is like \
    localtimestamp month not null or precision session_user then time true user varying when with \
    without year zone";
/// The words that can follow a table's name and are not its alias.
const CLAUSE_WORDS: &str = "cross for full group inner into join left limit loop natural on order \
    returning right set then union using where";

fn is_listed(list: &str, word: &str) -> bool {
    list.split(' ').any(|listed| listed == word)
}

/// The body of a function, or the definition of a view.
pub(super) struct Code {
    oid: u32,
    text: String,
    tokens: OnceCell<Vec<String>>,
    is_view: bool,
}

impl Code {
    pub(super) fn tokens(&self) -> &[String] {
        self.tokens.get_or_init(|| tokenize(&self.text))
    }
}

/// The user's relations, functions and views by lower-case name, from every schema.
pub(super) struct CodeIndex<'c> {
    pub(super) catalog: &'c Catalog,
    relations: BTreeMap<String, Vec<&'c Relation>>,
    code: BTreeMap<String, Vec<Code>>,
}

impl<'c> CodeIndex<'c> {
    pub(super) fn new(catalog: &'c Catalog) -> Self {
        let mut index = Self { catalog, relations: BTreeMap::new(), code: BTreeMap::new() };
        for relation in catalog.relations().iter().filter(|relation| !relation.is_system()) {
            let name = relation.name.to_lowercase();
            index.relations.entry(name.clone()).or_default().push(relation);
            if relation.kind == RelationKind::View {
                let text = relation.definition.clone().unwrap_or_default();
                let code = Code { oid: relation.oid, text, tokens: OnceCell::new(), is_view: true };
                index.code.entry(name).or_default().push(code);
            }
        }

        for function in catalog.functions().iter().filter(|f| f.oid >= FIRST_USER_OID) {
            let Some(body) = catalog.function_body(function.oid) else { continue };
            let parts = [body.body.as_deref(), body.defaults.as_deref()];
            let text = parts.map(Option::unwrap_or_default).join("\n;");
            let code = Code { oid: function.oid, text, tokens: OnceCell::new(), is_view: false };
            index.code.entry(function.name.to_lowercase()).or_default().push(code);
        }
        index
    }

    pub(super) fn column_name(&self, column: SourceColumn) -> Option<&'c str> {
        let relation = self.catalog.relation_by_oid(column.relation)?;
        relation.columns.iter().find(|it| it.number == column.column).map(|it| it.name.as_str())
    }

    fn relations_named(&self, name: &str) -> &[&'c Relation] {
        self.relations.get(name).map_or(&[], Vec::as_slice)
    }

    fn code_named(&self, name: &str) -> &[Code] {
        self.code.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns the functions and views that `tokens` use, directly or through each other.
    pub(super) fn code_used_by(&self, tokens: &[String]) -> Vec<&Code> {
        let mut used = Vec::new();
        let mut seen = BTreeSet::new();
        let mut pending = vec![tokens];
        while let Some(tokens) = pending.pop() {
            for (index, token) in tokens.iter().enumerate() {
                // `row.f` calls `f(row)`.
                let is_call =
                    neighbor(tokens, index, 1) == "(" || neighbor(tokens, index, -1) == ".";
                for code in self.code_named(token) {
                    if (is_call || code.is_view) && seen.insert((code.is_view, code.oid)) {
                        used.push(code);
                        pending.push(code.tokens());
                    }
                }
            }
        }
        used
    }

    /// Returns the columns that `tokens` name in the relations that they read.
    fn columns_read_by(&self, tokens: &[String]) -> BTreeSet<SourceColumn> {
        let mut read = BTreeSet::new();
        let returns_rows = has_token(tokens, "returning");
        for (index, token) in tokens.iter().enumerate() {
            let relations = self.relations_named(token);
            if relations.is_empty() || !is_relation_position(tokens, index) {
                continue;
            }
            if is_insert_target(tokens, index) && !returns_rows {
                continue;
            }
            for relation in relations {
                let is_whole = self.reads_whole_row(tokens, index, relation);
                read.extend(named_columns(relation, tokens, is_whole));
            }
        }
        read
    }

    /// Returns true if `tokens` may read columns of the relation at `index` without their names.
    fn reads_whole_row(&self, tokens: &[String], index: usize, relation: &Relation) -> bool {
        let previous = neighbor(tokens, index, -1);
        if !matches!(previous, "from" | "join" | "only" | "update" | "into" | ".") {
            return true;
        }

        // An alias stands for the row, and a list after it renames the columns.
        let offset = if neighbor(tokens, index, 1) == "as" { 2 } else { 1 };
        let alias = neighbor(tokens, index, offset);
        let is_bare =
            |at: &usize| neighbor(tokens, *at, 0) == alias && neighbor(tokens, *at, 1) != ".";
        let uses_alias = is_word(alias)
            && !is_listed(CLAUSE_WORDS, alias)
            && (neighbor(tokens, index, offset + 1) == "("
                || (0..tokens.len()).filter(is_bare).count() > 1);

        uses_alias || has_row_star(tokens) || self.passes_row_to_function(tokens, relation)
    }

    /// Returns true if `tokens` have `row.f`, where `f` is a function and no column of `relation`.
    fn passes_row_to_function(&self, tokens: &[String], relation: &Relation) -> bool {
        tokens.iter().enumerate().any(|(index, token)| {
            neighbor(tokens, index, -1) == "."
                && neighbor(tokens, index, 1) != "("
                && self.code_named(token).iter().any(|code| !code.is_view)
                && !has_column(relation, token)
        })
    }
}

/// What one trigger reads.
pub(super) struct TriggerReads<'i, 'c> {
    pub(super) index: &'i CodeIndex<'c>,
    pub(super) table: &'c Relation,
    variables: BTreeSet<&'i str>,
    /// Every column that the trigger reads, also through functions and views.
    all: BTreeSet<SourceColumn>,
    /// True if the trigger may store a value in a setting, from which any function can read it.
    changes_settings: bool,
    /// True if the trigger creates a table, whose columns the catalog does not have.
    creates_table: bool,
}

impl<'i, 'c> TriggerReads<'i, 'c> {
    pub(super) fn new(
        index: &'i CodeIndex<'c>,
        table: &'c Relation,
        body: &'i [String],
        arguments: &[String],
    ) -> Self {
        let variables = declared_variables(body);
        let all = BTreeSet::new();
        let creates_table = has_token(body, "create") && has_token(body, "table");
        let mut reads =
            Self { index, table, variables, all, changes_settings: false, creates_table };

        // Dynamic SQL can take its names from the trigger's arguments.
        let mut tokens = body.to_vec();
        let is_dynamic = has_token(body, "execute");
        if is_dynamic {
            tokens.extend(arguments.iter().flat_map(|argument| split_words(argument)));
        }

        let is_whole = uses_whole_row(body)
            || is_dynamic && has_row_star(body)
            || index.passes_row_to_function(body, table)
            || reads.reads_whole_transition_row(body);
        let mut all = named_columns(table, &tokens, is_whole);
        all.extend(index.columns_read_by(&tokens));
        all.extend(reads.read_by_code(&tokens));
        reads.all = all;

        let used = index.code_used_by(&tokens);
        reads.changes_settings =
            changes_setting(body) || used.iter().any(|code| changes_setting(code.tokens()));
        reads
    }

    /// Returns the columns that `value`, a part of `statement`, may come from.
    pub(super) fn sources_of(
        &self,
        value: &[String],
        statement: &[String],
    ) -> BTreeSet<SourceColumn> {
        let tables = self.tables_of_plain_statement(statement);
        if !(0..value.len()).all(|index| self.is_traced(value, index, &tables)) {
            return self.all.clone();
        }

        let mut sources = named_columns(self.table, value, uses_whole_row(value));
        for table in tables {
            sources.extend(named_columns(table, value, false));
        }
        sources.extend(self.read_by_code(value));
        sources
    }

    /// Returns the columns that the functions and views in `tokens` read.
    pub(super) fn read_by_code(&self, tokens: &[String]) -> BTreeSet<SourceColumn> {
        let mut read = BTreeSet::new();
        for code in self.index.code_used_by(tokens) {
            let body = code.tokens();
            read.extend(self.index.columns_read_by(body));

            // Dynamic SQL can get the name of the trigger's table as an argument.
            let is_dynamic = has_token(body, "execute");
            if is_dynamic {
                read.extend(named_columns(self.table, body, true));
            }
            if is_dynamic || self.changes_settings && has_token(body, "current_setting") {
                read.extend(&self.all);
            }
        }
        read
    }

    /// Returns true if the origin of token `index` of `value` is known.
    fn is_traced(&self, value: &[String], index: usize, tables: &[&Relation]) -> bool {
        let word = neighbor(value, index, 0);
        let previous = neighbor(value, index, -1);
        let next = neighbor(value, index, 1);
        let is_of_trigger_row = previous == "." && is_trigger_row(neighbor(value, index, -2));
        let is_column = tables.iter().any(|table| has_column(table, word));

        if !is_word(word) {
            return is_of_trigger_row || !is_row_star(value, index);
        }
        if matches!(word, "select" | "table" | "execute") || runs_sql(word) {
            return false;
        }
        if next == "(" {
            return !(self.changes_settings && word == "current_setting");
        }
        if is_of_trigger_row {
            return has_column(self.table, word);
        }
        // A block's label can qualify a variable.
        if self.variables.contains(word) {
            return false;
        }
        if previous == "." {
            return is_column;
        }

        let is_type = matches!(previous, "::" | "as") || next == STRING;
        let is_label = matches!(next, "." | "=>");
        let is_of_trigger = is_trigger_row(word) || word.starts_with("tg_");
        is_column || is_type || is_label || is_of_trigger || is_listed(KEYWORDS, word)
    }

    /// Returns the tables whose columns `statement` can name. Returns none if the statement can
    /// rename a value, as a view, a nested query or a function in FROM does.
    fn tables_of_plain_statement(&self, statement: &[String]) -> Vec<&'c Relation> {
        let from_clause = statement.iter().skip_while(|token| *token != "from");
        let has_nested_source = from_clause.take_while(|it| *it != "where").any(|it| it == "(");
        let queries = statement.iter().filter(|token| *token == "select").count();
        let is_update = has_token(statement, "update");
        let may_rename = has_nested_source || has_token(statement, "with") || self.creates_table;
        if may_rename || queries > usize::from(!is_update) {
            return Vec::new();
        }

        // A transition table has the columns of the trigger's table.
        let mut tables = Vec::from_iter(has_token(statement, "from").then_some(self.table));
        for (index, token) in statement.iter().enumerate() {
            let is_readable = is_update || !is_insert_target(statement, index);
            if is_readable && is_relation_position(statement, index) {
                tables.extend(self.index.relations_named(token));
            }
        }

        let is_other_view =
            |it: &&Relation| it.kind == RelationKind::View && it.oid != self.table.oid;
        if tables.iter().any(is_other_view) { Vec::new() } else { tables }
    }

    /// Returns true if `body` reads whole rows of a relation that the catalog does not have.
    fn reads_whole_transition_row(&self, body: &[String]) -> bool {
        body.iter().enumerate().any(|(index, name)| {
            let is_unknown_relation = starts_from_item(body, index)
                && neighbor(body, index, -2) != "distinct"
                && !matches!(neighbor(body, index, 1), "(" | ".")
                && is_word(name)
                && self.index.relations_named(name).is_empty();
            let is_row_value =
                |at: usize| neighbor(body, at, 0) == name && neighbor(body, at, 1) != ".";

            is_unknown_relation
                && (0..body.len())
                    .any(|at| is_row_value(at) && self.index.reads_whole_row(body, at, self.table))
        })
    }
}

/// Returns the columns of `relation` that `tokens` name, or all of them if `is_whole`.
fn named_columns(relation: &Relation, tokens: &[String], is_whole: bool) -> BTreeSet<SourceColumn> {
    let columns = relation.columns.iter();
    let named = columns.filter(|it| is_whole || has_token(tokens, &it.name.to_lowercase()));
    named.map(|it| SourceColumn { relation: relation.oid, column: it.number }).collect()
}

fn has_column(relation: &Relation, name: &str) -> bool {
    relation.columns.iter().any(|column| column.name.to_lowercase() == name)
}

pub(super) fn is_trigger_row(word: &str) -> bool {
    matches!(word, "new" | "old")
}

/// Returns false if token `index` only qualifies a name, or is a column of NEW or OLD.
fn is_relation_position(tokens: &[String], index: usize) -> bool {
    let is_qualifier = neighbor(tokens, index, 1) == ".";
    let is_field =
        neighbor(tokens, index, -1) == "." && is_trigger_row(neighbor(tokens, index, -2));
    !is_qualifier && !is_field
}

/// Returns true if token `index` follows FROM, JOIN, TABLE, or a comma between the items of a FROM clause.
fn starts_from_item(tokens: &[String], index: usize) -> bool {
    match neighbor(tokens, index, -1) {
        "from" | "join" | "table" => true,
        "," => {
            let before = tokens.get(..index).unwrap_or_default().iter().rev();
            let mut boundaries = before.filter(|it| {
                matches!(it.as_str(), "from" | "(" | ")" | ";") || is_listed(CLAUSE_WORDS, it)
            });
            boundaries.next().is_some_and(|word| word == "from")
        }
        _ => false,
    }
}

fn is_insert_target(tokens: &[String], index: usize) -> bool {
    let offset = if neighbor(tokens, index, -1) == "." { -4 } else { -2 };
    neighbor(tokens, index, offset) == "insert" && neighbor(tokens, index, offset + 1) == "into"
}

/// Returns true for `set_config`, and for a SET of a setting whose name has a dot.
fn changes_setting(tokens: &[String]) -> bool {
    tokens.iter().enumerate().any(|(index, token)| {
        let names_setting = matches!(neighbor(tokens, index, 1), "local" | "session")
            || neighbor(tokens, index, 2) == ".";
        token == "set_config" || token == "set" && names_setting
    })
}

/// Returns true if NEW or OLD is used as a whole row, other than in `RETURN NEW`.
fn uses_whole_row(tokens: &[String]) -> bool {
    tokens.iter().enumerate().any(|(index, token)| {
        let next = neighbor(tokens, index, 1);
        let is_field = next == "." && neighbor(tokens, index, 2) != "*";
        let is_returned = neighbor(tokens, index, -1) == "return";
        is_trigger_row(token) && !is_field && next != ":=" && !is_returned
    })
}

/// Returns the names that the DECLARE sections of `body` declare.
fn declared_variables(body: &[String]) -> BTreeSet<&str> {
    let mut variables = BTreeSet::new();
    let mut is_declaring = false;
    for (index, token) in body.iter().enumerate() {
        match token.as_str() {
            "declare" => is_declaring = true,
            "begin" => is_declaring = false,
            name if is_declaring && matches!(neighbor(body, index, -1), "declare" | ";") => {
                variables.insert(name);
            }
            _ => {}
        }
    }
    variables
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_of_whole_rows_and_declared_variables_are_detected() {
        assert!(uses_whole_row(&tokenize("NEW.a := to_jsonb(NEW)")));
        assert!(!uses_whole_row(&tokenize("NEW.a := NEW.b; RETURN NEW")));
        let body = tokenize("DECLARE v text; BEGIN v := NEW.b; DECLARE w int; BEGIN END; END");
        assert_eq!(Vec::from_iter(declared_variables(&body)), ["v", "w"]);
    }
}
