//! Tests of the handles of changes.

use writ_edge_mcp::{ChangeKey, Handle, handle_prefix};
use writ_model::DelegationId;

#[test]
fn a_handle_is_valid_for_its_own_delegation_only() {
    let [own, other] = ["dlg-1", "dlg-2"].map(|id| id.parse::<DelegationId>().expect("an id"));
    let key = |delegation| ChangeKey::new(delegation, &["shop", "DELETE FROM orders"]);
    let handle = Handle { key: key(&own), session: "s_1".parse().expect("an id") };
    assert_eq!(Handle::parse(&handle.to_string(), &own), Ok(handle.clone()));
    assert!(Handle::parse(&handle.to_string(), &other).is_err());
    let forged = handle.to_string().replace(&handle_prefix(&own), &handle_prefix(&other));
    let forged = Handle::parse(&forged, &other).expect("well formed");
    assert_ne!(forged.key.file_name(), handle.key.file_name());
    assert_ne!(key(&own), ChangeKey::new(&own, &["shopDELETE", " FROM orders"]));
}
