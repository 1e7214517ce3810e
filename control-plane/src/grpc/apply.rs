//! The `Apply` call, which makes several changes atomically or reports what they would do.

use tonic::Status;
use writ_control_core::federation::FederationCommand;
use writ_control_core::gate::needs_approval;
use writ_control_core::notifications::NotificationCommand;
use writ_control_core::{Command, Submission, decide_commands_in_order};
use writ_proto::v1;
use writ_proto::v1::change::Change;

use crate::auth::caller::Caller;
use crate::convert;
use crate::convert::{invalid_argument, parse_id, require_field, to_status};
use crate::grpc::admin_handler::AdminHandler;
use crate::notifications::ChannelTarget;

/// The maximum number of changes in one request.
const CHANGES_MAX: usize = 5_000;

fn prefix_error(label: &str, error: &Status) -> Status {
    Status::with_metadata(
        error.code(),
        format!("{label}: {}", error.message()),
        error.metadata().clone(),
    )
}

impl AdminHandler {
    /// Makes all changes of `request` in one epoch, or none of them. A dry run only reports what
    /// each change would do. An error about one change starts with that change's label.
    pub(crate) async fn apply_changes(
        &self,
        caller: &Caller,
        request: v1::ApplyRequest,
    ) -> Result<v1::ApplyReply, Status> {
        let v1::ApplyRequest { changes, dry_run } = request;
        if changes.len() > CHANGES_MAX {
            return Err(invalid_argument(format!(
                "more than {CHANGES_MAX} changes; apply them in parts"
            )));
        }

        // Convert the changes to commands, and keep the label and channel target of each one.
        let mut commands = Vec::new();
        let mut labels_and_targets = Vec::new();
        let mut plan = String::new();
        for v1::Change { label, change } in changes {
            if let Some(Change::Command(command)) = &change {
                plan += &convert::policy_plan(command);
            }
            let change = require_field("change", change)?;
            let (command, target) =
                self.parse_change(change).map_err(|error| prefix_error(&label, &error))?;
            commands.push(command);
            labels_and_targets.push((label, target));
        }

        // Predict whether each command changes anything and whether it needs an approval.
        let state = self.leader.state();
        let actor = caller.actor_name();
        let log_time = self.leader.log_time();
        let mut results = Vec::new();
        match decide_commands_in_order(&state, (&actor, log_time), &commands, &|_| Ok(())) {
            Ok(events_by_command) => {
                for events in &events_by_command {
                    results.push(v1::ChangeResult {
                        has_effect: !events.is_empty(),
                        needs_approval: needs_approval(&state, events),
                    });
                }
            }
            Err((index, refusal)) if dry_run => {
                let label = labels_and_targets.get(index).map_or("", |(label, _)| label);
                return Err(prefix_error(label, &to_status(&refusal.into())));
            }
            // This may be the retry of a request that succeeded. Submitting it finds that out.
            Err(_) => {}
        }

        // Probe the servers that the changes name, so that a mistyped URL is reported at once.
        for ((command, (label, target)), result) in
            commands.iter().zip(&labels_and_targets).zip(&results)
        {
            if result.has_effect {
                let probe = self.probe_server_named_by_command(command, target.as_ref()).await;
                probe.map_err(|error| prefix_error(label, &error))?;
            }
        }

        // A dry run submits nothing, but it must still report policies that do not compile.
        let batch = Command::Batch(commands);
        if dry_run {
            let submission = Submission { actor, at: log_time, command: batch };
            let compilation = self
                .leader
                .compile_policies(&submission)
                .await
                .map_err(|error| to_status(&error))?;
            if let Some(Err(problem)) = compilation {
                return Err(invalid_argument(problem));
            }
            return Ok(v1::ApplyReply { results, epoch: state.epoch.0 });
        }

        let outcome = self.submit_or_request_approval(caller, batch, plan).await?;
        Ok(v1::ApplyReply { results, epoch: outcome.epoch.0 })
    }

    /// Converts a change. For a channel, also returns its decrypted target.
    fn parse_change(&self, change: Change) -> Result<(Command, Option<ChannelTarget>), Status> {
        let command = match change {
            Change::Command(command) => {
                convert::parse_declarative_command(require_field("command", command.command)?)?
            }
            Change::Federation(request) => self.parse_trust_change(request)?.into(),
            Change::RemoveChannel(v1::ChannelRequest { name }) => {
                NotificationCommand::RemoveChannel { name: parse_id("name", &name)? }.into()
            }
            Change::AddChannel(request) => {
                return self
                    .parse_channel(None, request)
                    .map(|(command, target)| (command, Some(target)));
            }
        };
        Ok((command, None))
    }

    /// Checks the server that an authorized command names, so that a mistyped URL is reported at once.
    pub(crate) async fn probe_server_named_by_command(
        &self,
        command: &Command,
        target: Option<&ChannelTarget>,
    ) -> Result<(), Status> {
        match (command, target) {
            (Command::Federation(FederationCommand::AddTrust { trust }), _) => {
                Ok(self.sso.probe_issuer_metadata(trust).await?)
            }
            (
                Command::Notifications(NotificationCommand::AddChannel { channel, .. }),
                Some(target),
            ) => target.check_address(channel.allow_private).await.map_err(invalid_argument),
            _ => Ok(()),
        }
    }
}
