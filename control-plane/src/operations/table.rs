//! The rows of the table of operations.

use writ_control_core::{GROUP_ADMINS, GROUP_AUDITORS, GROUP_DBA};
use writ_node::key_proof::ProofPurpose::{Backup, ControlPlaneMachine, NodeInvitation, Recovery};

use super::terms::Credential::{
    ControlNode, Edge, InMessage, Machine, Node, Public, ScimToken, Token, TokenOrDelegation,
    TokenOrMachine,
};
use super::terms::RateLimit::{Changes, Commands, Reads};
use super::terms::Routing::{Leader, LeaderOrLocal, LeaderStream, Local};
use super::terms::SizeLimit::{Large, Medium, Small};
use super::terms::{Credential, HttpRoute, Operation};

/// The groups that may read the configuration and the log.
pub(crate) const READERS: [&str; 2] = [GROUP_ADMINS, GROUP_AUDITORS];
/// The groups that may read approvals, classifications and the fleet.
pub(crate) const APPROVAL_READERS: [&str; 3] = [GROUP_ADMINS, GROUP_AUDITORS, GROUP_DBA];

type AdmittedGroups = Option<&'static [&'static str]>;

const ANY_GROUP: AdmittedGroups = None;
const ADMINS: AdmittedGroups = Some(&[GROUP_ADMINS]);
/// For a method that takes no principal's token.
const NO_GROUPS: AdmittedGroups = Some(&[]);

const fn admin_rpc(
    method: &'static str,
    credential: Credential,
    groups: AdmittedGroups,
) -> Operation {
    Operation {
        service: "AdminService",
        method,
        credential,
        groups,
        size: Small,
        rate: Reads,
        routing: Leader,
        routes: &[],
    }
}

const fn cluster_rpc(
    method: &'static str,
    credential: Credential,
    groups: AdmittedGroups,
) -> Operation {
    Operation { service: "ClusterService", ..admin_rpc(method, credential, groups) }
}

const fn console_rpc(method: &'static str) -> Operation {
    Operation { service: "ConsoleService", ..admin_rpc(method, Token, ANY_GROUP) }
}

const fn monitoring_rpc(method: &'static str, groups: AdmittedGroups) -> Operation {
    Operation { service: "MonitoringService", ..admin_rpc(method, Token, groups) }
}

const fn edge_rpc(method: &'static str, credential: Credential) -> Operation {
    Operation { service: "EdgeService", ..admin_rpc(method, credential, NO_GROUPS) }
}

const fn replication_rpc(method: &'static str) -> Operation {
    Operation {
        service: "ReplicationService",
        routing: Local,
        ..admin_rpc(method, ControlNode, NO_GROUPS)
    }
}

const fn route(
    verb: &'static str,
    path: &'static str,
    id: &'static str,
    description: &'static str,
) -> HttpRoute {
    HttpRoute { verb, path, id, description, field: "", list: None }
}

/// Returns the operation that a gRPC request's path names.
#[must_use]
pub fn find(path: &str) -> Option<&'static Operation> {
    let name = path.strip_prefix("/writ.v1.")?.split_once('/')?;
    OPERATIONS.iter().find(|it| (it.service, it.method) == name)
}

