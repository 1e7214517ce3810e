//! Finds the effects of a migration that its approval does not cover by default: lost data, and changes to
//! privileges or to the server.
//!
//! The guard catches mistakes. It does not look inside DO blocks or functions.

use std::collections::{BTreeMap, BTreeSet};

use pg_query::protobuf::{self as pb, ObjectType};
use pg_query::{Node, NodeEnum};
use writ_model::approval::deployment::DeploymentAllowance;
use writ_model::approval::impact::display_name;
use writ_model::{Catalog, Column, OpaqueReason, Relation, RelationKind, StatementKind};

use super::statement_kinds;
use crate::names::search_path::NameContext;
use crate::syntax_tree::visitor::{Visitor, visit_node_children};
use crate::syntax_tree::{limits, parse};

/// The tables and columns that a query string drops or truncates, with their names. The key is the table's OID
/// and the column's number, which is 0 for the whole table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DestroyedData(pub BTreeMap<(u32, i16), String>);

impl DestroyedData {
    /// Returns a query whose only value is true if any of them holds data, or may. It does not fail if one is gone.
    #[must_use]
    pub fn data_exists_sql(&self) -> String {
        let rows: Vec<String> =
            self.0.keys().map(|(oid, column)| format!("({oid}, {column})")).collect();
        format!(
            "SELECT EXISTS (SELECT FROM (VALUES {}) AS t (relation, number) \
             JOIN pg_catalog.pg_class AS c ON c.oid = t.relation::pg_catalog.oid \
             LEFT JOIN pg_catalog.pg_attribute AS a ON a.attrelid = c.oid AND a.attnum = t.number \
             WHERE CASE WHEN a.attisdropped THEN false \
             WHEN pg_catalog.row_security_active(c.oid) OR NOT pg_catalog.has_table_privilege(c.oid, 'SELECT') THEN true \
             ELSE pg_catalog.query_to_xml(pg_catalog.format('SELECT 1 AS n FROM %s WHERE pg_catalog.num_nonnulls(%s) > 0 LIMIT 1', \
             c.oid::pg_catalog.regclass, COALESCE(pg_catalog.quote_ident(a.attname), '1')), false, true, '')::pg_catalog.text <> '' END)",
            rows.join(", ")
        )
    }
}

/// The effects of a query string that need a further approval in a deployment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GuardedEffects {
    /// The tables and columns that it destroys, whether or not they hold data.
    pub destroyed: DestroyedData,
    /// True if it changes roles, grants or owners.
    pub changes_privileges: bool,
    /// True if it reaches beyond the database, or drops objects that it does not name, as `DROP OWNED` does.
    pub is_unbounded: bool,
}

/// Returns the effects of a migration's SQL that need a further approval: destroyed data, and
/// changes to privileges or to the server. These are called guarded.
///
/// Effects that `allowance` has already approved are left out. Fails if the text cannot be parsed.
pub fn guarded_effects(
    text: &str,
    catalog: &Catalog,
    names: &NameContext,
    allowance: &DeploymentAllowance,
) -> Result<GuardedEffects, OpaqueReason> {
    // A query that is too large to parse usually consists of INSERTs, which are not guarded. Remove
    // them, and skip the parse if the rest cannot have a guarded statement either.
    let exceeds_limits = limits::check_and_estimate_depth(text).is_err();
    let without_inserts = exceeds_limits.then(|| limits::strip_insert_statements(text));
    let sql = without_inserts.as_deref().unwrap_or(text);
    if exceeds_limits && !may_have_guarded_statement(sql) {
        return Ok(GuardedEffects::default());
    }

    // The scan follows no views, so it needs no stack beyond that for the parse tree.
    let extra_levels = 0;
    parse::with_enough_stack(sql, extra_levels, || {
        let tree = parse::parse(sql)?;
        let mut scan = GuardScan {
            catalog,
            names,
            allowance,
            effects: GuardedEffects::default(),
            renamed: Vec::new(),
            is_path_known: true,
            temporary: names.temp_relations.iter().map(String::as_str).collect(),
        };

        let statements = tree.stmts.iter().filter_map(|raw| raw.stmt.as_deref()?.node.as_ref());
        for statement in statements {
            scan.scan_statement(statement);
        }

        // Changes to privileges are not reported if the allowance covers them.
        if allowance.may_grant {
            scan.effects.changes_privileges = false;
        }
        Ok(Some(scan.effects))
    })
}

