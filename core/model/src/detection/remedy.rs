//! What to do about each kind of alert.

/// The title of the alert that says that a rule keeps failing. The alert has that rule's name.
pub const RULE_FAILED_TITLE: &str = "Detection rule failed";

/// The response that fits the alerts of one rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Remedy {
    /// What to check, and what to do then. Commands are in backticks.
    pub advice: &'static str,
    /// The label and the path of the console's page on which that is done.
    pub page: Option<(&'static str, &'static str)>,
    /// True if the alert can mean that its subject is compromised, so that ending its sessions helps.
    pub suspects_subject: bool,
}

/// The remedies, each with the built-in rules that it is for.
const REMEDIES: &[(&[&str], Remedy)] = &[
    (
        &["administrator-change"],
        Remedy::on_page(
            "Check that the change was intended. If it was not, take the account out of `admins`.",
            "Show the accounts",
            "/access/principals",
        ),
    ),
    (
        &["agent-write-after-untrusted-text"],
        Remedy::containment(
            "The text may have carried instructions. Read the refused statements, and stop the agent if its person did not ask for them.",
        ),
    ),
    (
        &["break-glass"],
        Remedy::on_page(
            "Review the emergency access in the inbox. A denial ends it at once.",
            "Open the inbox",
            "/inbox",
        ),
    ),
    (
        &["budget-exhausted", "unusual-volume"],
        Remedy::containment(
            "Check whether the work needed this many rows. If it did not, the credentials may be stolen.",
        ),
    ),
    (
        &["bypassed-writ"],
        Remedy::on_page(
            "Find the client in `pg_stat_activity` or the process list, or turn on the server's log of connections. Move it behind Writ, then block direct connections.",
            "Show the setup steps",
            "/setup",
        ),
    ),
    (
        &["first-unmasked-access"],
        Remedy::containment(
            "Check whether the person needs these values. For regular work, declare what their group sees.",
        ),
    ),
    (
        &["new-sensitive-column"],
        Remedy::on_page(
            "The column is already masked. If its tag is wrong, correct it with `writ databases classify`.",
            "Review the columns",
            "/data",
        ),
    ),
    (
        &["repeated-refusals"],
        Remedy::containment(
            "Read the refusals. They show either ordinary work that needs a rule, or somebody who is probing.",
        ),
    ),
    (
        &["sensitive-data-copied"],
        Remedy::on_page(
            "The copy has inherited its masks. Drop the table if nobody needs it.",
            "Review the columns",
            "/data",
        ),
    ),
    (
        &["sensitive-data-exposed"],
        Remedy::on_page(
            "Everybody who may read the table sees the copy unmasked. Give its column the tag that this alert names: `writ databases classify DATABASE COLUMN --set TAG`.",
            "Tag the column",
            "/data?list=harmless",
        ),
    ),
    (
        &["service-held"],
        Remedy::on_page(
            "If the statement is routine, declare that the service owns the schema, or get a rule from `writ policy suggest`.",
            "Declare access",
            "/rules/access",
        ),
    ),
    (
        &["rewrite-check-failed"],
        Remedy {
            suspects_subject: false,
            ..Remedy::containment(
                "Nothing was sent to the database. Report the statement to Writ's maintainers.",
            )
        },
    ),
    (
        &["witness-failing", "refused-node-command", "(lake)", "(single sign-on)"],
        Remedy::on_page(
            "Run `writ doctor`, which names the problem and its fix.",
            "Check the system",
            "/system",
        ),
    ),
    (
        &["(login keys)"],
        Remedy::on_page(
            "The user renews the key by logging in. Once it has expired, invite them again.",
            "Show the accounts",
            "/access/principals",
        ),
    ),
];

impl Remedy {
    const fn containment(advice: &'static str) -> Self {
        Self { advice, page: None, suspects_subject: true }
    }

    const fn on_page(advice: &'static str, label: &'static str, path: &'static str) -> Self {
        Self { advice, page: Some((label, path)), suspects_subject: false }
    }

    /// Returns the remedy for an alert with this rule and title. An installation's own rule gets a general one.
    #[must_use]
    pub fn for_alert(rule: &str, title: &str) -> Self {
        if title == RULE_FAILED_TITLE {
            let advice =
                "The rule finds nothing until it works again. Its error is in the list of rules.";
            return Self::on_page(advice, "Show the rules", "/alerts/rules");
        }

        let general =
            Self::containment("Read the alert's records, and ask whether this work was expected.");
        REMEDIES
            .iter()
            .find(|(rules, _)| rules.contains(&rule))
            .map_or(general, |(_, remedy)| *remedy)
    }
}
