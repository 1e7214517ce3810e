//! `writ policy explain`: decides one statement without running it.

use serde_json::{Value, json};
use writ_decision::access_summary;
use writ_decision::simulation::{SimulatedDatabase, SimulatedSession, default_agent_delegation};
use writ_engines::{SimulatedCatalog, SimulatedOutcome};
use writ_model::config::resolve_actor;
use writ_model::{
    Actor, ApprovalStep, BudgetWindow, ColumnMasks, Denial, Limits, Timestamp, Verdict,
};
use writ_policy::{Policies, RequestContext};

use super::snapshot::{self, SchemaSnapshot};
use super::{files, installation};
use crate::args::ExplainArgs;
use crate::client;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{now_micros, print_object};
use crate::settings::ClientSettings;

/// A database as its snapshot describes it.
pub(super) struct SnapshotDatabase {
    entry: SimulatedDatabase,
    catalog: SimulatedCatalog,
}

/// The masks of a session, once they have been evaluated.
pub(super) type SessionMasks = Option<std::result::Result<ColumnMasks, Denial>>;

/// The decision on a statement, with the masked columns that it reads.
pub(super) struct ExplainedStatement {
    pub(super) outcome: SimulatedOutcome,
    /// Each column as `schema.table.column`, with a description of its mask.
    pub(super) masked: Vec<(String, &'static str)>,
}

impl ExplainedStatement {
    /// Returns `allow`, `mask`, `hold` or `deny`.
    pub(super) fn decision(&self) -> &'static str {
        match self.outcome.decision.verdict.as_str() {
            "allow" if self.outcome.reads_masked_values => "mask",
            other => other,
        }
    }

    pub(super) fn rules(&self) -> Vec<&str> {
        self.outcome.decision.rules.iter().map(|it| it.as_str()).collect()
    }

    pub(super) fn reason(&self) -> &str {
        match &self.outcome.decision.verdict {
            Verdict::Allow => "",
            Verdict::Hold(terms) => &terms.reason,
            Verdict::Deny(denial) => &denial.reason,
        }
    }
}

impl SnapshotDatabase {
    pub(super) fn new(snapshot: &SchemaSnapshot) -> Self {
        let catalog = SimulatedCatalog::new(
            snapshot.database.engine,
            snapshot.catalog.clone(),
            &snapshot.classifications,
        );
        Self { entry: snapshot.database.clone().into(), catalog }
    }

    /// Decides `sql` as the first statement of a session. Calls with the same actor and context can share `masks`.
    pub(super) fn explain(
        &self,
        policies: &Policies,
        actor: &Actor,
        context: &RequestContext,
        masks: &mut SessionMasks,
        sql: &str,
    ) -> ExplainedStatement {
        let session = match SimulatedSession::connect(policies, actor, &self.entry, context) {
            Ok(session) => session,
            Err(refusal) => {
                let outcome = SimulatedOutcome::refused(*refusal);
                return ExplainedStatement { outcome, masked: Vec::new() };
            }
        };

        let masks = &*masks.get_or_insert_with(|| self.catalog.masks(&session));
        let outcome = self.catalog.decide(&session, masks, sql);
        if !outcome.reads_masked_values {
            return ExplainedStatement { outcome, masked: Vec::new() };
        }

        let mut masked = Vec::new();
        for table in &outcome.facts.reads {
            let table_masks = masks
                .iter()
                .filter_map(|masks| masks.masks_of_relation(&table.schema, &table.name));
            for (column, mask) in table_masks.flatten() {
                if table.columns.contains(column) {
                    let name = format!("{}.{}.{column}", table.schema, table.name);
                    masked.push((name, access_summary::describe_mask(mask)));
                }
            }
        }

        ExplainedStatement { outcome, masked }
    }
}

