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

    /// Simulates the policy decision on `sql` as the first statement of a session of `actor`.
    /// Returns the decision, and the columns that the statement reads in masked form.
    ///
    /// `mask_cache` keeps the session's masks (which columns are hidden, and how) after the first
    /// call. Only calls with the same actor and context may share it.
    pub(super) fn explain(
        &self,
        policies: &Policies,
        actor: &Actor,
        context: &RequestContext,
        mask_cache: &mut SessionMasks,
        sql: &str,
    ) -> ExplainedStatement {
        // If the actor may not connect, that refusal is the statement's outcome.
        let session = match SimulatedSession::connect(policies, actor, &self.entry, context) {
            Ok(session) => session,
            Err(refusal) => {
                let outcome = SimulatedOutcome::refused(*refusal);
                return ExplainedStatement { outcome, masked: Vec::new() };
            }
        };

        // Evaluating the masks can itself end in a denial, so `decide` receives either result.
        let masks_or_denial = &*mask_cache.get_or_insert_with(|| self.catalog.masks(&session));
        let outcome = self.catalog.decide(&session, masks_or_denial, sql);

        // After such a denial, or if the statement reads no masked value, there is nothing to list.
        let masks = match masks_or_denial {
            Ok(masks) if outcome.reads_masked_values => masks,
            _ => return ExplainedStatement { outcome, masked: Vec::new() },
        };

        // List the masked columns that the statement reads.
        let mut masked = Vec::new();
        for table in &outcome.facts.reads {
            let Some(table_masks) = masks.masks_of_relation(&table.schema, &table.name) else {
                continue;
            };
            for (column, mask) in table_masks {
                if table.columns.contains(column) {
                    let name = format!("{}.{}.{column}", table.schema, table.name);
                    masked.push((name, access_summary::describe_mask(mask)));
                }
            }
        }

        ExplainedStatement { outcome, masked }
    }
}

/// Runs `writ policy explain`, which shows how policy would decide a statement without running it.
pub(super) async fn run(
    settings: &ClientSettings,
    arguments: &ExplainArgs,
) -> Result<CommandOutcome> {
    let ExplainArgs { who, database: database_name, sql, policies: paths, offline } = arguments;

    // Offline, the schema comes from a saved snapshot. Otherwise a new snapshot is taken.
    let (snapshot, policy_files) = if *offline {
        let mut snapshots = snapshot::load_from_directories(paths)?;
        let index = snapshot::index_by_database_name(&snapshots, database_name)?;
        let policy_files = files::read(paths)?;
        (snapshots.swap_remove(index), policy_files)
    } else {
        let mut admin = client::connect(settings).await?;
        let profile = installation::fetch_database(&mut admin, database_name).await?;
        let snapshot = SchemaSnapshot::capture(settings, &mut admin, profile).await?;
        let policy_files = files::read_or_fetch_active(&mut admin, paths).await?;
        (snapshot, policy_files)
    };

    // The statement is decided as of now. An agent gets the default delegation.
    let now = Timestamp(now_micros());
    let actor = resolve_actor(&snapshot.principals(), who)
        .map_err(|error| Failure::other(error.to_string()))?
        .with_groups_at(now);
    let delegated = default_agent_delegation(&actor).map(Into::into);
    let context = RequestContext { delegated, ..RequestContext::at_time(now) };

    let database = SnapshotDatabase::new(&snapshot);
    let policies = files::compile(&policy_files)?;
    let mut mask_cache = None;
    let explained = database.explain(&policies, &actor, &context, &mut mask_cache, sql);
    print_explanation(settings, &explained);

    let is_denied = explained.decision() == "deny";
    Ok(if is_denied { CommandOutcome::No } else { CommandOutcome::Done })
}

/// Prints the decision on a statement.
fn print_explanation(settings: &ClientSettings, explained: &ExplainedStatement) {
    let mut value = explanation_json(explained);

    // The table shows the masks as text, with one line for each column.
    if settings.format == crate::output::OutputFormat::Table {
        let mut lines = Vec::new();
        for (column, mask) in &explained.masked {
            lines.push(format!("{column}: {mask}"));
        }
        value["masks"] = json!(lines.join("\n"));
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
}

/// Converts the decision on a statement to the JSON output of `writ policy explain`.
fn explanation_json(explained: &ExplainedStatement) -> Value {
    let SimulatedOutcome { decision, rewritten, .. } = &explained.outcome;
    let mut value = json!({
        "decision": explained.decision(),
        "reason": explained.reason(),
        "rules": explained.rules(),
    });

    // A denied statement does not run, so it has no limits or masks.
    if let Verdict::Deny(denial) = &decision.verdict {
        value["next_step"] = json!(denial.next_step);
        return value;
    }

    // A held statement waits for approval, so list who must give it, in order. `confirm` means that
    // the statement is an agent's, and that the person it acts for must agree first.
    if let Verdict::Hold(requirements) = &decision.verdict {
        let mut approvers = Vec::new();
        if requirements.confirm {
            approvers.push("the agent's person".to_owned());
        }
        let steps = ApprovalStep::describe_all(&requirements.steps());
        if !steps.is_empty() {
            approvers.push(steps);
        }
        value["approvers"] = json!(approvers.join(", then "));

        if !requirements.ticket_patterns.is_empty() {
            value["ticket"] = json!(requirements.ticket_patterns.join(" and "));
        }
    }

    let limits = &decision.limits;
    value["limits"] = json!(describe_limits(limits));

    // A budget limits how much a principal may read. Except for the budget of one delegation, it
    // depends on earlier statements, which this simulation cannot know.
    let depends_on_usage =
        limits.budgets.iter().any(|budget| budget.span != BudgetWindow::Delegation);
    if depends_on_usage {
        value["assumes"] = json!("no budget is used up; only an edge knows the current usage");
    }

    let mut masks = Vec::new();
    for (column, mask) in &explained.masked {
        masks.push(json!({ "column": column, "shows": mask }));
    }
    value["masks"] = Value::Array(masks);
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
