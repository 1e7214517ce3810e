//! Tests that values which triggers copy to other tables stay as sensitive as their source.

use std::collections::BTreeSet;

use writ_edge_postgres::catalog::{CATALOG_QUERY, parse_catalog};
use writ_postgres::derived_columns;
use writ_testkit::PostgresServer;

const LOGS: &str = r#"
CREATE TABLE people (id int PRIMARY KEY, name text, ssn text);
CREATE TABLE whole (n serial, alt text); CREATE TABLE parts (id int, was text, at timestamptz); CREATE TABLE last (id int, ssn text);
CREATE TABLE dynamic (n int, old text); CREATE TABLE rows (op text, r jsonb); CREATE TABLE other (id int, t text);
CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS $$
  DECLARE v jsonb;
  BEGIN
    INSERT INTO whole (alt) VALUES (OLD::text);
    INSERT INTO public.parts VALUES (OLD.id, lower(OLD.ssn), now());
    UPDATE last SET ssn = NEW.ssn WHERE id = NEW.id;
    EXECUTE 'INSERT INTO dynamic VALUES (1, $1)' USING OLD.ssn;
    v := to_jsonb(NEW);
    INSERT INTO rows (op, r) SELECT TG_OP, v;
    INSERT INTO other VALUES (NEW.id, 'changed');
    RETURN NEW;
  END $$;
CREATE TRIGGER keep AFTER UPDATE ON people FOR EACH ROW EXECUTE FUNCTION keep();
"#;

/// Returns the columns derived from `people.ssn`.
fn columns_derived_from_ssn(server: &PostgresServer) -> BTreeSet<String> {
    let out = server.run_script(&format!("SET search_path = pg_catalog;\n{CATALOG_QUERY};"));
    let catalog = parse_catalog(out.trim()).expect("a catalog");
    let name = |at: writ_model::lineage::SourceColumn| {
        let relation = catalog.relation_by_oid(at.relation).expect("a relation");
        let column = relation.columns.iter().find(|c| c.number == at.column).expect("a column");
        format!("{}.{}", relation.name, column.name)
    };
    let secret = |pair: &writ_model::lineage::DerivedColumn| name(pair.from) == "people.ssn";
    derived_columns(&catalog).iter().filter(|p| secret(p)).map(|p| name(p.column)).collect()
}

#[test]
fn audit_table_columns_are_derived_from_the_columns_they_log() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(LOGS), "");
    let found = columns_derived_from_ssn(&server);
    for column in ["whole.alt", "parts.was", "last.ssn", "dynamic.old", "rows.r"] {
        assert!(found.contains(column), "{column}: {found:?}");
    }
    for column in ["parts.id", "parts.at", "last.id", "other.id", "other.t", "whole.n"] {
        assert!(!found.contains(column), "{column}: {found:?}");
    }
}

const WAYS: &str = r#"
CREATE TABLE people (id int PRIMARY KEY, name text, ssn text);
CREATE TABLE helped (id int, v text); CREATE TABLE only_one (id int, v text); CREATE TABLE merged (id int, v text);
CREATE TABLE again (id int PRIMARY KEY, v text, n int); CREATE TABLE below (id int, v text); CREATE VIEW above AS SELECT id, v FROM below;
CREATE TABLE given (id int, ssn text, extra text); CREATE TABLE people_log (id int, ssn text); CREATE TABLE idle (id int, v text);
CREATE FUNCTION remember(i int, v text) RETURNS void LANGUAGE sql AS 'INSERT INTO helped VALUES (i, v)';
CREATE FUNCTION passes_on(i int, v text) RETURNS void LANGUAGE plpgsql AS 'BEGIN PERFORM remember(i, v); PERFORM passes_on(i, v); END';
CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS $$
  BEGIN
    PERFORM passes_on(OLD.id, OLD.ssn);
    UPDATE ONLY only_one SET v = OLD.ssn;
    MERGE INTO merged m USING (SELECT OLD.id AS id, OLD.ssn AS v) s ON m.id = s.id WHEN NOT MATCHED THEN INSERT VALUES (s.id, s.v);
    INSERT INTO again VALUES (OLD.id, 'x', 1) ON CONFLICT (id) DO UPDATE SET v = OLD.ssn;
    INSERT INTO above VALUES (OLD.id, OLD.ssn);
    EXECUTE format('INSERT INTO %I SELECT ($1).*', TG_ARGV[0]) USING OLD;
    EXECUTE format('INSERT INTO %I VALUES ($1, $2)', TG_TABLE_NAME || '_log') USING OLD.id, OLD.ssn;
    RETURN NEW;
  END $$;
