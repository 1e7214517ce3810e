//! Names the triggers, views, policies and defaults that fail under the limited roles, each with its remedy.

use std::collections::{BTreeMap, BTreeSet};

use writ_decision::limited_roles::SchemaObstacle;
use writ_model::config::{Database, LoginKind};
use writ_model::database_reference::qualified_name;
use writ_model::implicit_code::HookEvent;
use writ_model::{Catalog, ColumnRef, Relation, RelationKind};
use writ_policy::ColumnSensitivity;

use super::failures::{Denial, FailureFinder, Failures};
use super::needs::{Need, own_search_path};
use super::plan::RoleAccess;
use super::privileges::login_function_body;
use super::schema_objects::{DefinitionRewrite, PolicyDetails, SchemaObjects};
use crate::syntax_tree::parse::on_large_stack;

/// The inputs of the report on one database.
#[derive(Debug, Clone, Copy)]
pub struct SchemaInspector<'a> {
    /// The database's entry.
    pub database: &'a Database,
    /// Its catalog.
    pub catalog: &'a Catalog,
    /// Its sensitive columns.
    pub sensitive: &'a [ColumnSensitivity],
    /// The details that the catalog lacks.
    pub objects: &'a SchemaObjects,
    /// The base roles, which need not exist. An extended role can do all that its base role can.
    pub roles: &'a [RoleAccess],
    /// The main login's `search_path`.
    pub search_path: &'a str,
}

/// What [`SchemaInspector::inspect`] finds.
#[derive(Debug, Default)]
pub struct SchemaFindings {
    /// The objects that fail.
    pub obstacles: Vec<SchemaObstacle>,
    /// The functions that those and other objects run, and that could not be read completely.
    pub unchecked_functions: BTreeSet<String>,
}

