//! The analyser, which traverses the parse tree of one query string.
//!
//! It resolves names by scope and records facts. In a rewriting pass, it also replaces masked
//! relations along the way, so that analysis and rewrite interpret the tree identically.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::facts::SessionEffect;
use writ_model::{ColumnMasks, OpaqueReason, Relation, RelationUse, StatementFacts, StatementKind};

use crate::ddl::ddl_over_masked::DataRetention;
use crate::masking::mask_write_back::MaskWriteBack;
use crate::resolve::overlay::{CatalogOverlay, CreatedRelations};
use crate::resolve::qualify;
use crate::resolve::scope::{QueryLevel, RangeEntry, RangeSource, SYSTEM_COLUMNS, family};
use crate::resolve::search_path::{NameContext, ResolvedRelation};
use crate::routines::{function_bodies, implicit_code};
use crate::sql_text::splice::Splice;
use crate::statements::dml::all_columns;
use crate::statements::on_conflict::ProposedRows;
use crate::statements::write_extent::WriteExtents;
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Children, Visitor, descend};
use crate::system_catalogs;

/// The maximum depth of nested views that is followed.
pub(crate) const VIEW_DEPTH_MAX: usize = 16;

/// The maximum number of comparisons between names and range entries for one query string. This
/// bounds the work for hostile input.
pub(crate) const COMPARISONS_MAX: usize = 300_000;

/// The oid and the used columns of each relation, by schema and name.
type ColumnsByRelation = BTreeMap<String, BTreeMap<String, (u32, BTreeSet<String>)>>;

/// The state of one pass over one query string.
pub(crate) struct Analyzer<'a> {
    pub(crate) catalog: CatalogOverlay<'a>,
    pub(crate) names: Cow<'a, NameContext>,
    /// The masks to apply, or `None` in a pass that only records facts.
    pub(crate) masks: Option<&'a ColumnMasks>,
    /// The reads that the first pass found, or `None` in a pass that only records facts.
    pub(crate) known_reads: Option<&'a BTreeSet<RelationUse>>,
    pub(crate) facts: StatementFacts,
    reads: ColumnsByRelation,
    writes: ColumnsByRelation,
    pub(crate) levels: Vec<QueryLevel>,
    /// The CTEs in scope, each with the output columns that it is known to have.
    pub(crate) ctes: Vec<(String, Vec<String>)>,
    /// True if writes are only planned, as in EXPLAIN without ANALYZE.
    pub(crate) planning: bool,
    /// The first reason why the rewrite cannot be sound.
    pub(crate) refusal: Option<OpaqueReason>,
    /// True if an earlier statement may change how unqualified names resolve.
    pub(crate) names_changed: bool,
    /// True if the current statement may change how unqualified names resolve.
    pub(crate) names_changing: bool,
    /// True if the current statement runs user-defined code that resolves names at execution time.
    pub(crate) ran_code: bool,
    /// True if an earlier statement may change how any name resolves.
    pub(crate) definitions_changed: bool,
    /// True if an earlier statement may have changed a function, an operator or a cast.
    pub(crate) code_changed: bool,
    /// The relations that earlier statements create.
    pub(crate) made: CreatedRelations,
    /// The functions that earlier statements create.
    pub(crate) made_functions: BTreeSet<String>,
    /// True if an earlier statement drops anything.
    pub(crate) dropped: bool,
    /// True if the query string creates a schema, which can come first in the search path.
    pub(crate) schema_made: bool,
    /// The oids of the relations that are read only through views.
    through_views: BTreeSet<u32>,
    /// The use that the current query makes of the data that it reads.
    pub(crate) keeping: DataRetention,
    /// The reads of masked columns by definitions that can be approved.
    pub(crate) defined_over: BTreeSet<OpaqueReason>,
    /// The only value that `pg_settings.name` can have in the current query.
    pub(crate) pinned_setting: Option<String>,
    /// The expression that replaces the current column reference.
    pub(crate) replacement: Option<NodeEnum>,
    /// True inside a RETURNING list.
    pub(crate) returning: bool,
    /// True if the stack was too small to follow a view.
    pub(crate) too_deep: bool,
    pub(crate) comparisons: usize,
    pub(crate) view_depth: usize,
    pub(crate) view_expansions: usize,
    pub(crate) views_seen: BTreeSet<u32>,
    writing_view: bool,
    /// True if the current write removes whole rows, as DELETE does.
    pub(crate) removing: bool,
    pub(crate) seen: implicit_code::ImplicitCodeUses,
    pub(crate) bodies: function_bodies::FunctionBodyCache,
    /// The INSERT, UPDATE, DELETE and MERGE statements found, at any depth.
    pub(crate) changes: WriteExtents,
    /// True if a statement may have dropped temporary relations, directly or as dependent objects.
    pub(crate) temporary_gone: bool,
    /// The assigned values that may be masks which the client is writing back.
    pub(crate) kept: Vec<MaskWriteBack>,
    /// True if the tree was changed, so that the client's SQL must not be forwarded as it is.
    pub(crate) is_changed: bool,
    /// The masked subqueries that replaced relation names in the client's SQL.
    pub(crate) splices: Vec<Splice>,
    /// True if a name counts as a read of everything that it could mean in any enclosing scope. Set
    /// for SQL that cannot be rewritten (E7).
    pub(crate) counts_all_meanings: bool,
    /// True if the SQL is a function body.
    pub(crate) in_body: bool,
    /// True if the query string reads a setting whose name is a parameter.
    pub(crate) asks_settings: bool,
    /// The rows that INSERTs propose.
    pub(crate) offered: ProposedRows,
    /// The functions that policy may permit by name, with their reads.
    pub(crate) code_reads: Vec<(String, StatementFacts)>,
    /// The system columns that the current query needs from its relations.
    pub(crate) places: Vec<&'static str>,
    /// The schema qualifiers to insert.
    pub(crate) qualified: qualify::PendingQualifiers,
    /// True if the current query evaluates only a few rows.
    pub(crate) takes_few: bool,
}

