//! The calls of `MonitoringService`: the disclosure index, detection rules, alerts and access reviews.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use writ_audit::disclosure::DigestKey;
use writ_control_core::Command;
use writ_control_core::monitoring::MonitoringCommand;
use writ_control_core::monitoring::alerts::Alert;
use writ_control_core::monitoring::disclosures::DisclosureSearch;
use writ_control_core::reviews::ReviewCommand;
use writ_model::detection::{Finding, RuleFile};
use writ_proto::v1;
use writ_proto::v1::monitoring_service_server::MonitoringService;

use crate::auth::{self, caller::Caller};
use crate::convert::{invalid_argument, parse_id, to_model, to_status, to_strings};
use crate::detections::all_rules;
use crate::grpc::admin_handler::{AdminHandler, not_found_error, outcome_to_submit_reply};
use crate::grpc::reviews;

type Reply<T> = Result<Response<T>, Status>;

/// Translates the calls of `MonitoringService` to commands and reads.
pub(crate) struct MonitoringRpcs(pub(crate) Arc<AdminHandler>);

impl MonitoringRpcs {
    async fn submit(&self, caller: &Caller, command: MonitoringCommand) -> Reply<v1::SubmitReply> {
        self.submit_command(caller, Command::Monitoring(command)).await
    }

    async fn submit_command(&self, caller: &Caller, command: Command) -> Reply<v1::SubmitReply> {
        let outcome = self.0.submit_or_request_approval(caller, command, String::new()).await?;
        Ok(Response::new(outcome_to_submit_reply(&outcome)))
    }

    /// Converts an alert to its wire form, as `caller` sees it. Absent values become empty or zero.
    fn alert_to_proto(&self, caller: &Caller, alert: &Alert) -> v1::Alert {
        let Alert { number, source, finding, raised_at, closed } = alert;
        let Finding {
            key: _,
            summary,
            subject,
            involved,
            environment,
            database,
            at: last_seen_at,
            count,
            records,
            sessions,
        } = finding;
        let closure = closed.as_ref();

        // For an open alert, tell the caller in advance why closing it would be refused.
        let state = self.0.leader.state();
        let actor = caller.actor_name();
        let now = self.0.leader.log_time();
        let mut why_caller_cannot_close = String::new();
        if closure.is_none()
            && let Err(refusal) = state.check_may_close_alert(&actor, now, alert)
        {
            why_caller_cannot_close = refusal.to_string();
        }

        v1::Alert {
            number: *number,
            rule: source.rule.clone(),
            title: source.title.clone(),
            severity: source.severity.as_str().to_owned(),
            summary: summary.clone(),
            subject: subject.as_ref().map(ToString::to_string).unwrap_or_default(),
            involved: to_strings(involved),
            environment: environment.as_ref().map(ToString::to_string).unwrap_or_default(),
            database: database.clone().unwrap_or_default(),
            raised_at_micros: raised_at.0,
            last_seen_at_micros: last_seen_at.0,
            count: *count,
            records: records.iter().copied().collect(),
            sessions: to_strings(sessions),
            closed_by: closure.map(|closure| closure.by.to_string()).unwrap_or_default(),
            closed_at_micros: closure.map_or(0, |closure| closure.at.0),
            close_reason: closure.map(|closure| closure.reason.clone()).unwrap_or_default(),
            why_caller_cannot_close,
        }
    }
}

#[tonic::async_trait]
impl MonitoringService for MonitoringRpcs {
    async fn show_disclosure_index(&self, _: Request<v1::Empty>) -> Reply<v1::DisclosureSettings> {
        Ok(Response::new((&*self.0.leader.state().log.monitoring.disclosure_index).into()))
    }

    async fn set_disclosure_index(
        &self,
        request: Request<v1::DisclosureSettings>,
    ) -> Reply<v1::SubmitReply> {
        let caller = auth::caller(&request)?;
        let settings = to_model(request.into_inner())?;
        self.submit(&caller, MonitoringCommand::SetDisclosureIndex { settings }).await
    }

    /// Authorizes and logs a search of the disclosure index, which records who saw which sensitive
    /// values. The index holds keyed digests in place of the values, so the reply has the digests
    /// that the caller must look up.
    async fn start_disclosure_search(
        &self,
        request: Request<v1::DisclosureSearchRequest>,
    ) -> Reply<v1::DisclosureSearchReply> {
        let caller = auth::caller(&request)?;
        let v1::DisclosureSearchRequest { values, principal, reason } = request.into_inner();

        // A search asks either who saw the given values or whose data a principal saw.
        let search = if principal.is_empty() {
            DisclosureSearch::Disclosed { value_count: values.len() }
        } else if values.is_empty() {
            let principal = parse_id("principal", &principal)?;
            DisclosureSearch::Exposure { principal }
        } else {
            return Err(invalid_argument("search for values or for a principal, not for both"));
        };

        if values.iter().any(|value| contains_value(&reason, value)) {
            return Err(invalid_argument(
                "the reason is logged for ever, so it must not contain a searched value",
            ));
        }

        // Log the search before revealing any digest. A retry is not logged again, but it must
        // repeat the whole request, so it cannot get digests for other values without a record.
        self.submit(&caller, MonitoringCommand::RecordSearch { search, reason }).await?;

        // Each environment has its own key, and a new one after each key rotation.
        let state = self.0.leader.state();
        let keys = self.0.keys.current_key_set();
        let mut environments = Vec::new();
        for environment in state.searchable_environments(caller.id()) {
            let mut digests = Vec::new();
            for key in keys.all_disclosure_keys(environment) {
                let key = DigestKey::new(key.expose());
                for value in &values {
                    let digest = key.digest(value, &mut String::new()).ok_or_else(|| {
                        invalid_argument("a value is empty, or has only zeros and punctuation")
                    })?;
                    digests.push(digest.to_string());
                }
            }

            let environment = environment.to_string();
            environments.push(v1::EnvironmentDigests { environment, digests });
        }

        let settings = &*state.log.monitoring.disclosure_index;
        Ok(Response::new(v1::DisclosureSearchReply {
            environments,
            settings: Some(settings.into()),
        }))
    }

