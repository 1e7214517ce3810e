//! The report of `writ policy plan`, as text, Markdown or JSON.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use writ_decision::replay::traffic::StatementGroup;
use writ_decision::replay::{DecisionChange, DecisionChanges, ReplayObstacle};
use writ_model::DurationMs;
use writ_model::text::{format_thousands, pluralize};
use writ_policy::Policies;

use crate::args::PlanFormat;
use crate::output::{OutputFormat, escape_unprintable, render_grid, say};

/// The most rows in a table, so that the report fits a pull request. JSON has all of them.
const ROWS_MAX: usize = 50;
const EXAMPLE_CHARS_MAX: usize = 70;
/// The most examples of one change in JSON.
const EXAMPLES_MAX: usize = 10;

/// A number of statements with some examples, the most frequent first.
#[derive(Default)]
struct StatementTally {
    count: u64,
    examples: Vec<(u64, String)>,
}

impl StatementTally {
    fn add(&mut self, group: &StatementGroup) {
        let count = group.count;
        let text = &group.examples[0];
        self.count += count;
        if self.examples.iter().all(|(_, known)| known != text) {
            self.examples.push((count, text.to_owned()));
            self.examples.sort_by(|a, b| b.0.cmp(&a.0).then_with(|| a.1.cmp(&b.1)));
            self.examples.truncate(EXAMPLES_MAX);
        }
    }

    fn example_texts(&self) -> Vec<&str> {
        self.examples.iter().map(|(_, text)| text.as_str()).collect()
    }

    fn first_example(&self) -> String {
        truncate_sql(self.example_texts().first().unwrap_or(&""))
    }
}

/// Returns the start of a statement, on one line.
pub(crate) fn truncate_sql(sql: &str) -> String {
    let line = escape_unprintable(&sql.split_whitespace().collect::<Vec<_>>().join(" "));
    match line.char_indices().nth(EXAMPLE_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line,
    }
}

/// The effect of a proposed policy on the statements of a period.
pub(super) struct PlanReport {
    period: DurationMs,
    /// The digest of the policy in force.
    active_digest: String,
    /// The ids of the added, changed and removed rules.
    rules: BTreeMap<&'static str, Vec<String>>,
    statements: u64,
    changed: u64,
    /// By change, cause and principal.
    changes: BTreeMap<(DecisionChange, String, String), StatementTally>,
    skipped: BTreeMap<ReplayObstacle, StatementTally>,
    pub(super) warnings: Vec<String>,
}

impl PlanReport {
    /// Creates a report that lists the rules in which `proposed` differs from `current`. It has no
    /// statements yet.
    pub(super) fn new(
        period: DurationMs,
        current: &Policies,
        proposed: &Policies,
        active_digest: String,
    ) -> Self {
        let old_sources = current.rule_sources();
        let new_sources = proposed.rule_sources();

        // Group the IDs of the rules that differ by the kind of change.
        let mut rules: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        let added_ids = new_sources.keys().filter(|id| !old_sources.contains_key(*id));
        for id in old_sources.keys().chain(added_ids) {
            let change = match (old_sources.get(id), new_sources.get(id)) {
                (None, _) => "added",
                (_, None) => "removed",
                (old, new) if old != new => "changed",
                _unchanged => continue,
            };
            rules.entry(change).or_default().push(id.to_string());
        }

        Self {
            period,
            active_digest,
            rules,
            statements: 0,
            changed: 0,
            changes: BTreeMap::new(),
            skipped: BTreeMap::new(),
            warnings: Vec::new(),
        }
    }

    pub(super) fn add(
        &mut self,
        group: &StatementGroup,
        result: Result<DecisionChanges, ReplayObstacle>,
    ) {
        let count = group.count;
        self.statements += count;
        match result {
            Err(obstacle) => self.skipped.entry(obstacle).or_default().add(group),
            Ok(changes) => {
                self.changed += if changes.is_empty() { 0 } else { count };
                for (change, cause) in changes {
                    self.changes
                        .entry((change, cause, group.actor.clone()))
                        .or_default()
                        .add(group);
                }
            }
        }
    }

    pub(super) fn replayed_count(&self) -> u64 {
        self.statements - self.skipped.values().map(|it| it.count).sum::<u64>()
    }

    pub(super) fn widens_access(&self) -> bool {
        self.changes.keys().any(|(change, ..)| change.widens_access())
    }

    fn summary_sentence(&self) -> String {
        let changed = pluralize(self.changed, "statement");
        match self.changed {
            _ if self.replayed_count() == 0 => {
                "No statement could be replayed, so the effect is unknown.".to_owned()
            }
            0 => "No replayed statement is decided differently.".to_owned(),
            _ if self.widens_access() => {
                format!("This policy widens access. It decides {changed} differently.")
            }
            _ => format!(
                "This policy only narrows access for the replayed statements. It decides {changed} differently."
            ),
        }
    }

    pub(super) fn print(&self, output: OutputFormat, format: PlanFormat) {
        match output {
            OutputFormat::Json => crate::output::print_json(&self.to_json()),
            OutputFormat::Table => say!(
                "{}\n\nTo apply exactly this change, add `--replaces {}` to `writ policy apply`.",
                self.render_paragraphs(format).join("\n\n"),
                self.active_digest
            ),
        }
    }

