//! Finds the columns that triggers write in other tables, such as audit or history tables.
//!
//! A copy of a sensitive column is sensitive too. As for other columns that triggers fill, the
//! analysis uses only the words of the function body.

use writ_model::lineage::SourceColumn;
use writ_model::{Catalog, Relation};

use crate::routines::body_tokens::{has_row_star, has_token, neighbor};
use crate::routines::trigger_assignments::assignment_at;
use crate::routines::trigger_reads::{CodeIndex, is_trigger_row};

/// Columns that a trigger writes, and the tokens of the written values.
pub(super) struct StoredColumns<'t> {
    pub(super) columns: Vec<SourceColumn>,
    pub(super) source_tokens: &'t [String],
    /// True if whole rows are written. Each column then derives from the source column of the same
    /// name, if there is one.
    pub(super) by_name: bool,
    /// The statement that holds `source_tokens`.
    pub(super) statement: &'t [String],
}

/// The tokens of a trigger function, with the trigger's relation and arguments.
pub(super) struct TriggerBodyScan<'c, 't> {
    catalog: &'c Catalog,
    /// The relation that the trigger is attached to.
    trigger_table: &'c Relation,
    arguments: &'c [String],
    tokens: &'t [String],
    /// The text of the trigger function, also while `tokens` are those of a function that it calls.
    trigger_text: &'c str,
}

impl<'c, 't> TriggerBodyScan<'c, 't> {
    pub(super) fn new(
        catalog: &'c Catalog,
        trigger_table: &'c Relation,
        arguments: &'c [String],
        trigger_text: &'c str,
        tokens: &'t [String],
    ) -> Self {
        Self { catalog, trigger_table, arguments, tokens, trigger_text }
    }

    /// Returns the columns written by the body's INSERT, UPDATE and MERGE statements, and by the
    /// functions that it calls.
    pub(super) fn written_columns(&self, code: &CodeIndex<'_>) -> Vec<StoredColumns<'t>> {
        let mut writes = self.direct_writes();
        for statement in self.tokens.split(|token| token == ";") {
            for index in 0..statement.len() {
                self.add_called_function_writes(code, statement, index, &mut writes);
            }
        }
        writes
    }

    fn direct_writes(&self) -> Vec<StoredColumns<'t>> {
        let mut writes = Vec::new();
        for statement in self.tokens.split(|token| token == ";") {
            for (index, token) in statement.iter().enumerate() {
                // The name of the written table follows the keywords.
                match (token.as_str(), neighbor(statement, index, 1)) {
                    ("insert", "into") => self.add_insert_writes(statement, index + 2, &mut writes),
                    ("merge", "into") => self.add_merge_writes(statement, index + 2, &mut writes),
                    ("update", _) => self.add_update_writes(statement, index + 1, &mut writes),
                    _ => {}
                }
            }
        }
        writes
    }

    /// Adds the writes of the function that is called at token `index`, if there is one. They may
    /// derive from anything that the call reads.
    fn add_called_function_writes(
        &self,
        code: &CodeIndex<'_>,
        statement: &'t [String],
        index: usize,
        writes: &mut Vec<StoredColumns<'t>>,
    ) {
        // A call has the form `f(…)` or `row.f`.
        let call = match (neighbor(statement, index, -1), neighbor(statement, index, 1)) {
            (_, "(") => statement.get(index..index + 2),
            (".", _) => statement.get(index - 1..=index),
            _ => None,
        };
        let Some(call) = call else { return };

        let source_tokens = match parse_paren_list(statement, index + 1) {
            Some((_, end)) if !has_token(statement, "execute") => {
                statement.get(index..end).unwrap_or(statement)
            }
            _ => statement,
        };

        for function in code.code_used_by(call) {
            let scan = TriggerBodyScan { tokens: function.tokens(), ..*self };
            for write in scan.direct_writes() {
                let is_constant = is_clock_or_role(write.source_tokens);
                let source_tokens = if is_constant { &[] } else { source_tokens };
                let StoredColumns { columns, by_name, .. } = write;
                writes.push(StoredColumns { columns, source_tokens, by_name, statement });
            }
        }
    }

    /// Returns the relations that the name at token `start` may refer to, and the index after the
    /// name.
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
        let given = |name: &str| {
            let is = |argument: &String| {
                argument.to_lowercase().rsplit('.').next().is_some_and(|last| last == name)
            };
            self.arguments.iter().any(is)
        };
        let mut near = self.relations_matching(|name| {
            let is_named = name != own && (given(name) || says(statement, name));
            is_named || name.contains(&own) && self.may_compute_name(&name.replacen(&own, "_", 1))
        });

        // Partitions have similar names too. A row that is routed to one keeps its masks.
        let Relation { oid, parents, .. } = self.trigger_table;
        near.retain(|relation| {
            relation.oid != *oid
                && !relation.parents.iter().any(|it| it == oid || parents.contains(it))
        });

