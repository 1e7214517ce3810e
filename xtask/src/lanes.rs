//! Chooses the end-to-end test lanes that a change can affect.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::str::FromStr;

use crate::shell::{Outcome, capture_stdout, file_error, target_directory};

/// A group of end-to-end tests. Its name is also a pytest marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    Edge,
    Mysql,
    Control,
    Lake,
    Evidence,
}

impl Lane {
    pub(crate) const ALL: [Self; 5] =
        [Self::Edge, Self::Mysql, Self::Control, Self::Lake, Self::Evidence];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Edge => "edge",
            Self::Mysql => "mysql",
            Self::Control => "control",
            Self::Lake => "lake",
            Self::Evidence => "evidence",
        }
    }
}

impl FromStr for Lane {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let known = Self::ALL.map(Self::name).join(", ");
        let lane = Self::ALL.into_iter().find(|lane| lane.name() == name);
        lane.ok_or_else(|| format!("unknown lane \"{name}\"; the lanes are {known}"))
    }
}

/// Path prefixes and the lanes that they affect. The first match wins. Any other path affects
/// every lane, so a new directory is tested in full until it is listed here.
const LANES_BY_PATH: &[(&str, &[Lane])] = &[
    ("edge-proxy/mysql/", &[Lane::Mysql]),
    ("edge-proxy/postgres/", &[Lane::Edge]),
    ("edge-proxy/", &[Lane::Edge, Lane::Mysql]),
    ("core/mysql/", &[Lane::Mysql]),
    ("core/sql", &[Lane::Edge]),
    ("core/decision/", &[Lane::Edge, Lane::Mysql]),
    ("core/classify/", &[Lane::Edge, Lane::Mysql]),
    ("tests/mysql/", &[Lane::Mysql]),
    ("control-plane/", &[Lane::Control]),
    // The console reads the lake through this crate.
    ("audit-lake/client/", &[Lane::Control, Lane::Lake, Lane::Evidence]),
    ("audit-lake/", &[Lane::Lake, Lane::Evidence]),
    ("core/evidence/", &[Lane::Evidence]),
    ("deploy/verify-evidence.py", &[Lane::Evidence]),
    ("tests/evidence/", &[Lane::Evidence]),
    ("tests/agents/", &[Lane::Edge]),
    ("tests/policy/", &[Lane::Edge]),
    ("tests/console/", &[Lane::Control]),
    ("tests/api/", &[Lane::Control]),
    ("tests/sso/", &[Lane::Control]),
    ("tests/lake/", &[Lane::Lake]),
    ("tests/setup/", &[Lane::Control, Lane::Lake]),
    ("deploy/client/", &[Lane::Control]),
    ("tests/release/test_client.py", &[Lane::Control]),
    // Only tests/release uses these, and it is too slow for a lane.
    ("tests/release/", &[]),
    ("deploy/debian/", &[]),
    ("deploy/docker/", &[]),
    ("deploy/helm/", &[]),
    ("deploy/monitoring/", &[]),
    ("deploy/systemd/", &[]),
    (".github/", &[]),
    // Tests run the commands on these pages.
    ("README.md", &[Lane::Edge]),
    ("docs/guides/api.md", &[Lane::Control]),
    ("docs/guides/agents.md", &[Lane::Edge]),
    ("docs/guides/mysql.md", &[Lane::Mysql]),
    ("docs/guides/policy", &[Lane::Edge]),
    ("docs/guides/install.md", &[Lane::Control]),
    ("docs/guides/evidence.md", &[Lane::Evidence]),
    ("docs/", &[]),
    ("CHANGELOG.md", &[]),
    ("CONTRIBUTING.md", &[]),
    ("SECURITY.md", &[]),
];

fn affected_by<'a>(paths: impl IntoIterator<Item = &'a str>) -> BTreeSet<Lane> {
    let lanes_of = |path: &str| {
        let rule = LANES_BY_PATH.iter().find(|(prefix, _)| path.starts_with(prefix));
        rule.map_or(Lane::ALL.as_slice(), |(_, lanes)| lanes)
    };
    paths.into_iter().flat_map(lanes_of).copied().collect()
}

/// Returns the file that names the last commit that passed CI with this target directory.
fn last_green_commit_path() -> PathBuf {
    target_directory().join("last-green-commit")
}

/// Returns the lanes affected by changes since the last green commit, including uncommitted ones.
/// Returns every lane if that commit is unknown.
pub(crate) fn affected_since_last_green() -> BTreeSet<Lane> {
    let changed = std::fs::read_to_string(last_green_commit_path()).ok().and_then(|commit| {
        let untracked = "git ls-files --others --exclude-standard";
        capture_stdout(&format!(
            "git diff --name-only --no-renames '{}' -- && {untracked}",
            commit.trim()
        ))
    });
    changed.map_or_else(|| Lane::ALL.into(), |paths| affected_by(paths.lines()))
}

/// Returns the commit that is checked out, or `None` if there are uncommitted changes.
pub(crate) fn head_commit_if_clean() -> Option<String> {
    capture_stdout("test -z \"$(git status --porcelain)\" && git rev-parse HEAD")
}

/// Records that `commit` has passed CI.
pub(crate) fn record_green_commit(commit: &str) -> Outcome {
    let file = last_green_commit_path();
    std::fs::write(&file, commit).map_err(file_error(&file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_selects_the_lanes_of_its_components() {
        assert_eq!(affected_by(["docs/glossary.md"]), [].into());
        assert_eq!(affected_by(["docs/guides/evidence.md"]), [Lane::Evidence].into());
        let paths = ["core/sql-tree/build.rs", "control-plane/src/app.rs"];
        assert_eq!(affected_by(paths), [Lane::Edge, Lane::Control].into());
    }

    #[test]
    fn shared_and_unknown_paths_select_every_lane() {
        for path in ["Cargo.lock", "core/model/src/lib.rs", "new-directory/file"] {
            assert_eq!(affected_by([path]), Lane::ALL.into(), "{path}");
        }
    }
}
