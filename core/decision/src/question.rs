//! The question and its answer.

use std::sync::Arc;

use writ_model::sqlstate::{self, SqlState};
use writ_model::{
    Catalog, ColumnMasks, ColumnRef, Decision, Denial, Epoch, Limits, OpaqueReason, RuleId,
    StatementFacts, StatementKind, Verdict,
};
use writ_policy::{ColumnSensitivity, Policies, RequestContext, Subject};
use writ_sql::{Analysis, Names, Qualified, Rewrite, WrittenBack};

use crate::contents::{Contents, Sensitive};
use crate::roles::{self, SessionRules};
use crate::{bounds, labels, missing};

/// Who asks, under which policies and when: what a decision rests on beside the text and the database.
#[derive(Debug, Clone, Copy)]
pub struct Asker<'a> {
    /// The policy set in force.
    pub policies: &'a Policies,
    /// Who asks, of which database.
    pub subject: Subject<'a>,
    /// When and from where; what is known of the text beforehand.
    pub context: &'a RequestContext,
    /// What holds for all texts of the session.
    pub session: SessionRules<'a>,
}

/// Everything that a decision rests on, beside the text (E5).
#[derive(Debug, Clone, Copy)]
pub struct Question<'a> {
    /// Who asks.
    pub asker: Asker<'a>,
    /// What the text's names mean.
    pub names: &'a Names,
    /// What is there for the text: what everybody sees, or the session's own open transaction.
    pub catalog: &'a Catalog,
    /// What is sensitive in it.
    pub sensitive: &'a Sensitive,
    /// What the actor sees masked: see [`crate::masks`].
    pub masks: &'a ColumnMasks,
    /// What everybody sees.
    pub shared: Contents<'a>,
}

/// What was decided on one text.
#[derive(Debug, Clone, PartialEq)]
pub struct Decided {
    /// What policy was asked about.
    pub facts: StatementFacts,
    /// The decision.
    pub decision: Decision,
    /// The SQLSTATE of a refusal.
    pub sqlstate: SqlState,
    /// The text to send instead, with masks or a label written in.
    pub rewritten: Option<String>,
    /// What that rewrite means for the result.
    pub masking: Masking,
    /// The text to send instead where only the schemas of its names are written in.
    pub qualified: Option<Qualified>,
    /// Values for masked columns that may be masks which came back.
    pub written_back: Vec<WrittenBack>,
    /// Whether a constraint would answer about masked values.
    pub asks_constraints: bool,
    /// How many values it tries at once.
    pub tries: u32,
    /// Whether rows that it changes stay counted as guesses when they are committed.
    pub frees_keys: bool,
}

/// What the rewrite of a statement means for its result.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Masking {
    /// Whether the statement was rewritten only because it names a relation with masked columns. Its result is unchanged.
    pub is_precaution: bool,
    /// The masked columns that it filters, joins, groups or aggregates, if there are any.
    pub computed_on: Option<Arc<[ColumnRef]>>,
}

/// A refusal that is made without asking policy, in the name of a rule of Writ's own.
#[must_use]
pub fn refusal(rule: &str, denial: Denial, epoch: Epoch) -> Decision {
    Decision {
        verdict: Verdict::Deny(denial),
        rules: rule.parse::<RuleId>().into_iter().collect(),
        epoch,
        strict: true,
        limits: Limits::default(),
    }
}

/// The facts of what cannot be read.
#[must_use]
pub fn unknown(reason: OpaqueReason) -> StatementFacts {
    StatementFacts {
        kinds: [StatementKind::Unknown].into(),
        opaque: [reason].into(),
        ..StatementFacts::default()
    }
}

fn unmaskable() -> Denial {
    Denial {
        reason: "the statement uses masked columns in a way that cannot be masked soundly".into(),
        next_step: "leave those columns out, or ask an administrator for unmasked access".into(),
    }
}

