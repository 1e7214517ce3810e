//! The ways in which statements reach an edge.

/// The `application_name` of the sessions that the console's query page opens.
pub const CONSOLE_APPLICATION_NAME: &str = "writ-console";

/// The way in which a session's statements reach the edge. The edge sets it, not the client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum SessionChannel {
    /// The database's own protocol.
    #[default]
    Native,
    /// The MCP tool `query`.
    Query,
    /// The MCP tool `propose_change`.
    ProposeChange,
    /// The console's query page.
    Console,
    /// A CSV export from that page. Its statement is decided as `COPY TO` is.
    ConsoleExport,
    /// A script that the edge plans or runs.
    Script {
        /// True if it was sent from the console.
        is_from_console: bool,
        /// True if its approval lets it use the main login.
        uses_main_login: bool,
    },
}

impl SessionChannel {
    /// Returns true if a session of this channel gets NULL for a redacted number, date or Boolean. `is_read_only_by_policy`
    /// says whether a rule makes its principal read-only.
    #[must_use]
    pub fn prefers_null_masks(self, is_read_only_by_policy: bool) -> bool {
        is_read_only_by_policy || self == Self::Query
    }

    /// Returns the value of `context.channel` in policy.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Native | Self::Script { is_from_console: false, .. } => "native",
            Self::Query => "query",
            Self::ProposeChange => "propose_change",
            Self::Console | Self::ConsoleExport | Self::Script { is_from_console: true, .. } => {
                "console"
            }
        }
    }

    /// Returns true if the channel's sessions are read-only, whatever policy allows.
    #[must_use]
    pub fn is_read_only(self) -> bool {
        match self {
            Self::Query | Self::ConsoleExport => true,
            Self::Native | Self::ProposeChange | Self::Console | Self::Script { .. } => false,
        }
    }

    /// Returns true if an approval gives the whole session the main login (E9).
    #[must_use]
    pub fn grants_main_login(self) -> bool {
        matches!(self, Self::Script { uses_main_login: true, .. })
    }

    /// Adds the facts that follow from the channel.
    pub fn amend_facts(self, facts: &mut crate::StatementFacts) {
        use crate::StatementKind as K;
        match self {
            Self::ConsoleExport => drop(facts.kinds.insert(K::CopyOut)),
            // A script cannot ask for another approval if a write changes more rows than expected.
            Self::Script { .. } => {
                let changes_rows =
                    [K::Update, K::Delete, K::Merge].iter().any(|it| facts.kinds.contains(it));
                facts.rows.is_unmeasurable |= changes_rows || facts.rows.upserts;
            }
            Self::Native | Self::Query | Self::ProposeChange | Self::Console => {}
        }
    }
}