/// Returns true if a guarded statement may start somewhere in `text`, which is too large to parse.
fn may_have_guarded_statement(text: &str) -> bool {
    const FIRST_WORDS: [&str; 8] =
        ["alter", "copy", "create", "drop", "grant", "reassign", "revoke", "truncate"];
    // A statement follows a semicolon or a comment.
    let starts = text.split([';', '\n', '\r']).flat_map(|it| it.split("*/"));
    let mut words =
        starts.filter_map(|it| it.trim_start().split(|c: char| !c.is_ascii_alphabetic()).next());
    words.any(|word| FIRST_WORDS.iter().any(|it| it.eq_ignore_ascii_case(word)))
}

struct GuardScan<'c> {
    catalog: &'c Catalog,
    names: &'c NameContext,
    allowance: &'c DeploymentAllowance,
    effects: GuardedEffects,
    /// The new names that earlier statements gave to tables, or to their columns.
    renamed: Vec<(String, &'c Relation, Option<&'c Column>)>,
    /// False once an earlier statement may have changed what a schema's name or the search path means.
    is_path_known: bool,
    /// The temporary tables that still hide permanent ones.
    temporary: BTreeSet<&'c str>,
}

fn is_table(relation: &&Relation) -> bool {
    matches!(relation.kind, RelationKind::Table | RelationKind::PartitionedTable)
        && !relation.is_system()
}

/// Returns true for `ALTER COLUMN … TYPE … USING` with an expression that does not use the column.
fn replaces_values(command: &pb::AlterTableCmd) -> bool {
    let definition = command.def.as_deref().and_then(|it| it.node.as_ref());
    let (pb::AlterTableType::AtAlterColumnType, Some(NodeEnum::ColumnDef(column))) =
        (command.subtype(), definition)
    else {
        return false;
    };
    let Some(mut expression) = column.raw_default.clone() else { return false };

    let mut search = ColumnNameSearch { name: &command.name, is_found: false };
    search.node(&mut expression);
    !search.is_found
}

/// A visitor that searches an expression for a column's name.
struct ColumnNameSearch<'n> {
    name: &'n str,
    is_found: bool,
}

impl Visitor for ColumnNameSearch<'_> {
    fn node(&mut self, node: &mut Node) {
        match node.node.as_mut() {
            None => {}
            Some(NodeEnum::ColumnRef(column)) => {
                self.is_found |= column.fields.last().and_then(parse::as_string) == Some(self.name)
            }
            Some(inner) => drop(visit_node_children(inner, self)),
        }
    }

    // The expression can have no subquery.
    fn range_var(&mut self, _: &mut pb::RangeVar) {}

    fn select(&mut self, _: &mut pb::SelectStmt) {}
}

impl<'c> GuardScan<'c> {
    /// Adds to `self.effects` what one statement of a migration does that needs a further approval:
    /// destroying data, changing privileges, or having effects that cannot be listed (unbounded
    /// ones).
    ///
    /// Also tracks renames and changes to the search path, so that a later DROP is matched to the
    /// right table.
    fn scan_statement(&mut self, statement: &NodeEnum) {
        use NodeEnum as N;
        match statement {
            // These statements can destroy data.
            N::DropStmt(drop) => {
                for object in &drop.objects {
                    self.scan_dropped_object(drop, object);
                }
            }
            N::TruncateStmt(truncate) => self.scan_truncate(truncate),
            N::AlterTableStmt(alter) => self.scan_alter_table(alter),

            // These can change which table a later name refers to.
            N::RenameStmt(rename) => self.track_rename(rename),
            N::AlterObjectSchemaStmt(alter) => {
                for table in self.range_var_tables(alter.relation.as_ref()) {
                    self.renamed.push((table.name.clone(), table, None));
                }
            }
            N::VariableSetStmt(set) => {
                // The role decides what `$user` means. The name is empty in RESET ALL.
                let name = set.name.to_ascii_lowercase();
                let may_change_path =
                    matches!(name.as_str(), "search_path" | "role" | "session_authorization" | "");
                self.is_path_known &= !may_change_path;
            }
            // DISCARD can drop the temporary tables, which then no longer hide permanent ones.
            N::DiscardStmt(_) => self.temporary.clear(),
            // These can change the search path by calling set_config.
            N::SelectStmt(_) | N::DoStmt(_) | N::CallStmt(_) => self.is_path_known = false,

            // CREATE SCHEMA can contain other statements, such as GRANT.
            N::CreateSchemaStmt(create) => {
                let elements =
                    create.schema_elts.iter().filter_map(|element| element.node.as_ref());
                for element in elements {
                    self.scan_statement(element);
                }
            }

            // These reach beyond the database, or drop objects that they do not name.
            N::CopyStmt(copy) => {
                let uses_server_file_or_program = !copy.filename.is_empty();
                self.effects.is_unbounded |= uses_server_file_or_program;
            }
            N::AlterSystemStmt(_) | N::DropdbStmt(_) | N::DropOwnedStmt(_) => {
                self.effects.is_unbounded = true;
            }

            N::GrantStmt(_) | N::AlterOwnerStmt(_) => self.effects.changes_privileges = true,
            other => {
                let kind = statement_kinds::rowless_statement_kind(other);
                if matches!(kind, Some(StatementKind::Role | StatementKind::Grant)) {
                    self.effects.changes_privileges = true;
                }
            }
        }
    }

