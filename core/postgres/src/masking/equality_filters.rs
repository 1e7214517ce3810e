//! Equality filters on masked columns. If policy lets a principal match a column, `WHERE ssn = $1`
//! compares the real value, while the rest of the statement still sees the mask.
//!
//! Only top-level conjuncts that compare the column with constants or parameters qualify. Such a
//! filter reveals only whether rows with that value exist, which is what policy permitted. The
//! filter is moved into the masking subselect, so it can use an index on the column. Each value is
//! a guess, so the values are counted.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::{Catalog, Relation};

use crate::analyzer::{MaskRewriter, NameResolver};
use crate::lineage::looks_like_hash;
use crate::mask_sql::mask_expressions::HashForm;
use crate::mask_sql::{mask, mask_expressions};
use crate::names::scope::{ColumnLookup, RangeEntry, RangeSource};
use crate::syntax_tree::nodes::is_const_or_param;
use crate::syntax_tree::parse;

/// The longest list of `IN (…)` that is matched.
const IN_LIST_VALUES_MAX: usize = 1_000;

/// The schema of the built-in types and operators.
pub(crate) const BUILTIN_SCHEMA: &str = "pg_catalog";

/// A type whose equality reveals nothing but the result of the comparison.
struct ComparableType {
    /// The types of columns, as `format_type` prints them without modifiers.
    columns: &'static [&'static str],
    /// The type that the value is cast to. The column itself is then never converted, so no error
    /// can quote it.
    as_type: &'static str,
    /// The types that the client may cast the value to. Other casts would select a different
    /// comparison.
    casts: &'static [&'static str],
    /// True if a constant with a fractional part is a value of the type.
    fractions: bool,
}

const fn comparable_type_entry(
    columns: &'static [&'static str],
    as_type: &'static str,
    casts: &'static [&'static str],
) -> ComparableType {
    ComparableType { columns, as_type, casts, fractions: false }
}

const TEXT: ComparableType =
    comparable_type_entry(&["text", "character varying"], "text", &["text", "varchar"]);

/// The type of the extension `citext`, which often holds e-mail addresses.
const CITEXT: ComparableType = comparable_type_entry(&[], "citext", &["citext"]);

const COMPARABLE_TYPES: [ComparableType; 13] = [
    TEXT,
    comparable_type_entry(&["character", "bpchar"], "bpchar", &["text", "varchar", "bpchar"]),
    comparable_type_entry(&["uuid"], "uuid", &["uuid", "text", "varchar"]),
    comparable_type_entry(&["smallint", "integer", "bigint"], "int8", &["int2", "int4", "int8"]),
    ComparableType {
        columns: &["numeric"],
        as_type: "numeric",
        casts: &["numeric", "int2", "int4", "int8"],
        fractions: true,
    },
    comparable_type_entry(&["date"], "date", &["date", "text", "varchar"]),
    comparable_type_entry(
        &["timestamp", "timestamp without time zone"],
        "timestamp",
        &["timestamp"],
    ),
    comparable_type_entry(&["timestamp with time zone"], "timestamptz", &["timestamptz"]),
    comparable_type_entry(&["bytea"], "bytea", &["bytea"]),
    comparable_type_entry(&["inet"], "inet", &["inet"]),
    comparable_type_entry(&["macaddr"], "macaddr", &["macaddr"]),
    comparable_type_entry(&["boolean"], "bool", &["bool"]),
    comparable_type_entry(&["oid"], "oid", &["oid"]),
];

fn find_comparable_type(type_name: &str) -> Option<&'static ComparableType> {
    let base = mask_expressions::split_type_and_length(type_name).0;
    COMPARABLE_TYPES.iter().find(|comparable| comparable.columns.contains(&base))
}

/// The `=` operator of a comparable type.
#[derive(Clone, Copy)]
pub(crate) struct Equality<'c> {
    /// The schema of the type and of its operator.
    pub(crate) schema: &'c str,
    comparable: &'static ComparableType,
}

