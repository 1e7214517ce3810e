//! Finds the privileges that a function's body or a view's definition needs from the role that runs it.
//!
//! The result is only advice. No decision depends on it.

use std::collections::BTreeSet;

use pg_query::protobuf::{ScanToken, Token};
use writ_model::catalog::FIRST_USER_OID;
use writ_model::{Catalog, Function, Relation, RelationKind, StatementFacts, StatementKind};

use crate::analyzer::{Analyzer, CodeTracker};
use crate::routines::body_tokens::split_words;
use crate::routines::plpgsql::{self, PlpgsqlBody, SqlFragment};
use crate::syntax_tree::limits;
use crate::{NameContext, parse_search_path};

/// Stands for a part of dynamic SQL that is computed at run time.
const COMPUTED_NAME: &str = "writ_computed";

/// One thing that a piece of code does, and that needs a privilege.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    /// It reads these columns of a relation.
    Read(u32, BTreeSet<String>),
    /// It changes rows of a relation.
    Write(u32),
    /// It calls a user-defined function.
    Call(u32),
    /// It runs a statement for which no limited role has the privilege.
    Ownership(&'static str),
}

/// The needs of one piece of code, without those of the functions and views that it uses.
#[derive(Debug, Default)]
pub(super) struct CodeNeeds {
    pub(super) needs: BTreeSet<Need>,
    /// True if a part of the code could not be read.
    pub(super) is_incomplete: bool,
}

/// Reads the code of one database. It must run on a large stack.
pub(super) struct NeedFinder<'c> {
    catalog: &'c Catalog,
    /// The catalog without definitions, bodies and inheritance. An analysis against it finds only what the text itself names,
    /// which is what PostgreSQL checks privileges on.
    flat: Catalog,
    search_path: Vec<String>,
}

impl<'c> NeedFinder<'c> {
    pub(super) fn new(catalog: &'c Catalog, search_path: Vec<String>) -> Self {
        let mut relations = catalog.relations().to_vec();
        for relation in &mut relations {
            if relation.definition.take().is_some() {
                relation.kind = RelationKind::Table;
            }
            relation.parents.clear();
            relation.has_triggers = false;
        }

        let functions = catalog.functions().to_vec();
        let flat = Catalog::new(catalog.server_version_num, relations, functions);
        Self { catalog, flat, search_path }
    }

    /// Returns the needs of a view's definition.
    pub(super) fn needs_of_view(&self, definition: &str) -> CodeNeeds {
        let fragments = vec![SqlFragment::Statement(definition.to_owned())];
        self.analyze(&PlpgsqlBody { fragments, ..PlpgsqlBody::default() }, Vec::new())
    }

    /// Returns the needs of a function's body. `table` has the trigger that runs the function.
    pub(super) fn needs_of_function(
        &self,
        function: &Function,
        table: Option<&Relation>,
    ) -> CodeNeeds {
        let Some(mut body) = self.parse_body(function) else {
            let is_compiled = matches!(function.language.as_str(), "c" | "internal");
            return CodeNeeds { is_incomplete: !is_compiled, ..CodeNeeds::default() };
        };

        let mut has_computed_names = false;
        for expression in &body.dynamic_queries {
            let sql = dynamic_sql(expression, table).unwrap_or_else(|| COMPUTED_NAME.to_owned());
            has_computed_names |= sql.contains(COMPUTED_NAME);
            body.fragments.push(SqlFragment::Statement(sql));
        }

        let path = own_search_path(self.catalog, function.oid);
        let mut found = self.analyze(&body, path.unwrap_or_else(|| self.search_path.clone()));
        found.is_incomplete |= has_computed_names;
        found
    }

    pub(super) fn is_of_extension(&self, function: u32) -> bool {
        self.catalog.function_body(function).is_some_and(|body| body.extension.is_some())
    }

