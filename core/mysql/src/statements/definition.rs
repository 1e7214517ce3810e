//! Reads the kind and the objects of DDL from its first words, for policy to judge.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use writ_model::facts::{RenamedRelation, SessionEffect, TEMPORARY_SCHEMA, ValueRetention};
use writ_model::{OpaqueReason, StatementKind};

use super::ReadResult;
use crate::analyzer::{
    IndirectUse, ResolvedName, StatementAnalyzer, merge_use, relation_use, system_schema,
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
    pub(super) fn read_definition(&mut self) -> ReadResult {
        let tokens = self.tokens;
        let verb = match tokens.keyword(0) {
            "create" => StatementKind::Create,
            "drop" => StatementKind::Drop,
            "truncate" => return self.read_truncate(),
            _ => StatementKind::Alter,
        };

        let at = self.skip_definition_options();
        let has_option = |word| (1..at).any(|at| tokens.keyword(at) == word);
        let object = tokens.keyword(at);
        let name = self.skip_existence_test(at + 1);
        if matches!(object, "user" | "role") {
            self.add_kind(StatementKind::Role);
            return Ok(());
        }

        let kind = match object {
            "tables" => "table",
            "database" => "schema",
            other => other,
        };
        self.facts.ddl.kinds.insert(kind.to_owned());
        let is_temporary = has_option("temporary");
        if has_option("replace") && !is_temporary {
            let replacement = match kind {
                "table" | "schema" | "sequence" => StatementKind::Drop,
                _ => StatementKind::Alter,
            };
            self.add_kind(replacement);
        }

        match (kind, verb) {
            ("table", _) if tokens.keyword(0) == "rename" => self.read_rename(name),
            ("table", StatementKind::Create) => self.read_create_table(name, is_temporary),
            ("table", StatementKind::Alter) => self.read_alter_table(name),
            ("table" | "view" | "sequence", StatementKind::Drop) => {
                self.read_drop_tables(name, is_temporary)
            }
            ("sequence", _) if !is_temporary => {
                let sequence = self.name_at(name)?;
                self.define_table(verb, &sequence)?;
                Ok(())
            }
            ("index", _) => self.read_index(verb, name),
            ("schema", _) => self.read_schema(verb, name),
            ("view" | "function" | "procedure" | "trigger" | "event", _) => {
                self.read_stored_code(verb, kind, name)
            }
            _ => {
                self.add_kind(StatementKind::Server);
                Err(self.unsupported(1))
            }
        }
    }

    /// Returns the position of the word that names the kind of object.
    fn skip_definition_options(&self) -> usize {
        let tokens = self.tokens;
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
    pub(super) fn column_after(&self, at: usize) -> usize {
        self.tokens
            .skip_qualifiers(self.skip_existence_test(self.tokens.skip_phrase(at + 1, &["column"])))
    }

    fn skip_existence_test(&self, at: usize) -> usize {
        self.tokens
            .skip_phrase(self.tokens.skip_phrase(at, &["if", "exists"]), &["if", "not", "exists"])
    }

    fn name_at(&self, at: usize) -> Result<ObjectName, OpaqueReason> {
        self.tokens.object_name(at).ok_or_else(|| syntax_error("a name was expected"))
    }

    /// Records the definition of a permanent object.
    fn define(&mut self, kind: StatementKind, (schema, name): (String, String)) {
        self.add_kind(if system_schema(&schema).is_some() { StatementKind::Server } else { kind });
        self.facts.defines.insert(if name.is_empty() {
            schema.clone()
        } else {
            format!("{schema}.{name}")
        });
        self.facts.ddl.schemas.insert(Some(schema).filter(|it| !it.is_empty()));
        self.facts.session.extend([SessionEffect::Definitions, SessionEffect::TransactionEnd]);
    }

    fn define_temporary(&mut self, kind: StatementKind, name: &ObjectName) {
        self.add_kind(if kind == StatementKind::Create { kind } else { StatementKind::AlterNew });
        self.facts.defines.insert(format!("{TEMPORARY_SCHEMA}.{}", name.name));
        self.facts.ddl.schemas.insert(Some(TEMPORARY_SCHEMA.to_owned()));
    }

    /// Records DDL on a table or a view, and returns it if it is in the catalog.
    fn define_table(
        &mut self,
        kind: StatementKind,
        name: &ObjectName,
    ) -> Result<Option<&'a MysqlTable>, OpaqueReason> {
        match self.resolve(name) {
            ResolvedName::Temporary if kind != StatementKind::Create => {
                self.define_temporary(kind, name)
            }
            ResolvedName::Table(table) => {
                self.define(kind, self.full_name(name));
                merge_use(&mut self.facts.writes, relation_use(table, BTreeSet::new()));
                if self.discards_named_tables() {
                    merge_use(&mut self.facts.writes, relation_use(table, table.column_names()));
                    self.discard(table, None);
                }
                return Ok(Some(table));
            }
            // A table that the catalog lacks could have masked columns.
            ResolvedName::Unknown
                if matches!(kind, StatementKind::Alter | StatementKind::Maintenance)
                    && self.facts.ddl.moves.is_empty() =>
            {
                self.define(kind, self.full_name(name));
                self.add_unknown_table(name);
            }
            ResolvedName::Unknown | ResolvedName::Temporary | ResolvedName::System(..) => {
                self.define(kind, self.full_name(name))
            }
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

    /// Checks the column definitions and options of `table`, which are in `range`.
    fn read_table_body(&mut self, table: &ObjectName, range: Range<usize>) -> ReadResult {
        let tokens = self.tokens;
        collect_calls_in_definition(tokens, range.clone(), &mut self.facts);

        // A column can be named `engine`, but its definition is in parentheses or follows one of these words.
        let is_column = |at: usize| match tokens.keyword(before(at)) {
            _ if at == range.start => false,
            "add" | "column" | "change" | "drop" | "alter" => true,
            // This word is not reserved, so it can also be the value of an option.
            "modify" => {
                tokens.keyword(0) == "alter"
                    && (at - 1 == range.start || tokens.is_symbol(at - 2, b','))
            }
            _ => false,
        };
        let has_column_list =
            tokens.is_symbol(range.start, b'(') && tokens.keyword(range.start + 1) != "partition";
        let list_end = if has_column_list { tokens.skip_group(range.start) } else { range.start };
        let column_list = range.start..list_end;

        for at in range.clone() {
            let value = if tokens.is_symbol(at + 1, b'=') { at + 2 } else { at + 1 };
            let is_option = !column_list.contains(&at)
                && !is_column(at)
                && !matches!(tokens.kind(at + 1), TokenKind::Symbol(b',' | b')') | TokenKind::End);

            match tokens.keyword(at) {
                "engine" if is_option => {
                    let engine = tokens.text(value..value + 1).to_ascii_lowercase();
                    if !ORDINARY_ENGINES.contains(&engine.trim_matches(['\'', '"', '`'])) {
                        return Err(OpaqueReason::UnknownNode("this storage engine".into()));
                    }
                }
                "directory"
                    if tokens.kind(value) == TokenKind::String
                        && matches!(tokens.keyword(before(at)), "data" | "index") =>
                {
                    return Err(OpaqueReason::UnknownNode("a table's DIRECTORY".into()));
                }
                "union" | "select" | "table" => return Err(self.unsupported(2)),
                "import" if tokens.keyword(at + 1) == "tablespace" => {
                    return Err(self.unsupported(2));
                }
                "references" => {
                    let mut parent = self.name_at(at + 1)?;
                    parent.schema = parent.schema.or_else(|| table.schema.clone());
                    if let ResolvedName::Table(table) = self.resolve(&parent) {
                        let key_end = tokens.skip_group(parent.tokens.end);
                        self.use_named_columns(table, parent.tokens.end..key_end);
                        let order_columns = table.storage_order_columns().cloned().collect();
                        self.indirect.push(IndirectUse::Columns(table, order_columns));
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn read_create_table(&mut self, at: usize, is_temporary: bool) -> ReadResult {
        let tokens = self.tokens;
        let name = self.name_at(at)?;
        let full_name = self.full_name(&name);
        let (schema, table) = &full_name;
        let is_ascii = schema.is_ascii() && name.name.is_ascii();

        if !is_temporary {
            self.define_table(StatementKind::Create, &name)?;
            self.facts.ddl.creates.insert(full_name);
        } else if !is_ascii && self.catalog.ignores_name_case {
            // The server folds such names in its own way, so it may take this one for another table's.
            return Err(OpaqueReason::UnknownNode(
                "a temporary table with a name outside ASCII".into(),
            ));
        } else if self.shadows_table(schema, table) {
            return Err(OpaqueReason::UnknownNode(
                "a temporary table with the name of another table".into(),
            ));
        } else {
            self.define_temporary(StatementKind::Create, &name);
            // OR REPLACE drops the old table even if the statement then fails.
            if tokens.keyword(1) == "or" {
                self.session.drops.push(full_name.clone());
            }
            self.session.creates = Some(full_name);
            self.facts.rows.retention = ValueRetention::Kept;
        }

        let starts_query = |at: &usize| match tokens.keyword(*at) {
            "select" | "table" => true,
            "with" => {
                !matches!(tokens.keyword(at + 1), "parser" | "system")
                    || tokens.keyword(at + 2) == "as"
                    || tokens.is_symbol(at + 2, b'(')
            }
            "values" => !matches!(tokens.keyword(at + 1), "less" | "in"),
            _ => false,
        };
        let Some(mut query_start) = (name.tokens.end..tokens.len()).find(starts_query) else {
            return self.read_table_body(&name, name.tokens.end..tokens.len());
        };
        // The query can be in parentheses.
        while tokens.is_symbol(query_start - 1, b'(') {
            query_start -= 1;
        }

        self.read_table_body(&name, name.tokens.end..query_start)?;
        self.read_expressions(StatementKind::Select, query_start);
        Ok(())
    }

    fn read_alter_table(&mut self, at: usize) -> ReadResult {
        let tokens = self.tokens;
        let name = self.name_at(at)?;
        let body = name.tokens.end..tokens.len();
        let table = self.define_table(StatementKind::Alter, &name)?;
        if let Some(table) = table {
            self.find_discards_of_alter(table, body.clone());
        }
        self.read_table_body(&name, body.clone())?;

        let Some(table) = table else {
            let renames = body.clone().any(|at| tokens.keyword(at) == "rename");
            if renames && self.facts.opaque.is_empty() {
                return Err(self.unsupported(2));
            }
            return Ok(());
        };
        self.read_expressions_of_alter(table, body.clone());

        let actions = tokens.split_at_commas(body.clone());
        if actions.iter().all(|action| is_additive_action(tokens, action)) {
            self.use_named_columns(table, body.clone());
        } else {
            self.indirect.push(IndirectUse::Whole(REDEFINED, table));
        }

        let mut new_name = (table.schema.clone(), table.name.clone());
        let mut renamed_columns = BTreeMap::new();
        for at in tokens.top_level(body) {
            let column = self.column_after(at);
            let new_column = match (tokens.keyword(at), tokens.keyword(at + 1)) {
                ("change", _) => tokens.skip_qualifiers(column + 1),
                ("rename", "column") => column + 2,
                ("rename", "index" | "key") => continue,
                ("rename", _) => {
                    let mut target = tokens.skip_keywords(at + 1, &["to", "as"]);
                    if tokens.is_symbol(target, b'=') {
                        target += 1;
                    }
                    let target_name = self.name_at(target)?;
                    new_name = self.full_name(&target_name);
                    self.define(StatementKind::Alter, new_name.clone());
                    continue;
                }
                _ => continue,
            };

            let written_name = tokens.identifier(column).unwrap_or_default();
            for old in columns_named(table, written_name) {
                if let Some(new) = tokens.exact_identifier(new_column)
                    && *old != new
                {
                    renamed_columns.insert(old.clone(), new);
                }
            }
        }

        let is_table_renamed = (&new_name.0, &new_name.1) != (&table.schema, &table.name);
        if is_table_renamed || !renamed_columns.is_empty() {
            self.add_rename(table, new_name, renamed_columns);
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
        self.indirect.push(IndirectUse::Whole(REDEFINED, table));
        self.facts.ddl.moves.insert(RenamedRelation { oid: table.oid, schema, name, columns });
    }

    fn read_rename(&mut self, at: usize) -> ReadResult {
        let mut new_names = BTreeSet::new();
        for item in self.tokens.split_at_commas(at..self.tokens.len()) {
            let old = self.name_at(item.start)?;
            let new = self.name_at(old.tokens.end + 1)?;
            if self.tokens.keyword(old.tokens.end) != "to" || new.tokens.end != item.end {
                return Err(self.unsupported(2));
            }

            self.define(StatementKind::Alter, self.full_name(&new));
            match self.resolve(&old) {
                ResolvedName::Table(table) => {
                    self.define_table(StatementKind::Alter, &old)?;
                    self.add_rename(table, self.full_name(&new), BTreeMap::new());
                }
                // A swap goes through a name that an earlier item has introduced.
                ResolvedName::Unknown if new_names.contains(&self.full_name(&old)) => {}
                ResolvedName::Unknown => self.add_unknown_table(&old),
                ResolvedName::Temporary | ResolvedName::System(..) => {
                    return Err(self.unsupported(2));
                }
            }
            new_names.insert(self.full_name(&new));
        }
        Ok(())
    }

    fn read_drop_tables(&mut self, at: usize, is_temporary: bool) -> ReadResult {
        for item in self.tokens.split_at_commas(at..self.tokens.len()) {
            let name = self.name_at(item.start)?;
            match is_temporary {
                true => self.define_temporary(StatementKind::Drop, &name),
                false => drop(self.define_table(StatementKind::Drop, &name)?),
            }
            self.session.drops.push(self.full_name(&name));
        }
        Ok(())
    }

    fn read_truncate(&mut self) -> ReadResult {
        let name = self.name_at(self.tokens.skip_phrase(1, &["table"]))?;
        self.define_table(StatementKind::Truncate, &name)?;
        self.facts.uncounted_changes = self.facts.kinds.contains(&StatementKind::Truncate);
        Ok(())
    }

    fn read_index(&mut self, verb: StatementKind, at: usize) -> ReadResult {
        let tokens = self.tokens;
        let on = (at..tokens.len())
            .find(|at| tokens.keyword(*at) == "on")
            .ok_or_else(|| syntax_error("ON was expected"))?;
        let name = self.name_at(on + 1)?;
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
                self.discard(table, None);
            }
        }
        self.define(verb, (name, String::new()));
        self.facts.session.insert(SessionEffect::Names);
        Ok(())
    }

    /// Reads the definition of a view, a routine, a trigger or an event.
    fn read_stored_code(&mut self, verb: StatementKind, kind: &str, at: usize) -> ReadResult {
        let tokens = self.tokens;
        let name = self.name_at(at)?;
        let (schema, own_name) = self.full_name(&name);
        if verb != StatementKind::Drop && kind != "view" {
            let description = format!("{kind} {schema}.{own_name}");
            self.facts.ddl.code.insert(description.clone());
            self.facts.opaque.insert(OpaqueReason::StoredCode(description));
        }
        if (at..tokens.len()).any(|at| tokens.keyword(at) == "soname") {
            self.add_kind(StatementKind::Server);
        }

        let defines_view = kind == "view" && verb != StatementKind::Drop;
        let mut viewed = BTreeMap::new();
        // A view's names are resolved in the default database, and a routine's in its own.
        for named in (name.tokens.end..tokens.len()).filter_map(|at| tokens.object_name(at)) {
            let in_own_schema = ObjectName {
                schema: named.schema.clone().or_else(|| Some(schema.clone())),
                ..named.clone()
            };
            for resolved in [self.resolve(&named), self.resolve(&in_own_schema)] {
                let ResolvedName::Table(table) = resolved else { continue };
                if defines_view {
                    viewed.insert(table.oid, table);
                }
                let reason = "stored code that names it would see its real values";
                self.indirect.push(IndirectUse::Whole(reason, table));
            }
        }

        // Rules on reads apply to the author of a view.
        let selects_all =
            (at..tokens.len()).any(|at| is_wildcard(tokens, at) || tokens.keyword(at) == "table");
        for table in viewed.into_values() {
            let columns = if selects_all {
                table.column_names()
            } else {
                named_columns(tokens, table, name.tokens.end..tokens.len())
            };
            merge_use(&mut self.facts.reads, relation_use(table, columns));
        }

        self.define(verb, (schema, own_name));
        Ok(())
    }

    pub(super) fn read_maintenance(&mut self) -> ReadResult {
        let tokens = self.tokens;
        if tokens.keyword(0) != "analyze" {
            self.facts.session.insert(SessionEffect::TableLocks);
        }

        let start = tokens.skip_keywords(1, &["local", "no_write_to_binlog"]) + 1;
        for item in tokens.split_at_commas(start..tokens.len()) {
            let name = self.name_at(item.start)?;
            if name.tokens.end != item.end {
                return Err(self.unsupported(1));
            }
            self.define_table(StatementKind::Maintenance, &name)?;
        }
        Ok(())
    }
}

fn named_columns(tokens: &Tokens, table: &MysqlTable, range: Range<usize>) -> BTreeSet<String> {
    let names = range.filter_map(|at| tokens.identifier(at));
    names.flat_map(|name| columns_named(table, name)).cloned().collect()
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
