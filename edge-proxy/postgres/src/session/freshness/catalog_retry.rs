//! Retries a decision with a fresh catalog before refusing a statement over a name that is unknown
//! or resolves unexpectedly. The object may have just been created by another session or outside
//! the gateway.

use writ_model::{OpaqueReason, Verdict};

use super::{CatalogReload, FreshnessTracker};
use crate::gate::PostgresDecision;
use crate::session::StepContext;
use crate::session::protocol::replies::ReplyTracker;

/// The maximum number of statements to retry per message. An EXECUTE may stand for several.
const RETRIED_STATEMENTS_MAX: usize = 8;

/// Returns true if a newer catalog could change this refusal.
#[inline]
fn may_change_with_newer_catalog(decision: &PostgresDecision) -> bool {
    use OpaqueReason as R;
    let by_names = |reason: &R| match reason {
        R::UnknownRelation(_)
        | R::UnknownColumn(_)
        | R::UntrustedFunction(_)
        | R::Session(_)
        | R::Rewrite(_)
        | R::Oracle(_)
        | R::Comparison(_)
        | R::Replacement(_)
        | R::StoredCode(_) => true,
        R::Syntax(_)
        | R::Limit(_)
        | R::UnknownNode(_)
        | R::DynamicSql(_)
        | R::UnverifiedCall(_)
        | R::Undo(_) => false,
    };

    let opaque = &decision.facts.opaque;
    let refused = matches!(decision.policy.verdict, Verdict::Deny(_));
    refused && !opaque.is_empty() && opaque.iter().all(by_names)
}

impl FreshnessTracker {
    /// Starts a catalog reload if that could change the refusal of `text`. The statement must then wait for it.
    #[inline]
    pub(crate) fn reload_catalog_to_retry_refusal(
        &mut self,
        text: &[u8],
        decision: &PostgresDecision,
        replies: &ReplyTracker,
        cx: &mut StepContext<'_>,
    ) -> Option<CatalogReload> {
        if !may_change_with_newer_catalog(decision)
            || replies.stays_in_failed_block()
            || replies.skipping_to_sync
        {
            return None;
        }

        // Retry each statement once, however long the reload took. The list is cleared when the
        // message is consumed.
        let texts = &mut self.rechecks.get_or_insert_default().rechecked_texts;
        if texts.iter().any(|before| **before == *text) || texts.len() >= RETRIED_STATEMENTS_MAX {
            return None;
        }
        texts.push(text.into());

        Some(self.reload_catalog(cx))
    }
}