impl Question<'_> {
    /// Decides a text.
    #[must_use]
    pub fn decide(&self, text: &str) -> Decided {
        let analysis = writ_sql::analyze(text, self.catalog, self.names);
        self.decide_on(text, &analysis, |facts| self.ask(facts))
    }

    /// What policy says of a text with these facts.
    #[must_use]
    pub fn ask(&self, facts: &StatementFacts) -> Decision {
        self.asker.ask(facts, &self.sensitive.used(facts))
    }

    /// What comes of policy's answer once the session's own rules are held against the facts, with the SQLSTATE of a refusal.
    #[must_use]
    pub fn judge(&self, facts: &StatementFacts, decision: Decision) -> (Decision, SqlState) {
        let mut decision = self.asker.bound(decision, facts, &self.names.role);
        let sqlstate = missing::refusal_code(facts, self.catalog, &mut decision);
        (decision, sqlstate)
    }

    /// Decides a text that was analysed. `answer` is asked about the facts in place of policy: it may know already what that
    /// would say ([`Question::ask`]).
    #[must_use]
    pub fn decide_on(
        &self,
        text: &str,
        analysis: &Analysis,
        answer: impl FnOnce(&StatementFacts) -> Decision,
    ) -> Decided {
        let (catalog, masks) = (self.catalog, self.masks);
        let mut facts = analysis.facts().clone();
        facts.opaque.extend(analysis.oracles(catalog, masks));
        facts.opaque.extend(self.shows_by_moving(&facts));
        let rewrite = analysis.rewrite_noting(catalog, self.names, masks);
        let mut masking = Masking::default();
        let (rewritten, written_back) = match rewrite {
            Ok(found) => {
                facts.opaque.extend(found.defined_over);
                masking.is_precaution = found.is_precaution;
                masking.computed_on =
                    (!found.computed_on.is_empty()).then(|| found.computed_on.into());
                match found.rewrite {
                    Rewrite::Unchanged => (None, Vec::new()),
                    Rewrite::Text(text) => (Some(text), found.written_back),
                }
            }
            Err(reason) => {
                facts.opaque.insert(reason);
                let (mut decision, sqlstate) = self.judge(&facts, answer(&facts));
                // Even where policy lets opaque statements pass: not with data that must be masked (E3).
                if !matches!(decision.verdict, Verdict::Deny(_)) {
                    decision.verdict = Verdict::Deny(unmaskable());
                }
                return Decided::new(facts, decision, sqlstate);
            }
        };
        let rewritten = match self.labelled(analysis, rewritten) {
            Ok(rewritten) => rewritten,
            Err(denial) => {
                let decision = refusal(labels::LABEL_RULE, denial, self.asker.subject.epoch);
                return Decided::new(facts, decision, sqlstate::REFUSED);
            }
        };
        let (decision, sqlstate) = self.judge(&facts, answer(&facts));
        let qualified = analysis.qualified(text).filter(|_| rewritten.is_none());
        Decided {
            asks_constraints: !analysis.constraints_asked(catalog, masks).is_empty(),
            tries: analysis.values_tried(catalog, masks).unwrap_or(1),
            frees_keys: analysis.tells_of_masked_keys(catalog, masks),
            facts,
            decision,
            sqlstate,
            rewritten,
            masking,
            qualified,
            written_back,
        }
    }
}

impl Asker<'_> {
    /// Decides what has these facts, without its text: as a record of another day has them. `used`: the sensitive columns among
    /// them. `role`: who the database said that the session was.
    #[must_use]
    pub fn decide(
        &self,
        facts: &StatementFacts,
        used: &[ColumnSensitivity],
        role: &str,
    ) -> Decision {
        self.bound(self.ask(facts, used), facts, role)
    }

    fn ask(&self, facts: &StatementFacts, used: &[ColumnSensitivity]) -> Decision {
        self.policies.decide(&self.subject, self.context, facts, used)
    }

    /// Adds the session's limits, and refuses what could not be held to them.
    fn bound(&self, mut decision: Decision, facts: &StatementFacts, role: &str) -> Decision {
        decision.limits.tighten(self.session.limits);
        if matches!(decision.verdict, Verdict::Deny(_)) {
            return decision;
        }
        let refusal = roles::refusal(self.session.role, role, facts);
        let refusal =
            refusal.or_else(|| bounds::refusal(facts, &decision.limits, self.session.read_only));
        if let Some((rule, denial)) = refusal {
            decision.rules = rule.parse::<RuleId>().into_iter().collect();
            decision.verdict = Verdict::Deny(denial);
        }
        decision
    }
}

impl Decided {
    /// A text that is sent as it came, or not at all.
    #[must_use]
    pub fn new(facts: StatementFacts, decision: Decision, sqlstate: SqlState) -> Self {
        Self {
            facts,
            decision,
            sqlstate,
            rewritten: None,
            masking: Masking::default(),
            qualified: None,
            written_back: Vec::new(),
            asks_constraints: false,
            tries: 1,
            frees_keys: false,
        }
    }
}
