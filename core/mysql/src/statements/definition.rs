//! Reads the kind and the objects of DDL from its first words, for policy to judge.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use writ_model::facts::{RenamedRelation, SessionEffect, TEMPORARY_SCHEMA, ValueRetention};
use writ_model::{OpaqueReason, StatementFacts, StatementKind};

use super::discards::{discard, discards_named_tables, find_discards_of_alter};
use super::{ReadResult, unsupported};
use crate::analyzer::{
    IndirectUse, ResolvedName, StatementAnalyzer, merge_use, relation_use, shadows_table,
    system_schema,
};
use crate::catalog::MysqlTable;
use crate::column_uses::{collect_calls_in_definition, columns_named, is_wildcard};
use crate::syntax::lexer::{TokenKind, Tokens, syntax_error};
use crate::syntax::tokens::{ObjectName, before};

/// The storage engines that keep a table's own rows. Others can show the rows of another table, or a file.
const ORDINARY_ENGINES: [&str; 6] = ["innodb", "myisam", "aria", "memory", "heap", "default"];

/// The reason why most DDL cannot run on a table with masked columns.
const REDEFINED: &str = "this change of its definition could reveal its values";

impl<'a> StatementAnalyzer<'a> {
    /// Records what a CREATE, ALTER, DROP, RENAME or TRUNCATE statement does, by passing it to the
    /// reader for its kind of object. An error means that the statement is not understood.
    ///
    /// RENAME counts as ALTER. The variables that end in `_at` are token positions.
    pub(super) fn read_definition(&mut self) -> ReadResult {
        let tokens = self.tokens;
        let verb = match tokens.keyword(0) {
            "create" => StatementKind::Create,
            "drop" => StatementKind::Drop,
            "truncate" => return self.read_truncate(),
            _ => StatementKind::Alter,
        };

        // The statement has the form `verb [options] kind [IF [NOT] EXISTS] name ...`.
        let kind_at = skip_definition_options(tokens);
        let name_at = skip_existence_test(tokens, kind_at + 1);
        let has_option = |word| (1..kind_at).any(|at| tokens.keyword(at) == word);
        let object_kind = match tokens.keyword(kind_at) {
            // Accounts are not objects in a schema, so they have no DDL facts.
            "user" | "role" => {
                self.add_kind(StatementKind::Role);
                return Ok(());
            }
            "tables" => "table",
            "database" => "schema",
            other => other,
        };
        self.facts.ddl.kinds.insert(object_kind.to_owned());

        // CREATE OR REPLACE destroys the data of an existing table, schema or sequence, so it also
        // counts as a DROP. For any other object it counts as an ALTER.
        let is_temporary = has_option("temporary");
        if has_option("replace") && !is_temporary {
            let holds_data = matches!(object_kind, "table" | "schema" | "sequence");
            let replacement = if holds_data { StatementKind::Drop } else { StatementKind::Alter };
            self.add_kind(replacement);
        }

        match (object_kind, verb) {
            ("table", _) if tokens.keyword(0) == "rename" => self.read_rename(name_at),
            ("table", StatementKind::Create) => self.read_create_table(name_at, is_temporary),
            ("table", StatementKind::Alter) => self.read_alter_table(name_at),
            ("table" | "view" | "sequence", StatementKind::Drop) => {
                self.read_drop_tables(name_at, is_temporary)
            }
            ("sequence", _) if !is_temporary => {
                let sequence = expect_name(tokens, name_at)?;
                self.define_table(verb, &sequence)?;
                Ok(())
            }
            ("index", _) => self.read_index(verb, name_at),
            ("schema", _) => self.read_schema(verb, name_at),
            ("view" | "function" | "procedure" | "trigger" | "event", _) => {
                self.read_stored_code(verb, object_kind, name_at)
            }
            // Any other definition counts as a change to the server.
            _ => {
                self.add_kind(StatementKind::Server);
                Err(unsupported(tokens, 1))
            }
        }
    }

