//! A witness policy: the trusted lakes and witnesses, and the quorum.

use std::collections::BTreeSet;
use std::str::FromStr;

use super::{CheckpointNote, VerifierKey};
use crate::keys::PublicKey;

/// An error in a witness policy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WitnessPolicyError {
    /// A line is invalid.
    #[error("line {0}: {1}")]
    Line(usize, String),
    /// The policy has no quorum.
    #[error("the policy has no quorum; end it with a line such as `quorum NAME`")]
    NoQuorum,
    /// The policy does not list the lake.
    #[error(
        "the witness policy has no `log` line with this lake's key; `writ lake log-key` prints that line"
    )]
    UnknownLake,
}

/// A witness in a policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Witness {
    /// Its name in the policy.
    pub name: String,
    /// The key of its cosignatures.
    pub key: VerifierKey,
    /// The URL to which checkpoints are submitted. Without it, the witness cannot be asked.
    pub submission_url: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct WitnessGroup {
    name: String,
    threshold: usize,
    members: Vec<String>,
}

/// A parsed policy. It always needs at least one witness.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WitnessPolicy {
    logs: Vec<VerifierKey>,
    witnesses: Vec<Witness>,
    /// Each group refers only to witnesses and to earlier groups.
    groups: Vec<WitnessGroup>,
    quorum: String,
}

impl WitnessPolicy {
    /// Returns the witnesses.
    #[must_use]
    pub fn witnesses(&self) -> &[Witness] {
        &self.witnesses
    }

    /// Returns the entry of the lake that signs with `key`.
    pub fn lake_with_key(&self, key: PublicKey) -> Result<&VerifierKey, WitnessPolicyError> {
        self.logs.iter().find(|it| it.public_key() == key).ok_or(WitnessPolicyError::UnknownLake)
    }

    /// Returns true if the witnesses for which `agrees` is true are a quorum.
    pub fn is_quorum(&self, agrees: impl Fn(&Witness) -> bool) -> bool {
        let mut agreed: BTreeSet<&String> =
            self.witnesses.iter().filter(|it| agrees(it)).map(|it| &it.name).collect();
        for group in &self.groups {
            if group.members.iter().filter(|it| agreed.contains(it)).count() >= group.threshold {
                agreed.insert(&group.name);
            }
        }
        agreed.contains(&self.quorum)
    }

    /// Returns true if a quorum has cosigned `note`.
    #[must_use]
    pub fn has_quorum(&self, note: &CheckpointNote) -> bool {
        self.is_quorum(|it| note.cosigned_at(&it.key).is_some())
    }

    fn is_defined(&self, name: &str) -> bool {
        self.witnesses
            .iter()
            .map(|it| &it.name)
            .chain(self.groups.iter().map(|it| &it.name))
            .any(|it| it == name)
    }

    fn check_defined(&self, name: &str) -> Result<String, String> {
        match self.is_defined(name) {
            true => Ok(name.to_owned()),
            false => Err(format!("`{name}` is not a witness or a group on an earlier line")),
        }
    }

    fn check_new_name(&self, name: &str) -> Result<String, String> {
        match self.is_defined(name) || name == "none" {
            true => Err(format!("the name `{name}` is taken")),
            false => Ok(name.to_owned()),
        }
    }

    fn check_new_key(&self, key: VerifierKey) -> Result<VerifierKey, String> {
        let mut known = self.logs.iter().chain(self.witnesses.iter().map(|it| &it.key));
        match known.any(|it| it.public_key() == key.public_key()) {
            true => Err("an earlier line has the same key".to_owned()),
            false => Ok(key),
        }
    }

    fn add_group(&mut self, name: &str, threshold: &str, names: &[&str]) -> Result<(), String> {
        let threshold = match threshold {
            "all" => Some(names.len()),
            "any" => Some(1),
            number => number.parse().ok(),
        };
        let threshold = threshold.filter(|it| (1..=names.len()).contains(it));
        let threshold = threshold
            .ok_or("a threshold is `all`, `any` or a number from 1 to the number of members")?;
        let mut members: Vec<String> = Vec::new();
        for member in names {
            // A witness must not count twice.
            if self.groups.iter().flat_map(|it| &it.members).chain(&members).any(|it| it == member)
            {
                return Err(format!("`{member}` is already a member of a group"));
            }
            members.push(self.check_defined(member)?);
        }
        self.groups.push(WitnessGroup { name: self.check_new_name(name)?, threshold, members });
        Ok(())
    }

    /// Adds one line of a policy file, split into words. The error is a message for its author.
    fn add_line(&mut self, words: &[&str]) -> Result<(), String> {
        match words {
            // Blank lines and comments are ignored.
            [] => {}
            [first, ..] if first.starts_with('#') => {}

            ["log", key] | ["log", key, _] => {
                let key = VerifierKey::parse_log(key).map_err(|error| error.to_string())?;
                self.logs.push(self.check_new_key(key)?);
            }
            ["witness", name, key] => self.add_witness(name, key, None)?,
            ["witness", name, key, url] => self.add_witness(name, key, Some(*url))?,
            ["group", name, threshold, members @ ..] => self.add_group(name, threshold, members)?,

            ["quorum", "none"] => {
                let message = "`quorum none` would check nothing; name a witness or a group";
                return Err(message.to_owned());
            }
            // A policy has only one quorum, so a second such line is an error.
            ["quorum", name] if self.quorum.is_empty() => self.quorum = self.check_defined(name)?,

            _ => {
                let message = "expected `log KEY`, `witness NAME KEY URL`, \
                               `group NAME THRESHOLD MEMBERS` or one `quorum NAME`";
                return Err(message.to_owned());
            }
        }

        Ok(())
    }

    /// Adds the witness of a `witness NAME KEY URL` line, in which the URL is optional.
    fn add_witness(&mut self, name: &str, key: &str, url: Option<&str>) -> Result<(), String> {
        if let Some(url) = url
            && !url.starts_with("https://")
            && !url.starts_with("http://")
        {
            return Err("a witness's URL starts with https:// or http://".to_owned());
        }

        let key = VerifierKey::parse_witness(key).map_err(|error| error.to_string())?;
        let submission_url = url.map(|url| format!("{}/add-checkpoint", url.trim_end_matches('/')));
        self.witnesses.push(Witness {
            name: self.check_new_name(name)?,
            key: self.check_new_key(key)?,
            submission_url,
        });
        Ok(())
    }
}

impl FromStr for WitnessPolicy {
    type Err = WitnessPolicyError;

    fn from_str(text: &str) -> Result<Self, WitnessPolicyError> {
        let mut policy = Self {
            logs: Vec::new(),
            witnesses: Vec::new(),
            groups: Vec::new(),
            quorum: String::new(),
        };
        for (number, line) in (1..).zip(text.lines()) {
            let words: Vec<&str> = line.split_ascii_whitespace().collect();
            policy.add_line(&words).map_err(|reason| WitnessPolicyError::Line(number, reason))?;
        }
        if policy.quorum.is_empty() { Err(WitnessPolicyError::NoQuorum) } else { Ok(policy) }
    }
}
