//! Comparisons and pattern matching. They use DataFusion's own operators wherever possible, because
//! it relies on those to prune files and to find join keys.

use std::collections::HashSet;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::error::Result;
use datafusion::logical_expr::expr::{InSubquery, Like, SetComparison, SetQuantifier};
use datafusion::logical_expr::{
    BinaryExpr, Expr, LogicalPlanBuilder, Operator, Subquery, binary_expr, cast, lit, not,
};
use writ_model::sqlstate::{SYNTAX_ERROR, SqlState};

use super::coercion::{self, as_dispatch_udf_call, call_descriptor, typed_literal};
use super::{ExprContext, literal_text};
use crate::error::{pg_error, unsupported};
use crate::functions::patterns;
use crate::values::{PgType, PgValue};
use crate::{SUFFIX_MARKER, any_subexpr, subqueries};

/// The maximum number of preceding conditions that are considered as guards for a condition that
/// can fail.
const GUARD_CONDITIONS_MAX: usize = 8;

fn parse_comparison_operator(name: &str) -> Option<Operator> {
    Some(match name {
        "=" => Operator::Eq,
        "<>" => Operator::NotEq,
        "<" => Operator::Lt,
        "<=" => Operator::LtEq,
        ">" => Operator::Gt,
        ">=" => Operator::GtEq,
        "is distinct from" => Operator::IsDistinctFrom,
        _ => return None,
    })
}

/// Returns the fields of a row constructor such as `(a, b)`.
pub(crate) fn row_constructor_fields(expr: &Expr) -> Option<&[Expr]> {
    match expr {
        Expr::ScalarFunction(call) if call.name() == "struct" => Some(&call.args),
        _ => None,
    }
}

/// Combines conditions into a balanced tree, with `OR` if `is_any` is set and with `AND` otherwise.
pub(super) fn combine_conditions(mut all: Vec<Expr>, is_any: bool) -> Expr {
    if all.len() < 2 {
        return all.pop().unwrap_or_else(|| lit(!is_any));
    }
    let later = combine_conditions(all.split_off(all.len() / 2), is_any);
    binary_expr(
        combine_conditions(all, is_any),
        if is_any { Operator::Or } else { Operator::And },
        later,
    )
}

/// Returns true if `expr` can fail depending on a column's value, as a division, a cast, `ln` or
/// `sqrt` can.
pub(super) fn may_raise_runtime_error(expr: &Expr) -> bool {
    any_subexpr(expr, |part| {
        let is_read =
            |argument: Option<&Expr>| argument.is_some_and(|argument| argument.any_column_refs());
        let name = call_descriptor(part);
        let last = as_dispatch_udf_call(part).and_then(|(_, arguments)| arguments.last());
        ["/(", "%(", "cast of(", "cast longer(", "ln(", "sqrt("]
            .iter()
            .any(|known| name.starts_with(known))
            && is_read(last)
    })
}

/// Returns the tested value if `expr` is an `IN` list, or if DataFusion may turn it into one.
fn in_list_left_operand(expr: &Expr) -> Option<&Expr> {
    fn equality_left_operand(expr: &Expr) -> Option<&Expr> {
        match expr {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, .. }) => Some(left),
            Expr::InList(within) => Some(&within.expr),
            _ => None,
        }
    }
    match expr {
        Expr::InList(within) => Some(&within.expr),
        Expr::Not(other) => in_list_left_operand(other),
        Expr::BinaryExpr(BinaryExpr { op: Operator::Or, right, .. }) => {
            equality_left_operand(right)
        }
        _ => None,
    }
}

/// Hides a boolean from DataFusion's simplifier, which would merge two `IN` lists on the same value
/// and mishandle NULL.
fn hide_from_simplifier(truth: Expr) -> Expr {
    cast(cast(truth, DataType::Int8), DataType::Boolean)
}

