//! Decides whether the code that raised a message can have seen a masked value (E3).
//!
//! The search is lexical: each word of a body stands for every relation, function and operator of that name. It
//! therefore does not depend on the search path, and may find too much. Code that it cannot read counts as having
//! seen a masked value.

use std::collections::BTreeSet;

use pg_query::protobuf::Token;
use writ_model::catalog::FIRST_USER_OID;
use writ_model::implicit_code::HookEvent;
use writ_model::{Catalog, ColumnMasks, RelationKind, StatementFacts};

use crate::builtin_functions::{is_untrusted, runs_dynamic_sql};
use crate::compiled_functions::is_pure_computation;
use crate::mask_sql::mask::row_may_hold_masked_value;
use crate::names::scope::relation_and_descendants;
use crate::routines::named_relations::normalize_identifier;

/// The start of a line that names a running function, in the context of a message.
const FRAME_PREFIX: &str = "PL/pgSQL function ";
/// The most bytes of code that are searched for one message.
const CODE_BYTES_MAX: usize = 256 * 1024;
/// The words with which code runs dynamic SQL, or quotes an error that can come from any table.
const UNKNOWN_SOURCE_WORDS: [&str; 3] = ["execute", "sqlerrm", "stacked"];

/// Returns true if a message that stored code has raised can contain the real value of a masked column.
///
/// `context` is the message's call stack as the server reports it. `statement` describes the running statement, if
/// there is one.
#[must_use]
pub fn may_raise_masked_value(
    context: &str,
    statement: Option<&StatementFacts>,
    catalog: &Catalog,
    masks: &ColumnMasks,
) -> bool {
    let search = CodeSearch {
        catalog,
        masks,
        pending: Vec::new(),
        visited: BTreeSet::new(),
        searched_bytes: 0,
    };
    search.run(context, statement).is_err()
}

/// The end of a search that has found a masked column, or code that it cannot read.
struct MayReachMaskedValue;

type SearchResult = Result<(), MayReachMaskedValue>;

/// An object that the code may use, by its oid.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ReachedObject {
    Relation(u32),
    Function(u32),
}

struct CodeSearch<'a> {
    catalog: &'a Catalog,
    masks: &'a ColumnMasks,
    pending: Vec<ReachedObject>,
    visited: BTreeSet<ReachedObject>,
    searched_bytes: usize,
}

