//! Recognises column type changes that preserve every value. They cannot fail or reveal a value, so
//! migrations may apply them to masked columns.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::implicit_code::{HookEvent, RelationHook};
use writ_model::{Column, Relation};

use crate::analyzer::{NameResolver, ScriptEffects};
use crate::mask_sql::mask_expressions::split_type_and_length;
use crate::names::scope::relatives_sharing_rows;
use crate::syntax_tree::parse;

/// The integer types from narrow to wide, each with its name in the grammar and its name from
/// `format_type`.
const INTEGER_TYPES_BY_WIDTH: [(&str, &str); 3] =
    [("int2", "smallint"), ("int4", "integer"), ("int8", "bigint")];
const VARCHAR_TYPE_NAME: &str = "character varying";

impl ScriptEffects {
    /// Returns true if `definition` gives `column` a type that holds all of its current values
    /// unchanged.
    pub(crate) fn is_widening_type_change(
        &self,
        relation: &Relation,
        column: &Column,
        definition: Option<&Node>,
        resolver: &NameResolver<'_>,
    ) -> bool {
        if resolver.table_rewrite_runs_user_code(relation) {
            return false;
        }
        let Some(NodeEnum::ColumnDef(to)) = definition.and_then(|d| d.node.as_ref()) else {
            return false;
        };
        let Some(type_name) = &to.type_name else { return false };
        to.coll_clause.is_none()
            && self.is_lossless_conversion(&column.type_name, type_name, resolver)
            && to
                .raw_default
                .as_deref()
                .is_none_or(|using| is_column_or_cast_to_type(using, &column.name, type_name))
    }

    /// Returns true if every value of one type converts unchanged to another. `from` is the old
    /// type as the catalog prints it, and `to` is the new type as the statement writes it.
    fn is_lossless_conversion(
        &self,
        from: &str,
        to: &pb::TypeName,
        resolver: &NameResolver<'_>,
    ) -> bool {
        // Arrays, SETOF and %TYPE are not analysed.
        if !to.array_bounds.is_empty() || to.setof || to.pct_type {
            return false;
        }

        // The new type must be built in. An unqualified name could mean another type if a schema
        // precedes `pg_catalog` in the search path, or if an earlier statement changed the path.
        let has_earlier_schema =
            resolver.names.search_path.iter().skip(1).any(|schema| schema == "pg_catalog");
        let may_be_shadowed = has_earlier_schema || self.names_changed;
        let name_parts = parse::strings(&to.names);
        let new_type = match name_parts.as_slice() {
            [schema, name] if schema == "pg_catalog" => name.as_str(),
            [name] if !may_be_shadowed => name.as_str(),
            _ => return false,
        };

        let (old_type, old_length) = split_type_and_length(from);
        let new_modifiers = to.typmods.as_slice();
        match (old_type, new_type, new_modifiers) {
            // A string type without a length limit holds any string.
            (VARCHAR_TYPE_NAME | "text", "text" | "varchar", []) => true,
            // The length limit of a varchar may grow.
            (VARCHAR_TYPE_NAME, "varchar", [modifier]) => {
                let Some(old_length) = old_length else { return false };
                integer_constant(modifier).is_some_and(|new_length| old_length <= new_length)
            }
            // An integer type may become wider.
            (_, _, []) => {
                let Some(old_rank) = integer_width_rank(old_type) else { return false };
                integer_width_rank(new_type).is_some_and(|new_rank| old_rank <= new_rank)
            }
            _ => false,
        }
    }
}

impl NameResolver<'_> {
    /// Returns true if user-defined code reads the rows when the table is rewritten: checks,
    /// generated columns or indexes.
    fn table_rewrite_runs_user_code(&self, relation: &Relation) -> bool {
        let looks =
            |hook: &RelationHook| matches!(hook.event, HookEvent::Write | HookEvent::Generated);
        let family = relatives_sharing_rows(self.catalog, relation, false);
        family.iter().any(|member| self.catalog.relation_hooks(member.oid).any(looks))
    }
}

pub(crate) fn integer_constant(node: &Node) -> Option<usize> {
    match node.node.as_ref()? {
        NodeEnum::AConst(constant) => match constant.val.as_ref()? {
            pb::a_const::Val::Ival(value) => usize::try_from(value.ival).ok(),
            _ => None,
        },
        _ => None,
    }
}

/// Returns true if `using` is the column itself, or a cast of it to exactly the new type.
fn is_column_or_cast_to_type(using: &Node, column: &str, type_name: &pb::TypeName) -> bool {
    match &using.node {
        Some(NodeEnum::ColumnRef(named)) => parse::strings(&named.fields) == [column],
        Some(NodeEnum::TypeCast(cast)) => {
            let as_type = |t: &pb::TypeName| Node { node: Some(NodeEnum::TypeName(t.clone())) };
            let same = cast
                .type_name
                .as_ref()
                .is_some_and(|t| parse::are_expressions_equal(&as_type(t), &as_type(type_name)));
            same && cast
                .arg
                .as_deref()
                .is_some_and(|arg| is_column_or_cast_to_type(arg, column, type_name))
        }
        _ => false,
    }
}

/// Returns a number that is greater for a wider integer type, or `None` for any other type.
fn integer_width_rank(type_name: &str) -> Option<usize> {
    INTEGER_TYPES_BY_WIDTH
        .iter()
        .position(|(internal, printed)| type_name == *internal || type_name == *printed)
}
