//! Rewrites the tables and joins of a `FROM` clause.
//!
//! `USING` and `NATURAL` become `ON`. As in PostgreSQL, a merged column is an expression over both
//! sides, and each table keeps its own column.

use std::rc::Rc;

use datafusion::error::Result;
use datafusion::logical_expr::JoinType;
use datafusion::sql::sqlparser::ast::{
    Expr, JoinConstraint, JoinOperator, ObjectName, SetExpr, TableAlias, TableFactor,
    TableWithJoins, Value,
};
use writ_model::sqlstate::{SYNTAX_ERROR, SqlState, UNDEFINED_COLUMN, UNDEFINED_TABLE};

use super::scope::{self, NameScope, ScopeColumn, TableOrigin};
use super::select::SelectList;
use super::{SyntaxRewriter, and, call, fold_ident, quoted_ident, relations};
use crate::error::{pg_error, quote_for_error, unsupported};
use crate::{SUFFIX_MARKER, catalog};

fn join_type_and_constraint(
    operator: &mut JoinOperator,
) -> Result<(JoinType, &mut JoinConstraint)> {
    let (kind, how) = match operator {
        JoinOperator::CrossJoin(how) => return Ok((JoinType::Inner, how)),
        JoinOperator::Join(how) | JoinOperator::Inner(how) => (JoinType::Inner, how),
        JoinOperator::Left(how) | JoinOperator::LeftOuter(how) => (JoinType::Left, how),
        JoinOperator::Right(how) | JoinOperator::RightOuter(how) => (JoinType::Right, how),
        JoinOperator::FullOuter(how) => (JoinType::Full, how),
        _ => return Err(unsupported("this kind of join")),
    };
    if *how == JoinConstraint::None {
        return Err(pg_error(
            SYNTAX_ERROR,
            "syntax error: JOIN needs ON or USING; use CROSS JOIN for all pairs of rows",
        ));
    }
    Ok((kind, how))
}

/// Returns the names of the columns that a join merges, or `None` if it is neither `USING` nor
/// `NATURAL`.
fn using_or_natural_column_names(
    how: &JoinConstraint,
    left: &NameScope,
    right: &NameScope,
) -> Result<Option<Vec<String>>> {
    let plain = |column_name: &ObjectName| {
        let own = if let [only] = &column_name.0[..] { only.as_ident() } else { None };
        own.map(scope::fold_and_truncate_ident).ok_or_else(|| {
            pg_error(SYNTAX_ERROR, "syntax error: column names in USING must not be qualified")
        })
    };
    match how {
        JoinConstraint::Using(names) => names.iter().map(plain).collect::<Result<_>>().map(Some),
        JoinConstraint::Natural => {
            let names = left.columns.iter().map(|column| column.name.clone());
            Ok(Some(names.filter(|name| right.columns.iter().any(|it| it.name == *name)).collect()))
        }
        JoinConstraint::On(_) | JoinConstraint::None => Ok(None),
    }
}

impl SyntaxRewriter {
    /// Rewrites a table with its joins, and returns their scope: the table and column names that
    /// they make visible. `outer_scope` holds the earlier items of `FROM`, which `LATERAL` may
    /// reference.
    pub(super) fn rewrite_joins(
        &mut self,
        tables: &mut TableWithJoins,
        outer_scope: &NameScope,
    ) -> Result<NameScope> {
        let mut left = self.rewrite_table_factor(&mut tables.relation, outer_scope)?;
        for join in &mut tables.joins {
            let lateral_scope = outer_scope.concat(&left);
            let right = self.rewrite_table_factor(&mut join.relation, &lateral_scope)?;
            let (join_type, constraint) = join_type_and_constraint(&mut join.join_operator)?;
            let mut joined_scope = left.concat_rejecting_duplicates(&right)?;

            // `USING` and `NATURAL` become `ON`. Each merged column replaces the two that it joins,
            // and comes before all other columns.
            if let Some(names) = using_or_natural_column_names(constraint, &left, &right)? {
                let (merged, condition) =
                    self.merge_using_columns(join_type, &names, &left, &right)?;
                joined_scope.columns.retain(|column| !names.contains(&column.name));
                joined_scope.columns.splice(..0, merged);
                *constraint = JoinConstraint::On(condition);
            } else {
                // A written `ON` condition can refer to both sides.
                self.with_scope(joined_scope.clone(), |rewriter| {
                    rewriter.rewrite_exprs(constraint)
                })?;
            }

            // An outer join fills the side that has no match with NULLs. The scopes share their
            // table entries, so marking `left` or `right` also marks the tables in `joined_scope`.
            if matches!(join_type, JoinType::Right | JoinType::Full) {
                left.mark_tables_nullable();
            }
            if matches!(join_type, JoinType::Left | JoinType::Full) {
                right.mark_tables_nullable();
            }
            left = joined_scope;
        }

        Ok(left)
    }

