//! `writ policy sees`: shows which columns a principal can read and how they are masked. It
//! evaluates the policies as an edge would, without running a statement.

use std::path::PathBuf;

use serde_json::{Value, json};
use writ_decision::access_summary::{ColumnView, UNMASKED_LABEL, column_views};
use writ_decision::simulation::{SimulatedDatabase, SimulatedSession, default_agent_delegation};
use writ_model::config::{ColumnClassification, resolve_actor};
use writ_model::{Actor, PrincipalId, Timestamp, Verdict};
use writ_policy::{Policies, RequestContext};

use super::{files, installation};
use crate::client;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{now_micros, print_rows};
use crate::settings::ClientSettings;

/// The arguments of `writ policy sees`.
pub(crate) struct VisibilityQuery {
    /// The principal whose access is evaluated.
    pub(crate) principal: PrincipalId,
    /// The database's name.
    pub(crate) database: String,
    /// A single column, as `schema.table.column`. `None` selects all sensitive or restricted
    /// columns.
    pub(crate) column: Option<String>,
    /// The policy files to evaluate instead of the active policy set, if any.
    pub(crate) policies: Vec<PathBuf>,
}

/// Prints the principal's view of the columns. Returns `CommandOutcome::No` if a single column was
/// requested and it is not readable unmasked.
pub(crate) async fn run(
    settings: &ClientSettings,
    query: VisibilityQuery,
) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let database = installation::fetch_database(&mut admin, &query.database).await?;
    let classifications = installation::fetch_classifications(&mut admin, &database).await?;
    let policy_files = files::read_or_fetch_active(&mut admin, &query.policies).await?;
    let policies = files::compile(&policy_files)?;

    let (principals, _groups) = installation::fetch_identities(&mut admin).await?;
    let actor = resolve_actor(&principals, &query.principal)
        .map_err(|error| Failure::other(error.to_string()))?
        .with_groups_at(Timestamp(now_micros()));

    let mut rows = column_rows(&policies, &actor, &database.into(), &classifications)?;
    let is_unmasked = |row: &Value| row["sees"] == json!(UNMASKED_LABEL);
    match &query.column {
        Some(column) => rows.retain(|row| row["column"] == json!(column)),
        // The full list omits the harmless columns that the principal sees unmasked.
        None => rows.retain(|row| row["holds"] != json!("harmless") || !is_unmasked(row)),
    }

    let columns = [("COLUMN", "column"), ("HOLDS", "holds"), ("SEES", "sees"), ("WHY", "why")];
    print_rows(settings.format, &columns, &rows, "no such columns yet");

    if query.column.is_none() {
        return Ok(CommandOutcome::Done);
    }

    // A column that does not exist counts as not readable.
    let is_readable = !rows.is_empty() && rows.iter().all(is_unmasked);
    Ok(if is_readable { CommandOutcome::Done } else { CommandOutcome::No })
}

/// Returns one row per column, with what `actor` sees of it. Fails if the actor may not connect,
/// or if its masks cannot be determined.
fn column_rows(
    policies: &Policies,
    actor: &Actor,
    database: &SimulatedDatabase,
    classifications: &[ColumnClassification],
) -> Result<Vec<Value>> {
    // Simulate a session that starts now. An agent gets the default delegation.
    let now = Timestamp(now_micros());
    let delegated = default_agent_delegation(actor).map(Into::into);
    let context = RequestContext { delegated, ..RequestContext::at_time(now) };
    let session = match SimulatedSession::connect(policies, actor, database, &context) {
        Ok(session) => session,
        Err(refusal) => {
            let reason = match &refusal.verdict {
                Verdict::Deny(denial) => denial.reason.as_str(),
                _ => "",
            };
            return Err(Failure::other(format!(
                "{} may not connect to {}: {reason}",
                actor.principal.id, database.entry.name
            )));
        }
    };

    let views =
        column_views(&session, classifications).map_err(|denial| Failure::other(denial.reason))?;

    let mut rows = Vec::new();
    for ColumnView { found: classification, sees, reason, .. } in views {
        let holds = classification.tag.as_ref().map_or("harmless", |tag| tag.as_str());
        rows.push(json!({
            "column": classification.column.to_string(),
            "holds": holds,
            "sees": sees,
            "why": reason,
        }));
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use writ_model::config::{ClassificationSource, PolicyFile};
    use writ_model::{ColumnRef, Principal};
    use writ_proto::v1;

    use super::*;

    fn column(relation: &str, column: &str, tag: Option<&str>) -> ColumnClassification {
        ColumnClassification {
            column: ColumnRef {
                schema: "public".into(),
                relation: relation.into(),
                column: column.into(),
            },
            tag: tag.map(|tag| tag.parse().expect("a tag")),
            other_tags: [].into(),
            filled_from: [].into(),
            definition: None,
            pseudonym_length: None,
            keys: Default::default(),
            confidence_percent: 100,
            reason: String::new(),
            source: ClassificationSource::Detected,
        }
    }

    fn visibility_for(group: &str, rules: &str) -> Result<Vec<String>> {
        let id: PrincipalId = "user:dana".parse().expect("an id");
        let principal = Principal {
            id,
            display_name: "Dana".into(),
            groups: [group.parse().expect("a name")].into(),
            on_behalf_of: None,
            disabled: false,
            token_generation: 0,
            temporary: Vec::new(),
        };
        let own = PolicyFile { name: "own.cedar".into(), text: rules.into() };
        let policies = Policies::compile(&writ_policy::with_default_pack(&[own]));
        let database = v1::Database {
            name: "shop".into(),
            environment: "prod".into(),
            engine: "postgresql".into(),
            port: 5432,
            tls: v1::UpstreamTls::Disable.into(),
            credential: Some(v1::CredentialRef {
                from: Some(v1::credential_ref::From::None(true)),
            }),
            ..v1::Database::default()
        };
        let policies = policies.expect("they compile");
        let actor = Actor { principal, chain: vec![] };
        let database = SimulatedDatabase {
            entry: database.try_into().expect("a database"),
            is_protected: true,
        };
        let known = [
            column("customers", "email", Some("pii.email")),
            column("customers", "tier", None),
            column("salaries", "amount", Some("pii.salary")),
        ];
        let text = |row: Value| format!("{} {}", row["column"], row["sees"]).replace('"', "");
        Ok(column_rows(&policies, &actor, &database, &known)?.into_iter().map(text).collect())
    }

    #[test]
    fn column_visibility_follows_unmask_and_forbid_rules() {
        let rules = r#"
            @id("see-email") permit (principal, action == Action::"Unmasked", resource)
            when { resource.tag == "pii.email" };
            @id("no-pay") forbid (principal, action == Action::"Read", resource == Table::"shop/public/salaries")
            unless { principal in Group::"admins" };
        "#;
        let of_dana =
            ["customers.email as it is", "customers.tier as it is", "salaries.amount nothing"];
        let of_dana = of_dana.map(|seen| format!("public.{seen}"));
        assert_eq!(visibility_for("developers", rules), Ok(of_dana.into()));
        let masked = visibility_for("developers", "").expect("she may connect");
        assert_eq!(masked[0], "public.customers.email a mask", "control: without the rules");
        assert_eq!(masked[2], "public.salaries.amount a mask");
        assert_eq!(
            visibility_for("admins", rules).expect("may connect")[2],
            "public.salaries.amount as it is"
        );
        let refused =
            visibility_for("nobody", rules).expect_err("nothing lets them in").to_string();
        assert!(refused.starts_with("user:dana may not connect to shop: "), "{refused}");
    }
}
