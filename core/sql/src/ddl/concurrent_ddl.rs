//! Guards against DDL that takes effect between a statement's decision and its execution. Examples
//! are a replaced function, a new trigger on a table that others write, and a dropped table that
//! uncovers another of the same name.
//!
//! A statement is decided against the definitions of that moment, and no check at that time can
//! prevent the race. PostgreSQL looks up functions during execution and does not lock them. Edges
//! learn about DDL after a delay, and DDL can wait in an open transaction indefinitely.
//!
//! So the check applies to the author of the DDL (E3). Code that other statements may come to run
//! must only compute, and must not read anything that is masked for its author. Policy decides
//! everything else.
//!
//! A new name is no exception, because it may be taken by the time the DDL takes effect. Neither is
//! the code of a session, a procedure or a trigger: longer-lived objects can call it, and it can be
//! replaced under them.

use std::collections::BTreeSet;
use std::rc::Rc;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::catalog::FIRST_USER_OID;
use writ_model::facts::ReplacedObject;
use writ_model::{
    Catalog, ColumnMasks, Function, OpaqueReason, Relation, RelationUse, StatementFacts,
    StatementKind,
};

use crate::analyzer::Analyzer;
use crate::builtin_functions;
use crate::masking::mask;
use crate::resolve::overlay::{CatalogOverlay, RelationChangeList};
use crate::resolve::scope::{QueryLevel, RangeEntry, RangeSource};
use crate::resolve::search_path::{NameContext, ResolvedRelation};
use crate::routines::{function_bodies, plpgsql};
use crate::statements::settings::{SettingEffect, meaning};
use crate::syntax_tree::parse;

/// The properties of the code that a CREATE FUNCTION defines.
struct NewFunctionCode<'n> {
    language: String,
    /// The body, if it is given as a string.
    text: Option<&'n str>,
    /// The function's own search path, if it sets one.
    search_path: Option<Vec<String>>,
    /// True if the function has other settings that affect name resolution.
    unsure: bool,
    /// True if the function returns `trigger`.
    is_trigger: bool,
}

impl<'n> NewFunctionCode<'n> {
    fn of(create: &'n pb::CreateFunctionStmt) -> Self {
        let returns = create.return_type.as_ref().map(|name| parse::strings(&name.names));
        let mut code = Self {
            language: "sql".to_owned(),
            text: None,
            search_path: None,
            unsure: false,
            is_trigger: returns.is_some_and(|name| name.last().is_some_and(|n| n == "trigger")),
        };
        for option in &create.options {
            let Some(NodeEnum::DefElem(option)) = &option.node else { continue };
            match option.arg.as_deref().and_then(|arg| arg.node.as_ref()) {
                Some(NodeEnum::String(name)) if option.defname == "language" => {
                    code.language = name.sval.to_lowercase();
                }
                // A C function has two strings: a file and a symbol.
                Some(NodeEnum::List(list)) if option.defname == "as" => {
                    code.text = list.items.first().and_then(parse::string);
                }
                Some(NodeEnum::VariableSetStmt(set)) => code.set(set),
                _ => {}
            }
        }
        code
    }

    fn set(&mut self, set: &pb::VariableSetStmt) {
        let name = set.name.to_ascii_lowercase();
        let values = set.args.iter().map(|arg| parse::constant(arg).map(str::to_owned));
        match values.collect::<Option<Vec<String>>>() {
            Some(schemas) if name == "search_path" && !schemas.is_empty() => {
                self.search_path = Some(schemas);
            }
            _ => self.unsure |= meaning(&name) != SettingEffect::Harmless,
        }
    }

    fn has_settings(&self) -> bool {
        self.search_path.is_some() || self.unsure
    }
}

