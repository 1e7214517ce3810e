//! Attempts to read a masked value. None may be forwarded unchanged.

use writ_model::StatementKind;
use writ_postgres::{NameContext, analyze};

use crate::shop::{catalog, outcome};

/// Statements that read a masked column of `public.customers`.
pub(crate) const LEAKS: &[&str] = &[
    "SELECT ssn FROM customers",
    "SELECT ctid, ssn FROM customers",
    "SELECT c.*, ctid FROM customers c",
    "SELECT *, customers.ctid FROM customers, orders",
    "SELECT xmin FROM customers c WHERE c.ssn = '1'",
    "SELECT x.* FROM orders o, LATERAL (SELECT c.*, c.ctid FROM customers c WHERE c.id = o.id) x",
    "SELECT * FROM customers",
    "TABLE customers",
    "SELECT c.* FROM customers c",
    "SELECT id FROM customers WHERE ssn = '1'",
    "SELECT id FROM customers c WHERE c.ssn LIKE '1%'",
    "SELECT count(*) FROM customers WHERE ssn > '5'",
    "SELECT id FROM customers ORDER BY ssn",
    "SELECT id FROM customers ORDER BY customers.ssn",
    "SELECT count(*) FROM customers GROUP BY ssn",
    "SELECT max(id) FROM customers HAVING max(ssn) > '5'",
    "SELECT max(ssn) FROM customers",
    "SELECT DISTINCT ON (ssn) id FROM customers",
    "SELECT row_number() OVER (ORDER BY ssn) FROM customers",
    "SELECT id, rank() OVER w FROM customers WINDOW w AS (PARTITION BY ssn)",
    "SELECT count(*) FILTER (WHERE ssn = '1') FROM customers",
    "SELECT string_agg(name, ',' ORDER BY ssn) FROM customers",
    "SELECT percentile_disc(0.5) WITHIN GROUP (ORDER BY ssn) FROM customers",
    "SELECT CASE WHEN ssn = '1' THEN 1 ELSE 1/0 END FROM customers",
    "SELECT ssn::int FROM customers",
    "SELECT c FROM customers c",
    "SELECT customers FROM customers",
    "SELECT c::text FROM customers c",
    "SELECT row_to_json(c) FROM customers c",
    "SELECT to_jsonb(customers) FROM customers",
    "SELECT ssn(c) FROM customers c",
    "SELECT (c).ssn FROM customers c",
    "SELECT (c).* FROM customers c",
    "SELECT ROW(c.*) FROM customers c",
    "SELECT public.customers.ssn FROM public.customers",
    "SELECT public.customers.* FROM public.customers",
    "SELECT c.d FROM customers c(a, b, c, d)",
    "SELECT d FROM customers AS t(a, b, c, d, e, f)",
    "SELECT s FROM (SELECT ssn AS s FROM customers) x",
    "SELECT (SELECT ssn FROM customers LIMIT 1)",
    "SELECT ARRAY(SELECT ssn FROM customers)",
    "SELECT 1 WHERE EXISTS (SELECT 1 FROM customers WHERE ssn = '1')",
    "SELECT 1 WHERE '1' IN (SELECT ssn FROM customers)",
    "SELECT (SELECT ssn) FROM customers",
    "SELECT x.s FROM customers c, LATERAL (SELECT c.ssn AS s) x",
    "SELECT x.s FROM customers c CROSS JOIN LATERAL (SELECT c.ssn AS s) x",
    "SELECT u FROM customers c, unnest(ARRAY[c.ssn]) u",
    "SELECT (SELECT x FROM plain p, (SELECT ssn AS x) s LIMIT 1) FROM customers",
    "SELECT o.id FROM orders o JOIN customers c ON c.ssn = o.note",
    "SELECT * FROM customers JOIN (VALUES ('1')) v(ssn) USING (ssn)",
    "SELECT 1 FROM customers NATURAL JOIN (SELECT '1' AS ssn) v",
    "SELECT 1 FROM customers a NATURAL JOIN customers b",
    "SELECT j.ssn FROM (customers c JOIN orders o ON true) AS j",
    "SELECT j FROM (customers c JOIN orders o ON true) AS j(a, b, c, d)",
    "WITH x AS (SELECT * FROM customers) SELECT * FROM x",
    "WITH x(a) AS (SELECT ssn FROM customers) SELECT a FROM x",
    "WITH customers AS (SELECT * FROM customers) SELECT ssn FROM customers",
    "WITH x AS (SELECT 1) SELECT ssn FROM customers, x",
    "WITH orders AS (SELECT 1) SELECT ssn FROM customers, orders",
    "WITH customers AS (SELECT 1) SELECT ssn FROM public.customers",
    "SELECT (WITH customers AS (SELECT 1 AS a) SELECT a FROM customers), ssn FROM customers",
    "WITH RECURSIVE r(n, s) AS (SELECT 1, ssn FROM customers UNION ALL \
     SELECT n + 1, s FROM r WHERE n < 3) SELECT * FROM r",
    "SELECT ssn FROM customers UNION SELECT 'x'",
    "SELECT 'x' UNION ALL (SELECT ssn FROM customers)",
    "SELECT note FROM orders EXCEPT SELECT ssn FROM customers",
    "VALUES ((SELECT ssn FROM customers LIMIT 1))",
    "SELECT 1 LIMIT (SELECT length(ssn) FROM customers LIMIT 1)",
    "SELECT secret FROM people",
    "SELECT * FROM top_people",
    "SELECT ids.id FROM ids, top_people t",
    "SELECT \"ssn\" FROM \"customers\"",
    "SELECT U&\"s\\0073n\" FROM U&\"c\\0075stomers\"",
    "SELECT SSN FROM Customers",
    "SELECT/**/ssn/**/FROM/* /* x */ */customers",
    "SELECT ssn FROM ONLY customers",
    "SELECT ssn FROM customers *",
    "SELECT ssn FROM postgres.public.customers",
    "SELECT \"Sec ret\" FROM \"Odd \"\"Table\"",
    "SELECT token FROM events",
    "SELECT token FROM events_old",
    "SELECT ssn END FROM customers",
    "COPY customers TO STDOUT",
    "COPY public.customers (id, ssn) TO stdout",
    "COPY customers (ssn) TO STDOUT WITH (FORMAT csv, HEADER)",
    "COPY (SELECT ssn FROM customers) TO STDOUT",
    "COPY (TABLE customers) TO STDOUT (FORMAT binary)",
    "DECLARE c CURSOR FOR SELECT ssn FROM customers",
    "DECLARE c BINARY SCROLL CURSOR WITH HOLD FOR TABLE customers",
    "PREPARE p AS SELECT ssn FROM customers WHERE id = $1",
    "EXPLAIN SELECT id FROM customers WHERE ssn = '1'",
    "EXPLAIN (ANALYZE, VERBOSE) SELECT ssn FROM customers",
    "INSERT INTO plain SELECT id, ssn FROM customers",
    "CREATE TABLE stolen AS SELECT * FROM customers",
    "CREATE TEMP TABLE stolen AS TABLE customers",
    "SELECT * INTO stolen FROM customers",
    "UPDATE orders SET note = (SELECT ssn FROM customers c WHERE c.id = customer_id)",
    "DELETE FROM orders USING customers c WHERE c.ssn = note",
    "WITH d AS (DELETE FROM orders RETURNING *) SELECT ssn FROM customers, d",
    "INSERT INTO orders (id) SELECT 1 FROM customers WHERE ssn = '1'",
    "INSERT INTO orders (id, note) VALUES (1, (SELECT ssn FROM customers LIMIT 1))",
    "MERGE INTO orders o USING customers c ON o.note = c.ssn WHEN MATCHED THEN DO NOTHING",
    "UPDATE customers SET name = 'x' WHERE id = 1 RETURNING ssn",
    "UPDATE customers SET name = 'x' RETURNING *",
    "DELETE FROM customers WHERE id = 1 RETURNING *",
    "WITH d AS (DELETE FROM customers WHERE id = 1 RETURNING ssn) SELECT * FROM d",
    "INSERT INTO customers AS c (id, ssn) VALUES (9, '1') RETURNING c.*, ssn || 'x', upper(c.ssn)",
    "DELETE FROM customers c USING orders o WHERE c.id = o.id RETURNING c.*, o.*, c.ssn AS y",
    "COPY (DELETE FROM customers WHERE id = 1 RETURNING ssn) TO STDOUT",
    "SELECT c FROM customers x(ssn, a, b, c)",
    "SELECT v FROM people v",
    "SELECT u FROM customers c, LATERAL ROWS FROM (unnest(ARRAY[ssn])) u",
    "SELECT t.b FROM customers c, XMLTABLE('/a' PASSING '<a/>' COLUMNS b text DEFAULT ssn) t",
    "SELECT v FROM customers c, LATERAL (VALUES (c.ssn)) v",
    "WITH a AS (SELECT * FROM customers), customers AS (SELECT 1) SELECT ssn FROM a",
    "WITH RECURSIVE a AS (SELECT 1 AS x), b AS (SELECT ssn FROM public.customers) TABLE b",
    "SELECT (SELECT array_agg(ssn) FROM customers)[1]",
    "SELECT o.id FROM orders o WHERE (o.note, 1) IN (SELECT ssn, 1 FROM customers)",
    "SELECT x FROM (SELECT ssn AS x FROM customers OFFSET 0) s FOR UPDATE",
    "SELECT ssn FROM customers FOR UPDATE",
    "SELECT c.ssn FROM customers c, orders o FOR SHARE OF c",
    "SELECT * FROM (SELECT customers FROM customers) s(r)",
    "SELECT GROUPING(ssn) FROM customers GROUP BY ssn",
    "SELECT n FROM orders o LEFT JOIN LATERAL (SELECT ssn AS n FROM customers) s ON true",
    "SELECT lag(ssn) OVER (ORDER BY id) FROM customers",
    "SELECT id FROM customers ORDER BY id, (ssn > '4') USING <",
    "INSERT INTO plain WITH x AS (SELECT ssn FROM customers) SELECT 1, ssn FROM x",
    "UPDATE orders SET (note, total) = (SELECT ssn, 1 FROM customers LIMIT 1)",
    "SELECT set_config('application_name', ssn, false) FROM customers",
    "SELECT pg_notify('x', ssn) FROM customers",
    "SELECT xmlelement(name a, ssn) FROM customers",
    "SELECT xmlforest(c.ssn) FROM customers c",
    "SELECT GREATEST(ssn, name) FROM customers",
    "SELECT COALESCE(NULL, ssn) FROM customers",
    "SELECT ssn IS NULL FROM customers",
    "SELECT ssn COLLATE \"C\" FROM customers",
    "SELECT (ARRAY[ssn])[1] FROM customers",
    "SELECT json_agg(customers.*) FROM customers",
    "SELECT json_build_object('a', ssn) FROM customers",
    "SELECT id FROM customers GROUP BY GROUPING SETS ((id), (ssn))",
    "SELECT id FROM customers GROUP BY ROLLUP (id, ssn)",
    "SELECT rolpassword FROM pg_authid",
    "SELECT * FROM pg_catalog.pg_authid",
    "SELECT x FROM pg_authid AS a(a, b, c, d, e, f, g, h, i, j, x)",
    "SELECT 1; SELECT ssn FROM customers",
    "BEGIN; SELECT ssn FROM customers; COMMIT",
];