const TEXT_EQUALITY: Equality<'static> = Equality { schema: BUILTIN_SCHEMA, comparable: &TEXT };

/// Returns the operator with which a filter compares the real values of a column of this type, if there is one.
pub(crate) fn find_equality<'c>(type_name: &str, catalog: &'c Catalog) -> Option<Equality<'c>> {
    if let Some(comparable) = find_comparable_type(type_name) {
        return Some(Equality { schema: BUILTIN_SCHEMA, comparable });
    }

    // Anybody can name a type `citext`, so the operator in its schema must be the extension's.
    let schema = type_name.strip_suffix(".citext")?.trim_matches('"');
    let operator = catalog.operators_named("=").find(|operator| {
        let body = catalog.function_body(operator.function);
        operator.schema == schema
            && body.is_some_and(|it| it.extension.as_deref() == Some("citext"))
    })?;
    Some(Equality { schema: &operator.schema, comparable: &CITEXT })
}

/// A condition on a column that may be matched.
struct EqualityFilter {
    alias: String,
    /// The condition, rewritten to use the real column under its own name.
    condition: Node,
    /// An upper bound on the number of values that it tries.
    value_count: usize,
}

impl MaskRewriter<'_> {
    /// Moves the permitted equality filters from `condition` into the subselects of `from`.
    pub(crate) fn push_down_filters(
        &mut self,
        condition: &mut Option<Box<Node>>,
        from: &mut [Node],
        resolver: &NameResolver<'_>,
    ) {
        self.take_equality_filters(
            condition,
            |matched| {
                let mut places = from
                    .iter_mut()
                    .filter_map(|item| find_non_nullable_subselect(item, &matched.alias));
                match (places.next(), places.next()) {
                    (Some(place), None) => {
                        add_where_condition(place, matched.condition);
                        true
                    }
                    _ => false,
                }
            },
            resolver,
        );
    }

    /// Removes the permitted equality filters on a write's target from `condition`. The caller must
    /// restore them with [`restore_filters`].
    pub(crate) fn take_target_filters(
        &mut self,
        condition: &mut Option<Box<Node>>,
        target: &RangeEntry,
        resolver: &NameResolver<'_>,
    ) -> Vec<Node> {
        let mut taken = Vec::new();
        self.take_equality_filters(
            condition,
            |matched| {
                let own = matched.alias == target.alias;
                if own {
                    taken.push(matched.condition);
                }
                own
            },
            resolver,
        );
        taken
    }

    /// Passes each permitted equality filter in `condition` to `take`, and removes those that it
    /// accepts.
    fn take_equality_filters(
        &mut self,
        condition: &mut Option<Box<Node>>,
        mut take: impl FnMut(EqualityFilter) -> bool,
        resolver: &NameResolver<'_>,
    ) {
        if !self.masks.is_some_and(writ_model::ColumnMasks::may_match_any_column) {
            return;
        }
        let Some(whole) = condition.take() else { return };
        let mut parts = split_conjuncts(*whole);
        parts.retain(|part| {
            let Some(filter) = self.as_equality_filter(part, resolver) else { return true };
            let value_count = filter.value_count;
            let is_taken = take(filter);
            if is_taken && let Some(NodeEnum::AExpr(comparison)) = &part.node {
                self.matched_filters.insert(comparison.location);
                self.matched_values += value_count;
            }
            !is_taken
        });
        *condition = join_with_and(parts);
    }

    /// Rewrites one AND term of a WHERE clause so that it compares a masked column's real value.
    ///
    /// A query normally sees only the mask, so `ssn = $1` would find nothing. Policy can let a user
    /// match the column, which permits `=` and `IN` with constants or parameters, and `= ANY` with
    /// a literal. Returns the new condition with the alias of the column's FROM item, or `None` if
    /// the term does not qualify and must keep comparing the mask.
    fn as_equality_filter(
        &self,
        conjunct: &Node,
        resolver: &NameResolver<'_>,
    ) -> Option<EqualityFilter> {
        use pb::AExprKind as K;
        let Some(NodeEnum::AExpr(comparison)) = &conjunct.node else { return None };
        let operator = parse::strings(&comparison.name);
        if operator != ["="] && operator != ["pg_catalog", "="] {
            return None;
        }

        // Only a plain `=` can have the column on its right side.
        let left = comparison.lexpr.as_deref()?;
        let right = comparison.rexpr.as_deref()?;
        let is_value_first = comparison.kind() == K::AexprOp && is_const_or_param(left);
        let (column, value) = if is_value_first { (right, left) } else { (left, right) };
        let (entry, column_name, equality) =
            self.resolve_matchable_masked_column(column, resolver)?;

        // A client that has selected a hash searches for that hash, which no real value equals.
        let hash_length = self.find_hash_length(entry, &column_name, resolver.catalog);
        if hash_length.is_some_and(|length| has_hash_constant(value, length)) {
            return None;
        }
        let alias = entry.alias.clone();

        // The condition of a read moves into the subquery that masks the table, where no other
        // table is visible. That of a write's target stays beside other tables, so it needs the
        // alias.
        let qualifier = if entry.target { Some(alias.as_str()) } else { None };

        let (condition, value_count) = match (comparison.kind(), &value.node) {
            // `column = value`
            (K::AexprOp, _) => (equality.compare_with_value(qualifier, &column_name, value)?, 1),
            // `column = ANY(array)`. The array must be a literal, because the elements of a
            // parameter cannot be counted here.
            (K::AexprOpAny, _) => {
                let element_count = equality.max_array_elements(value)?;
                if element_count > IN_LIST_VALUES_MAX {
                    return None;
                }
                (equality.compare_with_array(qualifier, &column_name, value), element_count)
            }
            // `column IN (a, b)` becomes `column = a OR column = b`.
            (K::AexprIn, Some(NodeEnum::List(list))) if list.items.len() <= IN_LIST_VALUES_MAX => {
                let mut equalities = Vec::new();
                for item in &list.items {
                    equalities.push(equality.compare_with_value(qualifier, &column_name, item)?);
                }
                (join_conditions(pb::BoolExprType::OrExpr, equalities)?, list.items.len())
            }
            _ => return None,
        };

        Some(EqualityFilter { alias, condition, value_count })
    }

    /// Checks whether `node` names a masked column that may be matched, meaning that policy lets an
    /// equality filter compare its real value. If so, returns the column's FROM item (entry), its
    /// name in the table, and the operator that compares it. Returns `None` in case of doubt.
    fn resolve_matchable_masked_column<'r>(
        &self,
        node: &Node,
        resolver: &'r NameResolver<'_>,
    ) -> Option<(&'r RangeEntry, String, Equality<'r>)> {
        let Some(NodeEnum::ColumnRef(column)) = &node.node else { return None };
        let fields = column.fields.iter().map(parse::as_string).collect::<Option<Vec<&str>>>()?;
        let (qualifier, written_name) = match fields[..] {
            [name] => (None, name),
            [table, name] => (Some(table), name),
            _ => return None,
        };

        // Only the innermost query is searched, and exactly one of its FROM items must be able to
        // supply the column.
        let level = resolver.levels.last()?;
        let mut candidates = level.entries.iter().filter(|entry| match qualifier {
            Some(table) => entry.alias == table,
            None => entry.unqualified && entry.look_up_column(written_name) != ColumnLookup::None,
        });
        let entry = candidates.next()?;
        let is_ambiguous = candidates.next().is_some();
        if is_ambiguous {
            return None;
        }
        let ColumnLookup::Column(real_name) = entry.look_up_column(written_name) else {
            return None;
        };

        // The real column is reachable in two places only: inside the masking subquery that
        // `replaced` the table, and in the `target` of a write.
        if !entry.replaced && !entry.target {
            return None;
        }

        // The column's type must have a safe equality, and policy must permit the match.
        let RangeSource::Relation { schema, name, only, .. } = &entry.source else { return None };
        let relation = resolver.catalog.relation(schema, name)?;
        let real_column = relation.column(&real_name)?;
        let equality = find_equality(&real_column.type_name, resolver.catalog)?;
        if !self.may_match_masked_column(relation, &real_name, *only, resolver) {
            return None;
        }
        Some((entry, real_name, equality))
    }

    /// Returns the length of the hashes of a column of `entry`, if it is a hashed text column.
    fn find_hash_length(
        &self,
        entry: &RangeEntry,
        column: &str,
        catalog: &Catalog,
    ) -> Option<usize> {
        let RangeSource::Relation { schema, name, only, .. } = &entry.source else { return None };
        let relation = catalog.relation(schema, name)?;
        let masks = mask::effective_column_masks(catalog, self.masks?, relation, *only);

        match mask_expressions::hash_form(relation.column(column)?, masks.get(column)?)? {
            HashForm::Text(length) => Some(length),
            HashForm::Other(_) => None,
        }
    }

    /// Returns true if `column` of a table is masked, and policy lets filters compare its real
    /// values. With `only`, the query leaves out the table's inheritance children.
    fn may_match_masked_column(
        &self,
        relation: &Relation,
        column: &str,
        only: bool,
        resolver: &NameResolver<'_>,
    ) -> bool {
        let Some(masks) = self.masks else { return false };
        let is_view = relation.definition.is_some();
        if is_view {
            return false;
        }

        let effective_masks = mask::effective_column_masks(resolver.catalog, masks, relation, only);
        if !effective_masks.contains_key(column) {
            return false;
        }

        mask::may_match_column(resolver.catalog, masks, relation, column, only)
    }
}

