//! Decides the writes of an identity provider to its SCIM directory.

mod context;
mod groups;
mod patch;
mod users;

use writ_model::Timestamp;

use self::context::WriteContext;
use crate::command::federation::ScimCommand;
use crate::event::Event;
use crate::state::ControlState;
use crate::types::federation::scim::schema::ResourceKind;
use crate::types::refusal::Refusal;

pub(super) fn decide(
    state: &ControlState,
    at: Timestamp,
    command: &ScimCommand,
) -> Result<Vec<Event>, Refusal> {
    let ScimCommand { token, kind, id, write } = command;
    let revoked = || Refusal::Login("the SCIM token was revoked".to_owned());
    let (name, provider) =
        state.credentials.federation.find_provider_by_scim_token(*token).ok_or_else(revoked)?;
    let context = WriteContext { state, at, name, provider };
    match kind {
        ResourceKind::User => users::decide(context, id, write),
        ResourceKind::Group => groups::decide(context, id, write),
    }
}
