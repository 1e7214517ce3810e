//! Bodies of functions that users made: which are known to do nothing but compute and read.
//!
//! A function is harmless where everything that it can do is known: an SQL body of plain queries, an aggregate of
//! harmless functions, a function in C that is known to compute. What its body reads counts as read by the statement that calls it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::behind::FunctionBody;
use writ_model::catalog::FIRST_USER_OID;
use writ_model::{Function, OpaqueReason, StatementFacts, StatementKind};

use crate::children::Visitor;
use crate::names::{Names, schemas_of};
use crate::scope::{Entry, Level, Source};
use crate::walk::Walk;
use crate::{compiled, functions};
use crate::{mask, parse};

/// Functions that call functions are followed this deep.
const BODY_DEPTH_MAX: usize = 16;
/// One text analyses at most this many bodies.
const BODIES_MAX: usize = 256;

/// What bodies were found to do; `None` for those that are not known to be harmless.
#[derive(Default)]
pub(crate) struct Bodies {
    known: BTreeMap<u32, Option<Rc<StatementFacts>>>,
    open: BTreeSet<u32>,
    /// Those that are open and were called within: what was found there rests on them.
    called_open: BTreeSet<u32>,
    /// What was found on the way rests on a judgement that is not over.
    resting: Vec<u32>,
    depth: usize,
    /// How many were looked at, under whatever names.
    judged: usize,
    /// Functions that the body at hand may call: see [`compiled::given_expressions`].
    allowed: Vec<String>,
    /// The session's names, where those at hand are a definition's.
    pub(crate) session: Option<Names>,
}

impl Bodies {
    /// Names mean something else from here on.
    pub(crate) fn forget(&mut self) {
        self.known.clear();
        self.session = None;
    }
}