impl SchemaInspector<'_> {
    /// Examines every object that does not belong to an extension. Returns `None` if the analysis could not run.
    #[must_use]
    pub fn inspect(&self) -> Option<SchemaFindings> {
        on_large_stack(|| {
            let mut finder = FailureFinder::new(self.catalog, self.objects, self.main_path());
            let mut findings = SchemaFindings::default();
            self.inspect_row_security(&mut finder, &mut findings);
            self.inspect_views(&mut finder, &mut findings);
            self.inspect_triggers(&mut finder, &mut findings);
            self.inspect_expressions(&mut finder, &mut findings);
            findings
        })
        .ok()
    }

    fn inspect_row_security(&self, finder: &mut FailureFinder<'_>, findings: &mut SchemaFindings) {
        for table in self.used_relations().filter(|it| it.kind != RelationKind::View) {
            if self.roles.iter().any(|role| role.is_closed(table.oid)) {
                let mut obstacle = self.open_table(table.oid);
                obstacle.kind = "row_security".to_owned();
                obstacle.object = format!("row security on {}", self.relation_name(table.oid));
                findings.obstacles.push(obstacle);
            }
        }

        let roles = Vec::from_iter(self.roles);
        for policy in self.objects.policies.iter().filter(|it| it.is_enforced && it.applies_to_main)
        {
            if self.used_relation(policy.table).is_none() {
                continue;
            }
            let calls = policy.calls.iter().map(|function| Need::Call(*function));
            let reads = policy.reads.iter().map(|(oid, it)| Need::Read(*oid, [it.clone()].into()));
            let mut failures = finder.check_needs(&calls.chain(reads).collect(), &[], &roles);
            failures.denials.remove(&Denial::ClosedRelation(policy.table));

            let object = format!("policy {} on {}", policy.name, self.relation_name(policy.table));
            self.add(findings, "row_security", object, &failures, None);
        }
    }

    fn inspect_views(&self, finder: &mut FailureFinder<'_>, findings: &mut SchemaFindings) {
        let roles = Vec::from_iter(self.roles);
        for view in self.used_relations().filter(|it| it.kind == RelationKind::View) {
            let object = format!("view {}", self.relation_name(view.oid));
            if roles.iter().any(|role| role.is_closed(view.oid)) {
                let kind = "view".to_owned();
                let obstacle = self.open_view(view.oid);
                findings.obstacles.push(SchemaObstacle {
                    kind,
                    object: object.clone(),
                    ..obstacle
                });
            }
            self.add(findings, "view", object, &finder.check_view(view, &roles), None);
        }
    }

    fn inspect_triggers(&self, finder: &mut FailureFinder<'_>, findings: &mut SchemaFindings) {
        let Some(writer) = self.writer() else { return };
        for trigger in &self.objects.triggers {
            let Some(table) = self.used_relation(trigger.table) else { continue };
            if !writer.may_main_write(table.oid) {
                continue;
            }
            let object = format!("trigger {} on {}", trigger.name, self.relation_name(table.oid));

            // This remedy comes first, because replacing a function undoes SECURITY DEFINER.
            if let Some(rewrites) = self.objects.trigger_rewrites.get(&trigger.function) {
                let kind = "trigger".to_owned();
                let mut obstacle =
                    SchemaObstacle { kind, object: object.clone(), ..Default::default() };
                self.add_rewrites(&mut obstacle, "It", rewrites);
                findings.obstacles.push(obstacle);
            }

            let failures = finder.check_trigger(trigger.function, table, writer);
            self.add(findings, "trigger", object, &failures, Some(trigger.function));
        }
    }

    /// Examines the functions of defaults, generated columns, checks, indexes and the conditions of triggers.
    fn inspect_expressions(&self, finder: &mut FailureFinder<'_>, findings: &mut SchemaFindings) {
        let Some(writer) = self.writer() else { return };
        for table in self.used_relations().filter(|it| writer.may_main_write(it.oid)) {
            let mut calls = BTreeSet::new();
            for hook in self.catalog.relation_hooks(table.oid) {
                let body = self.catalog.function_body(hook.function);
                if hook.event != HookEvent::Policy && body.is_some_and(|it| !it.trigger) {
                    calls.insert(Need::Call(hook.function));
                }
            }
            let object = format!(
                "a default, check or trigger condition of {}",
                self.relation_name(table.oid)
            );
            self.add(
                findings,
                "expression",
                object,
                &finder.check_needs(&calls, &[], &[writer]),
                None,
            );
        }
    }

    /// Adds an object if it has failures. `trigger_function` is the function that a trigger runs.
    fn add(
        &self,
        findings: &mut SchemaFindings,
        kind: &str,
        object: String,
        failures: &Failures,
        trigger_function: Option<u32>,
    ) {
        findings.unchecked_functions.extend(failures.unread.iter().map(|it| self.signature(*it)));
        if failures.denials.is_empty() {
            return;
        }

        let causes = self.describe(failures);
        let mut obstacle =
            SchemaObstacle { kind: kind.to_owned(), object, causes, ..Default::default() };
        let only_uses_closed =
            failures.denials.keys().all(|it| matches!(it, Denial::ClosedRelation(_)));
        match trigger_function {
            Some(function) if !only_uses_closed => obstacle.sql = self.run_as_owner_sql(function),
            _ => {
                for (denial, path) in &failures.denials {
                    self.add_remedy(&mut obstacle, denial, path);
                }
            }
        }
        findings.obstacles.push(obstacle);
    }

    /// Returns one sentence for each chain of functions that leads to a denial.
    fn describe(&self, failures: &Failures) -> Vec<String> {
        let mut actions_by_path: BTreeMap<&[u32], Vec<String>> = BTreeMap::new();
        for (denial, path) in &failures.denials {
            let action = match denial {
                Denial::MaskedColumn(column) => format!("reads {}", self.describe_mask(column)),
                Denial::ClosedRelation(oid) => {
                    format!("uses {}, which is closed to the roles", self.relation_name(*oid))
                }
                Denial::View(oid) => format!("needs the view {}", self.relation_name(*oid)),
                Denial::HiddenTable(oid) => {
                    format!("reads {}, which the main login may not read", self.relation_name(*oid))
                }
                Denial::Execute(oid) => {
                    format!("calls {}, which the roles may not execute", self.signature(*oid))
                }
                Denial::Ownership(statement) => {
                    format!("runs {statement}, which the roles may not")
                }
            };
            actions_by_path.entry(path).or_default().push(action);
        }

        let mut sentences = Vec::new();
        for (path, actions) in actions_by_path {
            let functions: Vec<String> = path.iter().map(|oid| self.signature(*oid)).collect();
            let subject = match functions.is_empty() {
                true => "It".to_owned(),
                false => format!("It calls {}, which", functions.join(", which calls ")),
            };
            sentences.push(format!("{subject} {}.", actions.join(" and ")));
        }
        sentences
    }

    fn describe_mask(&self, column: &ColumnRef) -> String {
        match self.sensitive.iter().rfind(|it| it.column == *column) {
            Some(found) => format!("{column} (masked as {})", found.tag.as_str()),
            None => format!("{column} (masked)"),
        }
    }

    /// Adds the remedy for one denial, which the functions in `path` lead to.
    fn add_remedy(&self, obstacle: &mut SchemaObstacle, denial: &Denial, path: &[u32]) {
        let roles = self.role_names().join(", ");
        let entry = qualified_name(self.database.environment.as_str(), self.database.name.as_str());

        match denial {
            Denial::MaskedColumn(column) => {
                let column = quote_for_shell(&column.to_string());
                let command = format!("writ databases classify {entry} {column} --harmless");
                obstacle.commands.push(("If the column is not sensitive".to_owned(), command));
            }
            Denial::ClosedRelation(oid) if self.is_view(*oid) => {
                obstacle.sql.extend(self.open_view(*oid).sql);
            }
            Denial::ClosedRelation(oid) => obstacle.sql.extend(self.open_table(*oid).sql),
            Denial::View(oid) => {
                obstacle
                    .sql
                    .push(format!("GRANT SELECT ON {} TO {roles};", self.relation_name(*oid)));
            }
            Denial::HiddenTable(oid) => {
                let Some(table) = self.catalog.relation_by_oid(*oid) else { return };
                let main = self.main_role();
                if self.roles.iter().any(|role| !role.privileges.schemas.contains(&table.schema)) {
                    let schema = quote_if_needed(&table.schema);
                    obstacle.sql.push(format!("GRANT USAGE ON SCHEMA {schema} TO {main};"));
                }
                obstacle
                    .sql
                    .push(format!("GRANT SELECT ON {} TO {main};", self.relation_name(*oid)));

                let command =
                    format!("writ databases harden {entry} --apply --admin-username ROLE");
                obstacle.commands = vec![("Then".to_owned(), command)];
            }
            Denial::Execute(oid) => {
                obstacle
                    .sql
                    .push(format!("GRANT EXECUTE ON ROUTINE {} TO {roles};", self.signature(*oid)));
            }
            Denial::Ownership(_) => {
                obstacle
                    .sql
                    .extend(path.last().into_iter().flat_map(|it| self.run_as_owner_sql(*it)));
            }
        }
    }

    /// Returns the statements after which a function, and all that it calls, runs with its owner's privileges.
    fn run_as_owner_sql(&self, function: u32) -> Vec<String> {
        let signature = self.signature(function);
        let mut sql = Vec::new();

        // The code needs only the rights that it has had so far.
        if self.objects.functions.get(&function).is_some_and(|it| it.is_of_superuser) {
            sql.push(format!("ALTER ROUTINE {signature} OWNER TO {};", self.main_role()));
        }

        // With pg_temp last, a session's temporary table cannot replace one that the function names.
        let mut path = own_search_path(self.catalog, function).unwrap_or_else(|| self.main_path());
        path.retain(|schema| !matches!(schema.as_str(), "" | "$user" | "pg_temp"));
        path.push("pg_temp".to_owned());
        let path: Vec<String> = path.iter().map(|schema| quote_if_needed(schema)).collect();
        sql.push(format!(
            "ALTER ROUTINE {signature} SECURITY DEFINER SET search_path = {};",
            path.join(", ")
        ));

        // A role could attach a trigger function to a temporary table.
        if self.catalog.function_body(function).is_some_and(|it| it.trigger) {
            sql.push(format!("REVOKE EXECUTE ON ROUTINE {signature} FROM PUBLIC;"));
        }
        sql
    }

    /// Returns the causes and the remedy for a table whose row security would give the roles other rows.
    fn open_table(&self, table: u32) -> SchemaObstacle {
        let name = self.relation_name(table);
        let ours = self.role_names();
        let policies: Vec<&PolicyDetails> =
            self.objects.policies.iter().filter(|it| it.table == table).collect();
        let mut obstacle = SchemaObstacle::default();

        if policies.iter().all(|policy| !policy.is_enforced) {
            obstacle.causes.push(
                "The main login bypasses it and gets every row. The roles do not.".to_owned(),
            );
            if policies.iter().any(|policy| policy.name == "writ") {
                obstacle.sql.push(format!("DROP POLICY writ ON {name};"));
            }
            obstacle
                .sql
                .push(format!("CREATE POLICY writ ON {name} TO {} USING (true);", ours.join(", ")));
        }

        for policy in policies {
            let named_count = ours.iter().filter(|role| policy.roles.contains(role)).count();
            let must_apply = policy.is_enforced && policy.applies_to_main;
            let must_not_apply =
                if policy.is_enforced { !must_apply } else { !policy.is_permissive };
            let mut roles = policy.roles.clone();
            roles.retain(|role| !ours.contains(role));

            let target = format!("POLICY {} ON {name}", policy.name);
            if must_apply && !policy.is_public && named_count < ours.len() {
                obstacle.causes.push(format!(
                    "The policy {} applies to the main login, and not to the roles.",
                    policy.name
                ));
                obstacle.sql.push(format!(
                    "ALTER {target} TO {}, {};",
                    roles.join(", "),
                    ours.join(", ")
                ));
            } else if must_not_apply && (policy.is_public || named_count > 0) {
                obstacle.causes.push(format!(
                    "The policy {} applies to the roles, and not to the main login.",
                    policy.name
                ));
                obstacle.sql.push(match roles.is_empty() {
                    true => format!("DROP {target};"),
                    false => format!("ALTER {target} TO {};", roles.join(", ")),
                });
            }
            if must_apply {
                self.add_rewrites(
                    &mut obstacle,
                    &format!("The policy {}", policy.name),
                    &policy.rewrites,
                );
            }
        }
        obstacle
    }

    /// Returns the causes and the remedy for a view that depends on the role.
    fn open_view(&self, view: u32) -> SchemaObstacle {
        let mut obstacle = SchemaObstacle::default();
        if let Some(rewrites) = self.objects.view_rewrites.get(&view) {
            self.add_rewrites(&mut obstacle, "It", rewrites);
            return obstacle;
        }

        let change = match self.catalog.server_version_num >= 150_000 {
            true => "SET (security_invoker = true)".to_owned(),
            false => format!("OWNER TO {}", self.main_role()),
        };
        obstacle
            .causes
            .push("Row security gives its owner other rows than the main login.".to_owned());
        obstacle
            .causes
            .push("This SQL changes the view's rows for your application too.".to_owned());
        obstacle.sql.push(format!("ALTER VIEW {} {change};", self.relation_name(view)));
        obstacle
    }

    /// Adds the statements that give a limited role the main login's name, and leave every other role its own.
    fn add_rewrites(
        &self,
        obstacle: &mut SchemaObstacle,
        subject: &str,
        rewrites: &[DefinitionRewrite],
    ) {
        for DefinitionRewrite { function, schema, sql } in rewrites {
            let place = function.as_ref().map(|it| format!(" in {it}")).unwrap_or_default();
            obstacle.causes.push(format!(
                "{subject} depends on the current role{place}, so the roles would get another result."
            ));

            // A helper from the report on another entry must learn this entry's roles, and must not call itself.
            let helpers = &self.objects.login_functions;
            let own_helper = function.as_ref().filter(|it| helpers.contains_key(*it));

            for keyword in ["current_user", "session_user"] {
                let helper = format!("{schema}.writ_{keyword}()");
                if own_helper.map_or(sql.contains(&helper), |it| *it == helper) {
                    let existing = helpers.get(&helper).map(String::as_str);
                    let body = login_function_body(self.database, keyword, existing);
                    obstacle.sql.push(format!(
                        "CREATE OR REPLACE FUNCTION {helper} RETURNS name LANGUAGE sql STABLE PARALLEL SAFE AS\n  $writ${body}$writ$;"
                    ));
                    obstacle.sql.push(format!("GRANT EXECUTE ON FUNCTION {helper} TO PUBLIC;"));
                }
            }
            if own_helper.is_none() {
                obstacle.sql.push(format!("{sql};"));
            }
        }
    }

    /// Returns the relations that the main login uses and that belong to no extension, sorted by name.
    fn used_relations(&self) -> impl Iterator<Item = &Relation> {
        let all = self.catalog.relations().iter();
        let mut used: Vec<&Relation> = all.filter_map(|it| self.used_relation(it.oid)).collect();
        used.sort_by_key(|relation| (&relation.schema, &relation.name));
        used.into_iter()
    }

    fn used_relation(&self, oid: u32) -> Option<&Relation> {
        let is_used = self.roles.iter().any(|role| role.is_used_by_main(oid));
        if is_used { self.catalog.relation_by_oid(oid) } else { None }
    }

    fn is_view(&self, oid: u32) -> bool {
        self.catalog.relation_by_oid(oid).is_some_and(|it| it.kind == RelationKind::View)
    }

    fn writer(&self) -> Option<&RoleAccess> {
        self.roles.iter().find(|role| role.kind == LoginKind::Writer)
    }

    fn role_names(&self) -> Vec<String> {
        self.roles.iter().map(|role| quote_if_needed(&role.name)).collect()
    }

    fn main_role(&self) -> String {
        let first = self.roles.first();
        first.map(|role| quote_if_needed(&role.privileges.main_role)).unwrap_or_default()
    }

    fn main_path(&self) -> Vec<String> {
        crate::parse_search_path(self.search_path).unwrap_or_default()
    }

    fn relation_name(&self, oid: u32) -> String {
        let unquoted =
            || self.catalog.relation_by_oid(oid).map(|it| format!("{}.{}", it.schema, it.name));
        self.objects.names.get(&oid).cloned().or_else(unquoted).unwrap_or_default()
    }

    fn signature(&self, oid: u32) -> String {
        let unquoted =
            || self.catalog.function_by_oid(oid).map(|it| format!("{}.{}()", it.schema, it.name));
        let details = self.objects.functions.get(&oid);
        details.map(|it| it.signature.clone()).or_else(unquoted).unwrap_or_default()
    }
}

/// Quotes a name as PostgreSQL's `quote_ident` does.
fn quote_if_needed(name: &str) -> String {
    use pg_query::protobuf::KeywordKind as K;
    let is_plain =
        name.bytes().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || it == b'_')
            && !name.starts_with(|first: char| first.is_ascii_digit());
    let is_identifier = pg_query::scan(name).is_ok_and(|scanned| {
        matches!(&scanned.tokens[..], [it] if matches!(it.keyword_kind(), K::NoKeyword | K::UnreservedKeyword))
    });
    if is_plain && is_identifier { name.to_owned() } else { super::quote_identifier(name) }
}

fn quote_for_shell(word: &str) -> String {
    let is_plain = word.bytes().all(|it| it.is_ascii_alphanumeric() || b"_.".contains(&it));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', "'\\''")) }
}