CREATE TRIGGER keep AFTER UPDATE ON people FOR EACH ROW EXECUTE FUNCTION keep('given');
"#;

#[test]
fn audit_table_copies_are_detected_however_the_trigger_writes_them() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(WAYS), "");
    let found = columns_derived_from_ssn(&server);
    let filled = [
        "helped.v",
        "only_one.v",
        "merged.v",
        "again.v",
        "below.v",
        "given.ssn",
        "given.extra",
        "people_log.ssn",
    ];
    for column in filled {
        assert!(found.contains(column), "{column}: {found:?}");
    }
    for column in ["again.id", "again.n", "given.id", "people_log.id", "idle.v", "only_one.id"] {
        assert!(!found.contains(column), "{column}: {found:?}");
    }
}

#[test]
fn a_copy_at_the_end_of_a_long_function_has_the_tags_of_its_source() {
    let server = PostgresServer::start();
    let padding = "x ".repeat(40_000);
    let schema = format!(
        "CREATE TABLE people (id int, ssn text, bucket int); CREATE TABLE log (id int, v text);
         CREATE FUNCTION remember(v text) RETURNS void LANGUAGE plpgsql AS $$
           BEGIN /* {padding} */ INSERT INTO log (v) VALUES (v); END $$;
         CREATE FUNCTION fill() RETURNS trigger LANGUAGE plpgsql AS $$
           BEGIN /* {padding} */ NEW.bucket := right(NEW.ssn, 4)::int; PERFORM remember(NEW.ssn); RETURN NEW; END $$;
         CREATE TRIGGER fill BEFORE INSERT ON people FOR EACH ROW EXECUTE FUNCTION fill();"
    );
    assert_eq!(server.run_script(&schema), "");
    assert_eq!(Vec::from_iter(columns_derived_from_ssn(&server)), ["log.v", "people.bucket"]);
}

const CALLS: &str = r#"
CREATE TABLE people (id int PRIMARY KEY, ssn text); CREATE TABLE orders (person int);
CREATE TABLE log (context int, v text); CREATE TABLE contexts (id int); CREATE TABLE keys (id int);
CREATE TABLE passed (v text, at timestamptz); CREATE TABLE aliased (v text); CREATE TABLE queried (v text);
CREATE TABLE renamed (v text); CREATE TABLE worded (v text); CREATE TABLE results (n int);
CREATE TABLE selected (person int, v text, at timestamptz); CREATE TABLE letters (person int, v text);
CREATE FUNCTION context() RETURNS int LANGUAGE sql AS 'INSERT INTO contexts VALUES (1) RETURNING id';
CREATE FUNCTION note_key(i int) RETURNS int LANGUAGE sql AS 'INSERT INTO keys VALUES (i) RETURNING id';
CREATE FUNCTION pass(x text) RETURNS void LANGUAGE sql AS 'INSERT INTO passed VALUES (x, now())';
CREATE FUNCTION pass_alias(x text) RETURNS void LANGUAGE sql AS 'INSERT INTO aliased VALUES (x)';
CREATE FUNCTION look_up(i int) RETURNS text LANGUAGE sql AS 'SELECT ssn FROM people WHERE id = i';
CREATE FUNCTION copy_of(i int) RETURNS int LANGUAGE sql AS 'INSERT INTO queried VALUES (look_up(i)) RETURNING 1';
CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS $$
  BEGIN
    INSERT INTO log VALUES (context() + note_key(NEW.id), NEW.ssn);
    INSERT INTO results VALUES (copy_of(NEW.id));
    PERFORM pass(NEW.ssn);
    PERFORM pass_alias(x) FROM (SELECT NEW.ssn AS x) AS s;
    INSERT INTO selected (person, v, at) SELECT NEW.id, NEW.ssn, now();
    INSERT INTO renamed (v) SELECT x FROM (SELECT NEW.ssn AS x) AS s;
    INSERT INTO worded (v) SELECT 'changed from ' || OLD.ssn;
    RETURN NEW;
  END $$;
