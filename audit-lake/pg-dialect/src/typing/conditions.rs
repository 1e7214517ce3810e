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

    pub(crate) fn build_comparison(self, name: &str, left: Expr, right: Expr) -> Result<Expr> {
        let operator =
            parse_comparison_operator(name).ok_or_else(|| unsupported(format!("{name} here")))?;
        if let (Some(left), Some(right)) =
            (row_constructor_fields(&left), row_constructor_fields(&right))
        {
            return self.build_row_comparison(name, left, right);
        }

        let both = [left, right];
        let kinds = self.types_of(&both)?;
        let is_equality =
            matches!(operator, Operator::Eq | Operator::NotEq | Operator::IsDistinctFrom);
        if kinds.contains(&PgType::Record) || kinds.contains(&PgType::Jsonb) && !is_equality {
            return Err(unsupported(format!("{} {name} {}", kinds[0], kinds[1])));
        }
        if coercion::common_type(kinds).is_err() {
            return Err(self.undefined_function_error(name, &both));
        }

        let mut both = self.coerce_to_comparable_type(both.into())?;
        if !is_equality && self.type_of(&both[0])?.element_type().is_some() {
            return Ok(binary_expr(self.build_call("order of", both)?, operator, lit(0)));
        }
        Ok(binary_expr(both.remove(0), operator, both.remove(0)))
    }

    /// Compares two rows field by field. The first field that differs decides.
    fn build_row_comparison(self, name: &str, left: &[Expr], right: &[Expr]) -> Result<Expr> {
        if left.len() != right.len() {
            return Err(pg_error(SYNTAX_ERROR, "unequal number of entries in row expressions"));
        }

        let one = |name, at: usize| {
            self.build_comparison(
                name,
                self.types.clone_expr_within_budget(&left[at])?,
                self.types.clone_expr_within_budget(&right[at])?,
            )
        };
        if !name.starts_with(['<', '>']) || name == "<>" {
            return Ok(combine_conditions(
                (0..left.len()).map(|at| one(name, at)).collect::<Result<_>>()?,
                name != "=",
            ));
        }

        if !(1..=GUARD_CONDITIONS_MAX).contains(&left.len()) {
            return Err(unsupported(format!("{name} between rows of this length")));
        }
        (0..left.len() - 1).rev().try_fold(one(name, left.len() - 1)?, |later, at| {
            Ok(one(&name[..1], at)?.or(one("=", at)?.and(later)))
        })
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

    /// Builds a condition that `operator` holds for any of `items`, or for all of them.
    fn build_any_all_over_list(
        self,
        operator: &str,
        value: Expr,
        items: Vec<Expr>,
        is_any: bool,
    ) -> Result<Expr> {
        if operator == if is_any { "=" } else { "<>" }
            && row_constructor_fields(&value).is_none()
            && !items.is_empty()
        {
            let mut all =
                self.coerce_to_comparable_type([value].into_iter().chain(items).collect())?;

            let value = all.remove(0);
            let count = all.len();
            all.retain(|item| !matches!(self.constant_value(item), Ok(Some(PgValue::Null))));
            let unknown = (all.len() < count).then(|| lit(ScalarValue::Boolean(None)));
            let is_open = all.iter().any(|item| item.any_column_refs() || item.contains_outer());
            let within = (!all.is_empty()).then(|| value.in_list(all, !is_any));
            let within = if is_open { within.map(hide_from_simplifier) } else { within };
            return Ok(combine_conditions(within.into_iter().chain(unknown).collect(), is_any));
        }

        let one = |item| {
            self.resolve_predicate_call(
                operator,
                vec![self.types.clone_expr_within_budget(&value)?, item],
            )
        };
        Ok(combine_conditions(items.into_iter().map(one).collect::<Result<_>>()?, is_any))
    }

    fn build_any_all_over_array(
        self,
        operator: &str,
        value: Expr,
        list: Expr,
        is_any: bool,
    ) -> Result<Expr> {
        let list = match self.type_of(&list)? {
            PgType::Unknown => {
                self.coerce(list, &coercion::common_type([self.type_of(&value)?])?.array_type())?
            }
            _ => list,
        };

        let kind = self.type_of(&list)?;
        let item = kind.element_type().ok_or_else(|| {
            pg_error(SqlState("42809"), "ANY and ALL need an array on their right side")
        })?;
        let value = match coercion::common_operand_type(&[self.type_of(&value)?, item.clone()]) {
            Ok(wide @ PgType::Float8) => self.coerce(value, &wide)?,
            _ => value,
        };

        match (self.constant_value(&list)?, as_dispatch_udf_call(&list)) {
            (Some(PgValue::Null), _) => self.resolve_predicate_call(
                operator,
                vec![value, typed_literal(&PgValue::Null, item)?],
            ),
            (Some(all), _) => self.build_any_all_over_list(
                operator,
                value,
                all.items().iter().map(|one| typed_literal(one, item)).collect::<Result<_>>()?,
                is_any,
            ),
            (_, Some((_, items))) if call_descriptor(&list).starts_with("array(") => {
                self.build_any_all_over_list(operator, value, items.to_vec(), is_any)
            }
            _ => self.build_call(
                &format!("{operator}{}", if is_any { "any" } else { "all" }),
                vec![value, list],
            ),
        }
    }

    fn build_any_all_over_subquery(
        self,
        operator: &str,
        value: &Expr,
        rows: &Subquery,
        is_any: bool,
    ) -> Result<Expr> {
        let columns: Vec<Expr> = rows.subquery.schema().iter().map(Expr::from).collect();
        let values =
            row_constructor_fields(value).map_or_else(|| vec![value.clone()], <[_]>::to_vec);
        if values.len() != columns.len() {
            return Err(pg_error(
                SYNTAX_ERROR,
                format!(
                    "subquery has {} columns, and is compared with {}",
                    columns.len(),
                    values.len()
                ),
            ));
        }

        let op = parse_comparison_operator(operator)
            .ok_or_else(|| unsupported(format!("{operator} with the rows of a subquery")))?;
        let inside = self.types.expr_context_for(rows.subquery.schema());
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        for (value, column) in values.into_iter().zip(columns) {
            let kinds = [self.type_of(&value)?, inside.type_of(&column)?];
            let kind = coercion::common_operand_type(&kinds).map_err(|_| {
                self.undefined_function_error(
                    operator,
                    &kinds.map(|kind| typed_literal(&PgValue::Null, &kind).unwrap_or_default()),
                )
            })?;
            ours.push(self.comparison_key(self.coerce(value, &kind)?)?);
            theirs.push(inside.comparison_key(inside.coerce(column, &kind)?)?);
        }

        let one = |mut all: Vec<Expr>| {
            if all.len() == 1 { Ok(all.remove(0)) } else { self.datafusion_call("struct", all) }
        };
        let subquery = LogicalPlanBuilder::from(rows.subquery.as_ref().clone())
            .project([one(theirs)?.alias(format!("row{SUFFIX_MARKER}"))])?
            .build()?;
        let subquery = Subquery { subquery: subquery.into(), ..rows.clone() };
        let value = Box::new(one(ours)?);

        Ok(match (op, is_any) {
            (Operator::Eq, true) | (Operator::NotEq, false) => {
                Expr::InSubquery(InSubquery::new(value, subquery, !is_any))
            }
            _ => Expr::SetComparison(SetComparison::new(
                value,
                subquery,
                op,
                if is_any { SetQuantifier::Any } else { SetQuantifier::All },
            )),
        })
    }

    fn build_pattern_match(self, operator: &str, text: Expr, pattern: Expr) -> Result<Expr> {
        let both = [text, pattern];
        if self.types_of(&both)?.iter().any(|kind| !kind.can_implicitly_cast_to(&PgType::Text)) {
            return Err(self.undefined_function_error(operator, &both));
        }

        let [text, pattern] = both.map(|expr| self.coerce(expr, &PgType::Text));
        let text = text?;
        let pattern = pattern?;
        let is_negated = operator.starts_with('!');
        let any_case = operator.ends_with('*');
        let constant = self.as_string_constant(&pattern)?;

        if operator.contains("~~") {
            if constant.is_some_and(|pattern| {
                pattern.bytes().rev().take_while(|letter| *letter == b'\\').count() % 2 == 1
            }) {
                return Err(pg_error(
                    SqlState("22025"),
                    "LIKE pattern must not end with escape character",
                ));
            }
            return Ok(Expr::Like(Like::new(
                is_negated,
                Box::new(text),
                Box::new(pattern),
                None,
                any_case,
            )));
        }

        let written = constant
            .map(|pattern| {
                patterns::validate_and_translate_regex(&pattern, if any_case { "i" } else { "" })
            })
            .transpose()?;
        // DataFusion turns simple regular expressions into LIKE, where a backslash would be an
        // escape.
        let holds =
            match written.filter(|written| !written.contains(r"\\") && !written.contains(r"\x")) {
                Some(written) => binary_expr(text, Operator::RegexMatch, lit(written)),
                None => self.build_call(operator.trim_start_matches('!'), vec![text, pattern])?,
            };
        Ok(if is_negated { not(holds) } else { holds })
    }

    /// Builds `AND` or `OR` with short-circuit behavior. In `n <> 0 AND 10 / n > 1`, PostgreSQL
    /// skips the division if the first condition is false, but DataFusion would not.
    pub(super) fn short_circuit_and_or(
        self,
        left: Expr,
        is_and: bool,
        right: Expr,
    ) -> Result<Expr> {
        let op = if is_and { Operator::And } else { Operator::Or };
        let left = self.coerce_to_bool(left)?;
        let mut right = self.coerce_to_bool(right)?;

        // Search both sides at any depth, because DataFusion folds away the constants between the
        // lists first.
        let is_in_both = |part: &Expr| {
            in_list_left_operand(part).is_some_and(|value| {
                any_subexpr(&left, |other| in_list_left_operand(other) == Some(value))
            })
        };
        if (is_and || any_subexpr(&right, |part| matches!(part, Expr::Not(_))))
            && any_subexpr(&right, is_in_both)
            && !any_subexpr(&right, |part| subqueries::as_subquery(part).is_some())
        {
            right = hide_from_simplifier(right);
        }

        let has_subquery =
            |expr: &Expr| any_subexpr(expr, |part| subqueries::as_subquery(part).is_some());
        if may_raise_runtime_error(&right) && !has_subquery(&right) {
            let columns: HashSet<_> = right.column_refs();
            let mut before = Some(&left);
            let mut guards = Vec::new();
            for _ in 0..GUARD_CONDITIONS_MAX {
                let Some(all) = before.take() else { break };
                let last = match all {
                    Expr::BinaryExpr(BinaryExpr { left, op: its, right }) if *its == op => {
                        before = Some(left);
                        right
                    }
                    last => last,
                };

                // A guard on other tables would keep DataFusion from finding the join keys.
                let is_near = last
                    .column_refs()
                    .iter()
                    .all(|its| columns.iter().any(|own| own.relation == its.relation));
                if is_near
                    && !may_raise_runtime_error(last)
                    && !has_subquery(last)
                    && !last.is_volatile()
                {
                    guards.push(self.types.clone_expr_within_budget(last)?);
                }
            }

            if !guards.is_empty() {
                let guard = combine_conditions(guards, !is_and);
                right = self.build_case(
                    vec![
                        if is_and { guard.is_not_false() } else { guard.is_not_true() },
                        right,
                        Expr::default(),
                    ],
                    false,
                )?;
            }
        }

        Ok(binary_expr(left, op, right))
    }
}
