//! `writ databases classify --safe-view`: declares a view safe as the edges see it now.

use writ_model::Denial;
use writ_model::mask::SAFE_VIEW_COLUMN;
use writ_proto::v1;
use writ_proto::v1::command::Command;

use super::installation;
use crate::client;
use crate::commands::databases::print_submit_result;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::print_note;
use crate::settings::ClientSettings;

/// Declares the view at `path` safe.
pub(crate) async fn declare(
    settings: &ClientSettings,
    database: String,
    path: &str,
    reason: String,
) -> Result<CommandOutcome> {
    let (schema, relation) = split_view_path(path)?;
    let mut admin = client::connect(settings).await?;
    let profile = installation::fetch_database(&mut admin, &database).await?;
    let snapshot = installation::fetch_catalog(settings, &profile).await?;

    let view =
        snapshot.relations.iter().find(|it| it.schema == schema && it.name == relation).cloned();
    let view = view
        .ok_or_else(|| Failure::other(format!("{database} has no view {path}; check the name")))?;
    let tag = writ_engines::support_for(profile.engine).safe_view_tag(snapshot, &view);
    let tag = tag.map_err(|Denial { reason, next_step }| {
        Failure::other(format!("{path} cannot be declared safe: {reason}; {next_step}"))
    })?;

    let definition = view.definition.unwrap_or_default();
    print_note(&format!(
        "note: every masked principal will get the real result of this query:\n{definition}"
    ));
    let declaration = v1::OverrideClassification {
        database,
        schema,
        relation,
        column: SAFE_VIEW_COLUMN.to_owned(),
        tag,
        reason,
        allow_missing_column: false,
        allow_unknown_tag: false,
    };
    let reply = client::submit(&mut admin, Command::OverrideClassification(declaration)).await?;
    print_submit_result(settings, &format!("{path} is a safe view"), reply)
}

/// Withdraws the declaration of the view at `path`.
pub(crate) async fn withdraw(
    settings: &ClientSettings,
    database: String,
    path: &str,
) -> Result<CommandOutcome> {
    let (schema, relation) = split_view_path(path)?;
    let reset =
        v1::ResetClassification { database, schema, relation, column: SAFE_VIEW_COLUMN.to_owned() };

    let mut admin = client::connect(settings).await?;
    let reply = client::submit(&mut admin, Command::ResetClassification(reset)).await?;
    print_submit_result(settings, &format!("{path} is masked again"), reply)
}

fn split_view_path(path: &str) -> Result<(String, String)> {
    match path.split_once('.') {
        Some((schema, view)) => Ok((schema.to_owned(), view.to_owned())),
        None => Err(Failure::usage(format!("invalid view `{path}`; use schema.view"))),
    }
}