/// Runs `writ policy explain`.
pub(super) async fn run(
    settings: &ClientSettings,
    arguments: &ExplainArgs,
) -> Result<CommandOutcome> {
    let ExplainArgs { who, database, sql, policies, offline } = arguments;
    let (snapshot, files) = if *offline {
        let mut snapshots = snapshot::load_from_directories(policies)?;
        let index = snapshot::index_by_database_name(&snapshots, database)?;
        let files = files::read(policies)?;
        (snapshots.swap_remove(index), files)
    } else {
        let mut admin = client::connect(settings).await?;
        let database = installation::fetch_database(&mut admin, database).await?;
        let snapshot = SchemaSnapshot::capture(settings, &mut admin, database).await?;
        let files = files::read_or_fetch_active(&mut admin, policies).await?;
        (snapshot, files)
    };

    let now = Timestamp(now_micros());
    let actor = resolve_actor(&snapshot.principals(), who)
        .map_err(|error| Failure::other(error.to_string()))?
        .with_groups_at(now);
    let delegated = default_agent_delegation(&actor).map(Into::into);
    let context = RequestContext { delegated, ..RequestContext::at_time(now) };

    let database = SnapshotDatabase::new(&snapshot);
    let compiled = files::compile(&files)?;
    let explained = database.explain(&compiled, &actor, &context, &mut None, sql);

    let mut value = explanation_json(&explained);
    if settings.format == crate::output::OutputFormat::Table {
        let masks =
            explained.masked.iter().map(|(column, mask)| match access_summary::mask_caveat(mask) {
                Some(caveat) => format!("{column}: {mask} ({caveat})"),
                None => format!("{column}: {mask}"),
            });
        value["masks"] = json!(masks.collect::<Vec<_>>().join("\n"));
    }

    let fields = [
        ("Decision", "decision"),
        ("Reason", "reason"),
        ("Next step", "next_step"),
        ("Approvers", "approvers"),
        ("Ticket", "ticket"),
        ("Rules", "rules"),
        ("Limits", "limits"),
        ("Assumes", "assumes"),
        ("Masks", "masks"),
        ("Runs as", "rewritten_sql"),
    ];
    print_object(settings.format, &fields, &value);
    Ok(if explained.decision() == "deny" { CommandOutcome::No } else { CommandOutcome::Done })
}

fn explanation_json(explained: &ExplainedStatement) -> Value {
    let SimulatedOutcome { decision, rewritten, .. } = &explained.outcome;
    let mut value = json!({ "decision": explained.decision(), "reason": explained.reason(), "rules": explained.rules() });
    if let Verdict::Deny(denial) = &decision.verdict {
        value["next_step"] = json!(denial.next_step);
        return value;
    }

    if let Verdict::Hold(terms) = &decision.verdict {
        let mut approvers = Vec::new();
        if terms.confirm {
            approvers.push("the agent's person".to_owned());
        }
        let steps = ApprovalStep::describe_all(&terms.steps());
        if !steps.is_empty() {
            approvers.push(steps);
        }
        value["approvers"] = json!(approvers.join(", then "));
        if !terms.ticket_patterns.is_empty() {
            value["ticket"] = json!(terms.ticket_patterns.join(" and "));
        }
    }

    value["limits"] = json!(describe_limits(&decision.limits));
    if decision.limits.budgets.iter().any(|it| it.span != BudgetWindow::Delegation) {
        value["assumes"] = json!("no budget is used up; only an edge knows the current usage");
    }

    value["masks"] = explained
        .masked
        .iter()
        .map(|(column, mask)| json!({ "column": column, "shows": mask }))
        .collect();
    value["rewritten_sql"] = json!(rewritten);
    value
}

/// Describes the limits that policy sets. A delegation's budget is its person's choice, and is left out.
fn describe_limits(limits: &Limits) -> Vec<String> {
    let mut all = vec![
        (limits.rows_max, "rows".to_owned()),
        (limits.bytes_max, "bytes".to_owned()),
        (limits.rows_affected_max.filter(|max| *max < u64::MAX), "changed rows".to_owned()),
    ];
    for budget in limits.budgets.iter().filter(|it| it.span != BudgetWindow::Delegation) {
        let window = if budget.span == BudgetWindow::Hour { "hour" } else { "day" };
        all.extend([
            (budget.rows_max, format!("rows per {window}")),
            (budget.bytes_max, format!("bytes per {window}")),
        ]);
    }
    let counts = all.into_iter().filter_map(|(max, unit)| {
        Some(format!("{} {unit}", writ_model::text::format_thousands(max?)))
    });
    counts.chain(limits.read_only.then(|| "read-only".to_owned())).collect()
}