/// All methods that the control plane serves.
#[rustfmt::skip]
pub static OPERATIONS: &[Operation] = &[
    // Configuration. `decide` authorizes each command.
    admin_rpc("Submit", Token, ANY_GROUP).with_rate_limit(Commands).with_size_limit(Medium).with_http_routes(&[
        route("POST", "/principals", "add_principal", "Add a user, a service or an agent. For `admins`.")
            .with_request_field("add_principal.principal"),
        route("POST", "/principals/{id}/disable", "disable_principal", "Disable a principal and end its sessions. For `admins`.")
            .with_request_field("disable_principal"),
        route("POST", "/principals/{id}/enable", "enable_principal", "Enable a principal. For `admins`.")
            .with_request_field("enable_principal"),
        route("PUT", "/principals/{id}/groups", "set_groups", "Replace a principal's groups. For `admins`.").with_request_field("set_groups"),
        route("POST", "/principals/{id}/passwords", "add_password", "Add a service's password as SCRAM keys. For `admins`.")
            .with_request_field("set_password"),
        route("DELETE", "/principals/{id}/passwords/{number}", "remove_password", "Remove a service's password. For `admins`.")
            .with_request_field("remove_password"),
        route("DELETE", "/principals/{principal}/tokens", "revoke_all_tokens", "Revoke all tokens of a principal.")
            .with_request_field("revoke_all_tokens"),
        route("DELETE", "/tokens/{id}", "revoke_token", "Revoke a token, or stop a delegation.").with_request_field("revoke_token"),
        route("POST", "/cluster/two-administrators/options", "set_rule_options", "Change the open groups or step-up. For `admins`.")
            .with_request_field("set_rule_options"),
        route("POST", "/access-reviews", "review_access", "Record an account review. For `admins`.").with_request_field("review_access"),
        route("PUT", "/environments/{name}", "set_environment", "Add or replace an environment. For `admins`.")
            .with_request_field("add_environment.environment"),
        route("POST", "/databases", "add_database", "Add or replace a database. For `admins`.").with_request_field("add_database.database"),
        route("DELETE", "/databases/{name}", "remove_database", "Remove a database. For `admins`.").with_request_field("remove_database"),
        route("PUT", "/databases/{database}/columns/{schema}/{relation}/{column}/tag", "set_column_tag", "Tag a column. For `admins` and `dba`.")
            .with_request_field("override_classification"),
        route("DELETE", "/databases/{database}/columns/{schema}/{relation}/{column}/tag", "reset_column_tag", "Remove a manual tag. For `admins` and `dba`.")
            .with_request_field("reset_classification"),
        route("PUT", "/policy", "apply_policy", "Replace the policy. For `admins`.").with_request_field("apply_policies"),
        route("POST", "/approvals/{id}/votes", "vote", "Approve or deny a request. For its approvers.").with_request_field("vote_approval"),
        route("POST", "/approvals/{id}/harmless", "declare_harmless", "Allow a held copy of sensitive data without tagging its target. For `admins` and `dba`.")
            .with_request_field("declare_harmless"),
        route("POST", "/runs/{id}/end", "end_run", "End your run, whose program has exited.").with_request_field("end_run"),
        route("POST", "/jobs/{job}/confirmations", "confirm_derived", "Unmask columns that may derive from what a job has read. For `admins` and `dba`.")
            .with_request_field("confirm_derived"),
        route("POST", "/approvals/{id}/confirm", "confirm_approval", "Confirm a held statement of your agent.")
            .with_request_field("confirm_approval"),
        route("POST", "/approvals/{id}/revoke", "revoke_approval", "Revoke an approval, and stop what runs under it.")
            .with_request_field("revoke_approval"),
        route("DELETE", "/edges/{id}", "remove_edge", "Remove an edge or a lake. Unless the edge `has_shipped_all`, this records a gap. For `admins`.").with_request_field("remove_edge"),
        route("POST", "/edges/{id}/drain", "drain_edge", "Stop an edge from accepting sessions. For `admins`.")
            .with_request_field("drain_edge"),
        route("POST", "/edges/{id}/resume", "resume_edge", "Let a drained edge accept sessions. For `admins`.")
            .with_request_field("resume_edge"),
    ]),
    admin_rpc("Apply", Token, ADMINS).with_rate_limit(Changes).with_size_limit(Medium).with_http_routes(&[
        route("POST", "/changes", "apply_changes", "Make several changes at once, or none of them."),
    ]),
    admin_rpc("ListEnvironments", Token, ANY_GROUP).with_http_routes(&[
        route("GET", "/environments", "list_environments", "List the environments that you can see.")
            .with_pagination("environments", &["name"]),
    ]),
    admin_rpc("ListDatabases", TokenOrDelegation, ANY_GROUP).with_http_routes(&[
        route("GET", "/databases", "list_databases", "List the databases that you can see.")
            .with_pagination("databases", &["environment", "name"]),
    ]),
    admin_rpc("FindEdges", TokenOrDelegation, ANY_GROUP).with_http_routes(&[
        route("GET", "/databases/{database}/edges", "find_edges", "Get the addresses at which a database is served."),
    ]),
    admin_rpc("DescribeAccess", Token, ANY_GROUP).with_http_routes(&[
        route("GET", "/access", "describe_access", "Get what a principal may do in each database, and which access it may request."),
    ]),
    admin_rpc("ShowClassification", Token, Some(&APPROVAL_READERS)).with_http_routes(&[
        route("GET", "/databases/{database}/columns", "list_columns", "List a database's columns with their tags.")
            .with_pagination("columns", &["schema", "relation", "column"]),
    ]),
    admin_rpc("ShowPolicies", Token, Some(&APPROVAL_READERS)).with_http_routes(&[
        route("GET", "/policy", "get_policy", "Get the policy's files."),
    ]),
    admin_rpc("ListRules", Token, Some(&APPROVAL_READERS)).with_http_routes(&[
        route("GET", "/policy/rules", "list_rules", "List the rules in force.").with_pagination("rules", &["id"]),
    ]),
    admin_rpc("ListEvents", Token, Some(&READERS)).with_http_routes(&[
        route("GET", "/events", "stream_events", "Read the event log."),
    ]),

    // Identities and logins.
    admin_rpc("WhoAmI", TokenOrDelegation, ANY_GROUP).with_http_routes(&[
        route("GET", "/whoami", "whoami", "Get the principal of your token."),
    ]),
    admin_rpc("ListIdentities", Token, Some(&APPROVAL_READERS)).with_http_routes(&[
        route("GET", "/principals", "list_principals", "List users, services and agents.").with_pagination("principals", &["id"]),
    ]),
    admin_rpc("ListPasswords", Token, Some(&READERS)).with_http_routes(&[
        route("GET", "/principals/{id}/passwords", "list_passwords", "List a service's passwords.")
            .with_pagination("passwords", &["number"]),
    ]),
    admin_rpc("IssueToken", Token, ANY_GROUP).with_http_routes(&[
        route("POST", "/tokens", "issue_token", "Issue a token for yourself, your agent or a service."),
    ]),
    admin_rpc("ListTokens", Token, ANY_GROUP).with_http_routes(&[
        route("GET", "/tokens", "list_tokens", "List the valid tokens of agents and services.").with_pagination("tokens", &["id"]),
    ]),
    admin_rpc("StartDelegation", Token, ANY_GROUP).with_rate_limit(Changes).with_http_routes(&[
        route("POST", "/delegations", "start_delegation", "Let an agent act for you, or start a run of a job."),
    ]),
    admin_rpc("ListDelegations", TokenOrDelegation, ANY_GROUP).with_http_routes(&[
        route("GET", "/delegations", "list_delegations", "List the running delegations.").with_pagination("delegations", &["id"]),
    ]),
    admin_rpc("Invite", TokenOrMachine(ControlPlaneMachine), ADMINS).with_rate_limit(Changes).with_http_routes(&[
        route("POST", "/invitations", "invite", "Invite a user."),
    ]),
    admin_rpc("ConfirmLoginKey", TokenOrMachine(ControlPlaneMachine), ANY_GROUP).with_rate_limit(Changes),
    admin_rpc("ShowInvitation", InMessage, NO_GROUPS),
    admin_rpc("UseInvitation", InMessage, NO_GROUPS),
    admin_rpc("LogIn", InMessage, NO_GROUPS),
    admin_rpc("ListProviders", Public, NO_GROUPS),
    admin_rpc("StartLogin", Public, NO_GROUPS),
    admin_rpc("FinishLogin", InMessage, NO_GROUPS),
    admin_rpc("RefreshLogin", InMessage, NO_GROUPS),
    admin_rpc("LogOut", InMessage, NO_GROUPS),
    admin_rpc("LogInWorkload", InMessage, NO_GROUPS).with_http_routes(&[
        route("POST", "/workload-logins", "log_in_workload", "Exchange a platform's JWT for a service's token."),
    ]),
    admin_rpc("CreateConsoleLink", Token, ANY_GROUP),
    admin_rpc("RedeemConsoleLink", InMessage, NO_GROUPS),
    console_rpc("IssueConnectionToken"),
    console_rpc("IssueSlackCode"),
    console_rpc("ShowSlackLink"),
    console_rpc("RemoveSlackLink").with_rate_limit(Changes),
    console_rpc("RunQuery").with_routing(LeaderStream),
    admin_rpc("Scim", ScimToken, NO_GROUPS).with_size_limit(Medium),
    admin_rpc("ListTrusts", Token, Some(&READERS)).with_http_routes(&[
        route("GET", "/federation", "list_federation_settings", "List providers, mappings, SCIM tokens and workload rules.")
            .with_pagination("settings", &[]),
    ]),
    admin_rpc("ChangeTrust", Token, ADMINS).with_rate_limit(Changes).with_http_routes(&[
        route("POST", "/identity-providers", "add_provider", "Add or replace an identity provider.").with_request_field("add.provider"),
        route("DELETE", "/identity-providers/{name}", "remove_provider", "Remove an identity provider.").with_request_field("remove_provider"),
        route("POST", "/scim-tokens", "add_scim_token", "Set a provider's SCIM token by its hash.").with_request_field("add.scim_token"),
        route("DELETE", "/scim-tokens/{provider}", "remove_scim_token", "Revoke a provider's SCIM token.").with_request_field("remove_scim_token"),
        route("POST", "/group-mappings", "add_mapping", "Map a provider's group to a group in Writ.").with_request_field("add.mapping"),
        route("DELETE", "/group-mappings/{provider}/{provider_group}/{group}", "remove_mapping", "Remove a group mapping.")
            .with_request_field("remove_mapping"),
        route("POST", "/account-links", "link_account", "Link a user to an account at a provider.").with_request_field("add.link"),
        route("POST", "/workload-rules", "add_workload", "Add or replace a workload rule.").with_request_field("add.workload"),
        route("DELETE", "/workload-rules/{name}", "remove_workload", "Remove a workload rule.").with_request_field("remove_workload"),
    ]),

    // Approvals and notifications.
    admin_rpc("ListApprovals", Token, ANY_GROUP).with_http_routes(&[
        route("GET", "/approvals", "list_approvals", "List the requests that you can see.").with_pagination("approvals", &["id"]),
    ]),
    admin_rpc("ShowApproval", TokenOrDelegation, ANY_GROUP).with_http_routes(&[
        route("GET", "/approvals/{id}", "get_approval", "Get one request."),
    ]),
    admin_rpc("WatchApprovals", Token, ANY_GROUP).with_http_routes(&[
        route("GET", "/approval-updates", "watch_approvals", "Stream the pending requests, and then each change."),
    ]),
    admin_rpc("RequestAccess", Token, ANY_GROUP).with_rate_limit(Changes).with_http_routes(&[
        route("POST", "/access-requests", "request_access", "Request temporary membership of a group."),
    ]),
    admin_rpc("RequestDeployment", Token, ANY_GROUP).with_rate_limit(Changes).with_http_routes(&[
        route("POST", "/deployments", "request_deployment", "Request approval for a run of a migration tool."),
    ]),
    admin_rpc("RunDeployment", Token, ANY_GROUP).with_http_routes(&[
        route("POST", "/deployments/{id}/run", "run_deployment", "Start, keep alive or end a deployment. Repeat it within a minute."),
    ]),
    admin_rpc("ObserveService", Token, ADMINS).with_rate_limit(Changes).with_http_routes(&[
        route("POST", "/principals/{service}/observe", "observe_service", "Request observe mode for a service."),
    ]),
    admin_rpc("ListChannels", Token, Some(&READERS)).with_http_routes(&[
        route("GET", "/channels", "list_channels", "List the notification channels.").with_pagination("channels", &["name"]),
    ]),
    admin_rpc("AddChannel", Token, ADMINS).with_rate_limit(Changes).with_http_routes(&[
        route("POST", "/channels", "add_channel", "Add a notification channel."),
    ]),
    admin_rpc("RemoveChannel", Token, ADMINS).with_rate_limit(Changes).with_http_routes(&[
        route("DELETE", "/channels/{name}", "remove_channel", "Remove a notification channel."),
    ]),
    admin_rpc("ShowChannelSecret", Token, ADMINS).with_http_routes(&[
        route("GET", "/channels/{name}/secret", "get_channel_secret", "Get the signing key that Writ generated for your webhook."),
    ]),
    admin_rpc("TestChannel", Token, ADMINS).with_rate_limit(Changes).with_http_routes(&[
        route("POST", "/channels/{name}/test", "test_channel", "Send a test message."),
    ]),

    // The disclosure index, detections and alerts.
    monitoring_rpc("ShowDisclosureIndex", Some(&READERS)).with_http_routes(&[
        route("GET", "/disclosure-index", "get_disclosure_index", "Get the tags and services that the disclosure index covers."),
    ]),
    monitoring_rpc("SetDisclosureIndex", ADMINS).with_rate_limit(Changes).with_http_routes(&[
        route("PUT", "/disclosure-index", "set_disclosure_index", "Select the tags and services that the disclosure index covers."),
    ]),
    monitoring_rpc("StartDisclosureSearch", ANY_GROUP).with_rate_limit(Changes).with_http_routes(&[
        route("POST", "/disclosure-searches", "start_disclosure_search", "Record a search, and get the digests of its values. For auditors."),
    ]),
    monitoring_rpc("ListDetections", Some(&READERS)).with_http_routes(&[
        route("GET", "/detections", "list_detections", "List the detection rules and their state.").with_pagination("detections", &["name"]),
    ]),
    monitoring_rpc("SetDetections", ADMINS).with_rate_limit(Changes).with_size_limit(Medium).with_http_routes(&[
        route("POST", "/detections", "set_detections", "Replace the added detection rules, or the list of disabled ones."),
    ]),
    monitoring_rpc("ListAlerts", Some(&READERS)).with_http_routes(&[
        route("GET", "/alerts", "list_alerts", "List the open alerts.").with_pagination("alerts", &["number"]),
    ]),
    monitoring_rpc("ShowAlert", Some(&READERS)).with_http_routes(&[
        route("GET", "/alerts/{number}", "get_alert", "Get one alert."),
    ]),
    monitoring_rpc("CloseAlert", Some(&READERS)).with_rate_limit(Changes).with_http_routes(&[
        route("POST", "/alerts/{number}/close", "close_alert", "Close an alert with a reason. For a person that it is not about."),
    ]),

    // Access reviews. `decide` checks the reviewer.
    monitoring_rpc("ListReviews", ANY_GROUP).with_http_routes(&[
        route("GET", "/reviews", "list_reviews", "List the memberships under review that you can see.").with_pagination("items", &["group", "principal"]),
    ]),
    monitoring_rpc("StartReview", ADMINS).with_rate_limit(Changes).with_http_routes(&[
        route("POST", "/reviews", "start_review", "Start an access review of all memberships."),
    ]),
    monitoring_rpc("DecideMembership", ANY_GROUP).with_rate_limit(Changes).with_http_routes(&[
        route("POST", "/reviews/{group}/{principal}", "decide_membership", "Keep or remove a membership. For its reviewers."),
    ]),
    monitoring_rpc("SetReviewSettings", ADMINS).with_rate_limit(Changes).with_http_routes(&[
        route("PUT", "/review-settings", "set_review_settings", "Replace the schedule and the reviewers of access reviews."),
    ]),

    // The fleet and the cluster.
    admin_rpc("IssueJoinToken", Token, ADMINS).with_rate_limit(Changes).with_http_routes(&[
        route("POST", "/join-tokens", "issue_join_token", "Issue a join token for an edge or a lake."),
    ]),
    admin_rpc("ListEdges", Token, Some(&APPROVAL_READERS)).with_http_routes(&[
        route("GET", "/edges", "list_edges", "List edges and lakes.").with_pagination("edges", &["id"]),
    ]),
    admin_rpc("ListSessions", Token, ANY_GROUP).with_http_routes(&[
        route("GET", "/sessions", "list_sessions", "List the open sessions that you can see, by edge.").with_pagination("edges", &["edge"]),
    ]),
    admin_rpc("KillSession", Token, ANY_GROUP).with_rate_limit(Changes).with_http_routes(&[
        route("POST", "/sessions/{session}/kill", "kill_session", "End a session."),
    ]),
    admin_rpc("ClusterStatus", Token, Some(&READERS)).with_routing(LeaderOrLocal).with_http_routes(&[
        route("GET", "/cluster", "get_cluster", "Get the status of the control plane."),
    ]),
    admin_rpc("SetAdministratorRule", TokenOrMachine(Recovery), ADMINS).with_http_routes(&[
        route("PUT", "/cluster/two-administrators", "set_administrator_rule", "Turn the two-administrator rule on or off."),
    ]),
    admin_rpc("Backup", Machine(Backup), NO_GROUPS).with_routing(Local),
    cluster_rpc("ShowCa", Public, NO_GROUPS),
    cluster_rpc("InviteNode", Machine(NodeInvitation), NO_GROUPS),
    cluster_rpc("JoinCluster", InMessage, NO_GROUPS),
    cluster_rpc("AdmitWorkload", InMessage, NO_GROUPS),
    cluster_rpc("PromoteNode", TokenOrMachine(NodeInvitation), ADMINS).with_http_routes(&[
        route("POST", "/cluster/nodes/{id}/promote", "promote_node", "Make a node a voter."),
    ]),
    cluster_rpc("RemoveNode", Token, ADMINS).with_http_routes(&[
        route("DELETE", "/cluster/nodes/{id}", "remove_node", "Remove a control plane node."),
    ]),
    cluster_rpc("TransferLeadership", Token, ADMINS).with_http_routes(&[
        route("POST", "/cluster/nodes/{id}/lead", "transfer_leadership", "Make a node the leader."),
    ]),
    cluster_rpc("FinalizeUpgrade", Token, ADMINS).with_http_routes(&[
        route("POST", "/cluster/finalize", "finalize_upgrade", "Finalize an upgrade."),
    ]),
    cluster_rpc("RotateKeys", Token, ADMINS).with_rate_limit(Changes).with_http_routes(&[
        route("POST", "/cluster/keys/rotate", "rotate_keys", "Rotate the cluster's keys."),
    ]),
    cluster_rpc("RetireKeys", Token, ADMINS).with_http_routes(&[
        route("POST", "/cluster/keys/retire", "retire_keys", "Stop trusting the previous keys."),
    ]),

    // Calls of edges, lakes and other control plane nodes.
    edge_rpc("Enroll", InMessage),
    edge_rpc("Renew", InMessage),
    edge_rpc("Subscribe", Node).with_size_limit(Large).with_routing(LeaderStream),
    edge_rpc("ReportClassification", Edge).with_size_limit(Large),
    edge_rpc("PublishFlows", Edge).with_size_limit(Large),
    edge_rpc("RequestApproval", Edge).with_size_limit(Large),
    edge_rpc("WatchApproval", Edge),
    edge_rpc("UseGrant", Edge),
    edge_rpc("CancelApproval", Edge),
    edge_rpc("FinishApproval", Edge),
    edge_rpc("FindApprovals", Edge),
    edge_rpc("SuspendTemplate", Edge),
    edge_rpc("ReportDeployment", Edge).with_size_limit(Large),
    edge_rpc("ReportScript", Edge),
    edge_rpc("ServeQuery", Edge).with_size_limit(Large).with_routing(LeaderStream),
    replication_rpc("Append").with_size_limit(Large),
    replication_rpc("Elect"),
    replication_rpc("HandOver"),
    replication_rpc("Probe"),
    replication_rpc("Install").with_size_limit(Large),
    replication_rpc("InstallKeys"),
];
