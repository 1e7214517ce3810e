//! Follows the writes inside the SQL and PL/pgSQL functions and procedures that a statement calls.

use std::mem::take;

use writ_decision::flows::{Row, Sources};
use writ_model::catalog::FIRST_USER_OID;

use super::FlowTracer;
use crate::hardening::own_search_path;

/// The most bodies that are traced for one query string.
const CALLS_MAX: usize = 256;
/// The deepest chain of calls that is traced.
const CALL_DEPTH_MAX: usize = 16;

/// A function whose body is being traced.
pub(super) struct ActiveCall {
    /// The sources of all of its arguments.
    pub(super) arguments: Sources,
    pub(super) search_path: Option<Vec<String>>,
}

impl FlowTracer<'_> {
    /// Records what each user-defined function with this name stores, if it gets `arguments` with these sources.
    pub(super) fn trace_bodies(&mut self, name: &str, arguments: &Sources) {
        let catalog = self.trace.context.catalog;

        for function in catalog.functions_named(name).filter(|it| it.oid >= FIRST_USER_OID) {
            let Some(definition) = catalog.function_body(function.oid) else { continue };
            let Some(body) = definition.body.as_deref() else { continue };
            let call = (function.oid, arguments.clone());
            let is_within_limits =
                self.traced_calls.len() < CALLS_MAX && self.calls.len() < CALL_DEPTH_MAX;
            if !is_within_limits
                || definition.extension.is_some()
                || self.traced_calls.contains(&call)
            {
                continue;
            }
            self.traced_calls.push(call);

            // The body sees its arguments, and none of the caller's names.
            let outer_scope = take(&mut self.scope);
            let outer_ctes = take(&mut self.ctes);
            self.scope.enter();
            for argument in definition.arguments.iter().chain([&function.name]) {
                self.scope.add_record(argument, Row::unknown(arguments.clone()));
            }

            let search_path = own_search_path(catalog, function.oid);
            self.calls.push(ActiveCall { arguments: arguments.clone(), search_path });
            self.with_real_values(|tracer| tracer.trace_block_text(body));
            self.calls.pop();

            self.scope = outer_scope;
            self.ctes = outer_ctes;
        }
    }
}