impl<'a> Analyzer<'a> {
    pub(crate) fn new(
        catalog: CatalogOverlay<'a>,
        names: &'a NameContext,
        masks: Option<&'a ColumnMasks>,
    ) -> Self {
        Self {
            catalog,
            names: Cow::Borrowed(names),
            masks,
            known_reads: None,
            facts: StatementFacts::default(),
            reads: ColumnsByRelation::new(),
            writes: ColumnsByRelation::new(),
            levels: Vec::new(),
            ctes: Vec::new(),
            planning: false,
            refusal: None,
            names_changed: false,
            names_changing: false,
            ran_code: false,
            definitions_changed: false,
            code_changed: false,
            made: CreatedRelations::default(),
            made_functions: BTreeSet::new(),
            dropped: false,
            schema_made: false,
            through_views: BTreeSet::new(),
            keeping: DataRetention::default(),
            defined_over: BTreeSet::new(),
            pinned_setting: None,
            replacement: None,
            returning: false,
            too_deep: false,
            comparisons: 0,
            view_depth: 0,
            view_expansions: 0,
            views_seen: BTreeSet::new(),
            writing_view: false,
            removing: false,
            seen: implicit_code::ImplicitCodeUses::default(),
            bodies: function_bodies::FunctionBodyCache::default(),
            changes: WriteExtents::default(),
            temporary_gone: false,
            kept: Vec::new(),
            is_changed: false,
            splices: Vec::new(),
            counts_all_meanings: false,
            offered: ProposedRows::default(),
            code_reads: Vec::new(),
            in_body: false,
            asks_settings: false,
            places: Vec::new(),
            qualified: qualify::PendingQualifiers::default(),
            takes_few: false,
        }
    }

    /// Returns the recorded facts.
    pub(crate) fn into_facts(self) -> StatementFacts {
        let uses = |uses: ColumnsByRelation| {
            let of_schema = |(schema, relations): (String, BTreeMap<_, _>)| {
                let named = move |(name, (oid, columns))| {
                    let schema = schema.clone();
                    RelationUse { oid, schema, name, columns, through_view: false }
                };
                relations.into_iter().map(named)
            };
            uses.into_iter().flat_map(of_schema).collect()
        };
        let mut reads: BTreeSet<RelationUse> = uses(self.reads);
        if !self.through_views.is_empty() {
            let note = |read: RelationUse| {
                let through_view = self.through_views.contains(&read.oid);
                RelationUse { through_view, ..read }
            };
            reads = reads.into_iter().map(note).collect();
        }
        StatementFacts {
            reads,
            writes: uses(self.writes),
            extent: self.changes.extent(),
            along: self.changes.along(),
            ..self.facts
        }
    }

    /// The oids of the relations that are read.
    pub(crate) fn read_oids(&self) -> Vec<u32> {
        self.reads.values().flat_map(BTreeMap::values).map(|(oid, _)| *oid).collect()
    }

