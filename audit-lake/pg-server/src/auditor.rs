//! The identity header that the authenticating side sends to the SQL side. It precedes all client
//! data on the connection, so a client cannot forge it.

use std::io;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use writ_lake_query::scope::ReadScope;

use super::AuditorIdentity;

/// The identity of a session's user. An empty identity marks a connection that only carries a
/// cancel request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AuditorHeader {
    /// The principal that has logged in.
    pub(crate) principal: String,
    /// The responsible person: the principal itself, or the person that an agent acts for.
    pub(crate) responsible: String,
    /// The data that the session may read.
    pub(crate) scope: ReadScope,
}

impl AuditorHeader {
    pub(super) fn anonymous() -> Self {
        Self { principal: String::new(), responsible: String::new(), scope: ReadScope::none() }
    }

    pub(super) fn from_identity(identity: &AuditorIdentity) -> Self {
        let principal = identity.token.principal();
        let responsible = identity.principal_chain().last().unwrap_or(principal);
        let scope = identity.scope.clone();
        Self { principal: principal.to_string(), responsible: responsible.to_string(), scope }
    }

    pub(super) fn is_anonymous(&self) -> bool {
        self.principal.is_empty()
    }

    /// Writes the header at the start of a connection.
    pub(super) async fn write(&self, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let json = serde_json::to_vec(self)?;
        let length = u32::try_from(json.len()).map_err(io::Error::other)?;
        to.write_all(&[length.to_be_bytes().as_slice(), &json].concat()).await
    }

    /// Reads the header at the start of a connection, without consuming any later bytes.
    pub(super) async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut json = vec![0; from.read_u32().await? as usize];
        from.read_exact(&mut json).await?;
        Ok(serde_json::from_slice(&json)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn header_round_trips_without_consuming_later_bytes() {
        let agent = AuditorHeader {
            principal: "agent:helper".into(),
            responsible: "user:dana".into(),
            scope: ReadScope::ALL,
        };
        for auditor in [agent, AuditorHeader::anonymous()] {
            let mut bytes = Vec::new();
            auditor.write(&mut bytes).await.expect("said");
            bytes.extend(b"and what the client says");
            let mut received = bytes.as_slice();
            assert_eq!(AuditorHeader::read(&mut received).await.expect("heard"), auditor);
            assert_eq!(received, b"and what the client says");
        }
    }
}