/// Returns true if `value`, or an element of this list or array literal, looks like a hash of this length.
fn has_hash_constant(value: &Node, length: usize) -> bool {
    if let Some(NodeEnum::List(list)) = &value.node {
        return list.items.iter().any(|item| has_hash_constant(item, length));
    }

    let text = parse::string_constant(value).unwrap_or_default();
    let mut elements = text.split(['{', '}', ',', '"']);
    elements.any(|element| looks_like_hash(element.trim().as_bytes(), length))
}

/// Restores the conditions that `take_target_filters` removed.
pub(crate) fn restore_filters(condition: &mut Option<Box<Node>>, taken: Vec<Node>) {
    if taken.is_empty() {
        return;
    }
    let mut parts = condition.take().map_or(Vec::new(), |whole| split_conjuncts(*whole));
    parts.extend(taken.into_iter().flat_map(split_conjuncts));
    *condition = join_with_and(parts);
}

/// Returns true if `value` is a constant or a parameter, and `=` compares it with a column of
/// `type_name` using that type's built-in equality.
pub(crate) fn is_builtin_equality_operand(type_name: &str, value: &Node) -> bool {
    use pb::a_const::Val;
    // The grammar parses an integer beyond 32 bits as a float, but PostgreSQL treats it as an
    // integer.
    let is_whole = match &value.node {
        Some(NodeEnum::AConst(constant)) => match &constant.val {
            Some(Val::Fval(number)) => {
                number.fval.trim_start_matches('-').bytes().all(|b| b.is_ascii_digit())
            }
            _ => false,
        },
        _ => false,
    };
    is_const_or_param(value)
        && find_comparable_type(type_name).is_some_and(|comparable| {
            is_whole || Equality { schema: BUILTIN_SCHEMA, comparable }.can_hold_value(value)
        })
}

