//! Tests of row estimates.

use writ_edge_mysql::estimate::rows_in_plan;

#[test]
fn the_estimate_multiplies_joined_tables_and_ignores_subqueries() {
    let step = |id: &str, rows: &str| {
        [id, "", "", "", "", "", "", "", rows, ""].map(str::to_owned).to_vec()
    };
    assert_eq!(rows_in_plan(&[step("1", "20"), step("1", "3"), step("2", "1000")]), Some(60.0));
    assert_eq!(rows_in_plan(&[step("1", "")]), None);
}