    /// Records that a DDL statement of this `kind` acts on the table or view `name`. Returns the
    /// table if it is a user table in the catalog, and `None` otherwise.
    ///
    /// `define` adds the kind and the object's name to the facts that policy judges.
    fn define_table(
        &mut self,
        kind: StatementKind,
        name: &ObjectName,
    ) -> Result<Option<&'a MysqlTable>, OpaqueReason> {
        let full_name = self.full_name(name);
        match self.resolve(name) {
            ResolvedName::Table(table) => {
                define(&mut self.facts, kind, full_name);
                merge_use(&mut self.facts.writes, relation_use(table, BTreeSet::new()));

                // DDL that discards the rows counts as writing every column.
                if discards_named_tables(&self.facts) {
                    merge_use(&mut self.facts.writes, relation_use(table, table.column_names()));
                    discard(&mut self.discards, table, None);
                }
                return Ok(Some(table));
            }
            ResolvedName::Unknown => {
                define(&mut self.facts, kind, full_name);

                // ALTER and maintenance work on existing rows, and a table that the catalog lacks
                // could have masked columns. It is therefore reported as unknown, unless this
                // statement has already renamed a table, which can explain the new name.
                let uses_rows = matches!(kind, StatementKind::Alter | StatementKind::Maintenance);
                let follows_rename = !self.facts.ddl.moves.is_empty();
                if uses_rows && !follows_rename {
                    self.add_unknown_table(name);
                }
            }
            // CREATE makes a permanent table even if a temporary one has the same name.
            ResolvedName::Temporary if kind == StatementKind::Create => {
                define(&mut self.facts, kind, full_name)
            }
            ResolvedName::Temporary => define_temporary(&mut self.facts, kind, name),
            ResolvedName::System(..) => define(&mut self.facts, kind, full_name),
        }
        Ok(None)
    }

    /// Records that DDL looks at the columns of `table` that these tokens name.
    fn use_named_columns(&mut self, table: &'a MysqlTable, range: Range<usize>) {
        self.indirect.push(IndirectUse::Columns(table, named_columns(self.tokens, table, range)));
    }

    fn read_named_columns(&mut self, table: &MysqlTable, range: Range<usize>) {
        let columns = named_columns(self.tokens, table, range);
        if !columns.is_empty() {
            merge_use(&mut self.facts.reads, relation_use(table, columns));
        }
    }

    /// Records the columns that `ALTER TABLE` can copy, test or sort by: in a generated column, a default, a check, a
    /// partition or a key.
    fn read_expressions_of_alter(&mut self, table: &MysqlTable, body: Range<usize>) {
        let tokens = self.tokens;
        let starts_expression =
            |at: &usize| matches!(tokens.keyword(*at), "as" | "default" | "check" | "partition");
        let is_key = |at: usize| {
            matches!(tokens.keyword(at), "index" | "key" | "unique" | "fulltext" | "spatial")
        };

        for item in tokens.split_at_commas(body) {
            let adds_key = tokens.keyword(item.start) != "drop" && item.clone().any(is_key);
            let start =
                if adds_key { Some(item.start) } else { item.clone().find(starts_expression) };
            if let Some(start) = start {
                self.read_named_columns(table, start..item.end);
            }
        }
    }

    /// Checks the column definitions and options of `table`, which are the tokens in `body`.
    /// Records the functions that they call and the tables that their foreign keys refer to.
    ///
    /// Fails for anything with which the table could show the rows of another table, or a file,
    /// because reading it would then bypass the rules on that data.
    fn read_table_body(&mut self, table: &ObjectName, body: Range<usize>) -> ReadResult {
        let tokens = self.tokens;
        collect_calls_in_definition(tokens, body.clone(), &mut self.facts);

        for at in body.clone() {
            // The `=` between an option and its value is optional.
            let value_at = if tokens.is_symbol(at + 1, b'=') { at + 2 } else { at + 1 };

            match tokens.keyword(at) {
                // Some storage engines read their rows from elsewhere, so only the ordinary ones
                // are accepted. The guard excludes a column that is named `engine`.
                "engine" if is_table_option(tokens, at, &body) => {
                    let written_value = tokens.text(value_at..value_at + 1).to_ascii_lowercase();
                    let engine = written_value.trim_matches(['\'', '"', '`']);
                    if !ORDINARY_ENGINES.contains(&engine) {
                        return Err(OpaqueReason::UnknownNode("this storage engine".into()));
                    }
                }
                // DATA DIRECTORY and INDEX DIRECTORY name a path on the server.
                "directory"
                    if matches!(tokens.keyword(before(at)), "data" | "index")
                        && tokens.kind(value_at) == TokenKind::String =>
                {
                    return Err(OpaqueReason::UnknownNode("a table's DIRECTORY".into()));
                }
                // These forms take rows from another table or from a file.
                "union" | "select" | "table" => return Err(unsupported(tokens, 2)),
                "import" if tokens.keyword(at + 1) == "tablespace" => {
                    return Err(unsupported(tokens, 2));
                }
                "references" => self.read_referenced_table(table, at + 1)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Records the columns that a foreign key of `child` uses in the parent named at `at`.
    fn read_referenced_table(&mut self, child: &ObjectName, at: usize) -> ReadResult {
        let mut parent_name = expect_name(self.tokens, at)?;
        parent_name.schema = parent_name.schema.or_else(|| child.schema.clone());
        if let ResolvedName::Table(parent) = self.resolve(&parent_name) {
            let key_start = parent_name.tokens.end;
            let key_end = self.tokens.skip_group(key_start);
            self.use_named_columns(parent, key_start..key_end);
            let order_columns = parent.storage_order_columns().cloned().collect();
            self.indirect.push(IndirectUse::Columns(parent, order_columns));
        }
        Ok(())
    }

    /// Reads `CREATE TABLE`, whose table is named at `at`.
    fn read_create_table(&mut self, at: usize, is_temporary: bool) -> ReadResult {
        let tokens = self.tokens;
        let name = expect_name(tokens, at)?;
        if is_temporary {
            self.create_temporary_table(&name)?;
        } else {
            let full_name = self.full_name(&name);
            self.define_table(StatementKind::Create, &name)?;
            self.facts.ddl.creates.insert(full_name);
        }

        // The definitions can be followed by a query that fills the table.
        let body_start = name.tokens.end;
        let query_word = (body_start..tokens.len()).find(|at| starts_source_query(tokens, *at));
        let Some(mut query_start) = query_word else {
            return self.read_table_body(&name, body_start..tokens.len());
        };
        // The query can be in parentheses.
        while tokens.is_symbol(query_start - 1, b'(') {
            query_start -= 1;
        }

        self.read_table_body(&name, body_start..query_start)?;
        self.read_expressions(StatementKind::Select, query_start);
        Ok(())
    }

    /// Records a new temporary table. Fails if its name could be confused with another table's.
    fn create_temporary_table(&mut self, name: &ObjectName) -> ReadResult {
        let full_name = self.full_name(name);
        let (schema, table) = &full_name;

        // The server folds such names in its own way, so it may take this one for another table's.
        let is_ascii = schema.is_ascii() && name.name.is_ascii();
        if !is_ascii && self.catalog.ignores_name_case {
            let description = "a temporary table with a name outside ASCII";
            return Err(OpaqueReason::UnknownNode(description.into()));
        }
        if shadows_table(self.catalog, schema, table) {
            let description = "a temporary table with the name of another table";
            return Err(OpaqueReason::UnknownNode(description.into()));
        }

        define_temporary(&mut self.facts, StatementKind::Create, name);
        // OR REPLACE drops the old table even if the statement then fails.
        if self.tokens.keyword(1) == "or" {
            self.session.drops.push(full_name.clone());
        }
        self.session.creates.push(full_name);
        self.facts.rows.retention = ValueRetention::Kept;
        Ok(())
    }

    /// Records what `ALTER TABLE` changes, discards and reads. `at` is the position of the table's
    /// name. An error means that the statement is not understood.
    fn read_alter_table(&mut self, at: usize) -> ReadResult {
        let tokens = self.tokens;
        let name = expect_name(tokens, at)?;
        let body = name.tokens.end..tokens.len();

        let catalog_table = self.define_table(StatementKind::Alter, &name)?;
        if let Some(table) = catalog_table {
            find_discards_of_alter(tokens, &mut self.discards, table, body.clone());
        }
        self.read_table_body(&name, body.clone())?;

        // The remaining steps need the table's columns, so they skip a table outside the catalog,
        // such as a temporary one. A rename of such a table cannot be tracked, so it is an error,
        // unless `facts.opaque` already has a reason why the statement is not understood.
        let Some(table) = catalog_table else {
            let has_rename = body.clone().any(|at| tokens.keyword(at) == "rename");
            if has_rename && self.facts.opaque.is_empty() {
                return Err(unsupported(tokens, 2));
            }
            return Ok(());
        };
        self.read_expressions_of_alter(table, body.clone());

        // Masking must know which real values the statement can reveal. An action that only adds
        // something uses the columns that it names. Any other action counts as using all of them.
        let actions = tokens.split_at_commas(body.clone());
        let uses_only_named_columns = |action: &Range<usize>| {
            is_additive_action(tokens, action)
                || (self.names.is_owners_change && is_action_on_named_objects(action, tokens))
        };
        if actions.iter().all(uses_only_named_columns) {
            self.use_named_columns(table, body.clone());
        } else {
            self.indirect.push(IndirectUse::Whole(REDEFINED, table));
        }

        self.read_renames_of_alter(table, body)
    }

    /// Records the new names that the actions in `body` give to `table` and to its columns.
    fn read_renames_of_alter(&mut self, table: &'a MysqlTable, body: Range<usize>) -> ReadResult {
        let tokens = self.tokens;
        let mut table_name = (table.schema.clone(), table.name.clone());
        let mut renamed_columns = BTreeMap::new();

        for at in tokens.top_level(body) {
            if let Some(name_at) = find_new_table_name(tokens, at) {
                table_name = self.full_name(&expect_name(tokens, name_at)?);
                define(&mut self.facts, StatementKind::Alter, table_name.clone());
            } else if let Some((written_name, new_name)) = read_column_rename(tokens, at) {
                // The written name can match several columns. CHANGE can also keep a column's name.
                for old_name in columns_named(table, written_name) {
                    if *old_name != new_name {
                        renamed_columns.insert(old_name.clone(), new_name.clone());
                    }
                }
            }
        }

        let (schema, name) = &table_name;
        let is_table_renamed = *schema != table.schema || *name != table.name;
        if is_table_renamed || !renamed_columns.is_empty() {
            self.add_rename(table, table_name, renamed_columns);
        }
        Ok(())
    }

    /// A rule can forbid reading a table or a column by its name, so a rename counts as a read.
    fn add_rename(
        &mut self,
        table: &'a MysqlTable,
        (schema, name): (String, String),
        columns: BTreeMap<String, String>,
    ) {
        merge_use(&mut self.facts.reads, relation_use(table, table.column_names()));
        // The tags follow the rename (E12).
        if !self.names.is_owners_change {
            self.indirect.push(IndirectUse::Whole(REDEFINED, table));
        }
        self.facts.ddl.moves.insert(RenamedRelation { oid: table.oid, schema, name, columns });
    }

    /// Records the renames of `RENAME TABLE old TO new, ...`, whose list starts at token `at`.
    /// Fails for a temporary table, a table of the server itself, or any other syntax.
    fn read_rename(&mut self, at: usize) -> ReadResult {
        let tokens = self.tokens;
        let mut introduced_names = BTreeSet::new();
        for item in tokens.split_at_commas(at..tokens.len()) {
            // Each item must be exactly `old TO new`.
            let old_name = expect_name(tokens, item.start)?;
            let to_at = old_name.tokens.end;
            let new_name = expect_name(tokens, to_at + 1)?;
            if tokens.keyword(to_at) != "to" || new_name.tokens.end != item.end {
                return Err(unsupported(tokens, 2));
            }

            let new_full_name = self.full_name(&new_name);
            define(&mut self.facts, StatementKind::Alter, new_full_name.clone());
            match self.resolve(&old_name) {
                ResolvedName::Table(table) => {
                    self.define_table(StatementKind::Alter, &old_name)?;
                    let renamed_columns = BTreeMap::new();
                    self.add_rename(table, new_full_name.clone(), renamed_columns);
                }
                // A swap such as `a TO tmp, b TO a, tmp TO b` renames a table that the catalog
                // lacks. It is not unknown, because an earlier item has introduced its name.
                ResolvedName::Unknown if introduced_names.contains(&self.full_name(&old_name)) => {}
                ResolvedName::Unknown => self.add_unknown_table(&old_name),
                ResolvedName::Temporary | ResolvedName::System(..) => {
                    return Err(unsupported(tokens, 2));
                }
            }
            introduced_names.insert(new_full_name);
        }
        Ok(())
    }

    fn read_drop_tables(&mut self, at: usize, is_temporary: bool) -> ReadResult {
        for item in self.tokens.split_at_commas(at..self.tokens.len()) {
            let name = expect_name(self.tokens, item.start)?;
            match is_temporary {
                true => define_temporary(&mut self.facts, StatementKind::Drop, &name),
                false => drop(self.define_table(StatementKind::Drop, &name)?),
            }
            self.session.drops.push(self.full_name(&name));
        }
        Ok(())
    }

    fn read_truncate(&mut self) -> ReadResult {
        let name = expect_name(self.tokens, self.tokens.skip_phrase(1, &["table"]))?;
        self.define_table(StatementKind::Truncate, &name)?;
        self.facts.uncounted_changes = self.facts.kinds.contains(&StatementKind::Truncate);
        Ok(())
    }

    fn read_index(&mut self, verb: StatementKind, at: usize) -> ReadResult {
        let tokens = self.tokens;
        let on = (at..tokens.len())
            .find(|at| tokens.keyword(*at) == "on")
            .ok_or_else(|| syntax_error("ON was expected"))?;
        let name = expect_name(tokens, on + 1)?;
        collect_calls_in_definition(tokens, name.tokens.end..tokens.len(), &mut self.facts);

        match (self.resolve(&name), self.define_table(verb, &name)?) {
            (_, Some(table)) if verb == StatementKind::Create => {
                self.use_named_columns(table, name.tokens.end..tokens.len());
                self.read_named_columns(table, name.tokens.end..tokens.len());
            }
            (_, Some(table)) if tokens.identifier(at) == Some("primary") => {
                self.indirect.push(IndirectUse::Whole(REDEFINED, table))
            }
            (ResolvedName::Unknown, _) => self.add_unknown_table(&name),
            _ => {}
        }
        Ok(())
    }

    fn read_schema(&mut self, verb: StatementKind, at: usize) -> ReadResult {
        let is_option =
            matches!(self.tokens.keyword(at), "default" | "character" | "charset" | "collate");
        let name =
            if is_option { self.names.database.clone() } else { self.tokens.exact_identifier(at) };
        let name = self.catalog.normalize_name(
            &name.ok_or_else(|| syntax_error("the name of a database was expected"))?,
        );
        if verb == StatementKind::Drop || self.facts.kinds.contains(&StatementKind::Drop) {
            for table in self.catalog.tables_of(&name) {
                self.facts.writes.insert(relation_use(table, table.column_names()));
                discard(&mut self.discards, table, None);
            }
        }
        define(&mut self.facts, verb, (name, String::new()));
        self.facts.session.insert(SessionEffect::Names);
        Ok(())
    }

    /// Reads DDL on a view, a routine, a trigger or an event. `kind` says which of these it is, and
    /// `at` is the position of its name.
    fn read_stored_code(&mut self, verb: StatementKind, kind: &str, at: usize) -> ReadResult {
        let tokens = self.tokens;
        let written_name = expect_name(tokens, at)?;
        let body = written_name.tokens.end..tokens.len();
        let (schema, name) = self.full_name(&written_name);
        let has_definition = verb != StatementKind::Drop;
        let is_view = kind == "view";

        // The body of a routine, a trigger or an event is not analyzed. The statement is therefore
        // marked as opaque, which tells policy that its effects are unknown.
        if has_definition && !is_view {
            let description = format!("{kind} {schema}.{name}");
            self.facts.ddl.code.insert(description.clone());
            self.facts.opaque.insert(OpaqueReason::StoredCode(description));
        }
        // SONAME loads a shared library into the server.
        if (at..tokens.len()).any(|at| tokens.keyword(at) == "soname") {
            self.add_kind(StatementKind::Server);
        }

        // Stored code runs inside the server, where no masks apply. Each table that it names is
        // recorded as wholly used, so that masking refuses the statement if the table has masks.
        // An owner's view only needs to leave the masked columns out.
        let names_its_columns = !body
            .clone()
            .any(|at| is_wildcard(tokens, at) || matches!(tokens.keyword(at), "table" | "natural"));
        let named_tables = self.tables_named_in(body.clone(), &schema);
        for &table in &named_tables {
            if is_view && self.names.is_owners_change && names_its_columns {
                self.use_named_columns(table, body.clone());
            } else {
                let reason = "stored code that names it would see its real values";
                self.indirect.push(IndirectUse::Whole(reason, table));
            }
        }

        // A view could expose data that its author may not read, so creating it counts as a read.
        if has_definition && is_view {
            add_reads_of_view(tokens, &written_name, named_tables, &mut self.facts);
        }

        define(&mut self.facts, verb, (schema, name));
        Ok(())
    }

    /// Returns each table that a name in `body` could refer to, perhaps more than once. A view's
    /// names are resolved in the default database, and a routine's in `own_schema`.
    fn tables_named_in(&self, body: Range<usize>, own_schema: &str) -> Vec<&'a MysqlTable> {
        let mut tables = Vec::new();
        for name in body.filter_map(|at| self.tokens.object_name(at)) {
            let in_own_schema = ObjectName {
                schema: name.schema.clone().or_else(|| Some(own_schema.to_owned())),
                ..name.clone()
            };
            for resolved in [self.resolve(&name), self.resolve(&in_own_schema)] {
                let ResolvedName::Table(table) = resolved else { continue };
                tables.push(table);
            }
        }
        tables
    }

    pub(super) fn read_maintenance(&mut self) -> ReadResult {
        let tokens = self.tokens;
        if tokens.keyword(0) != "analyze" {
            self.facts.session.insert(SessionEffect::TableLocks);
        }

        let start = tokens.skip_keywords(1, &["local", "no_write_to_binlog"]) + 1;
        for item in tokens.split_at_commas(start..tokens.len()) {
            let name = expect_name(tokens, item.start)?;
            if name.tokens.end != item.end {
                return Err(unsupported(tokens, 1));
            }
            self.define_table(StatementKind::Maintenance, &name)?;
        }
        Ok(())
    }
}

/// Returns the position of the word that names the kind of object.
pub(crate) fn skip_definition_options(tokens: &Tokens) -> usize {
    let mut at = 1;
    loop {
        at += match tokens.keyword(at) {
            "or" | "replace" | "temporary" | "unique" | "fulltext" | "spatial" | "online" => 1,
            "algorithm" | "sql" => 3,
            "definer" if tokens.kind(at + 3) == TokenKind::UserVariable => 4,
            "definer" if tokens.is_symbol(at + 3, b'(') && tokens.is_symbol(at + 4, b')') => 5,
            "definer" => 3,
            _ => return at,
        };
    }
}

/// Returns the position of the column's name in the action of `ALTER TABLE` that starts at `at`.
pub(crate) fn column_after(tokens: &Tokens, at: usize) -> usize {
    tokens.skip_qualifiers(skip_existence_test(tokens, tokens.skip_phrase(at + 1, &["column"])))
}

/// If `RENAME [TO | AS | =] table` starts at `at`, returns the position of the table's new name.
pub(crate) fn find_new_table_name(tokens: &Tokens, at: usize) -> Option<usize> {
    let renames_part = matches!(tokens.keyword(at + 1), "column" | "index" | "key");
    if tokens.keyword(at) != "rename" || renames_part {
        return None;
    }
    let name_at = tokens.skip_keywords(at + 1, &["to", "as"]);
    Some(if tokens.is_symbol(name_at, b'=') { name_at + 1 } else { name_at })
}

/// If an action that renames a column starts at `at`, returns the old name and the new one.
pub(crate) fn read_column_rename(tokens: &Tokens, at: usize) -> Option<(&str, String)> {
    let old_at = column_after(tokens, at);
    let new_at = match (tokens.keyword(at), tokens.keyword(at + 1)) {
        // CHANGE [COLUMN] old new
        ("change", _) => tokens.skip_qualifiers(old_at + 1),
        // RENAME COLUMN old TO new
        ("rename", "column") => old_at + 2,
        _ => return None,
    };
    Some((tokens.identifier(old_at).unwrap_or_default(), tokens.exact_identifier(new_at)?))
}

pub(crate) fn skip_existence_test(tokens: &Tokens, at: usize) -> usize {
    tokens.skip_phrase(tokens.skip_phrase(at, &["if", "exists"]), &["if", "not", "exists"])
}

fn expect_name(tokens: &Tokens, at: usize) -> Result<ObjectName, OpaqueReason> {
    tokens.object_name(at).ok_or_else(|| syntax_error("a name was expected"))
}

/// Records the definition of a permanent object.
fn define(facts: &mut StatementFacts, kind: StatementKind, (schema, name): (String, String)) {
    facts.kinds.insert(if system_schema(&schema).is_some() { StatementKind::Server } else { kind });
    facts.defines.insert(if name.is_empty() { schema.clone() } else { format!("{schema}.{name}") });
    facts.ddl.schemas.insert(Some(schema).filter(|it| !it.is_empty()));
    facts.session.extend([SessionEffect::Definitions, SessionEffect::TransactionEnd]);
}

fn define_temporary(facts: &mut StatementFacts, kind: StatementKind, name: &ObjectName) {
    facts.kinds.insert(if kind == StatementKind::Create { kind } else { StatementKind::AlterNew });
    facts.defines.insert(format!("{TEMPORARY_SCHEMA}.{}", name.name));
    facts.ddl.schemas.insert(Some(TEMPORARY_SCHEMA.to_owned()));
}

fn named_columns(tokens: &Tokens, table: &MysqlTable, range: Range<usize>) -> BTreeSet<String> {
    let names = range.filter_map(|at| tokens.identifier(at));
    names.flat_map(|name| columns_named(table, name)).cloned().collect()
}

/// Records the columns of `tables` that the definition of `view` may read.
fn add_reads_of_view(
    tokens: &Tokens,
    view: &ObjectName,
    tables: Vec<&MysqlTable>,
    facts: &mut StatementFacts,
) {
    let selects_all = (view.tokens.start..tokens.len())
        .any(|at| is_wildcard(tokens, at) || tokens.keyword(at) == "table");
    let distinct_tables: BTreeMap<u32, &MysqlTable> =
        tables.into_iter().map(|table| (table.oid, table)).collect();

    for table in distinct_tables.into_values() {
        let columns = if selects_all {
            table.column_names()
        } else {
            named_columns(tokens, table, view.tokens.end..tokens.len())
        };
        merge_use(&mut facts.reads, relation_use(table, columns));
    }
}

/// Returns true if the word at `at` in a table's `body` is an option with a value, and not the name
/// of a column. A column's definition is in parentheses, or follows a word such as `ADD`.
fn is_table_option(tokens: &Tokens, at: usize, body: &Range<usize>) -> bool {
    let has_column_list =
        tokens.is_symbol(body.start, b'(') && tokens.keyword(body.start + 1) != "partition";
    let is_in_column_list = has_column_list && at < tokens.skip_group(body.start);

    let follows_column_action = match tokens.keyword(before(at)) {
        _ if at == body.start => false,
        "add" | "column" | "change" | "drop" | "alter" => true,
        // This word is not reserved, so it can also be the value of an option.
        "modify" => {
            tokens.keyword(0) == "alter" && (at - 1 == body.start || tokens.is_symbol(at - 2, b','))
        }
        _ => false,
    };

    let has_value = !matches!(tokens.kind(at + 1), TokenKind::Symbol(b',' | b')') | TokenKind::End);
    has_value && !is_in_column_list && !follows_column_action
}

/// Returns true if the word at `at` starts the query that fills a new table.
pub(crate) fn starts_source_query(tokens: &Tokens, at: usize) -> bool {
    match tokens.keyword(at) {
        "select" | "table" => true,
        // WITH PARSER and WITH SYSTEM VERSIONING are options, unless that word is a CTE's name.
        "with" => {
            !matches!(tokens.keyword(at + 1), "parser" | "system")
                || tokens.keyword(at + 2) == "as"
                || tokens.is_symbol(at + 2, b'(')
        }
        // VALUES LESS THAN and VALUES IN define a partition.
        "values" => !matches!(tokens.keyword(at + 1), "less" | "in"),
        _ => false,
    }
}

/// Returns true if an action of `ALTER TABLE` redefines nothing that the table already has.
fn is_additive_action(tokens: &Tokens, action: &Range<usize>) -> bool {
    let redefining_words = ["partition", "primary", "versioning", "auto_increment", "serial"];
    match tokens.keyword(action.start) {
        "add" => !action.clone().any(|at| redefining_words.contains(&tokens.keyword(at))),
        "disable" | "enable" => tokens.keyword(action.start + 1) == "keys" && action.len() == 2,
        "algorithm" | "lock" => action.len() <= 3,
        _ => false,
    }
}

/// Returns true if an action of `ALTER TABLE` renames the table, or changes only the columns and the keys that it names.
fn is_action_on_named_objects(action: &Range<usize>, tokens: &Tokens) -> bool {
    let changes_all_rows = |at: usize| matches!(tokens.keyword(at), "partition" | "versioning");
    let verb = tokens.keyword(action.start);
    matches!(verb, "add" | "alter" | "change" | "drop" | "modify" | "rename")
        && !action.clone().any(changes_all_rows)
}