impl Equality<'_> {
    /// Returns true if the client may cast a value, or the elements of an array, to `type_name`.
    fn allows_cast_to(self, type_name: &pb::TypeName) -> bool {
        let names = parse::strings(&type_name.names);
        match names.as_slice() {
            [schema, name] if schema == self.schema => {
                self.comparable.casts.contains(&name.as_str())
            }
            [name] => self.comparable.casts.contains(&name.as_str()),
            _ => false,
        }
    }

    /// Returns true if `value` can be cast to this type without changing it.
    fn can_hold_value(self, value: &Node) -> bool {
        use pb::a_const::Val;
        match &value.node {
            Some(NodeEnum::ParamRef(_)) => true,
            Some(NodeEnum::AConst(constant)) => match &constant.val {
                Some(Val::Fval(_)) => self.comparable.fractions,
                Some(_) => true,
                None => !constant.isnull,
            },
            Some(NodeEnum::TypeCast(cast)) => {
                let type_name = cast.type_name.as_ref();
                type_name.is_some_and(|it| it.array_bounds.is_empty() && self.allows_cast_to(it))
                    && cast.arg.as_deref().is_some_and(|arg| self.can_hold_value(arg))
            }
            _ => false,
        }
    }

    /// Returns the operator that PostgreSQL selects for `value`. It compares `citext` as text if the value is cast to text.
    fn select_for_value(self, value: &Node) -> Self {
        let Some(NodeEnum::TypeCast(cast)) = &value.node else { return self };
        let is_text = cast.type_name.as_ref().is_some_and(|it| TEXT_EQUALITY.allows_cast_to(it));
        if is_text && self.comparable.as_type == CITEXT.as_type { TEXT_EQUALITY } else { self }
    }

    /// Returns `column = value` with the value cast to this type, or `None` if the cast could
    /// change the value.
    fn compare_with_value(
        self,
        qualifier: Option<&str>,
        column: &str,
        value: &Node,
    ) -> Option<Node> {
        let equality = self.select_for_value(value);
        if !equality.can_hold_value(value) {
            return None;
        }
        let compare = |equality: Self| {
            let scalar = equality.cast(value, Vec::new());
            equality.build_comparison(pb::AExprKind::AexprOp, qualifier, column, scalar)
        };
        let Some(NodeEnum::ParamRef(parameter)) = &value.node else {
            return Some(compare(equality));
        };
        if equality.comparable.as_type != CITEXT.as_type {
            return Some(compare(equality));
        }

        // A client can also declare a parameter as text, which only the server knows.
        let is_not_text = mask::parse_expression(&format!(
            "pg_catalog.pg_typeof(${}) OPERATOR(pg_catalog.<>) ALL ('{{pg_catalog.text,pg_catalog.varchar}}'::pg_catalog.regtype[])",
            parameter.number
        ))?;
        let as_text = vec![Node { node: Some(is_not_text) }, compare(TEXT_EQUALITY)];
        let has_declared_type = join_conditions(pb::BoolExprType::OrExpr, as_text)?;
        join_conditions(pb::BoolExprType::AndExpr, vec![compare(equality), has_declared_type])
    }

    /// Returns `column = ANY (value)` with the value cast to an array of this type.
    fn compare_with_array(self, qualifier: Option<&str>, column: &str, value: &Node) -> Node {
        let equality = self.select_for_value(value);
        let unbounded = Node { node: Some(NodeEnum::Integer(pb::Integer { ival: -1 })) };
        let array = equality.cast(value, vec![unbounded]);
        equality.build_comparison(pb::AExprKind::AexprOpAny, qualifier, column, array)
    }

    /// Returns an upper bound on the number of elements in an array literal. Other casts are refused, because a type such
    /// as `oidvector` does not separate its elements with commas.
    fn max_array_elements(self, value: &Node) -> Option<usize> {
        match value.node.as_ref()? {
            NodeEnum::AConst(_) => Some(parse::string_constant(value)?.matches(',').count() + 1),
            NodeEnum::TypeCast(cast)
                if self.select_for_value(value).allows_cast_to(cast.type_name.as_ref()?) =>
            {
                self.max_array_elements(cast.arg.as_deref()?)
            }
            _ => None,
        }
    }

    /// Casts `value` to this type, or to an array of it if there are `array_bounds`.
    fn cast(self, value: &Node, array_bounds: Vec<Node>) -> Node {
        let type_name = pb::TypeName {
            names: vec![string_node(self.schema), string_node(self.comparable.as_type)],
            typemod: -1,
            array_bounds,
            ..pb::TypeName::default()
        };
        let arg = Some(Box::new(value.clone()));
        let cast = pb::TypeCast { arg, type_name: Some(type_name), location: 0 };
        Node { node: Some(NodeEnum::TypeCast(Box::new(cast))) }
    }

    fn build_comparison(
        self,
        kind: pb::AExprKind,
        qualifier: Option<&str>,
        column: &str,
        value: Node,
    ) -> Node {
        let fields = qualifier.into_iter().chain([column]).map(string_node).collect();
        let column = NodeEnum::ColumnRef(pb::ColumnRef { fields, location: 0 });
        let compared = pb::AExpr {
            kind: kind.into(),
            name: vec![string_node(self.schema), string_node("=")],
            lexpr: Some(Box::new(Node { node: Some(column) })),
            rexpr: Some(Box::new(value)),
            ..pb::AExpr::default()
        };
        Node { node: Some(NodeEnum::AExpr(Box::new(compared))) }
    }
}

