//! The part of the gate that applies to a delegation: its end, its budget, and the record of the tags
//! that it has read.

use std::sync::Arc;

use writ_model::delegation::DelegationMeter;
use writ_model::delegation::untrusted_text::UNTRUSTED_TEXT;
use writ_model::{
    Column, ColumnRef, DelegatedContext, Delegation, Relation, RelationUse, StatementFacts,
    StatementKind, Tag, Timestamp, Verdict,
};

use super::PolicyGate;
use crate::approval_support::ApprovalSupport;
use crate::usage_ledger::UsageAccount;

/// A column as one principal sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VisibleColumn<'a> {
    /// The column.
    pub column: &'a Column,
    /// The tag because of which the column is masked, or `None` if it is not masked.
    pub masked: Option<Tag>,
    /// True if outsiders write the column.
    pub is_untrusted: bool,
}

/// Returns the number of statements that a query costs. Ending a transaction is always possible.
fn statement_cost(facts: &StatementFacts) -> u64 {
    let is_free = facts.kinds.iter().all(|kind| *kind == StatementKind::Transaction);
    if is_free { 0 } else { u64::from(facts.statements.max(1)) }
}

impl PolicyGate {
    /// Collects the columns that this session uses, for its deployment's report.
    pub fn collect_columns(&mut self, used: Arc<crate::deployment_report::UsedColumns>) {
        self.earlier.get_or_insert_default().used = Some(used);
    }

    /// Returns the session's delegation and the agent's account, which holds its counters.
    fn delegation(&self) -> Option<(&Delegation, &UsageAccount)> {
        let delegated = self.key.delegated.as_ref().filter(|_| self.deployment().is_none());
        Some((&delegated?.delegation, &self.accounts.first()?.1))
    }

    /// Fails if the delegation has ended. Otherwise takes over the tags that it has read since the
    /// last statement, in any session.
    #[cold]
    pub(super) fn follow_delegation(&mut self, now: Timestamp) -> Result<(), String> {
        if self.deployment().is_some_and(|it| now >= it.expires_at) {
            return Err("the deployment has reached its time limit".into());
        }
        let (Some(known), Some((delegation, account))) = (&self.key.delegated, self.delegation())
        else {
            return Ok(());
        };
        if now >= delegation.expires_at {
            return Err("the delegation has ended; its person can start a new one".into());
        }
        let mut has_read = account.of_delegation(&delegation.id, now).has_read;
        if !has_read.is_subset(&known.has_read) {
            has_read.extend(known.has_read.iter().cloned());
            let context = DelegatedContext { has_read, ..DelegatedContext::clone(known) };
            self.key.delegated = Some(Arc::new(context));
            self.rescope(now);
        }
        Ok(())
    }

    /// See [`crate::Gate::exhausted_budget`].
    pub(super) fn exhausted_by_delegation(
        &self,
        facts: &StatementFacts,
        now: Timestamp,
    ) -> Option<&'static str> {
        self.delegation().and_then(|(delegation, account)| {
            let used = account.of_delegation(&delegation.id, now).used;
            let (cost, left) = (statement_cost(facts), delegation.budget.minus(used));
            // An error can carry data, so even a write needs some of the bytes.
            [(cost > left.statements, "statements"), (cost > 0 && left.bytes == 0, "bytes")]
                .into_iter()
                .find_map(|(is_used_up, name)| is_used_up.then_some(name))
        })
    }

    /// See [`crate::Gate::note_forwarded`].
    #[cold]
    pub(super) fn charge_delegation(&self, facts: &StatementFacts, now: Timestamp) {
        let (Some((delegation, account)), Ok(masks)) = (self.delegation(), &self.scope.masks)
        else {
            return;
        };
        let statements = (&delegation.id, DelegationMeter::Statements);
        account.try_charge(statements, (statement_cost(facts), u64::MAX), now);
        self.remember_tags(&writ_decision::tags_read(facts, self.sensitive(), masks), now);
    }

    fn remember_tags<'t>(&self, tags: impl IntoIterator<Item = &'t Tag>, now: Timestamp) {
        let Some((delegation, account)) = self.delegation() else { return };
        let is_new = |tag: &&Tag| {
            account.try_charge((&delegation.id, DelegationMeter::Read(tag)), (1, 1), now)
        };
        if tags.into_iter().filter(is_new).count() > 0 {
            self.ledger.share_now();
        }
    }

    /// See [`crate::Gate::note_row_quoted`].
    pub(super) fn remember_quoted_row(&self, relation: (&str, &str), now: Timestamp) {
        if self.delegation().is_some() && self.sensitive().has_untrusted(relation) {
            self.remember_tags(&UNTRUSTED_TEXT.parse().ok(), now);
        }
    }

    /// Returns the number of tags that the delegation has read so far.
    pub(super) fn count_tags_read(&self, now: Timestamp) -> usize {
        self.delegation()
            .map_or(0, |(it, account)| account.of_delegation(&it.id, now).has_read.len())
    }

    /// See [`crate::Gate::charge_changed`].
    pub(super) fn charge_changed_rows(&self, rows: u64, now: Timestamp) -> bool {
        self.delegation().filter(|_| rows > 0).is_none_or(|(delegation, account)| {
            let meter = (&delegation.id, DelegationMeter::RowsChanged);
            account.try_charge(meter, (rows, delegation.budget.rows_changed), now)
        })
    }

    /// Returns the readable columns of a relation, or `None` if policy does not let the principal read it.
    #[must_use]
    pub fn visible_columns<'a>(&self, relation: &'a Relation) -> Option<Vec<VisibleColumn<'a>>> {
        let masks = writ_sql::masks_of(self.catalog(), self.scope.masks.as_ref().ok()?, relation);
        let (schema, name) = (relation.schema.clone(), relation.name.clone());
        let table = RelationUse {
            oid: relation.oid,
            schema,
            name,
            columns: [].into(),
            through_view: false,
        };
        let context = self.key.context(self.now, self.usage(self.now));
        let subject = self.state.subject(&self.actor);
        let may_read = |columns: &[Column]| {
            let facts = StatementFacts::select(RelationUse {
                columns: columns.iter().map(|it| it.name.clone()).collect(),
                ..table.clone()
            });
            !matches!(
                self.state
                    .policies
                    .decide(&subject, &context, &facts, &self.sensitive().used(&facts))
                    .verdict,
                Verdict::Deny(_)
            )
        };
        let visible = |column: &'a Column| {
            let (schema, relation) = (relation.schema.clone(), relation.name.clone());
            let place = ColumnRef { schema, relation, column: column.name.clone() };
            let masked = masks.get(&column.name).map(|mask| mask.tag.clone());
            VisibleColumn { column, masked, is_untrusted: self.sensitive().is_untrusted(&place) }
        };
        let has_all = may_read(&relation.columns);
        let readable =
            relation.columns.iter().filter(|it| has_all || may_read(std::slice::from_ref(it)));
        (has_all || may_read(&[])).then(|| readable.map(visible).collect())
    }
}
