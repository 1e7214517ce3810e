//! Inlines the named windows of a `WINDOW` clause. DataFusion would not inherit clauses from a
//! window that another one builds on.

use std::ops::ControlFlow;

use datafusion::error::{DataFusionError, Result};
use datafusion::sql::sqlparser::ast::{
    Expr, Function, Ident, NamedWindowDefinition, NamedWindowExpr, Query, VisitMut, VisitorMut,
    WindowSpec, WindowType,
};
use writ_model::sqlstate::SqlState;

use super::size_limits::{TreeBudget, check_limit};
use super::{fold_ident, to_control_flow};
use crate::error::{UNDEFINED_OBJECT, pg_error, quote_for_error};

/// The maximum number of windows in one `WINDOW` clause.
const NAMED_WINDOWS_MAX: usize = 64;

/// Inlines the `named_windows` windows in `part`, but not in its subqueries.
pub(super) fn inline_named_windows(
    named_windows: &[NamedWindowDefinition],
    part: &mut impl VisitMut,
    budget: &mut TreeBudget,
) -> Result<()> {
    check_limit(named_windows.len(), NAMED_WINDOWS_MAX, "windows in one WINDOW clause")?;
    part.visit(&mut WindowInliner { named_windows, budget, subquery_depth: 0 })
        .break_value()
        .map_or(Ok(()), Err)
}

struct WindowInliner<'w> {
    named_windows: &'w [NamedWindowDefinition],
    budget: &'w mut TreeBudget,
    /// The current subquery nesting depth.
    subquery_depth: usize,
}

impl WindowInliner<'_> {
    /// Resolves a window name among the first `known` definitions.
    fn resolve_window_name(&mut self, name: &Ident, known: usize) -> Result<WindowSpec> {
        let found = self.named_windows[..known]
            .iter()
            .position(|window| fold_ident(&window.0) == fold_ident(name));
        let at = found.ok_or_else(|| {
            pg_error(
                UNDEFINED_OBJECT,
                format!("window {} does not exist", quote_for_error(&fold_ident(name))),
            )
        })?;
        match &self.named_windows[at].1 {
            NamedWindowExpr::NamedWindow(other) => self.resolve_window_name(other, at),
            NamedWindowExpr::WindowSpec(own) => self.merge_with_base_window(own, at),
        }
    }

    fn merge_with_base_window(&mut self, own: &WindowSpec, known: usize) -> Result<WindowSpec> {
        let mut own = self.budget.clone_within_budget(own)?;
        let Some(name) = own.window_name.take() else { return Ok(own) };
        let mut base = self.resolve_window_name(&name, known)?;
        if !own.partition_by.is_empty()
            || base.window_frame.is_some()
            || !own.order_by.is_empty() && !base.order_by.is_empty()
        {
            let text = format!(
                "cannot override the clauses of window {}, or copy its frame",
                quote_for_error(&fold_ident(&name))
            );
            return Err(pg_error(SqlState("42P20"), text));
        }
        base.order_by.append(&mut own.order_by);
        Ok(WindowSpec { window_frame: own.window_frame, ..base })
    }
}

impl VisitorMut for WindowInliner<'_> {
    type Break = DataFusionError;

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<Self::Break> {
        self.subquery_depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<Self::Break> {
        self.subquery_depth -= 1;
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Self::Break> {
        let (Expr::Function(Function { over: Some(over), .. }), 0) = (expr, self.subquery_depth)
        else {
            return ControlFlow::Continue(());
        };
        let whole = match &*over {
            WindowType::NamedWindow(name) => {
                self.resolve_window_name(name, self.named_windows.len())
            }
            WindowType::WindowSpec(own) => {
                self.merge_with_base_window(own, self.named_windows.len())
            }
        };
        to_control_flow(whole.map(|whole| *over = WindowType::WindowSpec(whole)))
    }
}