    /// Returns the merged columns for the `names` in a `USING` clause, and the equivalent `ON`
    /// condition.
    fn merge_using_columns(
        &mut self,
        join_type: JoinType,
        names: &[String],
        left: &NameScope,
        right: &NameScope,
    ) -> Result<(Vec<Rc<ScopeColumn>>, Expr)> {
        const DUPLICATE_COLUMN: SqlState = SqlState("42701");

        // A merged column takes its value from a side that the join never fills with NULLs. In a
        // full join, it takes whichever value is present.
        let merge_function = match join_type {
            JoinType::Left => "left of",
            JoinType::Right => "right of",
            JoinType::Full => "coalesce",
            _ => "either of",
        };

        let mut merged = Vec::new();
        let mut equalities = Vec::new();
        for (index, name) in names.iter().enumerate() {
            let using_error = |state, problem: &str| {
                pg_error(state, format!("column {} in USING {problem}", quote_for_error(name)))
            };
            let Some(left_column) = scope::find_unambiguous_column(&left.columns, name)? else {
                return Err(using_error(UNDEFINED_COLUMN, "does not exist in the left table"));
            };
            let Some(right_column) = scope::find_unambiguous_column(&right.columns, name)? else {
                return Err(using_error(UNDEFINED_COLUMN, "does not exist in the right table"));
            };
            if names[..index].contains(name) {
                return Err(using_error(DUPLICATE_COLUMN, "appears more than once"));
            }

            let pair = vec![left_column.value.clone(), right_column.value.clone()];
            let compared_pair = self.budget.clone_within_budget(&pair)?;
            equalities.push(call("=", compared_pair));
            let value = call(merge_function, pair);
            merged.push(Rc::new(ScopeColumn { name: name.clone(), value }));
        }

        // A natural join without common columns matches all pairs of rows.
        let always_true = Expr::value(Value::Boolean(true));
        let condition = equalities.into_iter().reduce(and).unwrap_or(always_true);
        Ok((merged, condition))
    }

    /// Rewrites one item of `FROM`: a table, subquery, function or parenthesized join. Returns its
    /// scope, which is the table and column names that it makes visible to the query.
    /// `earlier_items` is the scope of the items to its left, which `LATERAL` may reference.
    fn rewrite_table_factor(
        &mut self,
        table: &mut TableFactor,
        earlier_items: &NameScope,
    ) -> Result<NameScope> {
        // The kind of item decides how its name may be used: for example, only a stored table may
        // be qualified with a schema. We note the kind now, because the expansion below turns
        // functions and views into subqueries.
        let mut origin = match table {
            TableFactor::Table { args: None, alias: None, .. } => TableOrigin::Stored,
            TableFactor::Table { args: Some(_), .. }
            | TableFactor::Function { .. }
            | TableFactor::UNNEST { .. } => TableOrigin::Function,
            _ => TableOrigin::Other,
        };

        relations::expand_table_function_or_view(table)?;
        // Find the item's column names and alias. A parenthesized join builds its own scope
        // instead.
        let (columns, alias) = match table {
            TableFactor::NestedJoin { table_with_joins, alias } => {
                let Some(alias) = alias.take() else {
                    return self.rewrite_joins(table_with_joins, earlier_items);
                };
                let (subquery, scope) =
                    self.aliased_join_to_subquery(table_with_joins.clone(), alias, earlier_items)?;
                *table = subquery;
                return Ok(scope);
            }
            TableFactor::Derived { lateral, subquery, alias, .. } => {
                let visible_scope =
                    if *lateral { earlier_items.clone() } else { NameScope::default() };
                let columns = self
                    .with_scope(visible_scope, |rewriter| rewriter.rewrite_query(subquery, None))?;
                // An earlier rewrite moves the query of `ARRAY(SELECT …)` into `FROM` under this
                // alias.
                let is_array_subquery = *alias == Some(relations::array_subquery_alias());
                if is_array_subquery && columns.len() != 1 {
                    return Err(pg_error(SYNTAX_ERROR, "subquery must return only one column"));
                }
                (columns, alias)
            }
            // The only table function that remains is DataFusion's `generate_series`.
            TableFactor::Table { args: Some(_), alias, .. } => (vec!["value".to_owned()], alias),
            TableFactor::Table { name, alias, .. } => {
                // This also makes `name` unambiguous, and corrects `origin` for a `WITH` query.
                let columns = self.resolve_relation(name, &mut origin)?;
                (columns, alias)
            }
            other => return Err(unsupported(format!("{other} in FROM"))),
        };

        // Every table needs a name in the plan, so one without an alias gets a generated name.
        let table_alias = alias.get_or_insert_with(|| {
            let generated_name = format!("subquery{SUFFIX_MARKER}{}", earlier_items.table_count());
            relations::table_alias(&generated_name, &[])
        });
        NameScope::for_table(table_alias, columns, origin, self.depth)
    }