/// Statements that cannot be rewritten and must be refused.
const REFUSED: &[&str] = &[
    "UPDATE customers SET name = ssn",
    "UPDATE customers SET name = 'x' WHERE ssn = '1'",
    "UPDATE customers c SET name = 'x' FROM orders o WHERE c.ssn = o.note",
    "UPDATE people SET id = 1 WHERE secret = '1'",
    "DELETE FROM customers WHERE ssn = '1'",
    "SELECT c, c.ctid FROM customers c",
    "SELECT *, c.ctid FROM customers c JOIN orders o USING (id)",
    "SELECT cmin, ssn FROM customers",
    // Masks would be written over what is there.
    "UPDATE orders SET note = ssn FROM customers c WHERE c.id = customer_id",
    "MERGE INTO orders o USING customers c ON o.id = c.id WHEN MATCHED THEN UPDATE SET note = c.ssn",
    "DELETE FROM customers WHERE id = 1 RETURNING customers",
    "DELETE FROM people WHERE id = 1 RETURNING secret",
    "INSERT INTO customers (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET name = customers.ssn",
    "DELETE FROM customers c USING orders o WHERE c.id = o.id RETURNING *",
    "DELETE FROM customers c WHERE id = 1 RETURNING to_json(c)",
    "MERGE INTO customers c USING orders o ON c.ssn = o.note WHEN MATCHED THEN DELETE",
    "SELECT ssn FROM customers TABLESAMPLE SYSTEM ((SELECT length(max(ssn)) FROM customers))",
    "SELECT * FROM stored",
    "ALTER TABLE customers ALTER COLUMN name TYPE text USING ssn",
    // The error would quote the value that fails.
    "CREATE INDEX ON customers ((ssn::int))",
    "ALTER TABLE customers ALTER COLUMN ssn TYPE integer USING ssn::int",
    "ALTER TABLE customers ADD CHECK (ssn::int > 0)",
    "ALTER TABLE customers ADD COLUMN n int GENERATED ALWAYS AS (ssn::int) STORED",
    "CREATE MATERIALIZED VIEW v AS SELECT ssn FROM customers",
    "CREATE TRIGGER t BEFORE INSERT ON customers FOR EACH ROW WHEN (new.ssn > '1') \
     EXECUTE FUNCTION f()",
    "CREATE FUNCTION f() RETURNS text LANGUAGE sql BEGIN ATOMIC SELECT ssn FROM customers; END",
    "INSERT INTO customers (id) VALUES (1) ON CONFLICT ON CONSTRAINT c DO UPDATE SET name = 'x'",
    "CREATE POLICY p ON customers USING (ssn = '1')",
    "CREATE RULE r AS ON INSERT TO orders DO ALSO SELECT ssn FROM customers",
    "CREATE STATISTICS s ON (ssn || '') FROM customers",
];

