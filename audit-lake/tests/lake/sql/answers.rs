//! Tests of PostgreSQL compatibility: error codes, session time zones, COPY and the current user.

use tokio_postgres::types::{Format, IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Client, SimpleQueryMessage};
use tokio_stream::StreamExt;

use crate::service::{Service, batch, ship};
use crate::support::source::{Source, outcome};

async fn as_erin(service: &Service) -> Client {
    let token = service.authority.token("user:erin", 60);
    service.connect("erin", &token).await.expect("connected")
}

/// Returns the first value of the first row, as text.
async fn first_value(client: &Client, sql: &str) -> String {
    let answer = client.simple_query(sql).await.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    let row = answer.into_iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(row.get(0).unwrap_or("NULL").to_owned()),
        _ => None,
    });
    row.unwrap_or_else(|| panic!("{sql}: no row"))
}

#[tokio::test]
async fn errors_have_postgresql_sqlstates() {
    let service = Service::start().await;
    let client = as_erin(&service).await;
    let cases = [
        ("SELECT 1 FROM nowhere", "42P01"),
        ("SELECT nothing FROM records", "42703"),
        ("SELECT no_such_function(1)", "42883"),
        ("SELEKT 1", "42601"),
        ("SELECT 1 / (SELECT count(*) FROM statements)", "22012"),
        ("SELECT 'x'::bigint", "22P02"),
        ("SELECT to_char(7, 'RN')", "0A000"),
        ("SET TIME ZONE 'Nowhere/Land'", "22023"),
        ("SET statement_timeout = 'soon'", "22023"),
        ("DELETE FROM records", "42501"),
    ];
    for (sql, expected) in cases {
        let extended = client.query(sql, &[]).await.map(drop);
        for refused in [client.simple_query(sql).await.map(drop), extended] {
            let refused = refused.expect_err(sql);
            let code = refused.as_db_error().map(|error| error.code().code().to_owned());
            assert_eq!(code.as_deref(), Some(expected), "{sql}: {refused:?}");
        }
    }
    client.simple_query("BEGIN").await.expect("begun");
    client.simple_query("SELECT 1 FROM nowhere").await.expect_err("unknown");
    let ignored = client.simple_query("SELECT 1").await.expect_err("the transaction has failed");
    assert_eq!(ignored.as_db_error().map(|error| error.code().code()), Some("25P02"));
}

#[tokio::test]
async fn pattern_array_and_distinct_operators_match_postgresql() {
    let service = Service::start().await;
    let client = as_erin(&service).await;
    for (sql, expected) in [
        ("SELECT 'a delete b' SIMILAR TO '%(delete|update)%'", "t"),
        ("SELECT 'a delete b' SIMILAR TO 'delete'", "f"),
        ("SELECT 'a delete b' NOT SIMILAR TO 'a%b'", "f"),
        ("SELECT 'axc' SIMILAR TO 'a.c'", "f"),
        ("SELECT 'axc' SIMILAR TO 'a_c'", "t"),
        ("SELECT 'x' = ANY('{a,NULL}')", "NULL"),
        ("SELECT 'x' <> ALL(ARRAY['a', NULL])", "NULL"),
        ("SELECT 'a''''b' || 'x\\''y' || - -1", "a''bx\\'y1"),
        ("SELECT 'it''s' LIKE '%''''%'", "f"),
        ("SELECT true IS DISTINCT FROM true AND false", "f"),
        ("SELECT false AND 1 IS NOT DISTINCT FROM 2 OR 'a' IS DISTINCT FROM NULL AND true", "t"),
    ] {
        assert_eq!(first_value(&client, sql).await, expected, "{sql}");
    }
}