impl ExprContext<'_> {
    pub(super) fn resolve_predicate_call(
        self,
        name: &str,
        mut arguments: Vec<Expr>,
    ) -> Result<Expr> {
        let take = std::mem::take;
        match (name, &mut arguments[..]) {
            (_, [left, right]) if parse_comparison_operator(name).is_some() => self.build_comparison(name, take(left), take(right)),
            ("not", [condition]) => Ok(match self.coerce_to_bool(take(condition))? {
                Expr::InSubquery(within) => Expr::InSubquery(InSubquery { negated: !within.negated, ..within }),
                other => not(other),
            }),
            ("is null" | "is not null", all) => Ok(combine_conditions(all.iter().map(|field| if name == "is null" { Expr::is_null } else { Expr::is_not_null }(field.clone())).collect(), false)),
            ("is between", [value, low, high]) => {
                Ok(self.build_comparison(">=", self.types.clone_expr_within_budget(value)?, take(low))?.and(self.build_comparison("<=", take(value), take(high))?))
            }
            ("in list", [value, items @ ..]) => self.build_in_list(take(value), items.to_vec()),
            ("any item" | "all items", [operator, value, list]) => self.build_any_all_over_array(literal_text(operator), take(value), take(list), name == "any item"),
            ("any row" | "all rows", [operator, value, Expr::Exists(rows)]) => self.build_any_all_over_subquery(literal_text(operator), &take(value), &rows.subquery, name == "any row"),
            ("~~" | "~~*" | "!~~" | "!~~*" | "~" | "~*" | "!~" | "!~*", [text, pattern]) => self.build_pattern_match(name, take(text), take(pattern)),
            ("+" | "-" | "*" | "/", [_, _]) => self.build_call(name, self.coerce_operands_if_float4(arguments)?),
            _ => self.build_call(name, arguments),
        }
    }

    /// Converts all expressions to one type that DataFusion orders as PostgreSQL does.
    pub(super) fn coerce_to_comparable_type(self, all: Vec<Expr>) -> Result<Vec<Expr>> {
        let kind =
            coercion::common_type(self.types_of(&all)?).ok().filter(|kind| *kind != PgType::Json);
        if kind.is_none() {
            return Err(self.undefined_function_error("=", &all[..all.len().min(2)]));
        }
        self.coerce_to_common_type(self.coerce_operands_if_float4(all)?)?
            .into_iter()
            .map(|value| self.comparison_key(value))
            .collect()
    }

    /// Returns the expression by which a value is compared.
    fn comparison_key(self, value: Expr) -> Result<Expr> {
        if self.type_of(&value)? == PgType::Jsonb {
            self.build_call("bare of", vec![value])
        } else {
            self.sort_key(value)
        }
    }

    /// Returns the sort key of a value. An interval sorts by its length.
    pub(crate) fn sort_key(self, value: Expr) -> Result<Expr> {
        if self.type_of(&value)? == PgType::Interval {
            self.build_call("span of", vec![value])
        } else {
            Ok(value)
        }
    }

    /// Like [`Self::sort_key`], but also handles `jsonb`. Use it only where nothing but the order
    /// matters.
    pub(crate) fn sort_key_with_jsonb(self, value: Expr) -> Result<Expr> {
        if self.type_of(&value)? == PgType::Jsonb {
            self.build_call("rank of", vec![value])
        } else {
            self.sort_key(value)
        }
    }

    /// Builds the comparison `left name right`, where `name` is an operator such as `<=`.
    pub(crate) fn build_comparison(self, name: &str, left: Expr, right: Expr) -> Result<Expr> {
        let operator =
            parse_comparison_operator(name).ok_or_else(|| unsupported(format!("{name} here")))?;
        if let Some(left_fields) = row_constructor_fields(&left)
            && let Some(right_fields) = row_constructor_fields(&right)
        {
            return self.build_row_comparison(name, left_fields, right_fields);
        }

        // Other records cannot be compared at all, and `jsonb` only for equality.
        let operands = [left, right];
        let kinds = self.types_of(&operands)?;
        let is_equality =
            matches!(operator, Operator::Eq | Operator::NotEq | Operator::IsDistinctFrom);
        let orders_jsonb = kinds.contains(&PgType::Jsonb) && !is_equality;
        if kinds.contains(&PgType::Record) || orders_jsonb {
            return Err(unsupported(format!("{} {name} {}", kinds[0], kinds[1])));
        }
        if coercion::common_type(kinds).is_err() {
            return Err(self.undefined_function_error(name, &operands));
        }

        // DataFusion orders NULL elements differently, so arrays are ordered by a function whose
        // result is negative, zero or positive.
        let mut keys = self.coerce_to_comparable_type(operands.into())?;
        if !is_equality && self.type_of(&keys[0])?.element_type().is_some() {
            let ordering = self.build_call("order of", keys)?;
            return Ok(binary_expr(ordering, operator, lit(0)));
        }

        let left_key = keys.remove(0);
        let right_key = keys.remove(0);
        Ok(binary_expr(left_key, operator, right_key))
    }

    /// Compares two rows field by field with the operator `name`. The first field that differs
    /// decides.
    fn build_row_comparison(self, name: &str, left: &[Expr], right: &[Expr]) -> Result<Expr> {
        if left.len() != right.len() {
            return Err(pg_error(SYNTAX_ERROR, "unequal number of entries in row expressions"));
        }

        let compare_field = |operator: &str, index: usize| {
            let left_field = self.types.clone_expr_within_budget(&left[index])?;
            let right_field = self.types.clone_expr_within_budget(&right[index])?;
            self.build_comparison(operator, left_field, right_field)
        };

        // Rows are equal if all their fields are, and differ if any field does.
        let is_ordering = name.starts_with(['<', '>']) && name != "<>";
        if !is_ordering {
            let comparisons =
                (0..left.len()).map(|index| compare_field(name, index)).collect::<Result<_>>()?;
            let is_any = name != "=";
            return Ok(combine_conditions(comparisons, is_any));
        }

        // The condition below nests once for each field, so the length is limited.
        if !(1..=GUARD_CONDITIONS_MAX).contains(&left.len()) {
            return Err(unsupported(format!("{name} between rows of this length")));
        }

        // `(a, b) <= (c, d)` becomes `a < c OR (a = c AND b <= d)`, built from the last field.
        let strict_operator = if name.starts_with('<') { "<" } else { ">" };
        let last = left.len() - 1;
        let mut condition = compare_field(name, last)?;
        for index in (0..last).rev() {
            let decides = compare_field(strict_operator, index)?;
            let is_tied = compare_field("=", index)?;
            condition = decides.or(is_tied.and(condition));
        }
        Ok(condition)
    }

    /// Builds `IN (…)`. Two or more items without column references are first converted to a common
    /// type with the value, which matters if that type is `real`.
    fn build_in_list(self, value: Expr, items: Vec<Expr>) -> Result<Expr> {
        let (read, mut fixed): (Vec<_>, Vec<_>) =
            items.into_iter().partition(Expr::any_column_refs);
        let kinds = self.types_of(&fixed)?.into_iter().chain([self.type_of(&value)?]);
        if let (Ok(real @ PgType::Float4), 2..) = (coercion::common_type(kinds), fixed.len()) {
            fixed =
                fixed.into_iter().map(|item| self.coerce(item, &real)).collect::<Result<_>>()?;
        }
        self.build_any_all_over_list("=", value, fixed.into_iter().chain(read).collect(), true)
    }

    /// Builds `value operator ANY (items)`, or the same with `ALL` if `is_any` is false.
    fn build_any_all_over_list(
        self,
        operator: &str,
        value: Expr,
        items: Vec<Expr>,
        is_any: bool,
    ) -> Result<Expr> {
        // `= ANY` means `IN`, and `<> ALL` means `NOT IN`.
        let in_list_operator = if is_any { "=" } else { "<>" };
        if operator == in_list_operator
            && row_constructor_fields(&value).is_none()
            && !items.is_empty()
        {
            let is_negated = !is_any;
            return self.build_in_list_test(value, items, is_negated);
        }

        // Otherwise, each item gets a comparison of its own.
        let mut conditions = Vec::new();
        for item in items {
            let value = self.types.clone_expr_within_budget(&value)?;
            conditions.push(self.resolve_predicate_call(operator, vec![value, item])?);
        }
        Ok(combine_conditions(conditions, is_any))
    }

    /// Builds `value IN (items)`, or `value NOT IN (items)` if `is_negated` is true.
    fn build_in_list_test(self, value: Expr, items: Vec<Expr>, is_negated: bool) -> Result<Expr> {
        // Convert the value and the items to one type.
        let operands = [value].into_iter().chain(items).collect();
        let mut items = self.coerce_to_comparable_type(operands)?;
        let value = items.remove(0);

        // NULL items leave the list, and become one NULL condition at the end.
        let count_with_nulls = items.len();
        items.retain(|item| !matches!(self.constant_value(item), Ok(Some(PgValue::Null))));
        let has_null = items.len() < count_with_nulls;

        let mut conditions = Vec::new();
        if !items.is_empty() {
            // DataFusion's simplifier mishandles NULL in lists, and a column may be NULL.
            let reads_columns =
                items.iter().any(|item| item.any_column_refs() || item.contains_outer());
            let in_list = value.in_list(items, is_negated);
            conditions.push(if reads_columns { hide_from_simplifier(in_list) } else { in_list });
        }
        if has_null {
            conditions.push(lit(ScalarValue::Boolean(None)));
        }

        // `IN` needs any of the conditions to hold, and `NOT IN` needs all of them.
        let is_any = !is_negated;
        Ok(combine_conditions(conditions, is_any))
    }

    /// Builds `value operator ANY (list)` for an array, or the same with `ALL` if `is_any` is
    /// false.
    fn build_any_all_over_array(
        self,
        operator: &str,
        mut value: Expr,
        mut list: Expr,
        is_any: bool,
    ) -> Result<Expr> {
        const WRONG_OBJECT_TYPE: SqlState = SqlState("42809");

        // An untyped literal such as `'{1,2}'` is read as an array of the value's type.
        if self.type_of(&list)? == PgType::Unknown {
            let value_type = coercion::common_type([self.type_of(&value)?])?;
            list = self.coerce(list, &value_type.array_type())?;
        }

        let list_type = self.type_of(&list)?;
        let Some(item_type) = list_type.element_type() else {
            let message = "ANY and ALL need an array on their right side";
            return Err(pg_error(WRONG_OBJECT_TYPE, message));
        };

        // PostgreSQL compares `real` with other numeric types as `double precision`.
        let operand_types = [self.type_of(&value)?, item_type.clone()];
        if matches!(coercion::common_operand_type(&operand_types), Ok(PgType::Float8)) {
            value = self.coerce(value, &PgType::Float8)?;
        }

        // If the items are known during planning, compare with them as a list.
        if let Some(array) = self.constant_value(&list)? {
            // A NULL array gives the same result as a comparison with NULL.
            if matches!(array, PgValue::Null) {
                let null = typed_literal(&PgValue::Null, item_type)?;
                return self.resolve_predicate_call(operator, vec![value, null]);
            }
            let mut items = Vec::new();
            for item in array.items() {
                items.push(typed_literal(item, item_type)?);
            }
            return self.build_any_all_over_list(operator, value, items, is_any);
        }
        // The items of `ARRAY[a, b]` are known too, even if they are not constants. That
        // constructor has already become a call of the internal function `array`.
        if let Some((_, items)) = as_dispatch_udf_call(&list)
            && call_descriptor(&list).starts_with("array(")
        {
            return self.build_any_all_over_list(operator, value, items.to_vec(), is_any);
        }

        // Otherwise, a function such as `=any` searches the array at run time.
        let quantifier = if is_any { "any" } else { "all" };
        self.build_call(&format!("{operator}{quantifier}"), vec![value, list])
    }

    /// Builds `value operator ANY (rows)` for a subquery, or the same with `ALL` if `is_any` is
    /// false.
    fn build_any_all_over_subquery(
        self,
        operator: &str,
        value: &Expr,
        rows: &Subquery,
        is_any: bool,
    ) -> Result<Expr> {
        // `value` may be a row such as `(a, b)`. Each of its fields is paired with a column of the
        // subquery, and each pair is converted to comparable keys. The outer keys come from
        // `value`, and the inner keys from the subquery.
        let pairs = Self::pair_values_with_columns(value, rows)?;
        let op = parse_comparison_operator(operator)
            .ok_or_else(|| unsupported(format!("{operator} with the rows of a subquery")))?;
        let (outer_keys, inner_keys) =
            self.build_subquery_comparison_keys(operator, pairs, rows)?;

        // DataFusion compares with a single column, so several keys are packed into a struct.
        let pack_into_one = |mut keys: Vec<Expr>| {
            if keys.len() == 1 { Ok(keys.remove(0)) } else { self.datafusion_call("struct", keys) }
        };
        let inner_row = pack_into_one(inner_keys)?.alias(format!("row{SUFFIX_MARKER}"));
        let plan = LogicalPlanBuilder::from(rows.subquery.as_ref().clone())
            .project([inner_row])?
            .build()?;
        let subquery = Subquery { subquery: plan.into(), ..rows.clone() };
        let outer_row = Box::new(pack_into_one(outer_keys)?);

        // `= ANY` means `IN`, and `<> ALL` means `NOT IN`.
        let in_operator = if is_any { Operator::Eq } else { Operator::NotEq };
        if op == in_operator {
            let is_negated = !is_any;
            return Ok(Expr::InSubquery(InSubquery::new(outer_row, subquery, is_negated)));
        }
        let quantifier = if is_any { SetQuantifier::Any } else { SetQuantifier::All };
        Ok(Expr::SetComparison(SetComparison::new(outer_row, subquery, op, quantifier)))
    }

    /// Pairs `value`, or each of its fields if it is a row, with a column of the subquery `rows`.
    /// Fails if their numbers differ.
    fn pair_values_with_columns(value: &Expr, rows: &Subquery) -> Result<Vec<(Expr, Expr)>> {
        let columns: Vec<Expr> = rows.subquery.schema().iter().map(Expr::from).collect();
        let values = match row_constructor_fields(value) {
            Some(fields) => fields.to_vec(),
            None => vec![value.clone()],
        };
        if values.len() != columns.len() {
            let message = format!(
                "subquery has {} columns, and is compared with {}",
                columns.len(),
                values.len()
            );
            return Err(pg_error(SYNTAX_ERROR, message));
        }
        Ok(values.into_iter().zip(columns).collect())
    }

    /// Converts each pair of an outer value and a column of `rows` to a common type. Returns the
    /// comparison keys of the values, and those of the columns.
    fn build_subquery_comparison_keys(
        self,
        operator: &str,
        pairs: Vec<(Expr, Expr)>,
        rows: &Subquery,
    ) -> Result<(Vec<Expr>, Vec<Expr>)> {
        let inner_context = self.types.expr_context_for(rows.subquery.schema());
        let mut outer_keys = Vec::new();
        let mut inner_keys = Vec::new();
        for (value, column) in pairs {
            let kinds = [self.type_of(&value)?, inner_context.type_of(&column)?];
            let Ok(kind) = coercion::common_operand_type(&kinds) else {
                let nulls =
                    kinds.map(|kind| typed_literal(&PgValue::Null, &kind).unwrap_or_default());
                return Err(self.undefined_function_error(operator, &nulls));
            };

            let value = self.coerce(value, &kind)?;
            outer_keys.push(self.comparison_key(value)?);
            let column = inner_context.coerce(column, &kind)?;
            inner_keys.push(inner_context.comparison_key(column)?);
        }
        Ok((outer_keys, inner_keys))
    }

    /// Builds a `LIKE` match (`~~`) or a regular expression match (`~`). A leading `!` in
    /// `operator` negates the match, and a trailing `*` makes it ignore case.
    fn build_pattern_match(self, operator: &str, text: Expr, pattern: Expr) -> Result<Expr> {
        let operands = [text, pattern];
        let kinds = self.types_of(&operands)?;
        if kinds.iter().any(|kind| !kind.can_implicitly_cast_to(&PgType::Text)) {
            return Err(self.undefined_function_error(operator, &operands));
        }

        let [text, pattern] = operands;
        let text = self.coerce(text, &PgType::Text)?;
        let pattern = self.coerce(pattern, &PgType::Text)?;
        if operator.contains("~~") {
            self.build_like_match(operator, text, pattern)
        } else {
            self.build_regex_match(operator, text, pattern)
        }
    }

    /// Builds a match of two `text` values with one of the `LIKE` operators, such as `!~~*`.
    fn build_like_match(self, operator: &str, text: Expr, pattern: Expr) -> Result<Expr> {
        const INVALID_ESCAPE_SEQUENCE: SqlState = SqlState("22025");

        if let Some(constant) = self.as_string_constant(&pattern)? {
            // With an odd number of backslashes at the end, the last one escapes nothing.
            let trailing_escapes = constant.bytes().rev().take_while(|byte| *byte == b'\\').count();
            if trailing_escapes % 2 == 1 {
                let message = "LIKE pattern must not end with escape character";
                return Err(pg_error(INVALID_ESCAPE_SEQUENCE, message));
            }
        }

        let is_negated = operator.starts_with('!');
        let ignores_case = operator.ends_with('*');
        let like = Like::new(is_negated, Box::new(text), Box::new(pattern), None, ignores_case);
        Ok(Expr::Like(like))
    }

    /// Builds a match of two `text` values with a regular expression operator, such as `!~*`.
    fn build_regex_match(self, operator: &str, text: Expr, pattern: Expr) -> Result<Expr> {
        let flags = if operator.ends_with('*') { "i" } else { "" };
        let translated = match self.as_string_constant(&pattern)? {
            Some(constant) => Some(patterns::validate_and_translate_regex(&constant, flags)?),
            None => None,
        };

        // A constant pattern can use DataFusion's own operator, unless it may match a backslash.
        // DataFusion turns simple regular expressions into LIKE, where that would be an escape.
        let is_match = match translated {
            Some(regex) if !regex.contains(r"\\") && !regex.contains(r"\x") => {
                binary_expr(text, Operator::RegexMatch, lit(regex))
            }
            _ => self.build_call(operator.trim_start_matches('!'), vec![text, pattern])?,
        };
        Ok(if operator.starts_with('!') { not(is_match) } else { is_match })
    }

    /// Builds `AND` or `OR` with short-circuit behavior. In `n <> 0 AND 10 / n > 1`, PostgreSQL
    /// skips the division if the first condition is false, but DataFusion would not.
    ///
    /// If `right` can fail, it is wrapped in a `CASE` that evaluates it only where its value
    /// matters. The `CASE` tests copies of conditions from `left`, which are called guards.
    pub(super) fn short_circuit_and_or(
        self,
        left: Expr,
        is_and: bool,
        right: Expr,
    ) -> Result<Expr> {
        let op = if is_and { Operator::And } else { Operator::Or };
        let left = self.coerce_to_bool(left)?;
        let mut right = self.coerce_to_bool(right)?;

        // DataFusion's simplifier mishandles NULL when it merges two `IN` lists on the same value.
        if may_merge_in_lists(&left, is_and, &right) && !includes_subquery(&right) {
            right = hide_from_simplifier(right);
        }

        // Only a right side that can fail needs a guard. One with a subquery is left as it is.
        if !may_raise_runtime_error(&right) || includes_subquery(&right) {
            return Ok(binary_expr(left, op, right));
        }

        // A false guard decides `AND`, and a true guard decides `OR`. The right side becomes
        // `CASE WHEN is_undecided THEN right ELSE NULL END`.
        let guards = self.copy_guard_conditions(&left, op, &right)?;
        if !guards.is_empty() {
            let is_or = !is_and;
            let guard = combine_conditions(guards, is_or);
            let is_undecided = if is_and { guard.is_not_false() } else { guard.is_not_true() };
            let has_operand = false;
            right = self.build_case(vec![is_undecided, right, Expr::default()], has_operand)?;
        }
        Ok(binary_expr(left, op, right))
    }

    /// Copies the operands of `op` in `left` that can guard the evaluation of `right`. A guard must
    /// be safe to evaluate twice.
    fn copy_guard_conditions(self, left: &Expr, op: Operator, right: &Expr) -> Result<Vec<Expr>> {
        let right_columns: HashSet<_> = right.column_refs();
        let mut guards = Vec::new();
        for condition in last_operands(left, op) {
            // A guard on other tables would keep DataFusion from finding the join keys.
            let reads_same_tables = condition
                .column_refs()
                .iter()
                .all(|column| right_columns.iter().any(|other| other.relation == column.relation));
            if reads_same_tables
                && !may_raise_runtime_error(condition)
                && !includes_subquery(condition)
                && !condition.is_volatile()
            {
                guards.push(self.types.clone_expr_within_budget(condition)?);
            }
        }
        Ok(guards)
    }
}

