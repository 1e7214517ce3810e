//! The actors of events, and the kinds of node.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use writ_model::ids::IdError;
use writ_model::{EdgeId, PrincipalId};

/// The actor that caused an event: a principal, `node:NAME` or `system`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "by", content = "id")]
pub enum ActorName {
    /// A person, a service or an agent.
    Principal(PrincipalId),
    /// A node that is enrolled or enrolling.
    Node(EdgeId),
    /// The control plane itself.
    System,
}

impl fmt::Display for ActorName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Principal(id) => id.fmt(f),
            Self::Node(id) => write!(f, "node:{id}"),
            Self::System => f.write_str("system"),
        }
    }
}

impl FromStr for ActorName {
    type Err = IdError;
    /// Parses the `Display` format of [`ActorName`].
    fn from_str(text: &str) -> Result<Self, IdError> {
        match text.strip_prefix("node:") {
            Some(name) => name.parse().map(Self::Node),
            None if text == "system" => Ok(Self::System),
            None => text.parse().map(Self::Principal),
        }
    }
}

/// The kind of an enrolled node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeKind {
    /// A proxy in front of databases.
    Edge,
    /// A lake.
    Lake,
}

impl NodeKind {
    /// Returns the name used in certificates and messages.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Edge => "edge",
            Self::Lake => "lake",
        }
    }
}