    /// The oids of the relations that are written, with the columns.
    pub(crate) fn written(&self) -> Vec<(u32, BTreeSet<String>)> {
        self.writes.values().flat_map(BTreeMap::values).cloned().collect()
    }

    /// Adds the reads in `facts` to those of this query string.
    pub(crate) fn include_reads(&mut self, facts: &StatementFacts) {
        for read in &facts.reads {
            at_place(&mut self.reads, (&read.schema, &read.name), |(oid, columns)| {
                *oid = read.oid;
                columns.extend(read.columns.iter().cloned());
            });
        }
    }

    pub(crate) fn opaque(&mut self, reason: OpaqueReason) {
        self.facts.opaque.insert(reason);
    }

    pub(crate) fn kind(&mut self, kind: StatementKind) {
        if !self.planning || !kind.changes() {
            use StatementKind as K;
            let changes = matches!(kind, K::Insert | K::Update | K::Delete | K::Merge);
            if changes {
                self.changes.note();
            }
            self.changes.alterations += usize::from(matches!(kind, K::Alter | K::Drop));
            self.facts.kinds.insert(kind);
        }
    }

    /// Records an effect on the session state, which the edge has to refresh afterwards.
    pub(crate) fn effect(&mut self, effect: SessionEffect) {
        self.facts.session.insert(effect);
    }

    /// Records that names resolve differently after this statement, including in the rest of this
    /// query string.
    pub(crate) fn names_change(&mut self) {
        self.effect(SessionEffect::Names);
        self.names_changing = true;
    }

    pub(crate) fn refuse(&mut self, why: impl Into<String>) {
        if self.masks.is_some() && self.refusal.is_none() {
            self.refusal = Some(OpaqueReason::Rewrite(why.into()));
        }
    }