/// Returns whether `expr` is a subquery or has one among its parts.
fn includes_subquery(expr: &Expr) -> bool {
    any_subexpr(expr, |part| subqueries::as_subquery(part).is_some())
}

/// Returns up to `GUARD_CONDITIONS_MAX` operands of a chain of `op`, the last one first.
fn last_operands(mut chain: &Expr, op: Operator) -> Vec<&Expr> {
    let mut operands: Vec<&Expr> = Vec::new();
    for _ in 0..GUARD_CONDITIONS_MAX {
        match chain {
            Expr::BinaryExpr(BinaryExpr { left, op: chain_op, right }) if *chain_op == op => {
                operands.push(right);
                chain = left;
            }
            first => {
                operands.push(first);
                break;
            }
        }
    }
    operands
}

/// Returns true if DataFusion may merge an `IN` list in `left` with one in `right`. The two sides
/// are combined with `AND` if `is_and` is set, and with `OR` otherwise.
fn may_merge_in_lists(left: &Expr, is_and: bool, right: &Expr) -> bool {
    // Search both sides at any depth, because DataFusion folds away the constants between the
    // lists first.
    let is_in_both = |part: &Expr| {
        let Some(value) = in_list_left_operand(part) else { return false };
        any_subexpr(left, |other| in_list_left_operand(other) == Some(value))
    };
    let may_merge = is_and || any_subexpr(right, |part| matches!(part, Expr::Not(_)));
    may_merge && any_subexpr(right, is_in_both)
}
