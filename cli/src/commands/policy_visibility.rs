//! `writ policy sees`: shows which columns a principal can read and how they are masked. It
//! evaluates the policies as an edge would, without running a statement.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use writ_model::config::{ColumnClassification, Database, PolicyFile, resolve_actor};
use writ_model::mask::ColumnMask;
use writ_model::{
    Actor, ColumnMasks, Decision, Denial, MaskKind, Principal, PrincipalId, RelationUse,
    StatementFacts, Timestamp, Usage, Verdict,
};
use writ_policy::{ColumnSensitivity, Policies, PolicySubject, RequestContext};
use writ_proto::v1;

use crate::client::{self, AdminClient};
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{now_micros, rows};
use crate::settings::ClientSettings;

const AS_IT_IS: &str = "as it is";

/// The arguments of `writ policy sees`.
pub(crate) struct VisibilityQuery {
    /// The principal whose access is evaluated.
    pub(crate) who: PrincipalId,
    /// The database's name.
    pub(crate) database: String,
    /// A single column, as `schema.table.column`. `None` selects all sensitive or restricted
    /// columns.
    pub(crate) column: Option<String>,
    /// The policy files to evaluate instead of the active policy set.
    pub(crate) policies: Option<Vec<v1::PolicyFile>>,
}

/// Prints the principal's view of the columns. Returns `CommandOutcome::No` if a single column was
/// requested and it is not readable unmasked.
pub(crate) async fn run(
    settings: &ClientSettings,
    asked: VisibilityQuery,
) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let VisibilityQuery { who, database, column, policies } = asked;
    let request = v1::ShowClassificationRequest { database: database.clone() };
    let known = admin.show_classification(request).await?.into_inner().columns;
    let known: Vec<_> = known.into_iter().map(ColumnClassification::try_from).collect();
    let known = known.into_iter().collect::<std::result::Result<Vec<_>, _>>().map_err(unread)?;
    let files = match policies {
        Some(files) => files,
        None => admin.show_policies(v1::Empty {}).await?.into_inner().files,
    };
    let files: Vec<_> =
        files.into_iter().map(|f| PolicyFile { name: f.name, text: f.text }).collect();
    let policies = Policies::compile(&writ_policy::with_default_pack(&files))
        .map_err(|error| Failure::no(error.to_string()))?;
    let actor = actor(&mut admin, &who).await?.at(Timestamp(now_micros()));
    let database = database_of(&mut admin, &database).await?;
    let seen = VisibilityEvaluator { policies, actor, database }.all(&known)?;
    let wanted = |row: &Value| match &column {
        Some(column) => row["column"] == json!(column),
        None => row["holds"] != json!("harmless") || row["sees"] != json!(AS_IT_IS),
    };
    let seen: Vec<Value> = seen.into_iter().filter(wanted).collect();
    let columns = [("COLUMN", "column"), ("HOLDS", "holds"), ("SEES", "sees"), ("WHY", "why")];
    rows(settings.format, &columns, &seen, "no such columns yet");
    let all_seen = !seen.is_empty() && seen.iter().all(|row| row["sees"] == json!(AS_IT_IS));
    Ok(if column.is_none() || all_seen { CommandOutcome::Done } else { CommandOutcome::No })
}

fn unread(error: impl std::fmt::Display) -> Failure {
    Failure::no(format!("could not decode the control plane's response: {error}"))
}

async fn actor(admin: &mut AdminClient, who: &PrincipalId) -> Result<Actor> {
    let all = admin.list_identities(v1::Empty {}).await?.into_inner().principals;
    let all = all.into_iter().map(|p| Principal::try_from(p).map(|p| (p.id.clone(), p)));
    let all: BTreeMap<_, _> = all.collect::<std::result::Result<_, _>>().map_err(unread)?;
    resolve_actor(&all, who).map_err(|error| Failure::no(error.to_string()))
}

async fn database_of(admin: &mut AdminClient, name: &str) -> Result<Database> {
    Database::try_from(client::find_database(admin, name).await?).map_err(unread)
}

/// Evaluates one principal's read access to one database under a policy set.
struct VisibilityEvaluator {
    policies: Policies,
    actor: Actor,
    database: Database,
}

impl VisibilityEvaluator {
    /// Returns one row per column. Fails if the principal may not connect, or if its masks cannot
    /// be determined.
    fn all(&self, known: &[ColumnClassification]) -> Result<Vec<Value>> {
        let subject = PolicySubject {
            actor: &self.actor,
            database: &self.database,
            epoch: writ_model::Epoch(0),
        };
        let context = RequestContext {
            now: Timestamp(now_micros()),
            client_address: None,
            application_name: String::new(),
            authentication: None,
            delegated: None,
            usage: Usage::default(),
            rows_expected: None,
            rows_undone: None,
        };
        if let Verdict::Deny(denial) = self.policies.connect(&subject, &context).verdict {
            let who = &self.actor.principal.id;
            let reason = denial.reason;
            return Err(Failure::no(format!(
                "{who} may not connect to {}: {reason}",
                self.database.name
            )));
        }
        let sensitive: Vec<_> = known.iter().filter_map(sensitivity).collect();
        let masks = self.policies.masks(&subject, &context, &sensitive);
        let masks = masks.map_err(|denial: Denial| Failure::no(denial.reason))?;
        let mut of_tables = BTreeMap::new();
        let rows = known.iter().map(|found| {
            let table = (found.column.schema.as_str(), found.column.relation.as_str());
            let read = of_tables.entry(table).or_insert_with(|| {
                self.policies.decide(&subject, &context, &reading(table), &sensitive)
            });
            row(found, read, &masks)
        });
        Ok(rows.collect())
    }
}

