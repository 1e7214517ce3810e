//! Prints the objects that fail under a database's limited roles. The report is also an SQL script of the remedies.

use std::collections::BTreeSet;

use writ_decision::limited_roles::{RoleReport, SchemaObstacle};

/// Returns the report, or `None` if nothing fails. `database` is the name that the user gave.
pub(crate) fn format_obstacles(database: &str, report: &RoleReport) -> Option<String> {
    if report.obstacles.is_empty() {
        return None;
    }
    let mut lines = vec![comment(&format!(
        "These objects of {database} fail under its roles. Review the SQL, and run it as their owner."
    ))];

    let mut statements = report.obstacles.iter().flat_map(|obstacle| &obstacle.sql);
    let missing_roles: Vec<_> = report.roles.iter().filter(|role| !role.exists).collect();
    let names_missing_role = |sql: &String| {
        missing_roles.iter().any(|role| sql.contains(" TO ") && sql.contains(&role.name))
    };
    if statements.any(names_missing_role) {
        lines.push(comment(&format!(
            "The roles must exist first. `writ databases harden {database}` prints the SQL that creates them."
        )));
    }

    // One function can serve many triggers, and one statement can repair many objects.
    let mut printed = BTreeSet::new();
    for group in report.obstacles.chunk_by(has_same_cause_and_remedy) {
        let Some(first) = group.first() else { continue };
        lines.push(String::new());
        lines.extend(group.iter().map(|obstacle| comment(&obstacle.object)));
        lines.extend(first.causes.iter().map(|cause| comment(&format!("  {cause}"))));

        let line_count = lines.len();
        lines.extend(first.sql.iter().filter(|sql| printed.insert(*sql)).cloned());
        if lines.len() == line_count && !first.sql.is_empty() {
            lines.push(comment("  The SQL above repairs this too."));
        }
        for (condition, command) in &first.commands {
            lines.push(comment(&format!("  {condition}: {command}")));
        }
    }
    Some(lines.join("\n") + "\n")
}

fn has_same_cause_and_remedy(a: &SchemaObstacle, b: &SchemaObstacle) -> bool {
    a.causes == b.causes && a.sql == b.sql && a.commands == b.commands
}

/// Returns an SQL comment. A line break in an object's name must not end it.
fn comment(text: &str) -> String {
    format!("-- {}", text.replace(['\n', '\r'], " "))
}
