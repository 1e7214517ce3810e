//! The rules that Writ ships.

use writ_control_core::ControlState;
use writ_control_core::monitoring::rules::DetectionSettings;
use writ_model::database_reference::qualified_name;
use writ_model::detection::Finding;
use writ_model::detection::RuleFile;
use writ_policy::declarations::read_declarations;

macro_rules! rule_files {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../../detections/", $name, ".sql")))),*]
    };
}

const BUILT_IN_RULES: &[(&str, &str)] = rule_files![
    "administrator-change",
    "agent-write-after-untrusted-text",
    "break-glass",
    "budget-exhausted",
    "bypassed-writ",
    "first-unmasked-access",
    "new-sensitive-column",
    "repeated-refusals",
    "rewrite-check-failed",
    "sensitive-data-copied",
    "sensitive-data-exposed",
    "service-held",
    "unusual-volume",
    "witness-failing",
];

/// Drops the findings of `first-unmasked-access` about members of a group that is declared to see data in that database.
pub(super) fn drop_declared_access(state: &ControlState, rule: &str, findings: &mut Vec<Finding>) {
    if rule != "first-unmasked-access" || findings.is_empty() {
        return;
    }

    let declarations = read_declarations(&state.policies);
    findings.retain(|finding| {
        let Finding {
            subject: Some(reader),
            environment: Some(environment),
            database: Some(database),
            ..
        } = finding
        else {
            return true;
        };
        let names = [database.clone(), qualified_name(environment.as_str(), database)];

        !declarations.iter().any(|(group, declaration)| {
            let databases = &declaration.databases;
            let is_in_scope =
                databases.is_empty() || names.iter().any(|name| databases.contains(name));
            is_in_scope && !declaration.sees.is_empty() && state.is_member(reader, &[group])
        })
    });
}

/// A rule in force, or a disabled one.
pub(crate) struct ListedRule {
    pub(crate) file: RuleFile,
    pub(crate) is_built_in: bool,
    pub(crate) is_disabled: bool,
}

/// Returns the built-in rules and the added ones, by name.
pub(crate) fn all_rules(settings: &DetectionSettings) -> Vec<ListedRule> {
    let kept =
        BUILT_IN_RULES.iter().filter(|(name, _)| settings.files.iter().all(|it| it.name != *name));
    let kept = kept.map(|(name, text)| {
        (RuleFile { name: (*name).to_owned(), text: (*text).to_owned() }, true)
    });
    let all = kept.chain(settings.files.iter().map(|it| (it.clone(), false)));
    let listed = |(file, is_built_in): (RuleFile, bool)| ListedRule {
        is_disabled: settings.disabled.contains(&file.name),
        is_built_in,
        file,
    };
    let mut all: Vec<ListedRule> = all.map(listed).collect();
    all.sort_by(|a, b| a.file.name.cmp(&b.file.name));
    all
}

#[cfg(test)]
mod tests {
    use writ_model::detection::DetectionRule;

    use super::*;

    #[test]
    fn every_file_in_the_directory_is_a_valid_built_in_rule() {
        let rules = all_rules(&DetectionSettings::default());
        let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/detections"));
        assert_eq!(rules.len(), files.expect("the directory").count());
        for rule in rules {
            DetectionRule::parse(&rule.file).expect("a valid rule");
        }
    }

    /// The lake skips files only for a constant lower bound on `lake_index`.
    #[test]
    fn every_scan_of_a_built_in_rule_has_a_lower_bound() {
        const TABLES: [&str; 8] = [
            "access",
            "approvals",
            "control_events",
            "facts",
            "flows",
            "records",
            "server_sessions",
            "statements",
        ];
        const BOUNDS: [&str; 4] = [
            ">= :first_record",
            ">= :history_record",
            "BETWEEN :first_record",
            "BETWEEN :history_record",
        ];

        for (name, text) in BUILT_IN_RULES {
            for query in text.split("SELECT ") {
                let words: Vec<&str> = query.split_whitespace().collect();
                let is_scan = |pair: &&[&str]| {
                    ["FROM", "JOIN"].contains(&pair[0]) && TABLES.contains(&pair[1])
                };
                let scans = words.windows(2).filter(is_scan).count();

                let bounds: usize = BOUNDS
                    .iter()
                    .map(|it| query.matches(&format!("lake_index {it}")).count())
                    .sum();
                assert!(bounds >= scans, "{name}: SELECT {query}");
            }
        }
    }
}
