//! Who a session is for, as the side that checked it tells the side that runs SQL. It is said before anything that comes
//! from the client, so no client can say it.

use std::io;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::Identity;
use crate::scope::Scope;

/// Who asks; nobody: the connection only asks to cancel what another one runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Auditor {
    /// The principal that has logged in.
    pub(crate) principal: String,
    /// Who is responsible for it: itself, or the person whom an agent acts for.
    pub(crate) responsible: String,
    /// What the session shows.
    pub(crate) scope: Scope,
}

impl Auditor {
    pub(super) fn nobody() -> Self {
        Self { principal: String::new(), responsible: String::new(), scope: Scope::none() }
    }

    pub(super) fn of(identity: &Identity) -> Self {
        let principal = identity.token.principal();
        let responsible = identity.involved().last().unwrap_or(principal);
        let scope = identity.scope.clone();
        Self { principal: principal.to_string(), responsible: responsible.to_string(), scope }
    }

    pub(super) fn is_nobody(&self) -> bool {
        self.principal.is_empty()
    }

    /// Says it at the begin of a connection.
    pub(super) async fn write(&self, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let said = serde_json::to_vec(self)?;
        let length = u32::try_from(said.len()).map_err(io::Error::other)?;
        to.write_all(&[length.to_be_bytes().as_slice(), &said].concat()).await
    }

    /// Hears it at the begin of a connection, and takes nothing of what comes after it.
    pub(super) async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut said = vec![0; from.read_u32().await? as usize];
        from.read_exact(&mut said).await?;
        Ok(serde_json::from_slice(&said)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_is_said_is_heard_and_no_byte_more() {
        let agent = Auditor {
            principal: "agent:helper".into(),
            responsible: "user:dana".into(),
            scope: Scope::ALL,
        };
        for auditor in [agent, Auditor::nobody()] {
            let mut said = Vec::new();
            auditor.write(&mut said).await.expect("said");
            said.extend(b"and what the client says");
            let mut heard = said.as_slice();
            assert_eq!(Auditor::read(&mut heard).await.expect("heard"), auditor);
            assert_eq!(heard, b"and what the client says");
        }
    }
}
