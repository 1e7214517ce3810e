//! Analyzes the DDL of policies, triggers and rules.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::StatementKind as Kind;
use writ_model::facts::SessionEffect;

use crate::analyzer::Analyzer;
use crate::analyzer::state::DataRetention;
use crate::syntax_tree::visitor::Children;

impl Analyzer<'_> {
    /// Analyses DDL for row security policies, triggers and rewrite rules. Each has expressions
    /// that PostgreSQL later evaluates on the real rows of one relation.
    ///
    /// `with_relation_scope` puts that relation's columns in scope, and `children(walk)` analyses
    /// the expressions of a field.
    pub(crate) fn analyze_policy_trigger_or_rule(&mut self, node: &mut Node) {
        let Self { resolver, script, collector, clause, .. } = self;
        match node.node.as_mut() {
            Some(NodeEnum::CreatePolicyStmt(policy)) => {
                collector.add_kind(Kind::Create, clause);

                // A policy hides rows from other sessions, so it also counts as an ALTER.
                let table = policy.table.clone();
                if let Some(table) = &table {
                    _ = collector.record_implicit_alter(table, resolver, clause);
                }
                self.with_relation_scope(table.as_ref(), DataRetention::Rows, |walk| {
                    policy.qual.children(walk);
                    policy.with_check.children(walk);
                });
            }
            Some(NodeEnum::AlterPolicyStmt(policy)) => {
                collector.add_kind(Kind::Alter, clause);
                let table = policy.table.clone();
                self.with_relation_scope(table.as_ref(), DataRetention::Rows, |walk| {
                    policy.qual.children(walk);
                    policy.with_check.children(walk);
                });
            }
            Some(NodeEnum::CreateTrigStmt(trigger)) => self.analyze_create_trigger(trigger),
            Some(NodeEnum::RuleStmt(rule)) => {
                collector.add_kind(Kind::Create, clause);
                collector.facts.defines.insert(rule.rulename.clone());

                let table = rule.relation.clone();
                let existing_relation = match &table {
                    Some(table) => collector.record_relation_use(table, resolver, script, clause),
                    None => None,
                };
                if let Some(relation) = existing_relation {
                    // A rule changes the effect of everyone's statements on the relation.
                    collector.add_kind(Kind::Alter, clause);

                    // If OLD and NEW are rows of a view, the rule reads its base relations. The
                    // pass that applies masks need not record that.
                    let is_rewriting = self.rewriter.masks.is_some();
                    if !is_rewriting {
                        self.record_view_reads(&relation);
                    }
                }

                self.with_relation_scope(table.as_ref(), DataRetention::Rows, |walk| {
                    rule.where_clause.children(walk);
                    for action in &mut rule.actions {
                        walk.analyze_statement(action);
                    }
                });
                self.script.record_redefinition(&mut self.collector, &self.clause);
            }
            _ => {}
        }

        // The table may be temporary, and the edge proxy tracks which temporary tables run code.
        // The `Names` effect makes it query that again.
        self.collector.add_session_effect(SessionEffect::Names);
        self.collector.record_additive_ddl(&self.clause);
    }

    /// Analyses CREATE TRIGGER: the tables that it names, its WHEN condition and its function.
    fn analyze_create_trigger(&mut self, trigger: &mut pb::CreateTrigStmt) {
        let Self { resolver, script, collector, clause, .. } = self;
        collector.add_kind(Kind::Create, clause);
        collector.facts.defines.insert(trigger.trigname.clone());

        // A trigger changes the effect of everyone's writes, so it counts as an ALTER of a table
        // that is in the snapshot.
        let table = trigger.relation.clone();
        if let Some(table) = &table {
            let existing_table = collector.record_relation_use(table, resolver, script, clause);
            if existing_table.is_some() {
                collector.add_kind(Kind::Alter, clause);
            }
        }

        // A constraint trigger can name a second table with FROM.
        if let Some(referenced_table) = &trigger.constrrel {
            collector.record_relation_use(referenced_table, resolver, script, clause);
        }

        // The WHEN condition is evaluated on the table's rows.
        self.with_relation_scope(table.as_ref(), DataRetention::Rows, |walk| {
            trigger.when_clause.children(walk)
        });

        let Self { resolver, script, collector, clause, .. } = self;
        if let Some(table) = &table {
            collector.record_builtin_trigger(table, &trigger.funcname, resolver, script, clause);
            script.record_redefinition(collector, clause);
        }
    }
}