    fn parse_body(&self, function: &Function) -> Option<PlpgsqlBody> {
        let definition = self.catalog.function_body(function.oid)?;
        let text = definition.body.as_deref()?;
        if function.language == "plpgsql" {
            let arguments = if definition.trigger { None } else { Some(&definition.arguments[..]) };
            return plpgsql::parse_any_statements(text, arguments);
        }
        if function.language != "sql" {
            return None;
        }

        // A body that is stored parsed is printed in one of these two forms.
        let atomic = text.strip_prefix("BEGIN ATOMIC").and_then(|it| it.strip_suffix("END"));
        let fragment = match text.strip_prefix("RETURN ") {
            Some(value) => SqlFragment::Value(value.to_owned()),
            None => SqlFragment::Statement(atomic.unwrap_or(text).to_owned()),
        };
        let mut variables = BTreeSet::from_iter(definition.arguments.iter().cloned());
        variables.insert(function.name.clone());
        Some(PlpgsqlBody { fragments: vec![fragment], variables, ..PlpgsqlBody::default() })
    }

    fn analyze(&self, body: &PlpgsqlBody, search_path: Vec<String>) -> CodeNeeds {
        let names = NameContext { search_path, ..NameContext::default() };
        let mut found = CodeNeeds::default();

        for fragment in &body.fragments {
            let mut analyzer = Analyzer::new(&self.flat, &names, None);
            analyzer.clause.in_body = true;
            analyzer.resolver.levels.push(CodeTracker::variable_scope(body, &[]));

            let is_within_limits = limits::check_and_estimate_depth(fragment.text()).is_ok();
            if is_within_limits && analyzer.analyze_fragment(fragment) {
                let facts = analyzer.collector.into_facts();
                self.add_needs(&facts, fragment.text(), &mut found.needs);
            } else {
                found.is_incomplete = true;
            }
        }
        found
    }

    fn add_needs(&self, facts: &StatementFacts, text: &str, needs: &mut BTreeSet<Need>) {
        for name in &facts.functions {
            let (schema, name) = name.split_once('.').unwrap_or_default();
            let overloads = self.catalog.functions_named(name);
            let called = overloads.filter(|it| it.oid >= FIRST_USER_OID && it.schema == schema);
            needs.extend(called.map(|function| Need::Call(function.oid)));
        }

        // The flat catalog has no operators. An overload of a standard one, such as `=`, is not followed.
        let tokens = pg_query::scan(text).map(|scanned| scanned.tokens).unwrap_or_default();
        for token in tokens.iter().filter(|token| token.token() == Token::Op) {
            let operators =
                self.catalog.operators_named(token_text(text, token).unwrap_or_default());
            let functions = operators.map(|operator| operator.function);
            needs.extend(functions.filter(|oid| !self.is_of_extension(*oid)).map(Need::Call));
        }

        // It has no casts either. A cast is followed if the text names its user-defined target type.
        let words = split_words(text);
        for cast in &self.catalog.implicit_code().casts {
            let is_named = split_words(&cast.target).last().is_some_and(|it| words.contains(it));
            if is_named && cast.target.contains('.') && !self.is_of_extension(cast.function) {
                needs.insert(Need::Call(cast.function));
            }
        }

        // The facts of a CALL do not name its procedure.
        if facts.kinds.contains(&StatementKind::Call)
            && let Some(name) = words.iter().take_while(|word| *word != "(").last()
        {
            let procedures = self.catalog.functions_named(name);
            needs.extend(
                procedures.filter(|it| it.oid >= FIRST_USER_OID).map(|it| Need::Call(it.oid)),
            );
        }

        if let Some(statement) = owner_only_statement(facts, &words) {
            needs.insert(Need::Ownership(statement));
            return;
        }

        needs.extend(facts.reads.iter().map(|read| Need::Read(read.oid, read.columns.clone())));
        for write in &facts.writes {
            needs.insert(Need::Write(write.oid));
            if facts.rows.upserts {
                needs.insert(Need::Read(write.oid, upsert_columns(&words)));
            }
        }
    }
}

