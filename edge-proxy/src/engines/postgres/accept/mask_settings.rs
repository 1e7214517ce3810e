//! The startup parameters that masking needs. Client statements cannot read them.

use writ_postgres::MASK_KEY_SETTINGS;

use crate::mask_key::MaskKey;

/// Returns the key and the planner settings for a database connection. `hides` is true if the session has masked columns.
pub(crate) fn mask_parameters(
    key: &MaskKey,
    hides: bool,
) -> impl Iterator<Item = (String, String)> + '_ {
    let settings = MASK_KEY_SETTINGS.into_iter().zip(&key.blocks);
    let settings = settings.map(|(name, block)| (name.to_owned(), block.expose().clone()));
    settings.chain(planner_settings_for_masking(hides))
}

/// Returns the planner settings alone, without the key. E3: index-only scans are disabled for
/// masked sessions, because their row order reveals the order of the indexed values.
pub(super) fn planner_settings_for_masking(hides: bool) -> impl Iterator<Item = (String, String)> {
    hides.then(|| ("enable_indexonlyscan".to_owned(), "off".to_owned())).into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engines::postgres::upstream::connect;
    use crate::engines::postgres::upstream::testing::{Postgres, query_one};
    use crate::upstream::ConnectLimits;

    /// An attacker who can insert ten rows could use the order of an index on a masked column to
    /// read its values digit by digit.
    #[tokio::test]
    async fn index_only_scans_are_disabled_for_masked_sessions() {
        let server = Postgres::start();
        let mut admin = server.connect().await;
        let table = "CREATE TABLE people (id int, ssn text); CREATE INDEX ON people (ssn);
             INSERT INTO people SELECT n, md5(n::text) FROM generate_series(1, 1000) AS n";
        admin.query(table).await.expect("a table");
        admin.query("VACUUM ANALYZE people").await.expect("clean");
        let dir = tempfile::tempdir().expect("a directory");
        let key = MaskKey::open(
            None,
            dir.path(),
            &|bytes: &mut [u8]| bytes.fill(7),
            &writ_node::KeyFiles::PLAIN,
        )
        .expect("a key");
        for (hides, scan) in [(false, "Index Only Scan"), (true, "Seq Scan")] {
            let parameters: Vec<_> = mask_parameters(&key, hides).collect();
            let limits = ConnectLimits::default();
            let mut session =
                connect(&server.database(), &parameters, &limits).await.expect("connected");
            session
                .query("SET enable_seqscan = off; SET enable_bitmapscan = off")
                .await
                .expect("set");
            let plan = query_one(&mut session, "EXPLAIN SELECT 1 FROM people").await;
            assert!(plan.starts_with(scan), "{hides}: {plan}");
        }
    }
}