impl Analyzer<'_> {
    /// Analyses CREATE FUNCTION.
    pub(crate) fn defines_function(&mut self, create: &pb::CreateFunctionStmt) {
        let name = parse::strings(&create.funcname);
        let Some(last) = name.last().filter(|_| !self.planning) else { return };
        let code = NewFunctionCode::of(create);
        if self.is_as_it_was(last, create, &code) {
            return;
        }
        let of_users = |f: &Function| f.oid >= FIRST_USER_OID;
        if create.replace && self.catalog.functions_named(last).any(of_users) {
            self.kind(StatementKind::Alter);
        }
        // Calls of any function with this name, even a built-in one, may now resolve to the new
        // one.
        let takes = self.catalog.functions_named(last).next().is_some();
        let reads = if takes { None } else { self.new_code(last, create, &code) };
        self.replaces(format!("function {}", name.join(".")), reads, None);
    }

    /// Analyses other DDL that gives code a name, or changes how the names in code resolve.
    pub(crate) fn defines_code(&mut self, definition: &NodeEnum) {
        match definition {
            NodeEnum::AlterFunctionStmt(alter) => self.alters_function(alter),
            NodeEnum::CreateEnumStmt(create) => self.takes_type_name(&create.type_name),
            NodeEnum::CreateRangeStmt(create) => self.takes_type_name(&create.type_name),
            NodeEnum::DefineStmt(define) if define.kind() == pb::ObjectType::ObjectAggregate => {
                self.takes_function_name(&parse::strings(&define.defnames));
                let part = |part: &Node| match &part.node {
                    Some(NodeEnum::DefElem(part)) => match part.arg.as_deref().map(|a| &a.node) {
                        Some(Some(NodeEnum::TypeName(name))) if part.defname.ends_with("func") => {
                            Some(parse::strings(&name.names))
                        }
                        _ => None,
                    },
                    _ => None,
                };
                let parts: Vec<Vec<String>> = define.definition.iter().filter_map(part).collect();
                parts.iter().for_each(|part| self.names_function(part));
            }
            _ => {}
        }
    }

    /// Records that a function gets `name`. If the name is in use, existing calls may resolve to
    /// that function from now on.
    pub(crate) fn takes_function_name(&mut self, name: &[String]) {
        let taken = name.last().filter(|last| self.catalog.functions_named(last).next().is_some());
        if taken.is_some() && !self.planning {
            self.replaces(format!("function {}", name.join(".")), None, None);
        }
    }

    /// Records that a type gets `name`. A temporary type, or one named like a built-in type, can
    /// shadow a type that existing code uses.
    pub(crate) fn takes_type_name(&mut self, name: &[Node]) {
        let name = parse::strings(name);
        let own = name.first().filter(|_| name.len() > 1).map(String::as_str);
        let temporary = own.unwrap_or_else(|| self.names.creation_schema()).starts_with("pg_temp");
        let of_server = name.last().is_some_and(|last| {
            ["in", "_in"].iter().any(|end| {
                self.catalog
                    .functions_named(&format!("{last}{end}"))
                    .any(|f| f.oid < FIRST_USER_OID)
            })
        });
        if (temporary || of_server) && !self.planning {
            self.replaces(format!("type {}", name.join(".")), None, None);
        }
    }

    /// Records that the functions called `name` may be run by statements that were decided without
    /// them.
    pub(crate) fn names_function(&mut self, name: &[String]) {
        let Some(last) = name.last().filter(|_| !self.planning) else { return };
        let catalog = self.catalog.base();
        let mut all = Some(BTreeSet::new());
        if self.made_functions.contains(last) || !self.knows_function(last) {
            all = None;
        }
        let of_server = |function: &&Function| function.oid < FIRST_USER_OID;
        if !catalog.functions_named(last).filter(of_server).all(builtin_functions::is_plain) {
            all = None;
        }
        for function in catalog.functions_named(last).filter(|f| !of_server(f)) {
            let known = catalog.body(function.oid);
            let found = match known.filter(|body| body.settings.is_empty()) {
                Some(body) if !body.trigger => self.harmless(function.oid),
                _ => None,
            };
            all = all.zip(found).map(|(mut all, found)| {
                all.extend(self.reads_late(&found, false));
                all
            });
        }
        self.replaces(format!("function {}", name.join(".")), all, None);
    }

    /// Analyses ALTER FUNCTION. A different search path changes what the function does.
    fn alters_function(&mut self, alter: &pb::AlterFunctionStmt) {
        let changes_names = |action: &Node| match &action.node {
            Some(NodeEnum::DefElem(option)) => match option.arg.as_deref().map(|arg| &arg.node) {
                Some(Some(NodeEnum::VariableSetStmt(set))) => {
                    set.name.is_empty()
                        || meaning(&set.name.to_ascii_lowercase()) != SettingEffect::Harmless
                }
                _ => false,
            },
            _ => true,
        };
        let changed = alter.actions.iter().any(changes_names);
        if let Some(function) = alter.func.as_ref().filter(|_| changed && !self.planning) {
            let name = parse::strings(&function.objname).join(".");
            self.replaces(format!("function {name}"), None, None);
        }
    }

    /// Analyses CREATE TRIGGER. The function runs on other principals' writes, and on the author's
    /// own writes it may read what the author may not.
    pub(crate) fn adds_trigger(&mut self, trigger: &pb::CreateTrigStmt) {
        let Some(table) = trigger.relation.as_ref().filter(|_| !self.planning) else { return };
        let found = self.names.resolve(self.catalog, &table.schemaname, &table.relname);
        let relation = match found {
            ResolvedRelation::Relation(relation) => Some(relation),
            _ => None,
        };
        let name = parse::strings(&trigger.funcname);
        let Some(last) = name.last() else { return };
        let catalog = self.catalog;
        // A function that this query string creates was already checked for any table.
        let is_known = self.made_functions.contains(last) || self.knows_function(last);
        let mut all = is_known.then(BTreeSet::new);
        let of_users = catalog.functions_named(last).filter(|f| f.oid >= FIRST_USER_OID);
        for function in of_users {
            let vague = relation.is_none() && self.uses_whole_rows(function.oid);
            let found = if vague { None } else { self.trigger(relation, function.oid) };
            all = all.zip(found).map(|(mut all, found)| {
                all.extend(found.reads.iter().cloned());
                all
            });
        }
        let on = relation.map_or(table.relname.clone(), |r| format!("{}.{}", r.schema, r.name));
        self.replaces(format!("trigger {} on {on}", trigger.trigname), all, None);
    }

    /// Returns true if a function of this name exists, or if the snapshot does not list functions.
    fn knows_function(&self, name: &str) -> bool {
        !self.lists_functions() || self.catalog.functions_named(name).next().is_some()
    }

    fn uses_whole_rows(&self, function: u32) -> bool {
        let text = self.catalog.body(function).and_then(|body| body.body.as_deref());
        let parsed = text.and_then(|text| plpgsql::parse(text, None));
        parsed.is_none_or(|body| body.pieces.iter().any(plpgsql::uses_whole_rows))
    }

    /// Records that a new relation shadows another one in the default search path. Other sessions'
    /// writes would go to the new relation.
    pub(crate) fn covers(&mut self, schema: &str, name: &str) {
        let path = &self.names.default_path.schemas;
        let place = |schema: &str| match path.iter().position(|of_path| of_path == schema) {
            // The schema comes first as soon as it exists.
            None if self.names.begins_with(schema) => Some(0),
            place => place.map(|place| place + 1),
        };
        let is_before = |other: &Relation| {
            place(schema).is_some_and(|own| place(&other.schema).is_none_or(|place| own < place))
        };
        let others = self.catalog.base().relations_named(name);
        let mut others = others.filter(|other| is_before(other) && !other.is_system());
        if !self.planning && others.next().is_some() {
            self.replaces(format!("{schema}.{name}"), None, None);
        }
    }

    /// Records that a relation loses its name. The unqualified name may resolve to another relation
    /// from now on.
    pub(crate) fn uncovers(&mut self, gone: &Relation) {
        if self.planning {
            return;
        }
        let others = self.catalog.base().relations_named(&gone.name);
        let others = others.filter(|other| other.schema != gone.schema && !other.is_system());
        let mut reads = BTreeSet::new();
        for other in others {
            let shared = other.columns.iter().filter(|column| gone.column(&column.name).is_some());
            reads.insert(used(other, shared.map(|column| column.name.clone()).collect()));
        }
        if !reads.is_empty() {
            self.replaces(format!("{}.{}", gone.schema, gone.name), Some(reads), Some(gone.oid));
        }
    }

    /// Calls `uncovers` for every relation of a schema.
    pub(crate) fn uncovers_all_of(&mut self, schema: &str) {
        let catalog = self.catalog.base();
        for relation in catalog.relations().iter().filter(|r| r.schema == schema) {
            self.uncovers(relation);
        }
    }

    pub(crate) fn replaces(
        &mut self,
        name: String,
        reads: Option<BTreeSet<RelationUse>>,
        covered_by: Option<u32>,
    ) {
        self.facts.defined.replaces.insert(ReplacedObject { name, reads, covered_by });
    }

    /// Returns true if every function of this name already has exactly this code, as when a
    /// migration is run again. Applies only to the first statement of a query string, because the
    /// function may change before a later one runs.
    fn is_as_it_was(
        &self,
        name: &str,
        create: &pb::CreateFunctionStmt,
        code: &NewFunctionCode<'_>,
    ) -> bool {
        let catalog = self.catalog.base();
        let arguments = argument_names(create);
        let same = |function: &Function| {
            let body = catalog.body(function.oid);
            function.language == code.language
                && body.is_some_and(|b| {
                    b.body.as_deref() == code.text
                        && b.settings.is_empty()
                        && b.trigger == code.is_trigger
                        && b.arguments.iter().filter(|a| !a.is_empty()).eq(&arguments)
                })
        };
        let mut all = catalog.functions_named(name).peekable();
        let first = self.facts.statements == 1 && !self.has_defined();
        first
            && code.text.is_some()
            && !code.has_settings()
            && all.peek().is_some()
            && all.all(same)
    }

    /// Returns the reads of a new function, or `None` if it may do anything besides read and
    /// compute.
    fn new_code(
        &mut self,
        name: &str,
        create: &pb::CreateFunctionStmt,
        code: &NewFunctionCode<'_>,
    ) -> Option<BTreeSet<RelationUse>> {
        if code.unsure {
            return None;
        }
        // Its callers have other temporary relations.
        let mut names = NameContext::clone(&self.names);
        names.temp_relations.clear();
        names.temp_active.clear();
        if let Some(own) = &code.search_path {
            names.search_path.clone_from(own);
        }
        let mut reads = BTreeSet::new();
        let facts = match (code.language.as_str(), code.text) {
            ("sql", Some(text)) => {
                let levels = crate::syntax_tree::limits::check(text).ok()?;
                if !function_bodies::reads_alike(text) || !self.fits(levels) {
                    return None;
                }
                let mut tree = parse::parse(text).ok()?;
                let arguments = arguments(name, create);
                self.inside(&names, false, |below| {
                    below.view_depth += 1;
                    below.levels.push(arguments);
                    below.body(&mut tree)
                })?
            }
            ("sql", None) => {
                let mut body = create.sql_body.as_deref()?.clone();
                let arguments = arguments(name, create);
                self.inside(&names, true, |below| {
                    below.levels.push(arguments);
                    below.query(&mut body)
                })?
            }
            ("plpgsql", Some(text)) if code.is_trigger => {
                // The function may be attached to any relation.
                reads.insert(rows_of_any(text));
                let body = plpgsql::parse(text, None)?;
                if body.pieces.iter().any(plpgsql::uses_whole_rows) {
                    return None;
                }
                self.trigger_code(None, text, &names)?
            }
            ("plpgsql", Some(text)) => {
                let own = vec![RangeEntry::derived(name)];
                self.plpgsql(text, Some(&argument_names(create)), &own, &names)?
            }
            _ => return None,
        };
        let mut called = facts.functions.iter().filter_map(|f| f.rsplit('.').next());
        if called.any(builtin_functions::carries_away) {
            return None;
        }
        reads.extend(self.reads_late(&facts, code.text.is_none()));
        Some(reads)
    }

    /// Returns the reads of a body under any search path. `fixed` is true if its names were
    /// resolved at creation.
    fn reads_late(&self, facts: &StatementFacts, fixed: bool) -> Vec<RelationUse> {
        let mut reads: Vec<RelationUse> = facts.reads.iter().cloned().collect();
        if !fixed {
            for read in &facts.reads {
                reads.extend(self.read_elsewhere(read));
                // The snapshot may omit system relations.
                reads.extend(["pg_catalog", "information_schema"].map(|schema| RelationUse {
                    oid: u32::MAX,
                    schema: schema.to_owned(),
                    ..read.clone()
                }));
            }
        }
        reads
    }

    /// Returns the reads that result if the relation's name resolves to another schema. A whole-row
    /// reference has other columns there, and a name from an outer scope may match one of them.
    pub(crate) fn read_elsewhere(&self, read: &RelationUse) -> Vec<RelationUse> {
        let catalog = self.catalog.base();
        let here = catalog.relation_by_oid(read.oid);
        let is_here = |name: &str| here.is_some_and(|here| here.column(name).is_some());
        let others = catalog.relations_named(&read.name).filter(|other| other.oid != read.oid);
        let words = |other: &Relation| {
            let new = other.columns.iter().filter(|column| !is_here(&column.name));
            new.map(|column| column.name.clone()).chain(read.columns.iter().cloned()).collect()
        };
        others.map(|other| used(other, words(other))).collect()
    }
}