CREATE TRIGGER keep AFTER UPDATE ON people FOR EACH ROW EXECUTE FUNCTION keep();
CREATE FUNCTION write() RETURNS trigger LANGUAGE plpgsql AS $$
  BEGIN INSERT INTO letters SELECT id, ssn FROM people WHERE id = NEW.person; RETURN NEW; END $$;
CREATE TRIGGER write AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION write();
"#;

#[test]
fn only_the_columns_that_can_receive_a_value_derive_from_it() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(CALLS), "");
    assert_eq!(
        Vec::from_iter(columns_derived_from_ssn(&server)),
        [
            "aliased.v",
            "letters.v",
            "log.v",
            "passed.v",
            "queried.v",
            "renamed.v",
            "results.n",
            "selected.v",
            "worded.v"
        ]
    );
}

/// Each trigger body, with the event of its trigger, copies `people.ssn` to `copy.v`.
const INDIRECT_COPIES: [(&str, &str); 21] = [
    ("AFTER UPDATE ON people", "INSERT INTO copy TABLE changed_rows"),
    (
        "AFTER UPDATE ON people",
        "EXECUTE 'INSERT INTO copy (v, k) VALUES ($1, $2)' USING NEW.ssn, NEW.v",
    ),
    ("AFTER UPDATE ON people", "PERFORM (NEW).remember"),
    ("AFTER UPDATE ON people", "DECLARE r people := NEW; BEGIN PERFORM r.remember; END"),
    (
        "AFTER UPDATE ON people",
        "EXECUTE 'INSERT INTO copy (id, v) VALUES ($1.id, $1.v || $1.ssn)' USING NEW",
    ),
    ("AFTER UPDATE ON people", "EXECUTE 'INSERT INTO copy (k, v) VALUES ($1.v, $1.ssn)' USING NEW"),
    (
        "AFTER UPDATE ON people",
        "DECLARE r copy; BEGIN r.v := NEW.v || NEW.ssn; INSERT INTO copy SELECT r.*; END",
    ),
    ("INSTEAD OF UPDATE ON renaming", "INSERT INTO copy (id, v) VALUES (OLD.id, OLD.number)"),
    ("AFTER UPDATE ON people", "INSERT INTO outer_copy (w) VALUES (NEW.ssn)"),
    ("AFTER UPDATE ON people_1", "INSERT INTO copy (v) VALUES (NEW.ssn)"),
    ("AFTER UPDATE ON people", "INSERT INTO copy SELECT o.*, NEW.k, NEW.ssn FROM other o"),
    ("AFTER UPDATE ON people", "EXECUTE E'\\nINSERT INTO copy (v) VALUES ($1)' USING NEW.ssn"),
    (
        "AFTER UPDATE ON people",
        "DECLARE q text := 'UPDATE copy '; BEGIN q := q || 'SET v = $1'; EXECUTE q USING NEW.ssn; END",
    ),
    (
        "AFTER UPDATE ON people",
        "CREATE TEMP TABLE x AS SELECT NEW.ssn AS k; INSERT INTO copy (v) SELECT k FROM x",
    ),
    (
        "AFTER UPDATE ON people",
        "<<b>> DECLARE k text := NEW.ssn; BEGIN INSERT INTO copy (v) SELECT b.k FROM people; END",
    ),
    ("AFTER UPDATE ON people", "INSERT INTO copy (v) SELECT to_jsonb(n) FROM o, n"),
    ("BEFORE INSERT ON copy", "RETURN filled(NEW)"),
    ("BEFORE INSERT ON copy", "DECLARE r copy := filled(NEW); BEGIN RETURN r; END"),
    ("BEFORE INSERT ON copy", "RETURN ROW(1, '', (SELECT ssn FROM people))"),
    ("BEFORE INSERT ON copy", "DECLARE r copy; BEGIN r := filled(NEW); RETURN r; END"),
    ("BEFORE INSERT ON copy", "DECLARE r copy; BEGIN SELECT * INTO r FROM people; RETURN r; END"),
];