    /// Returns the existing tables that a name may refer to.
    fn candidate_tables(&self, schema: &str, name: &str) -> Vec<&'c Relation> {
        let mut found: Vec<&Relation> = match schema {
            "" if self.temporary.contains(name) => Vec::new(),
            "" if self.is_path_known => {
                self.catalog.resolve(&self.names.search_path, name).into_iter().collect()
            }
            "" => self.catalog.relations_named(name).collect(),
            schema => self.catalog.relation(schema, name).into_iter().collect(),
        };
        found.extend(
            self.renamed
                .iter()
                .filter(|(new, _, column)| new == name && column.is_none())
                .map(|it| it.1),
        );
        found.retain(|it| is_table(it) && !it.schema.starts_with("pg_temp"));
        found
    }

    fn range_var_tables(&self, relation: Option<&pb::RangeVar>) -> Vec<&'c Relation> {
        relation.map(|it| self.candidate_tables(&it.schemaname, &it.relname)).unwrap_or_default()
    }

    fn find_column(&self, table: &'c Relation, name: &str) -> Option<&'c Column> {
        let renamed =
            self.renamed.iter().rev().filter(|(new, of, _)| new == name && of.oid == table.oid);
        renamed.filter_map(|it| it.2).chain(table.column(name)).next()
    }

    /// Records the loss of a column, or of the whole table, unless the allowance covers it.
    fn record_destroyed_data(&mut self, table: &Relation, column: Option<&Column>) {
        if !self.is_drop_allowed(table, column) {
            let suffix = column.map(|column| format!(".{}", column.name)).unwrap_or_default();
            let name = display_name(&format!("{}.{}{suffix}", table.schema, table.name));
            let column_number = column.map_or(0, |column| column.number);
            self.effects.destroyed.0.insert((table.oid, column_number), name);
        } else if table.kind == RelationKind::Table && column.is_none() {
            // A partition is part of the table that was named. An inheriting table is not.
            let relations = self.catalog.relations().iter();
            for child in relations.filter(|relation| relation.parents.contains(&table.oid)) {
                self.record_destroyed_data(child, None);
            }
        }
    }

    /// Returns true if the deployment's approval (its allowance) covers dropping `column` of
    /// `table`, or the whole table if `column` is `None`.
    fn is_drop_allowed(&self, table: &Relation, column: Option<&Column>) -> bool {
        // An earlier statement may have renamed the table or the column, and the allowance may use
        // any of their names. An entry of `self.renamed` without a column renames the table.
        let mut table_names = vec![table.name.as_str()];
        let mut column_names = vec![column.map(|column| column.name.as_str())];
        for (new_name, renamed_table, renamed_column) in &self.renamed {
            if renamed_table.oid != table.oid {
                continue;
            }
            match (renamed_column, column) {
                (None, _) => table_names.push(new_name.as_str()),
                (Some(renamed), Some(column)) if renamed.number == column.number => {
                    column_names.push(Some(new_name.as_str()));
                }
                (Some(_), _) => {}
            }
        }

        // One allowed combination is enough. For a whole table, the only column name is `None`.
        for table_name in table_names {
            for column_name in &column_names {
                if self.allowance.allows_drop(&table.schema, table_name, *column_name) {
                    return true;
                }
            }
        }
        false
    }

    /// Records the data that is lost when `drop` removes `object`. The effects are marked as
    /// unbounded if the catalog cannot show what else is lost.
    fn scan_dropped_object(&mut self, drop: &pb::DropStmt, object: &Node) {
        let cascades = drop.behavior() == pb::DropBehavior::DropCascade;
        let name_parts = dropped_object_name(object);
        let (schema, name) = match name_parts.as_slice() {
            [.., schema, name] => (schema.as_str(), name.as_str()),
            [name] => ("", name.as_str()),
            [] => ("", ""),
        };

        match drop.remove_type() {
            ObjectType::ObjectTable => {
                for table in self.candidate_tables(schema, name) {
                    self.record_destroyed_data(table, None);
                }
                // A temporary table of this name no longer hides a permanent one.
                self.temporary.remove(name);
            }
            ObjectType::ObjectSchema if cascades => self.scan_schema_cascade(name),
            ObjectType::ObjectType if cascades => self.scan_type_cascade(schema, name),
            ObjectType::ObjectDomain if cascades => {
                self.scan_type_cascade(schema, name);
                // The catalog does not say which tables and domains are built on a domain.
                self.effects.is_unbounded = true;
            }
            // The catalog does not say which columns depend on these.
            ObjectType::ObjectExtension | ObjectType::ObjectCollation if cascades => {
                self.effects.is_unbounded = true;
            }
            _ => {}
        }
    }

    /// Records the loss of a schema's tables, and of every column that has one of its types.
    fn scan_schema_cascade(&mut self, schema: &str) {
        let tables = self.catalog.relations().iter().filter(is_table);
        for table in tables.filter(|table| table.schema == schema) {
            self.record_destroyed_data(table, None);
        }
        self.record_columns_of_dropped_type(|type_schema, _| type_schema == schema);

        // An earlier statement may have moved other tables into the schema.
        self.effects.is_unbounded |= !self.renamed.is_empty();
    }

    /// Records the loss of every column of a type. An empty `schema` matches any schema.
    fn scan_type_cascade(&mut self, schema: &str, name: &str) {
        self.record_columns_of_dropped_type(|type_schema, type_name| {
            type_name == name && (schema.is_empty() || type_schema == schema)
        });

        // The catalog does not say which tables and domains are built on a composite type.
        let is_composite = self
            .catalog
            .relations_named(name)
            .any(|relation| relation.kind == RelationKind::CompositeType);
        self.effects.is_unbounded |= is_composite;
    }

    /// Records the columns whose type is dropped. `is_dropped` gets the schema and the name of a type.
    fn record_columns_of_dropped_type(&mut self, is_dropped: impl Fn(&str, &str) -> bool) {
        for table in self.catalog.relations().iter().filter(is_table) {
            for column in &table.columns {
                let plain = column.type_name.trim_end_matches("[]").replace('"', "");
                if plain.split_once('.').is_some_and(|(schema, name)| is_dropped(schema, name)) {
                    self.record_destroyed_data(table, Some(column));
                }
            }
        }
    }

    fn scan_truncate(&mut self, truncate: &pb::TruncateStmt) {
        let named = |node: &Node| match &node.node {
            Some(NodeEnum::RangeVar(it)) => self.range_var_tables(Some(it)),
            _ => Vec::new(),
        };
        let mut open: Vec<_> = truncate.relations.iter().flat_map(named).collect();
        let mut seen = BTreeSet::new();
        while let Some(table) = open.pop() {
            self.record_destroyed_data(table, None);
            if truncate.behavior() == pb::DropBehavior::DropCascade && seen.insert(table.oid) {
                let keys =
                    self.catalog.constraints(table.oid).filter(|key| key.referenced == table.oid);
                open.extend(keys.filter_map(|key| self.catalog.relation_by_oid(key.relation)));
            }
        }
    }

    fn scan_alter_table(&mut self, alter: &pb::AlterTableStmt) {
        for command in &alter.cmds {
            let Some(NodeEnum::AlterTableCmd(command)) = &command.node else { continue };
            self.effects.changes_privileges |=
                command.subtype() == pb::AlterTableType::AtChangeOwner;
            if command.subtype() == pb::AlterTableType::AtDropColumn || replaces_values(command) {
                self.effects.is_unbounded |= alter.objtype() == ObjectType::ObjectType;
                for table in self.range_var_tables(alter.relation.as_ref()) {
                    if let Some(column) = self.find_column(table, &command.name) {
                        self.record_destroyed_data(table, Some(column));
                    }
                }
            }
        }
    }

    fn track_rename(&mut self, rename: &pb::RenameStmt) {
        let tables = self.range_var_tables(rename.relation.as_ref());
        let new = || rename.newname.clone();
        let renamed: Vec<_> = match rename.rename_type() {
            ObjectType::ObjectTable => {
                tables.into_iter().map(|table| (new(), table, None)).collect()
            }
            ObjectType::ObjectColumn => tables
                .into_iter()
                .filter_map(|table| {
                    Some((new(), table, Some(self.find_column(table, &rename.subname)?)))
                })
                .collect(),
            ObjectType::ObjectSchema => {
                let moved =
                    self.catalog.relations().iter().filter(|it| it.schema == rename.subname);
                moved.map(|table| (table.name.clone(), table, None)).collect()
            }
            other => return self.effects.changes_privileges |= other == ObjectType::ObjectRole,
        };

        self.renamed.extend(renamed);
    }
}

/// Returns the parts of the possibly qualified name of an object in a DROP statement.
fn dropped_object_name(object: &Node) -> Vec<String> {
    match &object.node {
        Some(NodeEnum::List(list)) => parse::strings(&list.items),
        Some(NodeEnum::TypeName(name)) => parse::strings(&name.names),
        _ => parse::strings(std::slice::from_ref(object)),
    }
}