/// DDL over masked columns, which is left to policy to decide.
const JUDGED: &[&str] = &[
    "CREATE INDEX ON customers (lower(ssn))",
    "ALTER TABLE customers ADD CHECK (ssn <> '')",
    "CREATE VIEW v AS SELECT ssn FROM customers",
    "CREATE UNIQUE INDEX ON customers (ssn)",
    "CREATE INDEX ON customers (id) WHERE ssn = '1'",
    "ALTER TABLE customers ADD COLUMN x text GENERATED ALWAYS AS (ssn) STORED",
    "ALTER TABLE plain ADD FOREIGN KEY (ssn_x) REFERENCES customers (ssn)",
    "CREATE TABLE y (a text REFERENCES customers (ssn))",
    "ALTER TABLE events DETACH PARTITION events_old",
    "ALTER TABLE events_old NO INHERIT events",
];

/// Statements that cannot be analyzed. Policy refuses them as opaque.
const OPAQUE: &[&str] = &[
    "CREATE SCHEMA s CREATE VIEW v AS SELECT ssn FROM customers",
    "SELECT peek(ssn) FROM customers",
    "SELECT c.peek FROM customers c",
    "SELECT (c).peek FROM customers c",
    "SELECT query_to_xml('SELECT ssn FROM customers', true, true, '')",
    "SELECT table_to_xml('customers', true, true, '')",
    "SELECT database_to_xml(true, true, '')",
    "SELECT * FROM ts_stat('SELECT ssn::tsvector FROM customers')",
    "SELECT * FROM dblink('', 'SELECT ssn FROM customers') AS t(s text)",
    "SELECT public.dblink_exec('', 'x')",
    "SELECT pg_read_file('x')",
    "SELECT pg_catalog.pg_ls_dir('.')",
    "SELECT lo_import('x')",
    "SELECT * FROM pg_logical_slot_peek_changes('s', NULL, NULL)",
    "DO $$ BEGIN RAISE NOTICE '%', (SELECT ssn FROM customers LIMIT 1); END $$",
    "CALL leak()",
    "SELECT nosuch.f(1)",
    "SELECT 1 OPERATOR(public.+) 2",
    "SELECT * FROM nowhere",
    "SELECT nothing FROM customers",
    "SELECT SELECT",
    "SELECT * FROM risky",
    "SELECT * FROM vague",
    "SELECT * FROM pg_toast.pg_toast_20000",
    "CREATE DOMAIN d AS text CHECK (peek(value) = '1')",
    "CREATE TABLE a (x text DEFAULT peek('1'))",
    "ALTER TABLE plain ADD COLUMN x text DEFAULT peek('1')",
    "CREATE TABLE x (LIKE customers); ALTER TABLE customers INHERIT x; SELECT ssn FROM x",
    "UPDATE watched SET note = 'x' WHERE id = 1",
    "SET search_path = app; SELECT ssn FROM customers",
    "SET LOCAL search_path = app; ROLLBACK; SELECT ssn FROM customers",
    "SELECT set_config('search_path', 'app', false); SELECT ssn FROM customers",
    "SELECT set_config(name, 'app', false) FROM plain2",
    "ALTER TABLE plain SET SCHEMA app; SELECT * FROM public.customers",
    "CREATE TEMP TABLE customers (a int); SELECT ssn FROM customers",
    "DISCARD ALL; SELECT ssn FROM customers",
];