    fn to_json(&self) -> Value {
        let change = |((change, cause, principal), tally): (
            &(DecisionChange, String, String),
            &StatementTally,
        )| {
            json!({
                "change": change.as_str(), "widens": change.widens_access(), "cause": cause, "principal": principal,
                "statements": tally.count, "examples": tally.example_texts(),
            })
        };
        let skipped = |(why, tally): (&ReplayObstacle, &StatementTally)| json!({ "reason": why.as_str(), "statements": tally.count, "examples": tally.example_texts() });
        json!({
            "statements": self.statements, "replayed": self.replayed_count(), "changed": self.changed, "widens": self.widens_access(),
            "replaces": self.active_digest, "rules": self.rules, "warnings": self.warnings,
            "changes": self.changes.iter().map(change).collect::<Vec<_>>(),
            "not_replayed": self.skipped.iter().map(skipped).collect::<Vec<_>>(),
        })
    }

    /// Renders the report as a heading, a list of facts, and a table of the changed decisions.
    pub(super) fn render_paragraphs(&self, format: PlanFormat) -> Vec<String> {
        let summary = self.summary_sentence();
        let facts = self.render_facts(format);

        let mut paragraphs = Vec::new();
        if format == PlanFormat::Markdown {
            paragraphs.push(format!("### Policy plan\n\n**{summary}**"));
            paragraphs.push(format!("- {}", facts.join("\n- ")));
        } else {
            paragraphs.push(summary);
            paragraphs.push(facts.join("\n"));
        }

        // The table has one row for each combination of change, cause and principal.
        let mut rows = Vec::new();
        for ((change, cause, principal), tally) in self.changes.iter().take(ROWS_MAX) {
            rows.push(vec![
                change.as_str().to_owned(),
                Self::render_code(format, cause),
                Self::render_code(format, principal),
                format_thousands(tally.count),
                Self::render_code(format, &tally.first_example()),
            ]);
        }
        if !rows.is_empty() {
            paragraphs.push(render_change_rows(format, rows));
        }

        if self.changes.len() > ROWS_MAX {
            let omitted = self.changes.len() - ROWS_MAX;
            paragraphs.push(format!("{omitted} more rows are in the output of --json."));
        }
        paragraphs
    }

    /// Returns lines that describe the replay's coverage, the changed rules and the warnings.
    fn render_facts(&self, format: PlanFormat) -> Vec<String> {
        let replayed = format_thousands(self.replayed_count());
        let total = pluralize(self.statements, "statement");
        let period = self.period.describe();
        let mut facts = vec![format!(
            "Replayed {replayed} of {total} from the last {period}. The plan says nothing about statements that nobody sent."
        )];

        for (change, ids) in &self.rules {
            let names: Vec<String> = ids.iter().map(|id| Self::render_code(format, id)).collect();
            facts.push(format!("Rules {change}: {}", names.join(", ")));
        }

        if self.changes.keys().any(|(change, ..)| *change == DecisionChange::Masked) {
            facts.push("An edge can refuse a newly masked statement that filters, sorts or computes on the column.".to_owned());
        }

        for warning in &self.warnings {
            facts.push(format!("Warning: {}", Self::render_code(format, warning)));
        }

        for (obstacle, tally) in &self.skipped {
            let count = pluralize(tally.count, "statement");
            let reason = obstacle.as_str();
            let example = Self::render_code(format, &tally.first_example());
            facts.push(format!("Not replayed: {count}, because {reason}. Example: {example}"));
        }
        facts
    }

    /// Renders `text` as a code span in Markdown, and unchanged in the other formats.
    ///
    /// Clients choose SQL and names, and must not be able to add links or markup to a pull request.
    fn render_code(format: PlanFormat, text: &str) -> String {
        if format != PlanFormat::Markdown {
            return text.to_owned();
        }
        let escaped = text.replace('`', "'").replace('|', "\\|").replace(['\n', '\r'], " ");
        format!("`{escaped}`")
    }
}

/// Renders rows of a change, its cause, the principal, a count and an example.
fn render_change_rows(format: PlanFormat, rows: Vec<Vec<String>>) -> String {
    match format {
        PlanFormat::List => {
            let mut items = Vec::new();
            for row in &rows {
                let [change, cause, principal, count, example] = row.as_slice() else { continue };
                items.push(format!("{change} for {principal}: {cause} ({count}×)\n  {example}"));
            }
            items.join("\n")
        }
        PlanFormat::Markdown => {
            let lines: String =
                rows.iter().map(|row| format!("\n| {} |", row.join(" | "))).collect();
            format!(
                "| Change | Rule or column | Principal | Statements | Example |\n|---|---|---|---:|---|{lines}"
            )
        }
        PlanFormat::Text => {
            render_grid(&["CHANGE", "RULE OR COLUMN", "PRINCIPAL", "STATEMENTS", "EXAMPLE"], rows)
        }
    }
}
