//! Builds denials: the determining rules, the reason and the next step.

use std::collections::BTreeSet;

use writ_model::{Denial, OpaqueReason, RuleId, StatementFacts, StatementKind};

use crate::compile::CompiledRule;
use crate::decide::is_administrative;
use crate::entities::BuildError;

const COMPARISON_HINT: &str = "index a masked column alone and without WHERE, read a table that is partitioned by one \
     through a safe view, or ask a person to run it: a DBA can approve it";

/// The denying rules and the message for the client.
#[derive(Debug, Clone)]
pub(crate) struct PolicyDenial {
    pub(crate) rules: BTreeSet<RuleId>,
    pub(crate) denial: Denial,
}

pub(crate) fn denial_from_forbid_rules(rules: &[&CompiledRule]) -> PolicyDenial {
    let ids: BTreeSet<RuleId> = rules.iter().map(|r| r.id.clone()).collect();
    let names = Vec::from_iter(ids.iter().map(RuleId::as_str));
    let first =
        |pick: fn(&CompiledRule) -> Option<&String>| rules.iter().find_map(|r| pick(r)).cloned();
    let denial = Denial {
        reason: first(|r| r.reason.as_ref())
            .unwrap_or_else(|| format!("the rule {} forbids this request", names.join(" and "))),
        next_step: first(|r| r.next_step.as_ref())
            .unwrap_or_else(|| "ask an administrator about the named rule".to_owned()),
    };
    PolicyDenial { rules: ids, denial }
}

fn builtin_denial(rule: &str, reason: String, next_step: &str) -> PolicyDenial {
    let rules = rule.parse().into_iter().collect();
    PolicyDenial { rules, denial: Denial { reason, next_step: next_step.to_owned() } }
}

/// Explains a default denial, in which no rule permits `action`. `resource` is the ID of the
/// resource, such as `shop/public/orders`.
pub(crate) fn no_permit_denial(
    action: &str,
    resource: &str,
    facts: &StatementFacts,
) -> PolicyDenial {
    let has_unknown_schema = facts.ddl.schemas.contains(&None);
    match action {
        "RunOpaque" => opaque_statement_denial(facts),
        "Administer" => {
            // The message names only the kinds of statement that need this permission.
            let kinds = facts.kinds.iter().copied().filter(|kind| is_administrative(*kind));
            let kind_names = Vec::from_iter(kinds.map(describe_administrative_kind));
            builtin_denial(
                "closed.administer",
                format!("no policy permits {} through the gateway", kind_names.join(", ")),
                "ask an administrator to permit Action::\"Administer\" for this case",
            )
        }
        "Define" if has_unknown_schema => builtin_denial(
            "closed.define",
            "no policy permits Define here, and the object's schema could not be determined"
                .to_owned(),
            "schema-qualify the object's name and send the statement by itself, or ask an administrator",
        ),
        "Connect" => builtin_denial(
            "closed.connect",
            "no policy permits this principal to connect to the database".to_owned(),
            "ask an administrator to add the principal to a group",
        ),
        _ => builtin_denial(
            &format!("closed.{}", action.to_ascii_lowercase()),
            format!("no policy permits {action} on {resource}"),
            "ask an administrator to permit it",
        ),
    }
}

fn describe_administrative_kind(kind: StatementKind) -> &'static str {
    match kind {
        StatementKind::Grant => "GRANT or REVOKE",
        StatementKind::Role => "changing roles",
        StatementKind::SetRole => "SET ROLE",
        StatementKind::Server => "administering the server",
        StatementKind::CopyProgram => "COPY with a program",
        StatementKind::CopyServerFile => "using the server's files",
        other => other.as_str(),
    }
}

fn opaque_statement_denial(facts: &StatementFacts) -> PolicyDenial {
    // The default pack only holds stored code, so any other reason explains a denial better.
    let is_other = |why: &&OpaqueReason| !matches!(why, OpaqueReason::StoredCode(_));
    let Some(why) = facts.opaque.iter().find(is_other).or(facts.opaque.first()) else {
        let reason = "the statement type is not recognized".to_owned();
        return builtin_denial("closed.opaque", reason, "use a plain SQL statement");
    };
    let (reason, next_step) = explain_opaque_reason(why);
    builtin_denial("closed.opaque", reason, next_step)
}