    async fn list_detections(&self, _: Request<v1::Empty>) -> Reply<v1::ListDetectionsReply> {
        let state = self.0.leader.state();
        let statuses = self.0.detector.statuses.lock().clone();
        let detections = all_rules(&state.log.monitoring.detections).into_iter().map(|rule| {
            let RuleFile { name, text } = rule.file;
            let status = statuses.get(&name);
            let progress =
                status.map(|it| &it.progress).or(state.log.monitoring.progress.get(&name));
            v1::Detection {
                checked_at_micros: progress.map_or(0, |it| it.checked_at.0),
                problem: status.and_then(|it| it.problem.clone()).unwrap_or_default(),
                is_built_in: rule.is_built_in,
                is_disabled: rule.is_disabled,
                name,
                text,
            }
        });
        let problem = self.0.detector.problem().unwrap_or_default();
        Ok(Response::new(v1::ListDetectionsReply { detections: detections.collect(), problem }))
    }

    async fn set_detections(
        &self,
        request: Request<v1::SetDetectionsRequest>,
    ) -> Reply<v1::SubmitReply> {
        let caller = auth::caller(&request)?;
        let v1::SetDetectionsRequest { added, disabled } = request.into_inner();
        let file = |v1::DetectionFile { name, text }| RuleFile { name, text };
        let files: Option<Vec<_>> = added.map(|it| it.files.into_iter().map(file).collect());
        let mut settings = self.0.leader.state().log.monitoring.detections.to_value();
        settings.files.extend(files.iter().flatten().cloned());
        let known = all_rules(&settings);
        let is_unknown = |name: &&String| {
            !settings.disabled.contains(*name) && known.iter().all(|it| it.file.name != **name)
        };
        if let Some(name) = disabled.iter().flat_map(|it| &it.names).find(is_unknown) {
            return Err(not_found_error("rule", name, "writ detections list"));
        }
        let disabled = disabled.map(|it| it.names.into_iter().collect());
        self.submit(&caller, MonitoringCommand::SetRules { files, disabled }).await
    }

    async fn list_alerts(
        &self,
        request: Request<v1::ListAlertsRequest>,
    ) -> Reply<v1::ListAlertsReply> {
        let caller = auth::caller(&request)?;
        let state = self.0.leader.state();
        let alerts = state.log.monitoring.alerts.values().rev();
        let alerts = alerts.filter(|it| request.get_ref().all || it.closed.is_none());
        Ok(Response::new(v1::ListAlertsReply {
            alerts: alerts.map(|it| self.alert_to_proto(&caller, it)).collect(),
        }))
    }

    async fn show_alert(&self, request: Request<v1::AlertRequest>) -> Reply<v1::Alert> {
        let caller = auth::caller(&request)?;
        let state = self.0.leader.state();
        let alert = state.alert(request.get_ref().number).map_err(|it| to_status(&it.into()))?;
        Ok(Response::new(self.alert_to_proto(&caller, alert)))
    }

    async fn close_alert(&self, request: Request<v1::CloseAlertRequest>) -> Reply<v1::SubmitReply> {
        let caller = auth::caller(&request)?;
        let v1::CloseAlertRequest { number, reason } = request.into_inner();
        self.submit(&caller, MonitoringCommand::CloseAlert { number, reason }).await
    }

    async fn list_reviews(
        &self,
        request: Request<v1::ListReviewsRequest>,
    ) -> Reply<v1::ListReviewsReply> {
        let caller = auth::caller(&request)?;
        Ok(Response::new(reviews::list(&self.0, &caller, *request.get_ref()).await))
    }

    async fn start_review(&self, request: Request<v1::Empty>) -> Reply<v1::SubmitReply> {
        self.submit_command(&auth::caller(&request)?, Command::Review(ReviewCommand::Start)).await
    }

    async fn decide_membership(
        &self,
        request: Request<v1::DecideMembershipRequest>,
    ) -> Reply<v1::SubmitReply> {
        let caller = auth::caller(&request)?;
        let command = reviews::decision_command(&self.0, request.into_inner())?;
        self.submit_command(&caller, Command::Review(command)).await
    }

    async fn set_review_settings(
        &self,
        request: Request<v1::ReviewSettings>,
    ) -> Reply<v1::SubmitReply> {
        let caller = auth::caller(&request)?;
        let settings = reviews::parse_settings(request.into_inner())?;
        self.submit_command(&caller, Command::Review(ReviewCommand::SetSettings { settings })).await
    }
}

/// Returns true if `text` has `value` in any spelling that a search treats as equal.
fn contains_value(text: &str, value: &str) -> bool {
    let plain = |it: &str| it.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "");
    let value = plain(value);
    let value = value.trim_start_matches('0');
    !value.is_empty() && plain(text).contains(value)
}