#[test]
fn every_known_leak_attempt_is_masked_or_refused() {
    let unmasked: Vec<_> = LEAKS
        .iter()
        .map(|text| (text, outcome(text, &NameContext::default())))
        .filter(|(_, out)| {
            let answered = out.contains("***") || out.contains("'*****'");
            !answered && !out.contains("refused rewrite: pg_catalog.pg_authid")
        })
        .collect();
    assert!(unmasked.is_empty(), "{unmasked:#?}");
}

#[test]
fn statements_that_cannot_be_masked_are_refused() {
    let passed: Vec<_> = REFUSED
        .iter()
        .map(|text| (text, outcome(text, &NameContext::default())))
        .filter(|(_, out)| !out.starts_with("refused rewrite"))
        .collect();
    assert!(passed.is_empty(), "{passed:#?}");
}

#[test]
fn ddl_over_masked_columns_needs_a_policy_decision() {
    for text in JUDGED {
        let out = outcome(text, &NameContext::default());
        assert!(out.starts_with("refused replacement"), "{text}: {out}");
    }
}

#[test]
fn unanalyzable_statements_are_opaque() {
    let passed: Vec<_> = OPAQUE
        .iter()
        .map(|text| (text, outcome(text, &NameContext::default())))
        .filter(|(_, out)| !out.starts_with("opaque"))
        .collect();
    assert!(passed.is_empty(), "{passed:#?}");
}