impl Walk<'_> {
    /// What a function reads and calls, where it is known to do nothing else.
    pub(crate) fn harmless(&mut self, oid: u32) -> Option<Rc<StatementFacts>> {
        if self.has_defined() && (self.code_changed || !self.is_compiled(oid)) {
            // The names in a body mean what they mean when it runs.
            return None;
        }
        if let Some(known) = self.bodies.known.get(&oid) {
            return known.clone();
        }
        if self.bodies.open.contains(&oid) {
            // It adds nothing to what the others of its circle do: overloads of one name often call each other.
            self.bodies.called_open.insert(oid);
            return Some(Rc::default());
        }
        // What calls nothing leads no further.
        let steps = usize::from(!self.is_compiled(oid));
        if steps > 0 && (self.bodies.depth >= BODY_DEPTH_MAX || self.bodies.judged >= BODIES_MAX) {
            return None;
        }
        self.bodies.open.insert(oid);
        let resting = self.bodies.resting.len();
        self.bodies.depth += steps;
        self.bodies.judged += steps;
        let allowed = compiled::given_expressions(self.catalog, oid);
        let allowed = std::mem::replace(&mut self.bodies.allowed, allowed);
        let found = self.judge(oid);
        self.bodies.allowed = allowed;
        self.bodies.depth -= steps;
        self.bodies.open.remove(&oid);
        self.bodies.called_open.remove(&oid);
        self.bodies.known.insert(oid, found.clone());
        if self.bodies.called_open.is_empty() {
            // All of a circle do together what the first of it does.
            for member in self.bodies.resting.split_off(resting) {
                self.bodies.known.insert(member, found.clone());
            }
        } else {
            self.bodies.resting.push(oid);
        }
        found
    }

    /// Whether a function has no names that anything could change the meaning of.
    pub(crate) fn is_compiled(&self, oid: u32) -> bool {
        let compiled = |oid: u32| {
            let language = self.catalog.function_by_oid(oid).map(|f| f.language.as_str());
            let defaults = self.catalog.body(oid).is_some_and(|b| b.defaults.is_some());
            matches!(language, Some("internal" | "c")) && !defaults
        };
        let support = self.catalog.body(oid).map_or(&[][..], |body| &body.support);
        compiled(oid) && support.iter().all(|part| compiled(*part))
    }

    /// Whether what a function reads is settled, whoever calls it: its names were resolved for good, or it has none.
    pub(crate) fn has_fixed_names(&self, oid: u32) -> bool {
        self.is_compiled(oid) || self.catalog.body(oid).is_some_and(|body| body.parsed)
    }

    /// Whether a statement leaves every function, operator and cast as it was: those that are known not to touch any.
    pub(crate) fn keeps_code(statement: &NodeEnum) -> bool {
        use NodeEnum as N;
        matches!(
            statement,
            N::SelectStmt(_)
                | N::InsertStmt(_)
                | N::UpdateStmt(_)
                | N::DeleteStmt(_)
                | N::MergeStmt(_)
                | N::CopyStmt(_)
                | N::TransactionStmt(_)
                | N::VariableSetStmt(_)
                | N::CommentStmt(_)
                | N::CreateStmt(_)
                | N::CreateTableAsStmt(_)
                | N::CreateSeqStmt(_)
                | N::AlterSeqStmt(_)
                | N::CreateEnumStmt(_)
                | N::AlterEnumStmt(_)
                | N::CompositeTypeStmt(_)
                | N::CreateDomainStmt(_)
                | N::ViewStmt(_)
                | N::IndexStmt(_)
                | N::AlterTableStmt(_)
        ) || match statement {
            N::CreateSchemaStmt(create) => create.schema_elts.is_empty(),
            // To rename or move a relation touches no code. What finds it by its name is another matter: see `harmless`.
            N::RenameStmt(rename) => is_of_relation(rename.rename_type()),
            N::AlterObjectSchemaStmt(moved) => is_of_relation(moved.object_type()),
            _ => false,
        }
    }

    /// Whether a statement leaves every relation there. One that alters a table may drop a sequence with a column.
    pub(crate) fn keeps_relations(statement: &NodeEnum) -> bool {
        use NodeEnum as N;
        let alters = matches!(
            statement,
            N::AlterTableStmt(_)
                | N::AlterSeqStmt(_)
                | N::RenameStmt(_)
                | N::AlterObjectSchemaStmt(_)
        );
        Self::keeps_code(statement) && !alters
    }

    fn judge(&mut self, oid: u32) -> Option<Rc<StatementFacts>> {
        let catalog = self.catalog;
        let function = catalog.function_by_oid(oid)?;
        let nothing = || Some(Rc::new(StatementFacts::default()));
        if oid < FIRST_USER_OID {
            return functions::is_plain(function).then(nothing)?;
        }
        let body = catalog.body(oid)?;
        let defaults = match &body.defaults {
            Some(list) => Some(self.analysed(function, body, &format!("SELECT {list}"), true)?),
            None => None,
        };
        let facts = match function.language.as_str() {
            _ if !body.support.is_empty() => self.all_of(&body.support),
            "internal" => body
                .body
                .as_deref()
                .filter(|name| {
                    let of_server = |known: &&Function| known.oid < FIRST_USER_OID;
                    catalog.functions_named(name).filter(of_server).all(functions::is_plain)
                })
                .and_then(|_| nothing()),
            "c" => compiled::computes(function, body).then(nothing)?,
            "sql" if body.parsed => {
                let text = format!(
                    "CREATE FUNCTION f() RETURNS int LANGUAGE sql {}",
                    body.body.as_deref()?
                );
                self.analysed(function, body, &text, true)
            }
            "sql" => self.analysed(function, body, body.body.as_deref()?, false),
            // A trigger's function is called by triggers alone.
            "plpgsql" if !body.trigger => {
                let names = self.names_inside(function, body, false)?;
                let own = vec![Entry::derived(&function.name)];
                self.plpgsql(body.body.as_deref()?, Some(&body.arguments), own, &names)
            }
            _ => None,
        }?;
        Some(match defaults {
            Some(more) => Rc::new(union(&facts, &more)),
            None => facts,
        })
    }

    fn all_of(&mut self, functions: &[u32]) -> Option<Rc<StatementFacts>> {
        let mut all = StatementFacts::default();
        for function in functions {
            all = union(&all, &*self.harmless(*function)?);
        }
        Some(Rc::new(all))
    }

    /// Walks a body as a text of its own. `resolved`: every name in it has its schema.
    fn analysed(
        &mut self,
        function: &Function,
        body: &FunctionBody,
        text: &str,
        resolved: bool,
    ) -> Option<Rc<StatementFacts>> {
        let levels = crate::limits::check(text).ok()?;
        if (!resolved && !reads_alike(text)) || !self.fits(levels) {
            return None;
        }
        let names = self.names_inside(function, body, resolved)?;
        let mut tree = parse::parse(text).ok()?;
        self.inside(&names, resolved, |below| {
            below.levels.push(arguments(function, body));
            below.body(&mut tree)
        })
    }

    /// Whether a text of so many levels can be walked on this stack; if not, the whole text starts again on a larger one.
    pub(crate) fn fits(&mut self, levels: usize) -> bool {
        let fits = parse::fits_here(levels);
        self.too_deep |= !fits;
        fits
    }

    /// Runs `work` on a walk of a body's own; what it found, where that is nothing but queries.
    pub(crate) fn inside(
        &mut self,
        names: &Names,
        resolved: bool,
        work: impl FnOnce(&mut Walk<'_>) -> bool,
    ) -> Option<Rc<StatementFacts>> {
        let mut below = Walk::new(self.catalog, names, None);
        below.names_changed = self.names_changed && !resolved;
        below.definitions_changed = self.definitions_changed;
        below.in_body = true;
        below.counts_all_meanings = true;
        let allowed = self.bodies.allowed.clone();
        below.made.clone_from(&self.made);
        std::mem::swap(&mut below.bodies, &mut self.bodies);
        // What it calls finds names as it does while it runs. Names that were resolved for good say nothing of that.
        let own_path = !resolved || !names.search_path.is_empty();
        let before = (own_path && below.bodies.session.as_ref() != Some(names)).then(|| {
            let session = below.bodies.session.replace(names.clone());
            let resting = std::mem::take(&mut below.bodies.resting);
            (std::mem::take(&mut below.bodies.known), resting, session)
        });
        let plain = work(&mut below);
        below.settle();
        if let Some((known, resting, session)) = before {
            (below.bodies.known, below.bodies.session) = (known, session);
            below.bodies.resting = resting;
        }
        std::mem::swap(&mut below.bodies, &mut self.bodies);
        self.too_deep |= below.too_deep;
        let mut facts = below.into_facts();
        facts.opaque.retain(|why| match why {
            OpaqueReason::UntrustedFunction(name) => !allowed.contains(name),
            _ => true,
        });
        let computes = facts.opaque.is_empty()
            && facts.writes.is_empty()
            && facts.session.is_empty()
            && facts.defines.is_empty()
            && facts.kinds.iter().all(|k| *k == StatementKind::Select);
        (plain && computes).then(|| Rc::new(facts))
    }

    /// How names are found while the function runs: as the caller finds them, unless it has settings of its own.
    pub(crate) fn names_inside(
        &mut self,
        function: &Function,
        body: &FunctionBody,
        resolved: bool,
    ) -> Option<Names> {
        // Bodies that are text are resolved when they run: see `Walk::expand_view`.
        let mut names =
            self.bodies.session.get_or_insert_with(|| Names::clone(&self.names)).clone();
        if resolved {
            names.search_path.clear();
        }
        for setting in &body.settings {
            let (name, value) = setting.split_once('=')?;
            if name.eq_ignore_ascii_case("search_path") {
                names.search_path = schemas_of(value)?;
            } else if crate::session::meaning(&name.to_ascii_lowercase())
                != crate::session::Meaning::Harmless
            {
                return None;
            }
        }
        let by_role = names.search_path.iter().any(|s| s == "$user");
        (!by_role || !function.security_definer).then_some(names)
    }

    /// The statements of a body; whether all are queries.
    pub(crate) fn body(&mut self, tree: &mut pb::ParseResult) -> bool {
        tree.stmts.iter_mut().filter_map(|raw| raw.stmt.as_deref_mut()).all(|s| self.query(s))
    }

    pub(crate) fn query(&mut self, node: &mut Node) -> bool {
        match node.node.as_mut() {
            Some(NodeEnum::SelectStmt(_)) => self.statement(node),
            Some(NodeEnum::CreateFunctionStmt(create)) => {
                return create.sql_body.as_deref_mut().is_some_and(|body| self.query(body));
            }
            Some(NodeEnum::List(list)) => {
                return list.items.iter_mut().all(|item| self.query(item));
            }
            Some(NodeEnum::ReturnStmt(back)) => {
                if let Some(value) = back.returnval.as_deref_mut() {
                    self.level(|walk| walk.node(value));
                }
            }
            _ => return false,
        }
        true
    }

    /// Counts what a harmless function reads and calls as the statement's own. A body cannot be rewritten: where it
    /// reads what is masked, nothing may run.
    pub(crate) fn include(&mut self, function: u32, body: &StatementFacts) {
        let found = self.catalog.function_by_oid(function);
        let name = found.map(|f| format!("{}.{}", f.schema, f.name));
        // Policy may open such a function by its name, whatever it reads.
        let by_name = found.is_some_and(|f| f.language == "plpgsql")
            && self.catalog.body(function).is_some_and(|body| !body.trigger);
        if by_name && !body.reads.is_empty() {
            self.code_reads.push((name.clone().unwrap_or_default(), body.clone()));
        }
        if let Some(masks) = self.masks
            && !by_name
            && mask::touched(self.catalog, masks, body)
        {
            self.refuse(format!(
                "{} reads masked columns",
                name.as_deref().unwrap_or("a function")
            ));
        }
        if function >= FIRST_USER_OID {
            self.facts.functions.extend(name);
        }
        self.facts.functions.extend(body.functions.iter().cloned());
        self.include_reads(body);
    }
}

