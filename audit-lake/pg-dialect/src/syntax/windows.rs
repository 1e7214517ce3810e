//! Inlines the named windows of a `WINDOW` clause. DataFusion would not inherit clauses from a
//! window that another one builds on.

use std::ops::ControlFlow;

use datafusion::error::{DataFusionError, Result};
use datafusion::sql::sqlparser::ast::{
    Expr, Function, Ident, NamedWindowDefinition, NamedWindowExpr, Query, VisitMut, VisitorMut,
    WindowSpec, WindowType,
};
use writ_model::sqlstate::SqlState;

use super::size_limits::{TreeBudget, within};
use super::{flow, folded};
use crate::error::{UNDEFINED_OBJECT, fault, quoted};

/// The maximum number of windows in one `WINDOW` clause.
const NAMED_MAX: usize = 64;

/// Inlines the `named` windows in `part`, but not in its subqueries.
pub(super) fn write_out(
    named: &[NamedWindowDefinition],
    part: &mut impl VisitMut,
    sizes: &mut TreeBudget,
) -> Result<()> {
    within(named.len(), NAMED_MAX, "windows in one WINDOW clause")?;
    part.visit(&mut WindowInliner { named, sizes, subqueries: 0 }).break_value().map_or(Ok(()), Err)
}

struct WindowInliner<'w> {
    named: &'w [NamedWindowDefinition],
    sizes: &'w mut TreeBudget,
    /// The current subquery nesting depth.
    subqueries: usize,
}

impl WindowInliner<'_> {
    /// Resolves a window name among the first `known` definitions.
    fn find(&mut self, name: &Ident, known: usize) -> Result<WindowSpec> {
        let found = self.named[..known].iter().position(|window| folded(&window.0) == folded(name));
        let at = found.ok_or_else(|| {
            fault(UNDEFINED_OBJECT, format!("window {} does not exist", quoted(&folded(name))))
        })?;
        match &self.named[at].1 {
            NamedWindowExpr::NamedWindow(other) => self.find(other, at),
            NamedWindowExpr::WindowSpec(own) => self.whole(own, at),
        }
    }

    fn whole(&mut self, own: &WindowSpec, known: usize) -> Result<WindowSpec> {
        let mut own = self.sizes.copy(own)?;
        let Some(name) = own.window_name.take() else { return Ok(own) };
        let mut base = self.find(&name, known)?;
        if !own.partition_by.is_empty()
            || base.window_frame.is_some()
            || !own.order_by.is_empty() && !base.order_by.is_empty()
        {
            let text = format!(
                "cannot override the clauses of window {}, or copy its frame",
                quoted(&folded(&name))
            );
            return Err(fault(SqlState("42P20"), text));
        }
        base.order_by.append(&mut own.order_by);
        Ok(WindowSpec { window_frame: own.window_frame, ..base })
    }
}

impl VisitorMut for WindowInliner<'_> {
    type Break = DataFusionError;

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<Self::Break> {
        self.subqueries += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<Self::Break> {
        self.subqueries -= 1;
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Self::Break> {
        let (Expr::Function(Function { over: Some(over), .. }), 0) = (expr, self.subqueries) else {
            return ControlFlow::Continue(());
        };
        let whole = match &*over {
            WindowType::NamedWindow(name) => self.find(name, self.named.len()),
            WindowType::WindowSpec(own) => self.whole(own, self.named.len()),
        };
        flow(whole.map(|whole| *over = WindowType::WindowSpec(whole)))
    }
}
