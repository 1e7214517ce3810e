//! Tests that ordinary large joins complete for any table order and any reader.

use crate::service::Service;
use crate::sql::cancellation::IN_TIME;
use crate::sql::sql_port::with_sql_process;
use crate::support::node::Authority;

async fn answer(service: &Service, who: &str, sql: &str) -> String {
    let rows = tokio::time::timeout(IN_TIME, service.query_as(who, sql)).await;
    rows.expect(sql).expect(sql).join("\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_hash_join_builds_the_smaller_side_when_sizes_are_unknown() {
    let service = with_sql_process().await;
    // 300 MB. The engine knows nothing of the rows of `unnest`, as of those of `access`.
    let large = "(SELECT k, repeat('x', 12000 + k % 2) AS t FROM (SELECT unnest(ARRAY[n]) AS k FROM generate_series(1, 25000) n) u) a";
    let small = "unnest(ARRAY[5, 5, 6, -1, NULL]) b";
    for (rest, expected) in [
        (format!("JOIN {small} ON k = b"), "3|36002"),
        (format!("FULL JOIN {small} ON k = b"), "25003|300024501"),
        (format!("WHERE k IN (SELECT b FROM {small})"), "2|24001"),
        (format!("WHERE k = 8 OR EXISTS (SELECT FROM {small} WHERE b = k)"), "3|36001"),
        (format!("WHERE k NOT IN (SELECT b FROM {small} WHERE b > 0)"), "24998|299988499"),
        (format!("CROSS JOIN {small}"), "125000|1500062500"),
    ] {
        let sql = format!("SELECT count(*), sum(octet_length(t)) FROM {large} {rest}");
        assert_eq!(answer(&service, "user:erin", &sql).await, expected, "{rest}");
        let plan = answer(&service, "user:erin", &format!("EXPLAIN ANALYZE {sql}")).await;
        assert!(plan.contains("JoinExec") && !plan.contains("SortMerge"), "{plan}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_in_and_exists_subqueries_avoid_quadratic_work() {
    let service = with_sql_process().await;
    let rows = "FROM generate_series(1, 300000)";
    for (sql, expected) in [
        (format!("{rows} a WHERE a NOT IN (SELECT 2 * b {rows} b)"), "150000"),
        (format!("FILTER (WHERE a IN (SELECT 3 * b {rows} b)) {rows} a"), "100000"),
        (format!("{rows} a WHERE a % 3 IN (SELECT b % 2 {rows} b)"), "200000"),
        (format!("{rows} a WHERE NOT EXISTS (SELECT {rows} b WHERE a % 3 = b % 2)"), "100000"),
        // More different ones than are remembered.
        (format!("{rows} a WHERE a IN (SELECT b {rows} b)"), "300000"),
    ] {
        assert_eq!(
            answer(&service, "user:erin", &format!("SELECT count(*) {sql}")).await,
            expected
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_joins_of_scoped_readers_prune_files_but_never_by_hidden_columns() {
    let authority = Authority::new();
    let files = crate::sql::workers::derived_lake().await;
    authority.enrol_lake(files.dir.path());
    let service =
        Service::start_in(authority, files.dir, crate::sql::sql_port::subprocess_host()).await;
    // How many rows of `statements` a join with one value has looked at; without the newest, which may be derived meanwhile.
    let probed = async |who: &str, value: &str, key: &str| {
        let sql = format!(
            "EXPLAIN ANALYZE SELECT count(*) FROM unnest(ARRAY[{value}]) v JOIN statements ON v = {key} WHERE source <> 'edge-9'"
        );
        let plan = answer(&service, who, &sql).await;
        let count = plan.split(" input_rows=").nth(1).and_then(|rest| rest.split(',').next());
        count.and_then(|count| count.parse::<u32>().ok()).expect(&plan)
    };
    let ran = "'GRANT ALL'";
    let never = "'GRANT NONE'";
    assert_eq!(probed("user:paula", never, "statement_text").await, 0);
    assert_eq!(probed("user:paula", ran, "statement_text").await, 1);
    assert!(
        probed("user:paula", ran, "upper(statement_text)").await > 1,
        "her own expression stays outside"
    );
    let hidden = probed("user:olga", never, "statement_text").await;
    assert_eq!(probed("user:olga", ran, "statement_text").await, hidden, "owners read no texts");
    assert_eq!(
        probed("user:olga", "'grant'", "statement_kinds").await,
        1,
        "the control: it is of her database"
    );
}