fn is_of_relation(kind: pb::ObjectType) -> bool {
    use pb::ObjectType as O;
    matches!(
        kind,
        O::ObjectTable
            | O::ObjectColumn
            | O::ObjectView
            | O::ObjectMatview
            | O::ObjectForeignTable
            | O::ObjectSequence
            | O::ObjectIndex
            | O::ObjectTabconstraint
    )
}

/// Whether the server finds the same words in a body whatever `standard_conforming_strings` is while it runs. With `off` a
/// backslash before a quote keeps the string open, as it always does in `E'…'`.
pub(crate) fn reads_alike(text: &str) -> bool {
    let is_plain = |token: &pb::ScanToken| {
        let place = |at: i32| usize::try_from(at).unwrap_or(usize::MAX);
        let written = text.get(place(token.start)..place(token.end)).unwrap_or("\\");
        !written.contains('\\') || matches!(written.as_bytes(), [b'e' | b'E' | b'$', ..])
    };
    !text.contains("\\'")
        || pg_query::scan(text).is_ok_and(|scanned| scanned.tokens.iter().all(is_plain))
}

/// The level of a body's arguments: their names, and the function's for those that it qualifies.
fn arguments(function: &Function, body: &FunctionBody) -> Level {
    let named: Vec<String> = body.arguments.iter().filter(|a| !a.is_empty()).cloned().collect();
    let rows = named.iter().map(|a| Entry { unqualified: false, ..Entry::derived(a) });
    let mut entries: Vec<Entry> = rows.collect();
    entries.push(Entry { source: Source::Known(named), ..Entry::derived(&function.name) });
    let entries = entries.into_iter().map(Rc::new).collect();
    Level { entries, ..Level::default() }
}

fn union(a: &StatementFacts, b: &StatementFacts) -> StatementFacts {
    StatementFacts {
        reads: a.reads.union(&b.reads).cloned().collect(),
        functions: a.functions.union(&b.functions).cloned().collect(),
        ..StatementFacts::default()
    }
}