fn string_node(text: &str) -> Node {
    Node { node: Some(NodeEnum::String(pb::String { sval: text.to_owned() })) }
}

/// Returns the conjuncts of a condition.
fn split_conjuncts(condition: Node) -> Vec<Node> {
    match condition.node {
        Some(NodeEnum::BoolExpr(all)) if all.boolop() == pb::BoolExprType::AndExpr => {
            all.args.into_iter().flat_map(split_conjuncts).collect()
        }
        _ => vec![condition],
    }
}

fn join_with_and(parts: Vec<Node>) -> Option<Box<Node>> {
    join_conditions(pb::BoolExprType::AndExpr, parts).map(Box::new)
}

fn join_conditions(how: pb::BoolExprType, mut parts: Vec<Node>) -> Option<Node> {
    if parts.len() < 2 {
        return parts.pop();
    }
    let all = pb::BoolExpr { xpr: None, boolop: how.into(), args: parts, location: 0 };
    Some(Node { node: Some(NodeEnum::BoolExpr(Box::new(all))) })
}

fn add_where_condition(query: &mut pb::SelectStmt, condition: Node) {
    // The parser flattens nested ANDs, so they would not parse back.
    let before = query.where_clause.take().map(|it| split_conjuncts(*it)).unwrap_or_default();
    query.where_clause =
        join_with_and(before.into_iter().chain(split_conjuncts(condition)).collect());
}

