//! The `Apply` call, which makes several changes atomically or reports what they would do.

use tonic::Status;
use writ_control_core::federation::FederationCommand;
use writ_control_core::gate::needs_approval;
use writ_control_core::notifications::NotificationCommand;
use writ_control_core::{Command, Submission, decide_commands_in_order};
use writ_proto::v1;
use writ_proto::v1::change::Change;

use crate::auth::caller::Caller;
use crate::auth::secret_guesses::OfferedSecret;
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

fn offered_secret(change: &v1::Change) -> Option<OfferedSecret> {
    match change.change.as_ref()? {
        Change::AddChannel(request) => OfferedSecret::of_channel(request),
        Change::Federation(request) => OfferedSecret::of_trust_change(request),
        Change::Command(_) | Change::RemoveChannel(_) => None,
    }
}

/// The changes of one request, as commands. The three lists have one entry for each change.
#[derive(Default)]
struct ParsedBatch {
    commands: Vec<Command>,
    labels: Vec<String>,
    /// The decrypted target, for a change that sets a channel.
    channel_targets: Vec<Option<ChannelTarget>>,
    /// The caller's plan for a new policy.
    policy_plan: String,
}

impl AdminHandler {
    /// Makes all configuration changes of `request` atomically, and reports for each whether it has
    /// an effect and needs an approval. A dry run only reports. An error about one change starts
    /// with that change's label.
    pub(crate) async fn apply_changes(
        &self,
        caller: &Caller,
        request: v1::ApplyRequest,
    ) -> Result<v1::ApplyReply, Status> {
        let v1::ApplyRequest { changes, dry_run } = request;
        let secrets: Vec<_> = changes.iter().filter_map(offered_secret).collect();
        let batch = self.parse_batch(changes)?;
        self.limits.count_secret_guesses(&self.leader, caller, &secrets).await?;

        // Predict whether each command changes anything and whether it needs an approval.
        let state = self.leader.state();
        let actor = caller.actor_name();
        let at = self.leader.log_time();
        let prediction =
            decide_commands_in_order(&state, (&actor, at), &batch.commands, &|_| Ok(()));
        let results: Vec<v1::ChangeResult> = match prediction {
            Ok(events_by_command) => events_by_command
                .iter()
                .map(|events| v1::ChangeResult {
                    has_effect: !events.is_empty(),
                    needs_approval: needs_approval(&state, events),
                })
                .collect(),
            Err((index, refusal)) if dry_run => {
                let label = batch.labels.get(index).map_or("", String::as_str);
                return Err(prefix_error(label, &to_status(&refusal.into())));
            }
            // The prediction can fail because an earlier attempt of this request has already made
            // the changes. The request is therefore submitted anyway, which recognizes a retry and
            // reports any real refusal.
            Err(_) => Vec::new(),
        };

        // Contact the servers that the changes name, so that a mistyped URL is reported at once.
        self.probe_servers(&batch, &results).await?;

        let command = Command::Batch(batch.commands);
        if dry_run {
            self.check_policies_compile(&Submission { actor, at, command }).await?;
            return Ok(v1::ApplyReply { results, epoch: state.epoch.0 });
        }
        let outcome = self.submit_or_request_approval(caller, command, batch.policy_plan).await?;
        Ok(v1::ApplyReply { results, epoch: outcome.epoch.0 })
    }

    /// Converts the changes of a request to commands.
    fn parse_batch(&self, changes: Vec<v1::Change>) -> Result<ParsedBatch, Status> {
        if changes.len() > CHANGES_MAX {
            return Err(invalid_argument(format!(
                "more than {CHANGES_MAX} changes; apply them in parts"
            )));
        }

        let mut batch = ParsedBatch::default();
        for v1::Change { label, change } in changes {
            if let Some(Change::Command(command)) = &change {
                batch.policy_plan += &convert::policy_plan(command);
            }
            let change = require_field("change", change)?;
            let (command, target) =
                self.parse_change(change).map_err(|error| prefix_error(&label, &error))?;
            batch.commands.push(command);
            batch.labels.push(label);
            batch.channel_targets.push(target);
        }
        Ok(batch)
    }

    /// Probes the servers named by the changes that have an effect, so that a mistyped URL is
    /// reported at once.
    async fn probe_servers(
        &self,
        batch: &ParsedBatch,
        results: &[v1::ChangeResult],
    ) -> Result<(), Status> {
        let changes = batch.commands.iter().zip(&batch.channel_targets).zip(&batch.labels);
        for (((command, target), label), result) in changes.zip(results) {
            if result.has_effect {
                let probe = self.probe_server_named_by_command(command, target.as_ref()).await;
                probe.map_err(|error| prefix_error(label, &error))?;
            }
        }
        Ok(())
    }

    /// Checks that the policies in `submission` compile, without submitting it.
    async fn check_policies_compile(&self, submission: &Submission) -> Result<(), Status> {
        let compilation =
            self.leader.compile_policies(submission).await.map_err(|error| to_status(&error))?;
        if let Some(Err(problem)) = compilation {
            return Err(invalid_argument(problem));
        }
        Ok(())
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