impl CodeSearch<'_> {
    fn run(mut self, context: &str, statement: Option<&StatementFacts>) -> SearchResult {
        self.add_call_stack(context)?;
        self.add_casts_and_domain_checks();
        if let Some(facts) = statement {
            self.add_statement(facts);
        }

        while let Some(object) = self.pending.pop() {
            if !self.visited.insert(object) {
                continue;
            }
            match object {
                ReachedObject::Relation(oid) => self.visit_relation(oid)?,
                ReachedObject::Function(oid) => self.visit_function(oid)?,
            }
        }
        Ok(())
    }

    /// Starts the search for whether a message, such as one from RAISE, can contain the real value
    /// of a masked column. Queues in `self.pending` the functions and tables that `context`, the
    /// message's call stack as the server reports it, involves.
    ///
    /// Returns `MayReachMaskedValue` if a running function cannot be identified, because unknown
    /// code may have read anything.
    fn add_call_stack(&mut self, context: &str) -> SearchResult {
        // The innermost frame comes first, and must be a PL/pgSQL function.
        if !context.starts_with(FRAME_PREFIX) {
            return Err(MayReachMaskedValue);
        }

        // A frame has the form `PL/pgSQL function [schema.]name(arguments) …`. Overloads and
        // schemas are not told apart, so every function of that name counts as running.
        let catalog = self.catalog;
        let mut running = BTreeSet::new();
        for frame in context.lines().filter_map(|line| line.strip_prefix(FRAME_PREFIX)) {
            // A DO block has no argument list, and its code is not known.
            let (qualified_name, _) = frame.split_once('(').ok_or(MayReachMaskedValue)?;
            let written_name = qualified_name.rsplit('.').next().unwrap_or_default();
            let name = normalize_identifier(written_name);
            if catalog.functions_named(&name).next().is_none() {
                return Err(MayReachMaskedValue);
            }
            running.extend(catalog.functions_named(&name).map(|function| function.oid));
        }
        self.pending.extend(running.iter().copied().map(ReachedObject::Function));
        // A trigger or check receives rows of its table, but the stack does not name that table.
        self.add_tables_that_run(&running);

        // The server quotes the names of SQL functions, and of the tables that a foreign key's
        // action changes.
        for name in context.split('"') {
            self.add_objects_named(name);
        }
        Ok(())
    }

    /// Queues every table that can pass its rows to one of `functions`, through a trigger or a
    /// check. A call stack does not say which table that was.
    fn add_tables_that_run(&mut self, functions: &BTreeSet<u32>) {
        let catalog = self.catalog;
        for hook in &catalog.implicit_code().hooks {
            if hook.event == HookEvent::Default || !functions.contains(&hook.function) {
                continue;
            }
            let Some(table) = catalog.relation_by_oid(hook.relation) else { continue };

            // A partitioned table stands for all of its partitions.
            let mut parents = table.parents.iter().filter_map(|oid| catalog.relation_by_oid(*oid));
            let partitioned = parents.find(|parent| parent.kind == RelationKind::PartitionedTable);
            self.pending.push(ReachedObject::Relation(partitioned.unwrap_or(table).oid));
        }
    }

    /// Adds the functions that code can run without naming them or their table.
    fn add_casts_and_domain_checks(&mut self) {
        let catalog = self.catalog;
        let code = catalog.implicit_code();
        let casts = code.casts.iter().map(|it| it.function);
        let checks = code.domains.iter().flat_map(|it| it.functions.iter().copied());

        // The compiled casts of an extension only convert their argument.
        for oid in casts.chain(checks) {
            if !catalog.function_by_oid(oid).is_some_and(|it| is_compiled(&it.language)) {
                self.pending.push(ReachedObject::Function(oid));
            }
        }
    }

    /// Adds the code that may have passed a value on, and has returned or was inlined.
    fn add_statement(&mut self, facts: &StatementFacts) {
        let catalog = self.catalog;
        for (_, name) in facts.functions.iter().filter_map(|it| it.split_once('.')) {
            let functions = catalog.functions_named(name);
            self.pending.extend(functions.map(|it| ReachedObject::Function(it.oid)));
        }

        self.pending.extend(facts.writes.iter().map(|it| ReachedObject::Relation(it.oid)));
        // A query passes only masks to its functions, but DDL evaluates expressions on the stored rows.
        if !facts.ddl.kinds.is_empty() {
            self.pending.extend(facts.reads.iter().map(|it| ReachedObject::Relation(it.oid)));
        }
    }

    fn add_objects_named(&mut self, name: &str) {
        let catalog = self.catalog;
        let relations = catalog.relations_named(name).map(|it| ReachedObject::Relation(it.oid));
        let functions = catalog.functions_named(name).map(|it| ReachedObject::Function(it.oid));
        let operators =
            catalog.operators_named(name).map(|it| ReachedObject::Function(it.function));

        self.pending.extend(relations.chain(functions).chain(operators));
    }

    fn visit_relation(&mut self, oid: u32) -> SearchResult {
        let catalog = self.catalog;
        let relation = catalog.relation_by_oid(oid).ok_or(MayReachMaskedValue)?;
        if row_may_hold_masked_value(catalog, self.masks, &relation.schema, &relation.name) {
            return Err(MayReachMaskedValue);
        }

        for member in relation_and_descendants(catalog, oid) {
            for hook in catalog.relation_hooks(member) {
                if hook.event == HookEvent::Rule {
                    return Err(MayReachMaskedValue);
                }
                self.pending.push(ReachedObject::Function(hook.function));
            }
        }

        match &relation.definition {
            // A system view has masks of its own.
            Some(query) if !relation.is_system() => self.search_code(query),
            _ => Ok(()),
        }
    }

    /// Searches the code of a function, and queues the objects that it may use. Fails if the code
    /// cannot be read, or may reach a masked value.
    fn visit_function(&mut self, oid: u32) -> SearchResult {
        // `search_code` judges the built-in functions by their names.
        if oid < FIRST_USER_OID {
            return Ok(());
        }

        let catalog = self.catalog;
        let function = catalog.function_by_oid(oid).ok_or(MayReachMaskedValue)?;
        let body = catalog.function_body(oid).ok_or(MayReachMaskedValue)?;
        if let Some(defaults) = &body.defaults {
            self.search_code(defaults)?;
        }

        // An aggregate has no code besides its support functions.
        if !body.support.is_empty() {
            self.pending.extend(body.support.iter().copied().map(ReachedObject::Function));
            return Ok(());
        }

        // Only SQL and PL/pgSQL can be searched. Compiled code must be known to only compute.
        match (function.language.as_str(), &body.body) {
            ("sql" | "plpgsql", Some(text)) => self.search_code(text),
            (language, _) if is_compiled(language) && is_pure_computation(function, body) => Ok(()),
            _ => Err(MayReachMaskedValue),
        }
    }

    fn search_code(&mut self, text: &str) -> SearchResult {
        self.searched_bytes += text.len();
        if self.searched_bytes > CODE_BYTES_MAX {
            return Err(MayReachMaskedValue);
        }

        for token in pg_query::scan_tokens(text).map_err(|_| MayReachMaskedValue)? {
            let start = usize::try_from(token.start).map_err(|_| MayReachMaskedValue)?;
            let end = usize::try_from(token.end).map_err(|_| MayReachMaskedValue)?;
            // A string or a comment keeps its delimiters, so it matches no name.
            let word = normalize_identifier(text.get(start..end).ok_or(MayReachMaskedValue)?);

            if token.token() == Token::Uident
                || UNKNOWN_SOURCE_WORDS.contains(&word.as_str())
                || runs_dynamic_sql(&word)
                || is_untrusted(&word)
            {
                return Err(MayReachMaskedValue);
            }
            self.add_objects_named(&word);
        }
        Ok(())
    }
}

fn is_compiled(language: &str) -> bool {
    matches!(language, "c" | "internal")
}