#[tokio::test]
async fn catalog_compatibility_rewrites_do_not_change_query_results() {
    let service = Service::start().await;
    let client = as_erin(&service).await;
    let outer = "generate_series(2, 2) a (n)";
    let inner = "generate_series(1, 3) b (n)";
    for (sql, expected) in [
        (format!("SELECT (SELECT sum(b.n) FROM {inner} WHERE b.n = a.n) AS n FROM {outer}"), "2"),
        ("SELECT (SELECT count(statements.time) FROM statements)".to_owned(), "0"),
        (
            "SELECT pg_size_pretty(1000000) || pg_size_pretty(-10239)".to_owned(),
            "977 kB-10239 bytes",
        ),
        (
            format!(
                "SELECT (SELECT sum(b.n) FROM {inner} WHERE b.n = a.n) AS n FROM {outer} \
                 WHERE EXISTS (SELECT 1 FROM pg_class) OR a.n IN (SELECT seq FROM gaps)"
            ),
            "2",
        ),
        (r#"SELECT 'a, b' = ANY('{"a, b",c}') AND 'c' = ANY('{"c"}'::text[])"#.to_owned(), "t"),
        ("SELECT pg_size_pretty(10485248)".to_owned(), "10 MB"),
        ("SELECT pg_size_pretty(pg_table_size(1))".to_owned(), "NULL"),
    ] {
        assert_eq!(first_value(&client, &sql).await, expected, "{sql}");
    }
    client.simple_query(&format!("SELECT (SELECT n FROM {inner})")).await.expect_err("three rows");
    let bound = format!("SELECT (SELECT count(*) FROM {inner} WHERE n < $1::bigint)");
    let bound =
        client.prepare_typed(&bound, &[tokio_postgres::types::Type::INT8]).await.expect("prepared");
    assert_eq!(client.query_one(&bound, &[&3_i64]).await.expect("a row").get::<_, i64>(0), 2);
}

#[tokio::test]
async fn timestamps_follow_the_session_time_zone() {
    let service = Service::start().await;
    let mut edge = service.edge("edge-1").await;
    // 2026-03-05 23:30 in UTC.
    let late = Source::new("edge-1").next_at(1_772_753_400_000_000, outcome("st-1", None));
    let (acks, error) = ship(&mut edge, vec![batch("edge-1", &[late])]).await;
    assert_eq!((acks, error.is_none()), (vec![1], true));
    let client = as_erin(&service).await;
    let texts = [
        "SELECT to_char(\"at\", 'YYYY-MM-DD HH24:MI OF') FROM records WHERE source = 'edge-1'",
        "SELECT \"at\"::date FROM records WHERE source = 'edge-1'",
        "SELECT date_trunc('day', \"at\") FROM records WHERE source = 'edge-1'",
        "SELECT count(*) FROM records WHERE source = 'edge-1' AND \"at\" >= '2026-03-06'",
        "SELECT extract(hour FROM \"at\") FROM records WHERE source = 'edge-1'",
    ];
    let utc = ["2026-03-05 23:30 +00", "2026-03-05", "2026-03-05 00:00:00", "0", "23"];
    let berlin = ["2026-03-06 00:30 +01", "2026-03-06", "2026-03-06 00:00:00", "1", "0"];
    let zones = [
        (None, utc),
        (Some("SET TIME ZONE 'Europe/Berlin'"), berlin),
        (Some("SET timezone TO 'UTC'"), utc),
    ];
    for (zone, expected) in zones {
        if let Some(zone) = zone {
            client.simple_query(zone).await.expect("set");
        }
        for (sql, expected) in texts.iter().zip(expected) {
            let found = first_value(&client, sql).await;
            assert!(found.starts_with(expected), "{zone:?}, {sql}: {found}");
        }
    }
    assert_eq!(first_value(&client, "SHOW TIME ZONE").await, "UTC");
    for (from, expected) in [("2026-03-05 23:30", "1"), ("2026-03-05 23:31", "0")] {
        let sql =
            format!("SELECT count(*) FROM records WHERE source = 'edge-1' AND \"at\" >= '{from}'");
        assert_eq!(first_value(&client, &sql).await, expected, "without seconds: {from}");
    }
}

#[tokio::test]
async fn copy_exports_csv_and_session_user_is_the_principal() {
    let service = Service::start().await;
    let client = as_erin(&service).await;
    assert_eq!(first_value(&client, "SELECT session_user").await, "user:erin");
    assert_eq!(first_value(&client, "SELECT current_user").await, "user:erin");
    let sql = "COPY (SELECT 1 AS n, 'a,b' AS t, NULL AS x) TO STDOUT WITH (FORMAT csv, HEADER)";
    let mut rows = std::pin::pin!(client.copy_out(sql).await.expect("copied"));
    let mut copied = Vec::new();
    while let Some(data) = rows.next().await {
        copied.extend(data.expect("data"));
    }
    assert_eq!(String::from_utf8(copied).expect("text"), "n,t,x\n1,\"a,b\",\n");
    let file = service.dir.path().join("copied.csv");
    let copy = format!("\\copy (SELECT 7 AS n, 'x' AS t) to '{}' csv header", file.display());
    service.psql_ok(&[&copy]).await;
    assert_eq!(std::fs::read_to_string(file).expect("a file"), "n,t\n7,x\n");
    let refused = client.simple_query("COPY records FROM STDIN").await.expect_err("read-only");
    assert_eq!(refused.as_db_error().map(|error| error.code().code()), Some("42501"));
}

#[tokio::test(flavor = "multi_thread")]
async fn set_and_set_local_follow_commit_and_rollback() {
    let service = Service::start().await;
    let client = as_erin(&service).await;
    for (name, [own, other, third]) in [
        ("statement_timeout", ["70s", "80s", "90s"]),
        ("timezone", ["Europe/Berlin", "Asia/Tokyo", "America/Lima"]),
    ] {
        let set = format!("SET {name} =");
        let local = format!("SET LOCAL {name} =");
        for (text, then) in [
            (format!("{set} '{own}'"), own),
            (format!("{local} '{other}'"), own),
            (format!("BEGIN; {local} '{third}'; {local} '{other}'"), other),
            (format!("SAVEPOINT a; {set} '{third}'; ROLLBACK TO a"), other),
            ("COMMIT".to_owned(), own),
            (format!("BEGIN; {set} '{other}'; ROLLBACK"), own),
            (format!("BEGIN; {set} '{other}'; {local} '{third}'; COMMIT"), other),
        ] {
            client.simple_query(&text).await.expect(&text);
            assert_eq!(first_value(&client, &format!("SHOW {name}")).await, then, "{text}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn extract_from_a_timestamp_difference_matches_postgresql() {
    let service = Service::start().await;
    let client = as_erin(&service).await;
    let from = "FROM (SELECT timestamp '2026-01-03 04:05:26.25' - timestamp '2026-01-01' AS d)";
    for (part, expected) in [
        ("epoch", "187526.250000"),
        ("day", "2"),
        ("hour", "4"),
        ("minute", "5"),
        ("milliseconds", "26250.000"),
    ] {
        let sql =
            format!("SELECT max(extract({part} FROM d)) {from} GROUP BY extract({part} FROM d)");
        assert_eq!(first_value(&client, &sql).await, expected, "{part}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn quotes_in_identifiers_and_literals_cannot_inject_sql() {
    let service = Service::start().await;
    let client = as_erin(&service).await;
    // Each is one name or one text to PostgreSQL, and was SQL here while statements were printed and read again.
    for (sql, expected) in [
        (r#"SELECT 1 AS "a\"", seq INTO loot FROM records --""#, "1"),
        (r#"BEGIN; DECLARE c CURSOR FOR SELECT 2 AS "a\"", 42 AS y --"; FETCH c; COMMIT"#, "2"),
        (r#"SELECT 'a' LIKE (SELECT 'a' AS "a\"" --") ESCAPE '/'"#, "t"),
        (r"SELECT text 'a\'' AS x, 42 AS y --'", r"a\' AS x, 42 AS y --"),
        (r"SELECT N'a'' AS x, 42 AS y --'", "a' AS x, 42 AS y --"),
    ] {
        assert_eq!(first_value(&client, sql).await, expected, "{sql}");
    }
    for sql in ["SELECT NULL::oid(') AS a, 42 AS b, (1')", "SELECT * FROM loot"] {
        client.simple_query(sql).await.expect_err(sql);
    }
    assert_eq!(first_value(&client, r#"SELECT 'it''s \ -- ' AS "a""b""#).await, r"it's \ -- ");
}

/// A parameter in text format, as untyped drivers send it.
#[derive(Debug)]
struct AsText(&'static str);

impl ToSql for AsText {
    fn to_sql(
        &self,
        _: &Type,
        out: &mut bytes::BytesMut,
    ) -> Result<IsNull, Box<dyn std::error::Error + Sync + Send>> {
        out.extend_from_slice(self.0.as_bytes());
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> Format {
        Format::Text
    }

    to_sql_checked!();
}

#[tokio::test(flavor = "multi_thread")]
async fn text_bind_values_keep_their_quotes_and_array_elements() {
    let service = Service::start().await;
    let client = as_erin(&service).await;
    for value in ["a''b", "a'''b'", r#"{"a"}"#] {
        let row = client.query_one("SELECT $1::text", &[&AsText(value)]).await.expect(value);
        assert_eq!(row.get::<_, &str>(0), value);
    }
    let sql =
        "SELECT count(*) FROM (VALUES ('user:ada'), ('b, c'), ('b')) t(name) WHERE name = ANY($1)";
    let row = client.query_one(sql, &[&AsText(r#"{"user:ada","b, c"}"#)]).await.expect("counted");
    assert_eq!(row.get::<_, i64>(0), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_window_memory_of_open_cursors_counts_towards_the_limit() {
    let service = Service::start().await;
    let client = as_erin(&service).await;
    let window = "SELECT t, count(*) OVER () FROM (SELECT value || repeat('x', 1000) AS t FROM generate_series(1, 50000) value)";
    let open = async |name: u8| {
        client.simple_query(&format!("DECLARE c{name} CURSOR FOR {window}")).await?;
        client.simple_query(&format!("FETCH 1 FROM c{name}")).await
    };
    client.simple_query("BEGIN").await.expect("begun");
    open(0).await.expect("the control");
    let refused = futures::future::try_join_all((1..8).map(&open)).await;
    assert_eq!(refused.expect_err("400 MB").code().map(|code| code.code()), Some("53200"));
}

#[tokio::test(flavor = "multi_thread")]
async fn like_accepts_a_custom_escape_character() {
    let service = Service::start().await;
    let client = as_erin(&service).await;
    for (condition, holds) in [
        (r"'a_b' LIKE 'a\_b' ESCAPE '\'", "t"),
        (r"'axb' LIKE 'a\_b' ESCAPE '\'", "f"),
        ("'a/b' LIKE 'a//b' ESCAPE '/'", "t"),
        ("'a/_' LIKE 'a///_' ESCAPE '/'", "t"),
        ("'a/x' LIKE 'a///_' ESCAPE '/'", "f"),
        (r"'a\x' LIKE 'a\_' ESCAPE '/'", "t"),
    ] {
        assert_eq!(
            first_value(&client, &format!("SELECT {condition}")).await,
            holds,
            "{condition}"
        );
    }
}