    /// Rewrites `(a JOIN b …) AS alias` as a subquery that selects all columns of the join. Returns
    /// the subquery and the scope that it provides.
    fn aliased_join_to_subquery(
        &mut self,
        mut joined: Box<TableWithJoins>,
        mut alias: TableAlias,
        earlier_items: &NameScope,
    ) -> Result<(TableFactor, NameScope)> {
        // The joined tables move into the subquery, which is one nesting level deeper.
        self.depth += 1;
        let inner_scope = self.rewrite_joins(&mut joined, earlier_items)?;
        self.depth -= 1;

        let lateral = relations::has_lateral(&joined);
        let columns = self.budget.clone_columns_within_budget(&inner_scope.columns)?;
        let items = SelectList::new(columns, &inner_scope);

        // Build the subquery from a template, and replace its `*` with the explicit columns.
        let join = TableFactor::NestedJoin { table_with_joins: joined, alias: None };
        let mut subquery = relations::parse_query_replacing_table("SELECT * FROM t", join)?;
        if let SetExpr::Select(select) = subquery.body.as_mut() {
            let is_sent_to_client = false;
            select.projection = items.to_select_items(&inner_scope, is_sent_to_client);
        }

        // Outside the subquery, only the alias is visible.
        let scope =
            NameScope::for_table(&mut alias, items.plan_names, TableOrigin::Other, self.depth)?;
        let table = TableFactor::Derived {
            lateral,
            subquery: subquery.into(),
            alias: Some(alias),
            sample: None,
        };
        Ok((table, scope))
    }

    /// Returns the columns of a table or `WITH` query, and replaces `name` with an unambiguous
    /// name. Updates `origin` if the name refers to a `WITH` query.
    fn resolve_relation(
        &self,
        name: &mut ObjectName,
        origin: &mut TableOrigin,
    ) -> Result<Vec<String>> {
        // The name is read from the right: the table, and then its schema if there is one.
        let mut parts = name.0.iter().rev().filter_map(|part| part.as_ident().map(fold_ident));
        let table = parts.next().unwrap_or_default();
        let written_schema = parts.next();

        // A `WITH` query hides a table of the same name, unless the name is qualified.
        if written_schema.is_none()
            && let Some(cte) = self.ctes.find(&table)
        {
            *name = ObjectName::from(vec![cte.alias.name.clone()]);
            *origin = TableOrigin::Other;
            return cte.columns();
        }

        let schema = written_schema.as_deref().unwrap_or("public");
        *name = ObjectName::from(vec![quoted_ident(schema), quoted_ident(&table)]);
        if let Some(columns) = catalog::column_names(schema, &table)? {
            return Ok(columns);
        }

        // The error shows the name as the client wrote it.
        let written_name =
            if written_schema.is_some() { format!("{schema}.{table}") } else { table };
        let message = format!(
            "relation {} does not exist; \\d lists the lake's tables",
            quote_for_error(&written_name)
        );
        Err(pg_error(UNDEFINED_TABLE, message))
    }
}