    /// Resolves a relation name at this point of the query string. Marks the statement as opaque if
    /// the result is uncertain.
    pub(crate) fn resolve(&mut self, relation: &pb::RangeVar) -> ResolvedRelation<'a> {
        let (schema, name) = (&relation.schemaname, &relation.relname);
        let mut found = self.names.resolve(self.catalog, schema, name);
        if self.in_view() && found == ResolvedRelation::Unknown && schema.is_empty() {
            found = self.only_one(name);
        }
        let moved = self.names_changed && (schema.is_empty() || schema.starts_with("pg_temp"));
        self.settle_name(relation, found);
        let made = self.made(schema, name).is_some();
        let gone = self.temporary_gone && found == ResolvedRelation::Temporary && self.hides(name);
        if moved || self.definitions_changed || gone || (made && found != ResolvedRelation::Unknown)
        {
            self.meaning_changed(name);
        } else if found == ResolvedRelation::Unknown {
            if made {
                return ResolvedRelation::Temporary;
            }
            let dot = if schema.is_empty() { "" } else { "." };
            self.opaque(OpaqueReason::UnknownRelation(format!("{schema}{dot}{name}")));
        }
        if found == ResolvedRelation::Temporary && self.names.temp_active.contains(name) {
            let why = format!(
                "pg_temp.{name} is a temporary view, or a temporary table with user-defined code (triggers, rules, domains, defaults); make it permanent, or avoid it"
            );
            self.opaque(OpaqueReason::Session(why));
        }
        found
    }

    /// Returns true if a temporary relation of this name shadows another relation.
    fn hides(&self, name: &str) -> bool {
        self.catalog.base().relations_named(name).next().is_some()
    }

    /// Records the use of a name whose meaning an earlier statement may have changed.
    pub(crate) fn meaning_changed(&mut self, name: &str) {
        let why =
            format!("{name}: an earlier statement in this query string may change its meaning");
        self.opaque(OpaqueReason::Session(why));
    }

    /// Returns the only relation of that name in any schema. A definition that was printed with a
    /// search path omits schemas, but a unique name is still unambiguous.
    fn only_one(&self, name: &str) -> ResolvedRelation<'a> {
        let mut named = self.catalog.relations().filter(|r| r.name == name);
        match (named.next(), named.next()) {
            (Some(found), None) => ResolvedRelation::Relation(found),
            _ => ResolvedRelation::Unknown,
        }
    }

    /// Records a read of `columns` of a relation and of its partitions, parents and children.
    pub(crate) fn read(&mut self, relation: &Relation, columns: &[String], only: bool) {
        if self.catalog.stands_alone(relation) && !self.writing_view {
            self.note_read(relation, columns);
            return;
        }
        for member in family(self.catalog, relation, only) {
            self.note_read(member, columns);
            if self.writing_view && self.removing {
                note(&mut self.writes, member, &all_columns(Some(member)));
            } else if self.writing_view {
                note(&mut self.writes, member, columns);
            }
        }
    }

    fn note_read(&mut self, relation: &Relation, columns: &[String]) {
        if self.in_view() {
            let read = self.reads.get(&relation.schema).and_then(|of| of.get(&relation.name));
            if read.is_none() {
                self.through_views.insert(relation.oid);
            }
        } else if !self.through_views.is_empty() {
            self.through_views.remove(&relation.oid);
        }
        note(&mut self.reads, relation, columns);
    }

    /// Records a write to `columns` of a relation and of its partitions, parents and children.
    pub(crate) fn write(&mut self, relation: &Relation, columns: &[String], only: bool) {
        if relation.is_system() && !self.planning {
            // UPDATE pg_settings is SET.
            self.opaque(OpaqueReason::Session(format!(
                "{}.{} is a system relation and cannot be written directly; use SET, ALTER or GRANT",
                relation.schema, relation.name
            )));
            self.names_change();
        }
        for member in family(self.catalog, relation, only) {
            if !self.planning {
                note(&mut self.writes, member, columns);
            }
            // A write to a parent fires the triggers of its partitions, and partitions inherit the
            // parent's. Rules affect plans too. `implicit_code` analyses those that are known.
            let hidden = !self.catalog.knows_behind() || (self.planning && self.has_rules(member));
            if member.has_triggers && hidden {
                let name = format!("triggers of {}.{}", member.schema, member.name);
                self.opaque(OpaqueReason::UntrustedFunction(name));
            }
        }
        if self.planning {
            self.read(relation, &[], only);
            if self.masks.is_none() {
                self.follow_view(relation);
            }
            return;
        }
        if relation.kind == writ_model::RelationKind::View {
            self.write_below(relation, columns);
        }
    }

    fn has_rules(&self, relation: &Relation) -> bool {
        let mut hooks = self.catalog.hooks(relation.oid);
        hooks.any(|hook| hook.event == writ_model::implicit_code::HookEvent::Rule)
    }

    /// Records a possible write to everything that a view reads.
    pub(crate) fn write_all_below(&mut self, view: &Relation) {
        self.writing_view = true;
        self.views_seen.remove(&view.oid);
        self.follow_view(view);
        self.writing_view = false;
    }

    /// Records a write to one relation, without its parents, children or base relations.
    pub(crate) fn note_write(&mut self, relation: &Relation, columns: &[String]) {
        note(&mut self.writes, relation, columns);
    }

    /// Records DDL on a relation and on its partitions, parents and children.
    pub(crate) fn note_altered(&mut self, relation: &Relation) {
        for member in family(self.catalog, relation, false) {
            note(&mut self.writes, member, &[]);
        }
    }

    /// Records a read of one column of an entry, or of all if `column` is `None`. Refuses reads of
    /// a target's masked columns (see `mask`).
    pub(crate) fn read_entry(&mut self, entry: &RangeEntry, column: Option<&str>) {
        let RangeSource::Relation { schema, name, columns, only } = &entry.source else { return };
        let Some(relation) = self.catalog.relation(schema, name) else {
            at_place(&mut self.reads, (schema, name), |(_, uses)| match column {
                Some(column) => {
                    uses.insert(column.to_owned());
                }
                None => uses.extend(system_catalogs::sensitive_of(schema, name).map(str::to_owned)),
            });
            return;
        };
        let wanted = match (column, columns) {
            (Some(column), _) => vec![column.to_owned()],
            (None, Some(columns)) => columns.to_vec(),
            (None, None) => Vec::new(),
        };
        self.read(relation, &wanted, *only);
        let is_view = relation.kind == writ_model::RelationKind::View;
        if entry.target && !(is_view && self.may_look_below(relation, &wanted)) {
            let why = match self.keeping.is_definition() {
                true => "a definition reads masked columns",
                false => "the statement reads masked columns of the table that it modifies",
            };
            self.refuse_masked(relation, &wanted, why);
        }
    }

    /// Records a read of a system relation outside the snapshot, even if no column is used.
    pub(crate) fn mention_system(&mut self, entry: &RangeEntry) {
        if let RangeSource::Relation { schema, name, .. } = &entry.source {
            at_place(&mut self.reads, (schema, name), |_| {});
        }
    }
}