        match near.is_empty() {
            true => self.relations_matching(|name| name != own && says(self.tokens, name)),
            false => near,
        }
    }

    /// Returns true if the trigger uses the name of its table, and its code has the words of `rest`, such as `_history`.
    /// A word with a digit can be a computed date.
    fn may_compute_name(&self, rest: &str) -> bool {
        let trigger_text = self.trigger_text.to_lowercase();
        let uses_table_name =
            ["tg_table_name", "tg_relname", "tg_relid"].iter().any(|it| trigger_text.contains(it));

        let code = format!(
            "{trigger_text} {} {}",
            self.tokens.join(" "),
            self.arguments.join(" ").to_lowercase()
        );
        let is_separator = |c: char| !c.is_alphanumeric();
        let mut words = rest
            .split(is_separator)
            .filter(|word| !word.is_empty() && !word.contains(char::is_numeric));
        uses_table_name && words.all(|word| code.split(is_separator).any(|it| it == word))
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
        let is_query = matches!(neighbor(statement, after_name, 1), "select" | "with" | "values");
        let list = if is_query { None } else { parse_paren_list(statement, after_name) };
        let source_start = list.as_ref().map_or(after_name, |(_, end)| *end);
        let source = statement.get(source_start..).unwrap_or_default();

        // EXECUTE assembles its SQL from strings and arguments, so the column list and VALUES
        // cannot be relied on. Any column may then get its value from any token of the statement.
        let is_dynamic = has_token(statement, "execute");
        let column_list = if is_dynamic { None } else { list.map(|(names, _)| names) };
        let rows = if is_dynamic { None } else { values_by_position(source, self.trigger_table) };

        for relation in relations {
            let names: Vec<String> = match &column_list {
                Some(listed) => listed.iter().filter_map(|name| name.first().cloned()).collect(),
                None => relation.columns.iter().map(|column| column.name.to_lowercase()).collect(),
            };
            // Without a column list, the last columns may get their defaults.
            let fits = |row: &Vec<InsertedValue<'_>>| {
                row.len() == names.len() || column_list.is_none() && row.len() < names.len()
            };

            if let Some(rows) = rows.as_ref().filter(|rows| rows.iter().all(fits)) {
                for (name, value) in rows.iter().flat_map(|row| names.iter().zip(row)) {
                    let columns = columns_matching(relation, |column| column == name);
                    writes.push(StoredColumns {
                        columns,
                        source_tokens: value.tokens,
                        by_name: value.field.as_ref() == Some(name),
                        statement,
                    });
                }
            } else {
                // The positions are unknown, so the whole statement is the source of every column.
                let copies_only_rows = has_row_star(source)
                    && !has_trigger_column(&split_list(source, "from").concat());
                let namesakes = columns_filled_from_namesakes(statement, relation);
                for name in &names {
                    let is_copied = copies_only_rows || is_dynamic && namesakes.contains(name);
                    writes.push(StoredColumns {
                        columns: columns_matching(relation, |column| column == name),
                        source_tokens: statement,
                        by_name: is_copied && column_list.is_none() && !self.assigns_field(name),
                        statement,
                    });
                }
            }

            if let Some(set_clause) = Self::tokens_after_do_update(source) {
                writes.extend(set_clause_columns(relation, set_clause, statement));
            }
        }
    }

    /// Returns true if the body may assign to the field `name` of a row variable. A field of NEW has its own sources.
    fn assigns_field(&self, name: &str) -> bool {
        self.tokens.split(|token| token == ";").any(|statement| {
            (0..statement.len()).any(|index| {
                !is_trigger_row(neighbor(statement, index, 0))
                    && assignment_at(statement, index).is_some_and(|it| it.target == Some(name))
            })
        })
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
            by_name: false,
            statement,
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
        for relation in relations {
            found.extend(set_clause_columns(relation, rest, statement));
        }
    }
}

/// Returns the columns of `relation` that the dynamic INSERT in `statement` fills with only a field of the same name, as in
/// `(id) VALUES ($1.id)` or `(id) VALUES ($1) USING NEW.id`.
fn columns_filled_from_namesakes(statement: &[String], relation: &Relation) -> Vec<String> {
    let Some(keyword) = statement.iter().position(|token| token == "values") else { return vec![] };
    let Some((values, _)) = parse_paren_list(statement, keyword + 1) else { return vec![] };

    let list =
        (0..keyword).filter_map(|at| parse_paren_list(statement, at)).find(|it| it.1 == keyword);
    let names: Vec<String> = match list {
        Some((listed, _)) => listed.iter().map(|name| name.concat()).collect(),
        None => relation.columns.iter().map(|column| column.name.to_lowercase()).collect(),
    };

    let using_clause = statement.rsplit(|token| token == "using").next().unwrap_or_default();
    let parameters = split_list(using_clause, "execute");

    let mut filled = Vec::new();
    for (name, value) in names.into_iter().zip(values) {
        let number = value.concat().parse::<usize>().ok();
        let parameter = number.and_then(|number| parameters.get(number.checked_sub(1)?));

        let tokens = parameter.unwrap_or(&value).iter().map(String::as_str);
        let words: Vec<&str> = tokens.filter(|token| !matches!(*token, "(" | ")")).collect();
        if matches!(words.as_slice(), [_row, ".", field] if *field == name) {
            filled.push(name);
        }
    }
    filled
}

