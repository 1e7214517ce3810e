//! Keeps the principal's label in `application_name` when a client changes that setting, on
//! databases that use labels.

use writ_model::label::APPLICATION_NAME;
use writ_model::{Denial, StatementFacts};

use super::request::DecisionRequest;
use crate::Analysis;

/// The rule ID reported when a change of `application_name` is denied.
pub(crate) const LABEL_RULE: &str = "labelled-application-name";

/// Returns true if a statement would be rewritten only to add the label, because it reads nothing
/// that could be masked.
#[must_use]
pub fn needs_only_label_rewrite(facts: &StatementFacts) -> bool {
    facts.settings.contains(APPLICATION_NAME) && facts.reads.is_empty() && facts.executes.is_empty()
}

impl DecisionRequest<'_> {
    /// Returns the SQL to send, with the label prefixed to each `application_name` that it sets.
    pub(crate) fn label_application_name_in_sql(
        &self,
        analysis: &Analysis,
        rewritten: Option<String>,
    ) -> Result<Option<String>, Denial> {
        let Some(label) = self.policy.session.label else { return Ok(rewritten) };
        if !analysis.sets_application_name() {
            return Ok(rewritten);
        }
        let refused = |why: String| {
            Denial {
            reason: format!("application_name identifies the principal on this database: {why}"),
            next_step: "set the name when connecting, or run SET application_name = 'a name' as a separate statement".into(),
        }
        };
        if rewritten.is_some() || !needs_only_label_rewrite(analysis.facts()) {
            return Err(refused("it cannot be set in a query that also reads rows".into()));
        }
        let text = analysis.sql_with_labelled_app_name(self.catalog, self.names, label);
        text.map_err(|why| refused(why.detail().to_owned()))
    }
}
