//! Tests of splitting SQL into statements.

use writ_lake_pg_dialect::tokens::split_statements;

#[test]
fn splitting_gives_each_statement_its_own_text() {
    let texts = |text| {
        split_statements(text).expect("tokens").iter().map(|piece| piece.text).collect::<Vec<_>>()
    };
    assert_eq!(
        texts("SELECT 'ü;\r\n'; ; -- a;\r\nSELECT $$;$$;\nEND"),
        ["SELECT 'ü;\r\n';", "-- a;\r\nSELECT $$;$$;", "END"]
    );
    assert_eq!(texts(" SELECT 1; -- why"), [" SELECT 1; -- why"]);
    assert_eq!(texts("; /* nothing */"), [""; 0]);
}