fn sensitivity(found: &ColumnClassification) -> Option<ColumnSensitivity> {
    Some(ColumnSensitivity { column: found.column.clone(), tag: found.tag.clone()? })
}

/// Returns the facts of a plain SELECT from the table.
fn reading((schema, name): (&str, &str)) -> StatementFacts {
    let table = RelationUse {
        oid: 0,
        schema: schema.to_owned(),
        name: name.to_owned(),
        columns: [].into(),
        through_view: false,
    };
    StatementFacts::select(table)
}

fn row(found: &ColumnClassification, read: &Decision, masks: &ColumnMasks) -> Value {
    let column = &found.column;
    let mask = masks
        .relation(&column.schema, &column.relation)
        .and_then(|columns| columns.get(&column.column));
    let (sees, why) = match (&read.verdict, mask) {
        (Verdict::Deny(denial), _) => ("nothing", denial.reason.clone()),
        (Verdict::Hold(terms), _) => ("what is approved", terms.reason.clone()),
        (Verdict::Allow, Some(mask)) => (shown(mask), String::new()),
        (Verdict::Allow, None) => (AS_IT_IS, String::new()),
    };
    json!({
        "column": format!("{}.{}.{}", column.schema, column.relation, column.column),
        "holds": found.tag.as_ref().map_or("harmless", |tag| tag.as_str()),
        "sees": sees,
        "why": why,
    })
}

fn shown(mask: &ColumnMask) -> &'static str {
    match mask.kind {
        MaskKind::Redact => "a mask",
        MaskKind::Null => "NULL",
        MaskKind::Partial(_) => "a part",
        MaskKind::Hash { .. } => "a hash",
        MaskKind::Token => "a token",
        MaskKind::Bucket(_) => "a range",
        MaskKind::Noise { .. } => "about the value",
        MaskKind::Shift { .. } => "another date",
        MaskKind::Json { .. } => "parts of the document",
    }
}

#[cfg(test)]
mod tests {
    use writ_model::ColumnRef;
    use writ_model::config::ClassificationSource;

    use super::*;

    fn column(relation: &str, column: &str, tag: Option<&str>) -> ColumnClassification {
        ColumnClassification {
            column: ColumnRef {
                schema: "public".into(),
                relation: relation.into(),
                column: column.into(),
            },
            tag: tag.map(|tag| tag.parse().expect("a tag")),
            confidence_percent: 100,
            reason: String::new(),
            source: ClassificationSource::Detected,
        }
    }

    fn seen(group: &str, rules: &str) -> Result<Vec<String>> {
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
            port: 5432,
            tls: v1::UpstreamTls::Disable.into(),
            credential: Some(v1::CredentialRef {
                from: Some(v1::credential_ref::From::None(true)),
            }),
            ..v1::Database::default()
        };
        let reader = VisibilityEvaluator {
            policies: policies.expect("they compile"),
            actor: Actor { principal, chain: vec![] },
            database: database.try_into().expect("a database"),
        };
        let known = [
            column("customers", "email", Some("pii.email")),
            column("customers", "tier", None),
            column("salaries", "amount", Some("pii.salary")),
        ];
        let text = |row: Value| format!("{} {}", row["column"], row["sees"]).replace('"', "");
        Ok(reader.all(&known)?.into_iter().map(text).collect())
    }

    #[test]
    fn it_is_what_the_rules_say() {
        let rules = r#"
            @id("see-email") permit (principal, action == Action::"Unmasked", resource)
            when { resource.tag == "pii.email" };
            @id("no-pay") forbid (principal, action == Action::"Read", resource == Table::"shop/public/salaries")
            unless { principal in Group::"admins" };
        "#;
        let of_dana =
            ["customers.email as it is", "customers.tier as it is", "salaries.amount nothing"];
        let of_dana = of_dana.map(|seen| format!("public.{seen}"));
        assert_eq!(seen("developers", rules), Ok(of_dana.into()));
        let masked = seen("developers", "").expect("she may connect");
        assert_eq!(masked[0], "public.customers.email a mask", "control: without the rules");
        assert_eq!(masked[2], "public.salaries.amount a mask");
        assert_eq!(
            seen("admins", rules).expect("may connect")[2],
            "public.salaries.amount as it is"
        );
        let refused = seen("nobody", rules).expect_err("nothing lets them in").to_string();
        assert!(refused.starts_with("user:dana may not connect to shop: "), "{refused}");
    }
}
