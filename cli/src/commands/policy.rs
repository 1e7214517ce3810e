//! `writ policy`: checks policy files locally, applies them, and shows the active policy set.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use writ_proto::v1;
use writ_proto::v1::command::Command;

use super::databases::done;
use super::{policy_names, policy_visibility};
use crate::args::PolicyCommand;
use crate::client;
use crate::failure::{CommandOutcome, Failure, Result, file};
use crate::output::{OutputFormat, sentence};
use crate::settings::ClientSettings;

/// Runs a `writ policy` subcommand.
pub(crate) async fn run(
    settings: &ClientSettings,
    command: PolicyCommand,
) -> Result<CommandOutcome> {
    match command {
        PolicyCommand::Check { paths } => check(settings, &read(&paths)?),
        PolicyCommand::Apply { paths } => {
            let files = read(&paths)?;
            compile(&files)?;
            let what = format!(
                "{} policy file{} in force",
                files.len(),
                if files.len() == 1 { " is" } else { "s are" }
            );
            let mut admin = client::connect(settings).await?;
            for slip in policy_names::slips(&mut admin, &files).await? {
                crate::output::note(&format!("note: {slip}"));
            }
            let policies = v1::PolicySet { files };
            let command = Command::ApplyPolicies(v1::ApplyPolicies { policies: Some(policies) });
            done(settings, &what, client::submit(&mut admin, command).await?)
        }
        PolicyCommand::Sees { who, database, column, policies } => {
            let policies = (!policies.is_empty()).then(|| read(&policies)).transpose()?;
            policy_visibility::run(
                settings,
                policy_visibility::VisibilityQuery { who, database, column, policies },
            )
            .await
        }
        PolicyCommand::Show { default_pack } => show(settings, default_pack).await,
    }
}

/// Reads the given files, and the `.cedar` files of the given directories in name order. A
/// directory's subdirectory `pack` holds replacements for the default pack.
fn read(paths: &[PathBuf]) -> Result<Vec<v1::PolicyFile>> {
    let mut found = Vec::new();
    for path in paths {
        if path.is_dir() {
            let entries = std::fs::read_dir(path).map_err(|error| file(path, error))?;
            let mut inside: Vec<PathBuf> = entries
                .chain(std::fs::read_dir(path.join("pack")).into_iter().flatten())
                .filter_map(|entry| Some(entry.ok()?.path()))
                .filter(|p| p.extension().is_some_and(|e| e == "cedar"))
                .collect();
            inside.sort();
            if inside.is_empty() {
                return Err(Failure::usage(format!("{} has no .cedar files", path.display())));
            }
            found.extend(inside);
        } else {
            found.push(path.clone());
        }
    }
    found.iter().map(|path| read_one(path)).collect()
}

fn read_one(path: &Path) -> Result<v1::PolicyFile> {
    let text = std::fs::read_to_string(path).map_err(|error| file(path, error))?;
    Ok(v1::PolicyFile { name: name_of(path), text })
}

/// Returns a file's name in the policy set. This is its base name, prefixed with `pack/` if it
/// replaces a file of the default pack.
fn name_of(path: &Path) -> String {
    let last = |path: &Path| path.file_name().map(|name| name.to_string_lossy().into_owned());
    let name = last(path).unwrap_or_default();
    let below = path.parent().and_then(last).map(|folder| format!("{folder}/{name}"));
    let of_pack = |name: &String| crate::planes::default_pack().iter().any(|p| p.name == *name);
    below.filter(of_pack).unwrap_or(name)
}

/// Compiles the files as an edge would. Returns the number of files, including the default pack.
fn compile(files: &[v1::PolicyFile]) -> Result<usize> {
    let files: Vec<_> = files
        .iter()
        .map(|f| writ_model::config::PolicyFile { name: f.name.clone(), text: f.text.clone() })
        .collect();
    crate::planes::compile_policies(&files)
}

fn check(settings: &ClientSettings, files: &[v1::PolicyFile]) -> Result<CommandOutcome> {
    match compile(files) {
        Ok(count) => {
            let text = format!("{count} policy files compile, including the default pack");
            sentence(settings.format, &text, &json!({ "ok": true, "files": count }));
            Ok(CommandOutcome::Done)
        }
        Err(failure) => {
            let text = failure.to_string();
            sentence(settings.format, &text, &json!({ "ok": false, "problem": text }));
            Ok(CommandOutcome::No)
        }
    }
}

async fn show(settings: &ClientSettings, default_pack: bool) -> Result<CommandOutcome> {
    let mut files = if default_pack && !settings.has_login() {
        crate::output::note("note: you are not logged in, so only the default pack is shown");
        Vec::new()
    } else {
        client::connect(settings).await?.show_policies(v1::Empty {}).await?.into_inner().files
    };
    if default_pack || files.is_empty() {
        // A file of the set replaces the pack's file of its name.
        let pack = crate::planes::default_pack().into_iter();
        let pack: Vec<_> = pack.filter(|p| files.iter().all(|f| f.name != p.name)).collect();
        let pack = pack.into_iter().map(|p| v1::PolicyFile { name: p.name, text: p.text });
        files.splice(0..0, pack);
    }
    if settings.format == OutputFormat::Json {
        let list: Vec<Value> =
            files.iter().map(|f| json!({ "name": f.name, "text": f.text })).collect();
        crate::output::document_line(&Value::Array(list));
        return Ok(CommandOutcome::Done);
    }
    for f in files {
        crate::output::say!("// ---- {}\n{}", f.name, f.text.trim_end());
    }
    Ok(CommandOutcome::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_the_pack_is_replaced_by_one_of_its_name() {
        let named = |path: &str| name_of(Path::new(path));
        assert_eq!(named("mine/pack/guardrails.cedar"), "pack/guardrails.cedar");
        assert_eq!(named("pack/guardrails.cedar"), "pack/guardrails.cedar");
        assert_eq!(named("guardrails.cedar"), "guardrails.cedar");
        assert_eq!(named("pack/other.cedar"), "other.cedar");
    }
}
