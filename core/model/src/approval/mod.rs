//! The values to which a grant is bound (C4). If any of them changes, the grant no longer applies.

pub mod access;
pub mod deployment;
pub mod digest_list;
pub mod impact;
pub mod script;
pub mod template;
pub mod ticket;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::digest::DigestBuilder;
use crate::ids::{DatabaseName, PrincipalId, SessionId};

/// The maximum size of a statement, and of its bind values, shown to approvers, in UTF-8 bytes. A
/// larger statement is denied instead of held, because approvers must be able to read all that they
/// approve (C4).
pub const SHOWN_TEXT_BYTES_MAX: usize = 64 * 1024;

/// The hint for a statement that exceeded a limit and was rolled back, if policy holds its next run.
pub const RUN_AGAIN_HINT: &str = "nothing was changed; narrow the WHERE clause, or run it again in this session to request approval";
/// The reason for cancelling a request that the edge may replace with a new one.
pub const BASIS_CHANGED_REASON: &str = "the basis of the decision changed";

/// The reason for cancelling a granted request whose statement would now change more rows. The edge
/// replaces it with a new one.
pub const MORE_ROWS_REASON: &str = "the statement would now change more rows than were approved";

/// Everything that an approval covers. A grant is checked against its digest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantBinding {
    /// The requester.
    pub principal: PrincipalId,
    /// The requester's session.
    pub session: SessionId,
    /// The target database.
    pub database: DatabaseName,
    /// `current_user` at the server.
    pub role: String,
    /// The effective search path, in order.
    pub search_path: Vec<String>,
    /// The exact bytes of the client's statement.
    pub statement: Vec<u8>,
    /// The exact bytes of the Bind message's values, formats included; empty for a simple query.
    pub bind: Vec<u8>,
    /// The basis of the decision to hold, which includes the objects that the statement's names
    /// resolve to.
    pub basis: BasisDigest,
}

/// A SHA-256 digest of the inputs of a decision: the policy set, the principals in the chain with
/// their groups, and the objects that the statement's names resolve to. The decision stays valid as
/// long as this digest is unchanged (E5, C4).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BasisDigest(pub [u8; 32]);

impl fmt::Debug for BasisDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BasisDigest({})", BindingDigest(self.0))
    }
}

/// A SHA-256 digest of a [`GrantBinding`] without its session. Statements with the same digest can share
/// one approval request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JointDigest(pub [u8; 32]);

impl fmt::Debug for JointDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JointDigest({})", BindingDigest(self.0))
    }
}

/// SHA-256 over a [`GrantBinding`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BindingDigest(pub [u8; 32]);

impl fmt::Debug for BindingDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BindingDigest({self})")
    }
}

impl fmt::Display for BindingDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl GrantBinding {
    /// Returns the digest of all fields.
    #[must_use]
    pub fn digest(&self) -> BindingDigest {
        let mut digest = DigestBuilder::new("writ binding v1");
        digest.field(&self.digest_without_session().0).field(self.session.as_str());
        BindingDigest(digest.finish())
    }

    /// Returns the digest of all fields except the session.
    #[must_use]
    pub fn digest_without_session(&self) -> JointDigest {
        let Self { principal, session: _, database, role, search_path, statement, bind, basis } =
            self;

        let mut digest = DigestBuilder::new("writ joint binding v1");
        digest.field(principal).field(database.as_str()).field(role).field(search_path);
        digest.field(statement.as_slice()).field(bind.as_slice()).field(&basis.0);
        JointDigest(digest.finish())
    }
}

/// The time after the last vote in which a script can start, or a statement that could not wait can be sent again.
pub const LATER_RUN_PERIOD: crate::DurationMs = crate::DurationMs::from_seconds(8 * 60 * 60);

/// The line above the session's settings in the SQL of a request. An empty line follows the settings.
pub const SETTINGS_HEADING: &str =
    "-- earlier settings in this session that affect what statements do:\n";

