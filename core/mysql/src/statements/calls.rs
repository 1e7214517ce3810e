//! Reads `CALL`. A rule can permit a procedure by its name, as it can a function.

use writ_model::facts::{SessionEffect, ValueRetention};
use writ_model::{RelationUse, StatementKind};

use super::ReadResult;
use crate::analyzer::{StatementAnalyzer, merge_use, relation_use};
use crate::catalog::RoutineKind;
use crate::code_search::{CodeRead, CodeSearch};
use crate::syntax::lexer::syntax_error;

impl StatementAnalyzer<'_> {
    /// Reads `CALL name [(arguments)]`.
    pub(super) fn read_call(&mut self) -> ReadResult {
        let tokens = self.tokens;
        self.add_kind(StatementKind::Call);
        let name = tokens.object_name(1).ok_or_else(|| syntax_error("CALL needs a name"))?;
        let open = name.tokens.end;
        let end = if tokens.is_symbol(open, b'(') { tokens.skip_group(open) } else { open };
        if end != tokens.len() {
            return Err(syntax_error("unexpected text after the arguments of CALL"));
        }
        self.read_expressions(StatementKind::Call, open);

        let (schema, _) = self.full_name(&name);
        let routine = self.catalog.routine(&schema, &name.name, RoutineKind::Procedure);
        let qualified = format!("{schema}.{}", name.name.to_lowercase());
        self.facts.functions.insert(qualified.clone());
        self.facts.opaque.insert(self.catalog.reason_for_call(
            &schema,
            &name.name,
            RoutineKind::Procedure,
        ));

        // Screening and the audit log need the reads. As with those of a view, no rule has to permit them.
        let search = CodeSearch::of_routine(routine, self.catalog);
        for CodeRead { table, columns, .. } in &search.reads {
            let used = relation_use(table, columns.clone());
            merge_use(&mut self.facts.reads, RelationUse { through_view: true, ..used });

            let triggers = table.triggers.iter();
            self.fired_triggers
                .extend(triggers.map(|[name, ..]| format!("{}.{name}", table.schema)));
        }

        self.facts.session.insert(SessionEffect::Names);
        if search.has_ddl || search.gap.is_some() {
            self.facts.session.insert(SessionEffect::Definitions);
        }
        if search.changes_session || !search.temporary_tables.is_empty() {
            self.facts.rows.retention = ValueRetention::Kept;
        }
        self.session.creates.clone_from(&search.temporary_tables);
        self.procedure = Some((qualified, search));
        Ok(())
    }
}
