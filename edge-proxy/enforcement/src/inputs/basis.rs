//! The part of an approval's basis that is the same for every engine: the policy set and the delegation chain (C4).

use writ_model::config::PolicyFile;
use writ_model::digest::{DigestBuilder, UnorderedDigest};
use writ_model::{Actor, BasisDigest, Principal};

use super::SessionInputs;
use super::source::EngineState;

impl<S: EngineState> SessionInputs<S> {
    /// Returns the basis of a decision. `statement` is the engine's digest of the statement, and of the definitions and
    /// classifications that it uses. Every edge computes the same value.
    #[must_use]
    pub fn basis(&self, statement: &[u8; 32]) -> BasisDigest {
        let mut policies = UnorderedDigest::default();
        for PolicyFile { name, text } in &self.policy_inputs().config.policies {
            policies.insert(DigestBuilder::new("policy").field(name).field(text));
        }

        let mut basis = DigestBuilder::new("writ basis v1");
        basis.field(&policies.finish("writ policies v1"));
        basis.field(&self.chain_digest.0).field(statement);
        BasisDigest(basis.finish())
    }
}

/// Returns a digest of the attributes of the delegation chain that policy can read.
pub(super) fn delegation_chain_digest(actor: &Actor) -> BasisDigest {
    let mut parts = UnorderedDigest::default();
    for principal in std::iter::once(&actor.principal).chain(&actor.chain) {
        let Principal {
            id,
            groups,
            on_behalf_of,
            display_name: _,
            disabled: _,
            token_generation: _,
            temporary: _,
        } = principal;

        let mut part = DigestBuilder::new("principal");
        part.field(id).field(groups).field(on_behalf_of).field(&principal.is_in_observe_mode());
        parts.insert(&part);
    }
    BasisDigest(parts.finish("writ delegation chain v1"))
}
