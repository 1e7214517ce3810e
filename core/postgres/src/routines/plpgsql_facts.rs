//! Finds the reads and calls of PL/pgSQL functions, including trigger functions.
//!
//! The columns of NEW and OLD that a function uses count as read.

use std::rc::Rc;

use pg_query::protobuf as pb;
use writ_model::{Relation, StatementFacts};

use crate::analyzer::{Analyzer, CodeTracker, NameResolver, ScriptEffects};
use crate::names::scope::{QueryLevel, RangeEntry, RangeSource};
use crate::names::search_path::NameContext;
use crate::routines::function_bodies;
use crate::routines::plpgsql::{self, SqlFragment};
use crate::syntax_tree::{limits, parse};

impl Analyzer<'_> {
    pub(crate) fn analyze_fragment(&mut self, piece: &SqlFragment) -> bool {
        match piece {
            SqlFragment::Value(value) => {
                let query = parse::parse_query(&format!("SELECT {value}"));
                query.is_ok_and(|mut query| {
                    self.analyze_select(&mut query);
                    true
                })
            }
            SqlFragment::Statement(text) => parse::parse(text).is_ok_and(|mut tree| {
                let statements = tree
                    .stmts
                    .iter_mut()
                    .filter_map(|raw: &mut pb::RawStmt| raw.stmt.as_deref_mut());
                statements.for_each(|statement| self.analyze_statement(statement));
                true
            }),
        }
    }
}

impl CodeTracker {
    /// Returns the reads and calls of a trigger function on `relation`, or `None` if it may do
    /// anything else. Without a relation, NEW and OLD may have any columns.
    pub(crate) fn trigger_facts(
        &mut self,
        relation: Option<&Relation>,
        oid: u32,
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
    ) -> Option<Rc<StatementFacts>> {
        let catalog = resolver.catalog;
        let function = catalog.function_by_oid(oid)?;
        if function.language != "plpgsql" {
            return self.function_facts_if_read_only(oid, resolver, script);
        }
        let body = catalog.function_body(oid).filter(|b| b.trigger)?;
        let names = self.function_name_context(function, body, false, resolver)?;
        self.trigger_body_facts(relation, body.body.as_deref()?, &names, resolver, script)
    }

    /// Like `trigger_facts`, given the body of the trigger function.
    pub(crate) fn trigger_body_facts(
        &mut self,
        relation: Option<&Relation>,
        text: &str,
        names: &NameContext,
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
    ) -> Option<Rc<StatementFacts>> {
        let catalog = resolver.catalog;
        let row = |alias: &str| match relation {
            Some(relation) => RangeEntry::relation(catalog, relation, alias, true),
            None => RangeEntry::derived(alias),
        };
        self.plpgsql_body_facts(text, None, &[row("new"), row("old")], names, resolver, script)
    }

    /// Returns the reads and calls of a PL/pgSQL body, or `None` if it may do anything else.
    ///
    /// `arguments` holds the argument names, or is `None` for a trigger function. `records` holds
    /// further names with fields, such as NEW and OLD.
    pub(crate) fn plpgsql_body_facts(
        &mut self,
        text: &str,
        arguments: Option<&[String]>,
        records: &[RangeEntry],
        names: &NameContext,
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
    ) -> Option<Rc<StatementFacts>> {
        let tree_depth = limits::check_and_estimate_depth(text).ok()?;

        // The body is parsed when it runs, under the caller's `standard_conforming_strings`.
        if !function_bodies::parses_same_in_both_escape_modes(text) {
            return None;
        }
        if !resolver.check_stack_room(tree_depth) {
            return None;
        }
        let body = plpgsql::parse(text, arguments)?;

        // The variables are the outermost scope of each piece of SQL in the body.
        let scope = Self::variable_scope(&body, records);
        let analyze_body = |analyzer: &mut Analyzer<'_>| {
            analyzer.resolver.levels.push(scope);
            analyzer.code.record_words_as_types(text, &analyzer.resolver);
            body.fragments.iter().all(|fragment| analyzer.analyze_fragment(fragment))
        };

        // PL/pgSQL never resolves its names when the function is created.
        let is_resolved = false;
        self.with_body_analyzer(names, is_resolved, analyze_body, resolver, script)
    }

    /// Returns the scope of a body's variables. `records` replace the variables of the same names.
    pub(crate) fn variable_scope(
        body: &plpgsql::PlpgsqlBody,
        records: &[RangeEntry],
    ) -> QueryLevel {
        // Any variable may have fields, so each gets an entry.
        let mut entries = Vec::new();
        for name in &body.variables {
            if records.iter().all(|record| record.alias != *name) {
                entries.push(RangeEntry::derived(name));
            }
        }
        entries.extend(records.iter().cloned());

        // An unqualified name can mean a variable, but not one of its fields.
        for entry in &mut entries {
            entry.unqualified = false;
        }
        let source = RangeSource::Known(body.variables.iter().cloned().collect());
        entries.push(RangeEntry { source, ..RangeEntry::derived("") });

        let entries = entries.into_iter().map(Rc::new).collect();
        QueryLevel { entries, has_variables: true, ..QueryLevel::default() }
    }
}
