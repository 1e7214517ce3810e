//! Proofs that a caller can read the keys, and so is on a control plane machine.

use std::path::Path;

use tonic::metadata::MetadataMap;
use writ_model::{PrincipalId, Timestamp};
use writ_node::directory::{self, DirectoryKind};
use writ_node::key_proof::ProofPurpose;
use writ_node::{KeyFiles, key_proof};

use crate::auth::caller::bearer_token;
use crate::pki::key_files::load_token_key;
use crate::pki::keys::ControlPlaneKeys;
use crate::start_error::StartError;

/// The placeholder principal in proofs that concern no principal.
const PLACEHOLDER_PRINCIPAL: &str = "service:backup";

/// Returns a proof that the caller can read the keys under `data_dir`, and so is on the control
/// plane's machine. The proof authorizes an invitation of `invited`, or the confirmation of that user's key.
/// The log records both.
pub fn sign_user_invitation_proof(
    data_dir: &Path,
    invited: &PrincipalId,
    now: Timestamp,
    files: &KeyFiles,
) -> Result<String, StartError> {
    sign_proof(data_dir, ProofPurpose::ControlPlaneMachine, invited, now, files)
}

/// Returns a proof of access to the keys that authorizes reading the whole log for a backup. Anyone
/// who can read the keys could read the log anyway.
pub fn sign_backup_proof(
    data_dir: &Path,
    now: Timestamp,
    files: &KeyFiles,
) -> Result<String, StartError> {
    sign_proof(data_dir, ProofPurpose::Backup, &PLACEHOLDER_PRINCIPAL.parse()?, now, files)
}

/// Returns a proof of access to the keys that authorizes inviting another node. That node receives
/// the keys, which the caller could copy anyway.
pub fn sign_node_invitation_proof(
    data_dir: &Path,
    now: Timestamp,
    files: &KeyFiles,
) -> Result<String, StartError> {
    sign_proof(data_dir, ProofPurpose::NodeInvitation, &PLACEHOLDER_PRINCIPAL.parse()?, now, files)
}

/// Returns a proof of access to the keys that authorizes turning off the two-administrator rule.
pub fn sign_admin_recovery_proof(
    data_dir: &Path,
    now: Timestamp,
    files: &KeyFiles,
) -> Result<String, StartError> {
    sign_proof(data_dir, ProofPurpose::Recovery, &PLACEHOLDER_PRINCIPAL.parse()?, now, files)
}

fn sign_proof(
    data_dir: &Path,
    purpose: ProofPurpose,
    subject: &PrincipalId,
    now: Timestamp,
    files: &KeyFiles,
) -> Result<String, StartError> {
    directory::check_format(data_dir, DirectoryKind::Server)?;
    let key = load_token_key(&data_dir.join("keys"), files)?;
    Ok(key_proof::sign(purpose, subject, now, &key.id, key.pkcs8.expose())?)
}

/// Returns the principal that the request's proof names, if the proof is valid for `purpose`. C6: the previous key
/// gets no overlap here, because every member has the current one.
pub(super) fn verify(
    metadata: &MetadataMap,
    purpose: ProofPurpose,
    keys: &ControlPlaneKeys,
    now: Timestamp,
) -> Option<PrincipalId> {
    key_proof::verified_subject(
        bearer_token(metadata).ok()?,
        purpose,
        &[keys.current_key_set().current.token.token_key()],
        now,
    )
    .ok()
}
