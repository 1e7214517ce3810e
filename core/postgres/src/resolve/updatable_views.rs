//! Maps writes to a view onto its base relation.
//!
//! PostgreSQL updates a view automatically only if it is a simple view of one relation. Any other
//! view needs a trigger or a rule, which is opaque anyway.

use std::borrow::Cow;
use std::collections::BTreeMap;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::mask::ColumnMask;
use writ_model::{Relation, RelationKind};

use crate::analyzer::{
    Analyzer, ClauseContext, FactCollector, NameResolver, ScriptEffects, VIEW_DEPTH_MAX,
};
use crate::mask_sql::mask;
use crate::names::scope::all_columns;
use crate::names::search_path::{NameContext, ResolvedRelation};
use crate::syntax_tree::nodes::alias_and_columns;
use crate::syntax_tree::{limits, parse};

/// The base relation of a simple view, and the base column of each view column.
pub(crate) struct ViewBase {
    pub(crate) base: Relation,
    only: bool,
    columns: Vec<Option<String>>,
}

impl ViewBase {
    /// Returns the base columns of the columns `names` of `view`.
    pub(crate) fn base_columns(&self, view: &Relation, names: &[String]) -> Vec<String> {
        let at = |name: &String| view.columns.iter().position(|c| c.name == *name);
        let below = |name| self.columns.get(at(name)?)?.clone();
        names.iter().filter_map(below).collect()
    }
}

impl Analyzer<'_> {
    /// Records the writes to the base relation that result from writing `columns` of a view.
    pub(crate) fn record_base_writes(&mut self, view: &Relation, columns: &[String]) {
        self.record_view_reads(view);
        let Self { resolver, script, collector, clause, .. } = self;
        if resolver.too_deep {
            return;
        }
        let Some(below) = resolver.find_view_base(view, script, collector, clause) else {
            return self.record_all_view_base_writes(view);
        };
        let named = if clause.deletes_rows {
            all_columns(Some(&below.base))
        } else {
            below.base_columns(view, columns)
        };
        resolver.view_depth += 1;
        self.record_write(&below.base, &named, below.only);
        self.resolver.view_depth -= 1;
    }

    /// Returns the masks of a write's target. For a view, these include the masks of its base
    /// columns.
    pub(crate) fn write_target_masks(
        &mut self,
        relation: &Relation,
    ) -> BTreeMap<String, ColumnMask> {
        let Self { resolver, rewriter, script, collector, clause, .. } = self;
        let Some(masks) = rewriter.masks else { return BTreeMap::new() };
        let excludes_children = false;
        let mut target_masks =
            mask::effective_column_masks(resolver.catalog, masks, relation, excludes_children);

        // Only a simple view passes writes on to a base relation, which may be a view itself.
        if relation.kind != RelationKind::View || resolver.view_depth >= VIEW_DEPTH_MAX {
            return target_masks;
        }
        let Some(view_base) = resolver.find_view_base(relation, script, collector, clause) else {
            return target_masks;
        };
        self.resolver.view_depth += 1;
        let base_masks = self.write_target_masks(&view_base.base);
        self.resolver.view_depth -= 1;

        // A view column that is a plain reference gets the mask of its base column.
        for (column, base_name) in relation.columns.iter().zip(&view_base.columns) {
            if let Some(base_name) = base_name
                && let Some(mask) = base_masks.get(base_name)
            {
                target_masks.insert(column.name.clone(), mask.clone());
            }
        }
        target_masks
    }

    /// Returns true if a write to a view may read `columns`. They must be unmasked base columns,
    /// and the view's row filter must not use masked columns.
    pub(crate) fn may_read_columns_in_view_write(
        &mut self,
        view: &Relation,
        columns: &[String],
    ) -> bool {
        let Self { resolver, script, collector, code, rewriter, clause, .. } = self;
        let Some(masks) = rewriter.masks else { return true };
        let Some(below) = resolver
            .find_view_base(view, script, collector, clause)
            .filter(|below| below.base.definition.is_none())
        else {
            return false;
        };

        let masked = mask::effective_column_masks(resolver.catalog, masks, &below.base, false);
        let is_open = |name: &String| {
            let at = view.columns.iter().position(|column| column.name == *name);
            let base = at.and_then(|at| below.columns.get(at)?.as_ref());
            base.is_some_and(|base| !masked.contains_key(base))
        };
        columns.iter().all(is_open)
            && view_without_columns(view)
                .is_some_and(|rows| !resolver.view_exposes_masked(&rows, masks, code))
    }
}

impl NameResolver<'_> {
    /// Returns the base relation to which PostgreSQL passes a write to `view`, and the base column
    /// of each view column. Returns `None` unless the view's FROM clause is one known relation.
    pub(crate) fn find_view_base(
        &mut self,
        view: &Relation,
        script: &mut ScriptEffects,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) -> Option<ViewBase> {
        let definition = view.definition.as_ref()?;
        limits::check_and_estimate_depth(definition).ok()?;
        let select = parse::parse_query(definition).ok()?;
        let [Node { node: Some(NodeEnum::RangeVar(from)) }] = select.from_clause.as_slice() else {
            return None;
        };

        // A view's names were bound when it was created. So the base relation is resolved without
        // the session's search path, and ignoring whether earlier statements have changed what
        // names mean. The session's state is saved here and restored below.
        let view_names = NameContext { search_path: Vec::new(), ..NameContext::default() };
        let session_names = std::mem::replace(&mut self.names, Cow::Owned(view_names));
        let session_names_changed = std::mem::take(&mut script.names_changed);
        self.view_depth += 1;

        let resolved = collector.resolve_relation(from, self, script, clause);

        self.view_depth -= 1;
        script.names_changed = session_names_changed;
        self.names = session_names;

        // Map each output of the view to its base column, if it is a plain reference.
        let ResolvedRelation::Relation(base) = resolved else { return None };
        let (_, renames) = alias_and_columns(from.alias.as_ref());
        let outputs = select.target_list.iter();
        let columns = outputs.map(|output| base_column(output, base, &renames)).collect();
        Some(ViewBase { base: base.clone(), only: !from.inh, columns })
    }
}

/// Returns the column of `base` that an output column refers to, if it is a plain column reference.
fn base_column(target: &Node, base: &Relation, renames: &[String]) -> Option<String> {
    let Some(NodeEnum::ResTarget(target)) = &target.node else { return None };
    let Some(NodeEnum::ColumnRef(pb::ColumnRef { fields, .. })) = &target.val.as_deref()?.node
    else {
        return None;
    };
    let name = parse::as_string(fields.last()?)?;
    let found = match renames.iter().position(|r| r == name) {
        Some(at) => base.columns.get(at),
        None => base.columns.iter().skip(renames.len()).find(|c| c.name == name),
    };
    found.map(|c| c.name.clone())
}

/// Returns a copy of `view` that selects the same rows but none of their columns.
fn view_without_columns(view: &Relation) -> Option<Relation> {
    let mut tree = parse::parse(view.definition.as_deref()?).ok()?;
    let [pb::RawStmt { stmt: Some(statement), .. }] = tree.stmts.as_mut_slice() else {
        return None;
    };
    let Some(NodeEnum::SelectStmt(select)) = statement.node.as_mut() else { return None };
    select.target_list = parse::parse_query("SELECT 1").ok()?.target_list;
    Some(Relation { definition: Some(parse::print(tree).ok()?), ..view.clone() })
}