/// These read `people.ssn`, and store it nowhere.
const NO_COPIES: [(&str, &str); 4] = [
    ("BEFORE INSERT ON copy", "PERFORM ssn FROM people; RETURN COALESCE(NEW, OLD)"),
    ("BEFORE UPDATE ON people", "RETURN CASE WHEN NEW.ssn = '' THEN OLD ELSE NEW END"),
    ("BEFORE UPDATE ON people", "DECLARE r record := NEW; BEGIN PERFORM r.ssn; RETURN r; END"),
    ("AFTER INSERT ON copy", "RETURN filled(NEW)"),
];

#[test]
fn copies_through_views_partitions_and_returned_rows_are_detected() {
    let server = PostgresServer::start();
    let schema = "
        CREATE TABLE people (id int, ssn text, k text, v text) PARTITION BY RANGE (id);
        CREATE TABLE people_1 PARTITION OF people DEFAULT;
        CREATE VIEW renaming AS SELECT id, ssn AS number FROM people;
        CREATE TABLE copy (id int, k text, v text);
        CREATE TABLE history (op text, id int, ssn text, k text, v text, at timestamptz);
        CREATE TABLE shifted (id int, k text, v text, ssn text);
        CREATE TABLE other (v int);
        CREATE VIEW inner_copy AS SELECT v AS w FROM copy;
        CREATE VIEW outer_copy AS SELECT w FROM inner_copy;
        CREATE FUNCTION remember(r people) RETURNS void LANGUAGE sql AS 'INSERT INTO copy (v) VALUES (r.ssn)';
        CREATE SCHEMA audit; CREATE TABLE audit.people (snapshot text); CREATE TABLE people_stats (day text);
        CREATE FUNCTION log_to(t text, x text) RETURNS void LANGUAGE plpgsql AS $$
          BEGIN EXECUTE format('INSERT INTO audit.%I VALUES ($1)', t) USING x; END $$;
        CREATE FUNCTION filled(r copy) RETURNS copy LANGUAGE sql AS 'SELECT r.id, r.k, ssn FROM people';";
    assert_eq!(server.run_script(schema), "");

    let find_copies = |(event, body): (&str, &str)| {
        let script = format!(
            "SET client_min_messages = warning; DROP FUNCTION IF EXISTS f CASCADE;
             CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; RETURN NEW; END $$;
             CREATE TRIGGER t {event} FOR EACH ROW EXECUTE FUNCTION f();"
        );
        assert_eq!(server.run_script(&script), "");
        columns_derived_from_ssn(&server)
    };
    for case in INDIRECT_COPIES {
        assert!(find_copies(case).contains("copy.v"), "{case:?}");
    }
    assert!(find_copies(("AFTER UPDATE ON people", "OLD.k := NEW.ssn")).contains("people.k"));
    // The row's second field lands in a column that has the name of its third.
    assert!(
        find_copies(("AFTER UPDATE ON people", "INSERT INTO shifted SELECT NEW.*"))
            .contains("shifted.k")
    );
    for (body, expected) in [
        ("INSERT INTO history SELECT TG_OP, NEW.*, now()", "history.ssn"),
        (
            "EXECUTE 'INSERT INTO copy (id, k, v) VALUES (($1).id, $1.k, $1.ssn)' USING NEW",
            "copy.v",
        ),
        (
            "IF TG_OP = 'UPDATE' THEN INSERT INTO copy VALUES (NEW.id, 'number set', NEW.ssn); END IF",
            "copy.v",
        ),
    ] {
        assert_eq!(Vec::from_iter(find_copies(("AFTER UPDATE ON people", body))), [expected]);
    }
    for body in [
        "EXECUTE format('INSERT INTO audit.%I VALUES ($1)', TG_TABLE_NAME) USING NEW::text",
        "DECLARE h text := 'audit.' || TG_RELID::regclass; BEGIN EXECUTE format('INSERT INTO %s VALUES ($1)', h) USING NEW.ssn; END",
        "PERFORM log_to(TG_TABLE_NAME, NEW.ssn)",
    ] {
        assert_eq!(
            Vec::from_iter(find_copies(("AFTER UPDATE ON people", body))),
            ["people.snapshot"],
            "{body}"
        );
    }
    for case in NO_COPIES {
        assert_eq!(find_copies(case), BTreeSet::new(), "{case:?}");
    }
}
