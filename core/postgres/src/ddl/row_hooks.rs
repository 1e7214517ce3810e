//! Analyzes the DDL of policies, triggers and rules.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::StatementKind as Kind;
use writ_model::facts::SessionEffect;

use crate::analyzer::Analyzer;
use crate::analyzer::state::DataRetention;
use crate::syntax_tree::visitor::Children;

impl Analyzer<'_> {
    /// Analyses DDL for policies, triggers and rules, which have conditions over the rows of one
    /// relation.
    pub(crate) fn analyze_policy_trigger_or_rule(&mut self, node: &mut Node) {
        match node.node.as_mut() {
            Some(NodeEnum::CreatePolicyStmt(policy)) => {
                let Self { resolver, collector, clause, .. } = self;
                collector.add_kind(Kind::Create, clause);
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
                self.collector.add_kind(Kind::Alter, &self.clause);
                let table = policy.table.clone();
                self.with_relation_scope(table.as_ref(), DataRetention::Rows, |walk| {
                    policy.qual.children(walk);
                    policy.with_check.children(walk);
                });
            }
            Some(NodeEnum::CreateTrigStmt(trigger)) => self.analyze_create_trigger(trigger),
            Some(NodeEnum::RuleStmt(rule)) => {
                let Self { resolver, script, collector, clause, .. } = self;
                collector.add_kind(Kind::Create, clause);
                collector.facts.defines.insert(rule.rulename.clone());

                let table = rule.relation.clone();
                let found = table.as_ref().and_then(|table| {
                    collector.record_relation_use(table, resolver, script, clause)
                });
                if found.is_some() {
                    collector.add_kind(Kind::Alter, clause);
                }
                if let Some(found) = found
                    && self.rewriter.masks.is_none()
                {
                    // OLD and NEW are rows of a view, and so of its base relations.
                    self.record_view_reads(&found);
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

        let Self { collector, clause, .. } = self;
        // A temporary table with triggers or rules runs code.
        collector.add_session_effect(SessionEffect::Names);
        collector.record_additive_ddl(clause);
    }

    fn analyze_create_trigger(&mut self, trigger: &mut pb::CreateTrigStmt) {
        let Self { resolver, script, collector, clause, .. } = self;
        collector.add_kind(Kind::Create, clause);
        collector.facts.defines.insert(trigger.trigname.clone());

        let table = trigger.relation.clone();
        // A trigger changes the effect of everyone's writes to the table.
        if let Some(table) = &table {
            let found = collector.record_relation_use(table, resolver, script, clause);
            if found.is_some() {
                collector.add_kind(Kind::Alter, clause);
            }
        }

        if let Some(other) = &trigger.constrrel {
            collector.record_relation_use(other, resolver, script, clause);
        }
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