/// Returns true if, under the current names and definitions, the user-defined functions in `facts`
/// only compute and read unmasked data. The set of functions was fixed when the statement was
/// planned.
#[must_use]
pub fn code_may_run(
    facts: &StatementFacts,
    catalog: &Catalog,
    names: &NameContext,
    masks: &ColumnMasks,
) -> bool {
    let opened: Vec<&str> = facts.opaque.iter().map(OpaqueReason::detail).collect();
    let called =
        |name: &&String| !name.starts_with("pg_catalog.") && !opened.contains(&name.as_str());
    let called: BTreeSet<&String> = facts.functions.iter().filter(called).collect();
    let judged = parse::with_stack("", 0, || {
        let changes = RelationChangeList::default();
        let mut walk = Analyzer::new(CatalogOverlay::new(catalog, &changes), names, None);
        let mut known = BTreeSet::new();
        let of_facts = |f: &&Function| called.contains(&format!("{}.{}", f.schema, f.name));
        for function in catalog.functions().iter().filter(of_facts) {
            let body = catalog.body(function.oid);
            let found = match body.filter(|body| body.trigger).and_then(|b| b.body.as_deref()) {
                Some(text) if function.language == "plpgsql" => {
                    let vague = walk.uses_whole_rows(function.oid);
                    if vague { None } else { walk.trigger_code(None, text, names) }
                }
                _ => walk.harmless(function.oid),
            };
            if found.is_none_or(|found| mask::touched(catalog.into(), masks, &found)) {
                return Ok((!walk.too_deep).then_some(false));
            }
            known.insert(format!("{}.{}", function.schema, function.name));
        }
        Ok((!walk.too_deep).then_some(known.len() == called.len()))
    });
    judged.unwrap_or(false)
}