fn token_text<'t>(text: &'t str, token: &ScanToken) -> Option<&'t str> {
    text.get(usize::try_from(token.start).ok()?..usize::try_from(token.end).ok()?)
}

/// Returns the search path that a function sets for itself.
pub(crate) fn own_search_path(catalog: &Catalog, function: u32) -> Option<Vec<String>> {
    let settings = &catalog.function_body(function)?.settings;
    parse_search_path(settings.iter().find_map(|it| it.strip_prefix("search_path="))?)
}

/// Describes a statement that needs more than the privileges to read and change rows.
fn owner_only_statement(facts: &StatementFacts, words: &[String]) -> Option<&'static str> {
    use StatementKind as K;

    // A temporary table is not in the catalog, so it is not among the writes.
    let has_permanent_target = !facts.writes.is_empty();
    let has_kind = |kind| facts.kinds.contains(&kind);
    let is_ddl = [K::Create, K::Alter, K::AlterNew, K::Drop].into_iter().any(has_kind);
    let creates_permanent = matches!(words, [verb, kind, ..]
        if verb == "create" && matches!(kind.as_str(), "table" | "unlogged" | "sequence" | "schema"));

    if has_kind(K::Truncate) && has_permanent_target {
        Some("TRUNCATE")
    } else if has_kind(K::Maintenance) && has_permanent_target {
        Some("REFRESH or other maintenance")
    } else if creates_permanent || (is_ddl && has_permanent_target) {
        Some("DDL")
    } else {
        facts.functions.contains("pg_catalog.setval").then_some("setval")
    }
}

/// Returns the words of a conflict target, and the fields of `excluded`. PostgreSQL needs SELECT on those columns.
fn upsert_columns(tokens: &[String]) -> BTreeSet<String> {
    let after_conflict = tokens.iter().skip_while(|token| *token != "conflict").skip(1);
    let mut columns: BTreeSet<String> =
        after_conflict.take_while(|token| *token != "do").cloned().collect();

    for window in tokens.windows(3) {
        if let [row, dot, column] = window
            && row == "excluded"
            && dot == "."
        {
            columns.insert(column.clone());
        }
    }
    columns
}

/// Returns the statement that the operand of an EXECUTE builds with `format` or `||`. A computed part stands for the trigger's
/// table if the operand uses only that table's name, and is [`COMPUTED_NAME`] otherwise.
fn dynamic_sql(expression: &str, table: Option<&Relation>) -> Option<String> {
    let tokens = pg_query::scan(expression).ok()?.tokens;
    let is_format = expression.trim_start().to_lowercase().starts_with("format");

    let mut template = String::new();
    let mut has_other_literals = false;
    for token in &tokens {
        let text = token_text(expression, token)?;
        match token.token() {
            Token::Sconst if is_format && !template.is_empty() => has_other_literals = true,
            Token::Sconst => template += &unquote(text)?,
            _ if is_format || text == "||" || template.ends_with("%s") => {}
            _ => template += "%s",
        }
    }

    let is_table_variable =
        |word: &String| matches!(word.as_str(), "tg_table_name" | "tg_relname" | "tg_relid");
    let uses_own_table =
        !has_other_literals && split_words(expression).iter().any(is_table_variable);
    let name = match table {
        Some(table) if uses_own_table => {
            [&table.schema, &table.name].map(|it| super::quote_identifier(it)).join(".")
        }
        _ => COMPUTED_NAME.to_owned(),
    };
    let template = template.replace("%L", "NULL").replace("%I", "%s");
    Some(template.replace("%s.%s", "%s").replace("%s", &name))
}

/// Returns the value of a plain or a dollar-quoted string.
fn unquote(literal: &str) -> Option<String> {
    if let Some(rest) = literal.strip_prefix('\'') {
        return Some(rest.strip_suffix('\'')?.replace("''", "'"));
    }
    let (tag, rest) = literal.strip_prefix('$')?.split_once('$')?;
    rest.strip_suffix(&format!("${tag}$")).map(str::to_owned)
}
