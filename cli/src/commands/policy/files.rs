//! Reads and compiles policy files.

use std::path::{Path, PathBuf};

use writ_model::config::PolicyFile;
use writ_policy::Policies;
use writ_policy::declarations::{DECLARED_FILE, read_declarations, with_declarations};
use writ_proto::v1;

use crate::client::AdminClient;
use crate::failure::{Failure, Result, file_error};

/// Reads the given files, and the `.cedar` files of the given directories in name order. A
/// directory's subdirectory `pack` holds replacements for the default pack.
pub(super) fn read(paths: &[PathBuf]) -> Result<Vec<PolicyFile>> {
    let mut found = Vec::new();
    for path in paths {
        if !path.is_dir() {
            found.push(path.clone());
            continue;
        }
        let mut inside = files_with_suffix(path, &[".cedar"])?;
        inside.extend(files_with_suffix(&path.join("pack"), &[".cedar"]).unwrap_or_default());
        inside.sort();
        if inside.is_empty() {
            return Err(Failure::usage(format!("{} has no .cedar files", path.display())));
        }
        found.extend(inside);
    }
    found
        .iter()
        .map(|path| Ok(PolicyFile { name: policy_file_name(path), text: read_text(path)? }))
        .collect()
}

/// Returns the files in `directory` whose names have one of these endings, in name order.
pub(crate) fn files_with_suffix(directory: &Path, endings: &[&str]) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(directory).map_err(|error| file_error(directory, error))?;
    let mut paths: Vec<PathBuf> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
    paths.retain(|path| endings.iter().any(|ending| path.to_string_lossy().ends_with(ending)));
    paths.sort();
    Ok(paths)
}

pub(super) fn read_text(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).map_err(|error| file_error(path, error))
}

/// Returns a file's name in the policy set. This is its base name, prefixed with `pack/` if it
/// replaces a file of the default pack.
fn policy_file_name(path: &Path) -> String {
    let last = |path: &Path| path.file_name().map(|name| name.to_string_lossy().into_owned());
    let name = last(path).unwrap_or_default();
    let below = path.parent().and_then(last).map(|folder| format!("{folder}/{name}"));
    let of_pack = |name: &String| writ_policy::default_pack().iter().any(|p| p.name == *name);
    below.filter(of_pack).unwrap_or(name)
}

/// Compiles the files together with the default pack, as an edge would.
pub(super) fn compile(files: &[PolicyFile]) -> Result<Policies> {
    Policies::compile(&writ_policy::with_default_pack(files))
        .map_err(|error| Failure::other(error.to_string()))
}

/// Returns the files in force, without the default pack.
pub(crate) async fn fetch_active(admin: &mut AdminClient) -> Result<Vec<PolicyFile>> {
    Ok(admin
        .show_policies(v1::Empty {})
        .await?
        .into_inner()
        .files
        .into_iter()
        .map(Into::into)
        .collect())
}

/// Adds the rules of the declarations in force to `files`, which replace only the rules that people have written.
pub(super) async fn keep_active_declarations(
    admin: &mut AdminClient,
    files: Vec<PolicyFile>,
) -> Result<Vec<PolicyFile>> {
    keep_declarations(files, &fetch_active(admin).await?)
}

/// Like [`keep_active_declarations`], with the files that are `in_force`.
pub(super) fn keep_declarations(
    files: Vec<PolicyFile>,
    in_force: &[PolicyFile],
) -> Result<Vec<PolicyFile>> {
    if files.iter().any(|file| file.name == DECLARED_FILE) {
        return Ok(files);
    }
    let declarations = read_declarations(in_force);
    with_declarations(&files, &declarations).map_err(|error| Failure::other(error.to_string()))
}

/// Reads `paths` and adds the declarations in force, or returns the files in force if there are no paths.
pub(crate) async fn read_or_fetch_active(
    admin: &mut AdminClient,
    paths: &[PathBuf],
) -> Result<Vec<PolicyFile>> {
    if paths.is_empty() {
        fetch_active(admin).await
    } else {
        keep_active_declarations(admin, read(paths)?).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_default_pack_overrides_keep_the_pack_prefix() {
        let named = |path: &str| policy_file_name(Path::new(path));
        assert_eq!(named("mine/pack/guardrails.cedar"), "pack/guardrails.cedar");
        assert_eq!(named("pack/guardrails.cedar"), "pack/guardrails.cedar");
        assert_eq!(named("guardrails.cedar"), "guardrails.cedar");
        assert_eq!(named("pack/other.cedar"), "other.cedar");
    }
}