#[test]
fn masking_follows_the_search_path_and_temporary_tables() {
    let names = |path: &[&str], temporary: &[&str]| NameContext {
        search_path: path.iter().map(|s| (*s).to_owned()).collect(),
        temp_relations: temporary.iter().map(|s| (*s).to_owned()).collect(),
        ..NameContext::default()
    };
    let text = "SELECT ssn FROM customers";
    assert_eq!(outcome(text, &names(&["app", "public"], &[])), "unchanged");
    assert!(outcome(text, &names(&["public", "app"], &[])).contains("***"));
    assert_eq!(outcome(text, &names(&["public"], &["customers"])), "unchanged");
    // A temporary view shows what is below it.
    let view = NameContext {
        temp_with_code: ["customers".into()].into(),
        ..names(&["public"], &["customers"])
    };
    assert!(outcome(text, &view).starts_with("opaque session"));
    assert!(outcome(text, &names(&["public", "pg_temp"], &["customers"])).contains("***"));
    assert_eq!(
        outcome("SELECT ssn FROM pg_temp.customers", &names(&["public"], &["customers"])),
        "unchanged"
    );
    assert!(
        outcome("SELECT ssn FROM pg_temp.customers", &names(&["public"], &[]))
            .starts_with("opaque unknown_relation")
    );
    let user = NameContext { role: "app".to_owned(), ..names(&["$user", "public"], &[]) };
    assert_eq!(outcome(text, &user), "unchanged");
}

#[test]
fn dropping_only_temporary_tables_counts_as_discard() {
    let names = NameContext {
        temp_relations: vec!["t".to_owned(), "u".to_owned()],
        ..NameContext::default()
    };
    for (text, kind) in [
        ("DROP TABLE t", StatementKind::Discard),
        ("DROP TABLE IF EXISTS t, pg_temp.u", StatementKind::Discard),
        ("DROP TABLE t CASCADE", StatementKind::Drop),
        ("DROP TABLE t, orders", StatementKind::Drop),
        ("DROP TABLE public.t", StatementKind::Drop),
        ("DROP FUNCTION t", StatementKind::Drop),
    ] {
        let analysis = analyze(text, &catalog(), &names);
        let kinds = &analysis.facts().kinds;
        let rising = [StatementKind::Discard, StatementKind::AlterNew, StatementKind::Drop];
        let found: Vec<_> = rising.into_iter().filter(|k| kinds.contains(k)).collect();
        assert_eq!(found.last(), Some(&kind), "{text}");
    }
}

#[test]
fn truncating_only_temporary_tables_is_not_destructive() {
    let names = NameContext { temp_relations: vec!["t".to_owned()], ..NameContext::default() };
    for (text, destroys) in [
        ("TRUNCATE t", false),
        ("TRUNCATE orders", true),
        ("TRUNCATE t, orders", true),
        ("TRUNCATE t CASCADE", true),
    ] {
        let analysis = analyze(text, &catalog(), &names);
        let facts = analysis.facts();
        assert_eq!(facts.kinds.contains(&StatementKind::Truncate), destroys, "{text}");
        assert!(destroys || facts.are_writes_bounded(), "{text}");
    }
}