/// Returns the reason and the next step for a statement that cannot be analysed.
fn explain_opaque_reason(why: &OpaqueReason) -> (String, &'static str) {
    let detail = why.detail();
    match why {
        // Use PostgreSQL's own wording, because tools match on it.
        OpaqueReason::Syntax(_) => {
            let words = detail.strip_prefix("Invalid statement: ").unwrap_or(detail);
            (words.to_owned(), "correct the statement")
        }
        OpaqueReason::Limit(_) => {
            (format!("the statement exceeds a limit: {detail}"), "make the statement smaller")
        }
        OpaqueReason::UnknownNode(_) => {
            (format!("{detail} is not analysed yet"), "write the statement another way")
        }
        OpaqueReason::UnknownRelation(_) => (
            format!("relation \"{detail}\" does not exist"),
            "check the name; if the relation was just created outside the gateway, retry in a few seconds",
        ),
        OpaqueReason::UnknownColumn(_) => {
            let quote = if detail.contains('.') { "" } else { "\"" };
            (
                format!("column {quote}{detail}{quote} does not exist"),
                "check the name, or qualify it with its table's name",
            )
        }
        OpaqueReason::UntrustedFunction(_) => explain_untrusted_code(detail),
        OpaqueReason::DynamicSql(_) if detail == "DO" => (
            "DO runs dynamic SQL that cannot be analysed".to_owned(),
            "send the inner statement itself, or run the migration with `writ migrate`",
        ),
        OpaqueReason::Undo(_) => (
            "no policy lets this principal ask for an undo".to_owned(),
            "ask a person to run `writ undo`",
        ),
        OpaqueReason::UnverifiedCall(_) => (
            format!(
                "function {detail} is not known to be harmless, and no policy lets this principal ask for an approval"
            ),
            "leave the function out, or ask a person to run the statement",
        ),
        OpaqueReason::DynamicSql(_) => (
            format!("{detail} runs dynamic SQL that cannot be analysed"),
            "send the inner statement itself",
        ),
        OpaqueReason::Rewrite(_) => (
            format!("masked data is used in a way that cannot be masked safely: {detail}"),
            "leave the masked columns out and select rows by other columns, or ask someone with unmasked access",
        ),
        OpaqueReason::Oracle(_) => (
            format!("the constraint {detail} would reveal whether a masked value exists"),
            "leave the columns of that constraint out, ask a person to run it, or ask an administrator for unmasked \
             access to them",
        ),
        OpaqueReason::Comparison(_) => (
            format!("the statement would reveal how masked values of {detail} compare"),
            COMPARISON_HINT,
        ),
        OpaqueReason::Replacement(_) => (
            format!("the definition could show masked columns of {detail} under another name"),
            "leave that out, or ask a person to run it: a DBA can approve it",
        ),
        OpaqueReason::StoredCode(_) => (
            format!("the statement stores or changes code: {detail}"),
            "ask an administrator to permit Action::\"RunOpaque\" for \"stored_code\"",
        ),
        OpaqueReason::Session(_) => (
            format!("the session's state is not known: {detail}"),
            "send the statements one at a time, or reconnect",
        ),
    }
}

fn explain_untrusted_code(detail: &str) -> (String, &'static str) {
    match detail.strip_prefix("triggers of ") {
        Some(table) => (
            format!(
                "code attached to {table} may resolve names to unintended objects in this session"
            ),
            "use the default search_path and no temporary tables, or ask an administrator to permit Action::\"RunOpaque\" for it",
        ),
        None => (
            format!("function {detail} is not known to be harmless"),
            "leave the function out, or ask an administrator to permit Action::\"Call\" on it",
        ),
    }
}

pub(crate) fn evaluation_error_denial(rule: Option<RuleId>, error: &str) -> PolicyDenial {
    let PolicyDenial { mut rules, denial } = builtin_denial(
        crate::EVALUATION_ERROR_RULE,
        format!("a policy could not be evaluated, so the request is denied: {error}"),
        "ask an administrator to correct the named rule",
    );
    rules.extend(rule);
    PolicyDenial { rules, denial }
}

pub(crate) fn denial_from_build_error(error: &BuildError) -> PolicyDenial {
    evaluation_error_denial(None, &error.0)
}
