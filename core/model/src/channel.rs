//! The ways in which statements reach an edge.

/// The `application_name` of the sessions that the console's query page opens.
pub const CONSOLE_APPLICATION_NAME: &str = "writ-console";

/// The way in which a session's statements reach the edge. The edge sets it, not the client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum SessionChannel {
    /// The database's own protocol.
    #[default]
    Postgres,
    /// The MCP tool `query`.
    Query,
    /// The MCP tool `propose_change`.
    ProposeChange,
    /// The console's query page.
    Console,
    /// A CSV export from that page. Its statement is decided as `COPY TO` is.
    ConsoleExport,
}

impl SessionChannel {
    /// Returns the value of `context.channel` in policy.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Postgres => "postgresql",
            Self::Query => "query",
            Self::ProposeChange => "propose_change",
            Self::Console | Self::ConsoleExport => "console",
        }
    }

    /// Returns true if the channel's sessions are read-only, whatever policy allows.
    #[must_use]
    pub fn is_read_only(self) -> bool {
        match self {
            Self::Query | Self::ConsoleExport => true,
            Self::Postgres | Self::ProposeChange | Self::Console => false,
        }
    }

    /// Adds the facts that follow from the channel.
    pub fn amend_facts(self, facts: &mut crate::StatementFacts) {
        if self == Self::ConsoleExport {
            facts.kinds.insert(crate::StatementKind::CopyOut);
        }
    }
}