/// Returns the query of the subselect called `alias` in a FROM item, unless it is on the nullable
/// side of an outer join.
fn find_non_nullable_subselect<'n>(
    item: &'n mut Node,
    alias: &str,
) -> Option<&'n mut pb::SelectStmt> {
    match item.node.as_mut()? {
        NodeEnum::RangeSubselect(subselect) => {
            if subselect.alias.as_ref()?.aliasname != alias {
                return None;
            }
            match subselect.subquery.as_deref_mut()?.node.as_mut()? {
                NodeEnum::SelectStmt(query) => Some(query),
                _ => None,
            }
        }
        // A join with an alias hides the names of its sides.
        NodeEnum::JoinExpr(join) if join.alias.is_none() => {
            let join_type = join.jointype();
            let is_inner = join_type == pb::JoinType::JoinInner;
            let is_left_non_nullable = is_inner || join_type == pb::JoinType::JoinLeft;
            let is_right_non_nullable = is_inner || join_type == pb::JoinType::JoinRight;

            let left = join.larg.as_deref_mut();
            let right = join.rarg.as_deref_mut();
            if is_left_non_nullable
                && let Some(left) = left
                && let Some(query) = find_non_nullable_subselect(left, alias)
            {
                return Some(query);
            }
            if is_right_non_nullable { find_non_nullable_subselect(right?, alias) } else { None }
        }
        _ => None,
    }
}
