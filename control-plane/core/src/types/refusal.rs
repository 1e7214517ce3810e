//! The reasons for refusing a command. Messages also say what to do next.

use writ_model::config::ActorError;

use super::gate::UnapprovedChange;

/// The category of a refusal, which determines the status code that the caller sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalKind {
    /// The caller lacks permission.
    Forbidden,
    /// The command names an object that does not exist.
    NotFound,
    /// The command conflicts with the current state.
    Conflict,
    /// The command is malformed.
    Invalid,
}

/// The reason why a command was refused. A refused command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The caller lacks permission.
    #[error("{actor} may not do this; it requires membership in {required}")]
    Forbidden {
        /// The caller.
        actor: String,
        /// The required groups, or another phrase that completes "it requires membership in".
        required: String,
    },
    /// C4: this person may not vote on this request.
    #[error("{0} may not vote on this request: {1}")]
    NotAnApprover(String, &'static str),
    /// This person may not do this, for a reason other than their groups. The second value is that reason.
    #[error("{0} may not do this: {1}")]
    NotPermitted(String, String),
    /// Somebody other than this person tried to confirm a request.
    #[error("only {0} may confirm this request, because the agent acts for them")]
    NotTheConfirmer(String),
    /// The named object does not exist.
    #[error("there is no {kind} `{name}`; run `{list}` to see which exist")]
    NotFound {
        /// The kind of object.
        kind: &'static str,
        /// Its name.
        name: String,
        /// The CLI command that lists such objects.
        list: &'static str,
    },
    /// No edge has seen the column.
    #[error(
        "{database} has no column {column}; {suggestion}To classify a column that does not exist yet, add --ahead"
    )]
    NoColumn {
        /// The column name as given.
        column: String,
        /// The database.
        database: String,
        /// A "did you mean" suggestion, or empty.
        suggestion: String,
    },
    /// The tag is unknown, but close to a known one.
    #[error("unknown tag {tag}; did you mean {suggestion}? To use it anyway, add --ahead")]
    NoTag {
        /// The tag as given.
        tag: String,
        /// The tag that was probably meant.
        suggestion: String,
    },
    /// The principal cannot act.
    #[error(transparent)]
    Actor(#[from] ActorError),
    /// C7: the command changes the configuration, and no second administrator has approved it.
    #[error("nothing has changed, because a second administrator must approve this")]
    NeedsApproval(Box<UnapprovedChange>),
    /// C7: a node or the system would cause an event that needs a second administrator.
    #[error("{actor} cannot cause the event {event}; two administrators must make this change")]
    NotExempt {
        /// The node, or the system.
        actor: String,
        /// The kind of event.
        event: String,
    },
    /// The command conflicts with an existing object or a limit.
    #[error("{0}")]
    Conflict(String),
    /// The approval's status does not allow the command.
    #[error("approval {id} is {status}{reason}; {next}")]
    ApprovalState {
        /// The approval's id.
        id: String,
        /// Its status.
        status: &'static str,
        /// The reason why it ended, in parentheses after a space. Empty if there is none.
        reason: String,
        /// The suggested next step.
        next: &'static str,
    },
    /// C4: several sessions are waiting, and the voter did not say how many the vote covers.
    #[error(
        "{waiting} sessions wait in approval {id}, and each would run the statement once; review them with `writ approvals show {id}`, then confirm the number with --sessions {waiting}"
    )]
    HowMany {
        /// The approval's id.
        id: String,
        /// The number of waiting sessions.
        waiting: usize,
    },
    /// C4: the grant does not cover the statement.
    #[error("the grant of approval {0} does not cover this statement: {1}; request a new approval")]
    NotCovered(String, &'static str),
    /// The join token is not valid.
    #[error("the join token {0}; get a new one with `writ join-token`")]
    JoinToken(&'static str),
    /// The invitation is not valid.
    #[error(
        "the invitation {0}; an administrator can issue a new one with `writ identities invite`"
    )]
    Invitation(&'static str),
    /// The claims from an identity provider or a platform do not allow a login.
    #[error("{0}")]
    Login(String),
    /// A SCIM request is invalid.
    #[error("{detail}")]
    Scim {
        /// The error's keyword from RFC 7644, section 3.12.
        scim_type: &'static str,
        /// The explanation.
        detail: String,
    },
    /// A malformed command.
    #[error("{0}")]
    Invalid(String),
    /// The policy set does not compile.
    #[error("the policies are invalid: {0}; nothing changed")]
    Policy(String),
}

impl Refusal {
    /// Returns the refusal's category.
    #[must_use]
    pub fn kind(&self) -> RefusalKind {
        match self {
            Self::Forbidden { .. }
            | Self::NotAnApprover(..)
            | Self::NotPermitted(..)
            | Self::NotTheConfirmer(_)
            | Self::JoinToken(_)
            | Self::Invitation(_)
            | Self::Login(_) => RefusalKind::Forbidden,
            Self::NotFound { .. }
            | Self::NoColumn { .. }
            | Self::NoTag { .. }
            | Self::Actor(ActorError::Unknown(_)) => RefusalKind::NotFound,
            Self::Actor(_)
            | Self::Conflict(_)
            | Self::NeedsApproval(_)
            | Self::NotExempt { .. }
            | Self::Scim { scim_type: "uniqueness", .. }
            | Self::ApprovalState { .. }
            | Self::HowMany { .. }
            | Self::NotCovered(..) => RefusalKind::Conflict,
            Self::Invalid(_) | Self::Policy(_) | Self::Scim { .. } => RefusalKind::Invalid,
        }
    }
}