/// Returns true if `tokens` have a column of NEW or OLD.
fn has_trigger_column(tokens: &[String]) -> bool {
    tokens.windows(3).any(
        |it| matches!(it, [row, dot, field] if is_trigger_row(row) && dot == "." && field != "*"),
    )
}

/// Returns the columns that a SET clause in `rest`, a part of `statement`, assigns.
fn set_clause_columns<'t>(
    relation: &Relation,
    rest: &'t [String],
    statement: &'t [String],
) -> Vec<StoredColumns<'t>> {
    let Some(set) = rest.iter().position(|token| token == "set") else { return Vec::new() };
    let rest = rest.get(set + 1..).unwrap_or_default();
    let write = |targets: &[String], source_tokens: &'t [String]| StoredColumns {
        columns: columns_matching(relation, |column| has_token(targets, column)),
        source_tokens,
        by_name: false,
        statement,
    };

    let assignments = split_list(rest, "where");
    if has_token(statement, "execute") {
        return vec![write(&assignments.concat(), statement)];
    }

    let mut writes = Vec::new();
    for assignment in assignments {
        let mut sides = assignment.splitn(2, |token| token == "=");
        if let (Some(targets), Some(value)) = (sides.next(), sides.next()) {
            writes.push(write(targets, value));
        }
    }
    writes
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

/// The value of one column of an inserted row.
struct InsertedValue<'t> {
    tokens: &'t [String],
    /// If the tokens are `NEW.*` or `OLD.*`, the lower-case name of the field at this position.
    field: Option<String>,
}

/// Returns the values of each row that `VALUES …` or `SELECT …` gives in a trigger on `table`. Returns `None` if their
/// positions are not certain.
fn values_by_position<'t>(
    source: &'t [String],
    table: &Relation,
) -> Option<Vec<Vec<InsertedValue<'t>>>> {
    if ["union", "intersect", "except"].iter().any(|word| has_token(source, word)) {
        return None;
    }

    let mut rows = Vec::new();
    match source.split_first()? {
        (first, rest) if first == "select" => rows.push(split_list(rest, "from")),
        (first, _) if first == "values" => {
            let mut separator = 0;
            while separator == 0 || neighbor(source, separator, 0) == "," {
                let (row, end) = parse_paren_list(source, separator + 1)?;
                rows.push(row);
                separator = end;
            }
        }
        _ => return None,
    }

    rows.into_iter().map(|row| expand_trigger_rows(row, table)).collect()
}

/// Replaces `NEW.*` and `OLD.*` with their fields. Returns `None` if `row` expands anything else.
fn expand_trigger_rows<'t>(
    row: Vec<&'t [String]>,
    table: &Relation,
) -> Option<Vec<InsertedValue<'t>>> {
    let mut values = Vec::new();
    for tokens in row {
        // A star at the end of a value expands it. Inside a call, it does not.
        let expands = has_row_star(tokens)
            && (neighbor(tokens, 0, 1) != "(" || neighbor(tokens, tokens.len(), -1) == "*");
        match tokens {
            _ if !expands => values.push(InsertedValue { tokens, field: None }),
            [row, _dot, _star] if is_trigger_row(row) => {
                let fields = table.columns.iter().map(|column| Some(column.name.to_lowercase()));
                values.extend(fields.map(|field| InsertedValue { tokens, field }));
            }
            _ => return None,
        }
    }
    Some(values)
}

/// Splits `tokens` at the commas outside parentheses, up to the clause that `end_word` starts.
fn split_list<'t>(tokens: &'t [String], end_word: &str) -> Vec<&'t [String]> {
    let mut items = Vec::new();
    let mut depth = 0_usize;
    let mut start = 0;
    let mut end = tokens.len();
    for (place, token) in tokens.iter().enumerate() {
        let can_start_clause = !matches!(neighbor(tokens, place, -1), "" | "." | "," | "distinct");
        match token.as_str() {
            "(" | "[" => depth += 1,
            ")" | "]" => depth = depth.saturating_sub(1),
            "," if depth == 0 => {
                items.extend(tokens.get(start..place));
                start = place + 1;
            }
            word if word == end_word && depth == 0 && can_start_clause => {
                end = place;
                break;
            }
            _ => {}
        }
    }

    items.extend(tokens.get(start..end));
    items
}