fn used(relation: &Relation, columns: BTreeSet<String>) -> RelationUse {
    let Relation { oid, schema, name, .. } = relation;
    RelationUse {
        oid: *oid,
        schema: schema.clone(),
        name: name.clone(),
        columns,
        through_view: false,
    }
}

/// Returns a read of an unspecified relation, with every word of a trigger's body as a possible
/// column.
fn rows_of_any(text: &str) -> RelationUse {
    let is_word = |c: char| c.is_alphanumeric() || c == '_' || c == '$';
    let words = text.split(|c| !is_word(c)).filter(|word| !word.is_empty());
    let forms = words.flat_map(|word| [word.to_owned(), word.to_lowercase()]);
    RelationUse {
        oid: 0,
        schema: String::new(),
        name: String::new(),
        columns: forms.collect(),
        through_view: false,
    }
}

/// Returns the names of a new function's named arguments.
fn argument_names(create: &pb::CreateFunctionStmt) -> Vec<String> {
    let name = |parameter: &Node| match &parameter.node {
        Some(NodeEnum::FunctionParameter(parameter)) => Some(parameter.name.clone()),
        _ => None,
    };
    create.parameters.iter().filter_map(name).filter(|name| !name.is_empty()).collect()
}

/// Returns the scope of a new function's arguments, which the function's name may qualify.
fn arguments(name: &str, create: &pb::CreateFunctionStmt) -> QueryLevel {
    let named = argument_names(create);
    let rows = named.iter().map(|a| RangeEntry { unqualified: false, ..RangeEntry::derived(a) });
    let mut entries: Vec<Rc<RangeEntry>> = rows.map(Rc::new).collect();
    entries.push(Rc::new(RangeEntry {
        source: RangeSource::Known(named),
        ..RangeEntry::derived(name)
    }));
    QueryLevel { entries, ..QueryLevel::default() }
}

/// Returns a reason for each replacement that would make other statements read data that is masked
/// for its author, or run unknown code.
pub(crate) fn of(
    catalog: &Catalog,
    masks: &ColumnMasks,
    facts: &StatementFacts,
) -> Vec<OpaqueReason> {
    if facts.defined.replaces.is_empty() || !masks.hides_data() {
        return Vec::new();
    }
    let masked = |oid: u32| {
        let relation = catalog.relation_by_oid(oid)?;
        Some(mask::of(catalog.into(), masks, relation, false))
    };
    let shows = |replacement: &&ReplacedObject| {
        let Some(reads) = &replacement.reads else { return true };
        let before = replacement.covered_by.and_then(masked).unwrap_or_default();
        reads.iter().any(|read| match masked(read.oid) {
            _ if read.oid == 0 => masks.names_any_of(&read.columns),
            Some(now) => now
                .keys()
                .any(|column| read.columns.contains(column) && !before.contains_key(column)),
            // A system relation, whose masks are looked up by name.
            None => masks.relation(&read.schema, &read.name).is_some(),
        })
    };
    let found = facts.defined.replaces.iter().filter(shows);
    found.map(|replacement| OpaqueReason::Replacement(replacement.name.clone())).collect()
}