/// The text that a request has in place of its bind values, after their number, if they may be sensitive.
pub const HIDDEN_VALUES_NOTE: &str = "values, not shown because sensitive columns are involved";
/// The line that a request has in place of its session's oldest settings.
pub const OMITTED_SETTINGS_NOTE: &str = "-- and earlier ones, which are not shown\n";

/// Returns a request's SQL for a list, with the session's settings moved behind the statement. Nothing is left
/// out, because a client can imitate the heading.
#[must_use]
pub fn settings_last(text: &str) -> String {
    match text.strip_prefix(SETTINGS_HEADING).and_then(|rest| rest.split_once(";\n\n")) {
        Some((settings, statement)) => format!("{statement} -- after {settings}"),
        None => text.to_owned(),
    }
}

/// Returns a request's SQL for a list: [`settings_last`], without a simple block comment at the start. Tools such as
/// dbt put a long one there.
#[must_use]
pub fn statement_preview(text: &str) -> String {
    let sql = settings_last(text);
    let parts = sql.trim_start().strip_prefix("/*").and_then(|rest| rest.split_once("*/"));

    // Comments can nest, and then the first `*/` does not end the outer one. MySQL runs `/*!` and `/*M!`.
    let is_simple = |comment: &str| {
        !comment.contains("/*")
            && !comment.ends_with('/')
            && !comment.starts_with('!')
            && !comment.starts_with("M!")
    };
    match parts {
        Some((comment, statement)) if is_simple(comment) => statement.trim_start().to_owned(),
        _ => sql,
    }
}

/// Returns the texts of the comments at the start of a request's SQL, without the empty ones.
#[must_use]
pub fn leading_comments(text: &str) -> Vec<String> {
    let sql = settings_last(text);
    let mut rest = sql.trim_start();
    let mut comments = Vec::new();
    loop {
        let block = rest.strip_prefix("/*").and_then(|it| it.split_once("*/"));
        let line =
            rest.strip_prefix("--").map(|it| it.split_once(['\n', '\r']).unwrap_or((it, "")));
        let Some((comment, after)) = block.or(line) else { return comments };
        comments.extend(Some(comment.trim()).filter(|it| !it.is_empty()).map(str::to_owned));
        rest = after.trim_start();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn binding() -> GrantBinding {
        GrantBinding {
            principal: "user:dana".parse().expect("id"),
            session: "s-1".parse().expect("id"),
            database: "shop".parse().expect("id"),
            role: "app".into(),
            search_path: vec!["public".into()],
            statement: b"DELETE FROM orders".to_vec(),
            bind: vec![],
            basis: BasisDigest([7; 32]),
        }
    }

    #[test]
    fn every_grant_binding_field_changes_the_digest() {
        let base = binding();
        let changes: Vec<fn(&mut GrantBinding)> = vec![
            |b| b.principal = "user:eve".parse().expect("id"),
            |b| b.session = "s-2".parse().expect("id"),
            |b| b.database = "shop2".parse().expect("id"),
            |b| b.role = "admin".into(),
            |b| b.search_path = vec!["pub".into(), "lic".into()],
            |b| b.search_path = vec![],
            |b| b.statement.push(b' '),
            |b| b.bind = vec![0],
            |b| b.basis = BasisDigest([8; 32]),
        ];
        for change in changes {
            let mut other = base.clone();
            change(&mut other);
            assert_ne!(base.digest(), other.digest(), "{other:?}");
            let joint = base.digest_without_session() == other.digest_without_session();
            assert_eq!(joint, base.session != other.session, "only the session: {other:?}");
        }
    }

    #[test]
    fn moving_bytes_between_adjacent_binding_fields_changes_the_digest() {
        let mut a = binding();
        let mut b = binding();
        a.role = "ab".into();
        a.search_path = vec!["c".into()];
        b.role = "a".into();
        b.search_path = vec!["bc".into()];
        assert_ne!(a.digest(), b.digest());
    }
}
