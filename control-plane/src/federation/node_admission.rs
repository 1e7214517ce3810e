//! Verifies the Kubernetes service account tokens with which pods enroll as nodes.

use std::sync::Arc;

use writ_control_core::federation::claims::Claims;
use writ_control_core::federation::trust::TokenIssuer;
use writ_control_core::fleet::workloads::{VerifiedWorkload, WorkloadRole};
use writ_model::Timestamp;

use super::issuers::IssuerClient;
use super::{LoginError, jwt};
use crate::kubernetes::KubernetesApi;

/// The audience of the tokens. C6: it differs from every other use, so that a token which a pod shows
/// to some other service cannot enroll a node.
const AUDIENCE: &str = "writ-node";

/// A rule that lets the pods of one service account enroll.
#[derive(Debug, Clone)]
pub struct EnrollmentRule {
    /// The token issuer of the pods' cluster. `None` is the cluster that this node runs in.
    pub issuer: Option<TokenIssuer>,
    /// The service account, as `NAMESPACE:NAME`.
    pub service_account: String,
    /// The kind of node that the pods become.
    pub role: WorkloadRole,
    /// A node's name is this prefix followed by its pod's name.
    pub name_prefix: String,
}

/// The enrollment rules, each with the client for its issuer.
pub(crate) struct NodeAdmission(Vec<(EnrollmentRule, Arc<IssuerClient>)>);

/// Returns the client for the cluster that this node runs in. This pod's own token names the issuer.
fn kubernetes_issuer_client(api: Option<&KubernetesApi>) -> Result<IssuerClient, String> {
    let api = api.ok_or("a rule without an issuer works only inside Kubernetes")?;
    let claims = jwt::unverified_claims(&api.read_credential("token")?)
        .map_err(|it| format!("this pod's token: {it}"))?;
    let url = claims.string_claim("iss").unwrap_or_default().to_owned();
    let issuer = TokenIssuer { url, ca_pem: Some(api.read_credential("ca.crt")?) };
    IssuerClient::new(&issuer, Some(api.clone())).map_err(|error| error.to_string())
}

fn pod_name(claims: &Claims) -> Option<&str> {
    claims.0.get("kubernetes.io")?.pointer("/pod/name")?.as_str()
}

impl NodeAdmission {
    /// Checks the rules, without contacting an issuer.
    pub(crate) fn new(
        rules: &[EnrollmentRule],
        api: Option<&KubernetesApi>,
    ) -> Result<Self, String> {
        let with_client = |rule: &EnrollmentRule| {
            let client = match &rule.issuer {
                None => kubernetes_issuer_client(api)?,
                Some(issuer) => {
                    issuer.validate().map_err(|error| error.to_string())?;
                    IssuerClient::new(issuer, None).map_err(|error| error.to_string())?
                }
            };
            Ok((rule.clone(), Arc::new(client)))
        };
        rules.iter().map(with_client).collect::<Result<_, _>>().map(Self)
    }

    /// Verifies a pod's token against the rule for its service account.
    pub(crate) async fn verify_pod_token(
        &self,
        token: &str,
        now: Timestamp,
    ) -> Result<VerifiedWorkload, LoginError> {
        // The unverified claims serve only to select a rule.
        let claimed = jwt::unverified_claims(token)?;
        let issuer = claimed.string_claim("iss").unwrap_or_default();
        let subject = claimed.subject()?;
        let account = subject.strip_prefix("system:serviceaccount:");

        // Only the issuer of a matching rule is contacted, never a URL from the token.
        let matching_rule = self.0.iter().find(|(rule, client)| {
            client.url() == issuer && account == Some(&rule.service_account)
        });
        let Some((rule, client)) = matching_rule else {
            return Err(LoginError::Refused(format!(
                "no enrollment rule matches {subject} from {issuer}; add one to the control plane's configuration"
            )));
        };

        let claims = client.verify_token(token, AUDIENCE, now).await?;

        // The node is named after its pod.
        let name = match pod_name(&claims) {
            Some(pod) => format!("{}{pod}", rule.name_prefix).parse().ok(),
            None => None,
        };
        let Some(name) = name else {
            return Err(LoginError::Refused(
                "the token is not bound to a pod; use a projected service account token".to_owned(),
            ));
        };

        let Some(issued_at) = claims.0.get("iat").and_then(serde_json::Value::as_i64) else {
            return Err(LoginError::Refused("the token has no `iat` claim".to_owned()));
        };

        Ok(VerifiedWorkload {
            role: rule.role.clone(),
            name,
            issuer: issuer.to_owned(),
            subject: subject.to_owned(),
            issued_at,
        })
    }
}