impl Analyzer<'_> {
    /// Records the implicit code that an expression node runs, apart from that of its children.
    fn runs(&mut self, node: &NodeEnum) {
        match node {
            NodeEnum::AExpr(expression) => self.operator(&expression.name),
            NodeEnum::SubLink(link) => {
                if link.oper_name.is_empty() && link.testexpr.is_some() {
                    self.operator_named("=");
                }
                self.operator(&link.oper_name);
            }
            NodeEnum::SortBy(sort) => self.operator(&sort.use_op),
            NodeEnum::CaseExpr(case) => {
                if case.arg.is_some() {
                    self.operator_named("=");
                }
                self.see_mixing();
            }
            NodeEnum::AIndirection(access) => {
                for name in parse::strings(&access.indirection) {
                    self.attribute_call(&name);
                }
            }
            NodeEnum::SetToDefault(_) => self.see_defaults(),
            NodeEnum::CoalesceExpr(_) | NodeEnum::MinMaxExpr(_) | NodeEnum::AArrayExpr(_) => {
                self.see_mixing();
            }
            _ => {}
        }
    }
}

fn note(uses: &mut ColumnsByRelation, relation: &Relation, columns: &[String]) {
    at_place(uses, (&relation.schema, &relation.name), |(oid, known)| {
        *oid = relation.oid;
        for column in columns {
            let exists =
                || relation.column(column).is_some() || SYSTEM_COLUMNS.contains(&column.as_str());
            if !known.contains(column) && exists() {
                known.insert(column.clone());
            }
        }
    });
}

/// Updates the recorded uses of one relation. The names are copied only for a new relation, which
/// is rare.
fn at_place(
    uses: &mut ColumnsByRelation,
    (schema, name): (&str, &str),
    change: impl FnOnce(&mut (u32, BTreeSet<String>)),
) {
    match uses.get_mut(schema).and_then(|relations| relations.get_mut(name)) {
        Some(found) => change(found),
        None => {
            let relations = uses.entry(schema.to_owned()).or_default();
            change(relations.entry(name.to_owned()).or_default());
        }
    }
}

impl Visitor for Analyzer<'_> {
    fn node(&mut self, node: &mut Node) {
        let Some(inner) = node.node.as_mut() else { return };
        match inner {
            NodeEnum::ColumnRef(column) => {
                self.column(column);
                if let Some(replacement) = self.replacement.take() {
                    *inner = replacement;
                    self.is_changed = true;
                }
            }
            NodeEnum::ParamRef(parameter) => {
                let number = u32::try_from(parameter.number).unwrap_or_default();
                self.facts.parameters = self.facts.parameters.max(number);
            }
            NodeEnum::NullTest(test) if self.tests_what_is_shown(test) => {}
            NodeEnum::FuncCall(call) => self.call(call),
            // The body of a function, as in `RETURN a + 1`.
            NodeEnum::ReturnStmt(body) => body.returnval.children(self),
            NodeEnum::SelectStmt(select) => self.select_stmt(select),
            NodeEnum::InsertStmt(insert) => self.insert(insert),
            NodeEnum::UpdateStmt(update) => self.update(update),
            NodeEnum::DeleteStmt(delete) => self.delete(delete),
            NodeEnum::MergeStmt(merge) => self.merge(merge),
            NodeEnum::RangeVar(_)
            | NodeEnum::RangeSubselect(_)
            | NodeEnum::RangeFunction(_)
            | NodeEnum::RangeTableFunc(_)
            | NodeEnum::RangeTableSample(_)
            | NodeEnum::JsonTable(_)
            | NodeEnum::JoinExpr(_) => self.range(node),
            other => {
                self.older_call(other);
                self.runs(other);
                if let Err(name) = descend(other, self) {
                    self.opaque(OpaqueReason::UnknownNode(name.to_owned()));
                }
            }
        }
    }

    fn range_var(&mut self, relation: &mut pb::RangeVar) {
        // Every statement with a relation as a field has a handler; one that has not is not known.
        self.opaque(OpaqueReason::UnknownNode(format!("a use of {}", relation.relname)));
    }

    fn select(&mut self, select: &mut pb::SelectStmt) {
        self.select_stmt(select);
    }

    fn type_name(&mut self, name: &pb::TypeName) {
        self.see_type(name);
    }
}
