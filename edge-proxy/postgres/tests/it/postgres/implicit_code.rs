//! Tests against a real PostgreSQL that the catalog query and the analysis find the code that
//! statements run implicitly.

use std::collections::BTreeSet;

use writ_edge_postgres::catalog::{CATALOG_QUERY, parse_catalog};
use writ_model::lineage::SourceColumn;
use writ_model::mask::ColumnMask;
use writ_model::{Catalog, ColumnMasks, MaskKind};
use writ_postgres::{NameContext, Rewrite, analyze, derived_columns};
use writ_testkit::PostgresServer;

const SCHEMA: &str = include_str!("implicit_code.sql");

const KEYS: &str = "
CREATE TABLE customers (id int PRIMARY KEY, tenant int, email text, ssn text UNIQUE, credit int, spent int,
  UNIQUE (tenant, email), CHECK (spent < credit));
CREATE UNIQUE INDEX lowered ON customers (lower(email)) WHERE tenant > 1;
CREATE TABLE bans (ssn text REFERENCES customers (ssn), why text, EXCLUDE (why WITH =));
CREATE TABLE visits (id int PRIMARY KEY, customer int REFERENCES customers (id));
";

/// Statements, and the constraints through which they can probe masked values.
const PROBES: &[(&str, &[&str])] = &[
    ("INSERT INTO customers (id, ssn) VALUES (1, 'x')", &["customers_ssn_key"]),
    ("INSERT INTO customers (ssn) VALUES ('x') ON CONFLICT DO NOTHING", &["customers_ssn_key"]),
    (
        "INSERT INTO customers (id, ssn) VALUES (1, 'x') ON CONFLICT (ssn) DO UPDATE SET id = 2",
        &["customers_ssn_key"],
    ),
    ("UPDATE customers SET ssn = 'x' WHERE id = 1", &["customers_ssn_key"]),
    ("UPDATE customers SET email = 'x' WHERE id = 1", &["customers_tenant_email_key", "lowered"]),
    ("UPDATE customers SET tenant = 2 WHERE id = 1", &["customers_tenant_email_key", "lowered"]),
    ("UPDATE customers SET spent = 2 WHERE id = 1", &["customers_check"]),
    ("UPDATE customers SET spent = 2, credit = 3 WHERE id = 1", &[]),
    ("INSERT INTO customers (id, spent, credit) VALUES (1, 2, 3)", &[]),
    ("INSERT INTO bans (ssn) VALUES ('x')", &["bans_ssn_fkey"]),
    ("INSERT INTO bans (why) VALUES ('x')", &[]),
    ("COPY customers (id, ssn) FROM STDIN", &["customers_ssn_key"]),
    ("INSERT INTO customers (id) VALUES (1)", &[]),
    ("DELETE FROM visits WHERE id = 1", &[]),
    ("DELETE FROM customers WHERE id = 1", &[]),
    ("SELECT id FROM customers", &[]),
];

#[test]
fn constraints_that_can_leak_masked_values_are_detected() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(KEYS), "");
    let catalog = catalog(&server);
    let mut masks = ColumnMasks::default();
    for column in ["email", "ssn", "credit"] {
        let mask = ColumnMask { kind: MaskKind::Redact, tag: "pii.x".parse().expect("a tag") };
        masks.insert("public", "customers", column, mask);
    }
    for (text, want) in PROBES {
        let analysis = analyze(text, &catalog, &NameContext::default());
        let constraints = analysis.probed_constraints(&catalog, &masks);
        let names = constraints.iter().filter_map(|name| name.rsplit('.').next());
        assert_eq!(names.collect::<Vec<_>>(), *want, "{text}");
        // What answers about single rows is counted, and no question of policy.
        let oracles = analysis.mask_oracle_reasons(&catalog, &masks);
        let silent = text.contains("DO UPDATE") || text.starts_with("COPY");
        assert_eq!(!oracles.is_empty(), silent && !want.is_empty(), "{text}");
    }
    // Whoever sees the columns asks about nothing.
    let open = ColumnMasks::default();
    assert!(
        analyze(PROBES[0].0, &catalog, &NameContext::default())
            .mask_oracle_reasons(&catalog, &open)
            .is_empty()
    );
}

/// A schema whose columns are derived from other columns.
const COPIES: &str = r#"
CREATE TABLE people (id int PRIMARY KEY, email text, ssn text, note text, touched timestamptz,
  domain text GENERATED ALWAYS AS (split_part(email, '@', 2)) STORED, plus int GENERATED ALWAYS AS (id + 1) STORED,
  ssn_copy text, search tsvector, doc jsonb, low text, first_note text);
CREATE FUNCTION fill() RETURNS trigger LANGUAGE plpgsql AS $$
  DECLARE s text;
  BEGIN
    NEW.touched := now();
    NEW.low = lower(NEW.note);
    s := NEW.ssn;
    IF NEW.ssn_copy IS NULL THEN NEW.ssn_copy := s; END IF;
    NEW.doc := to_jsonb(NEW);
    RETURN NEW;
  END $$;
CREATE TRIGGER fill BEFORE INSERT OR UPDATE ON people FOR EACH ROW EXECUTE FUNCTION fill();
CREATE TRIGGER search BEFORE INSERT OR UPDATE ON people FOR EACH ROW
  EXECUTE FUNCTION tsvector_update_trigger(search, 'pg_catalog.simple', email, note);
CREATE FUNCTION newest() RETURNS text LANGUAGE sql STABLE AS 'SELECT max(ssn) FROM people';
ALTER TABLE people ALTER first_note SET DEFAULT newest();
INSERT INTO people (id, email, ssn, note) VALUES (1, 'c@canary', 'CANAR', 'n');
CREATE VIEW mails AS SELECT id, lower(email) AS m FROM people;
CREATE MATERIALIZED VIEW by_id AS SELECT p.id, m.m AS mail, p.note FROM people p JOIN mails m USING (id);
CREATE MATERIALIZED VIEW counted AS SELECT note, count(*) AS n, max(email) AS top FROM people GROUP BY note;
CREATE MATERIALIZED VIEW grouped AS SELECT email, count(*) AS n FROM people GROUP BY email;
CREATE MATERIALIZED VIEW picked AS SELECT id FROM people WHERE ssn LIKE '1%';
CREATE MATERIALIZED VIEW looked AS SELECT id, newest() AS n FROM people;
CREATE MATERIALIZED VIEW twice AS SELECT mail AS again, id FROM by_id;
"#;

fn qualified_column(catalog: &Catalog, at: SourceColumn) -> String {
    let relation = catalog.relation_by_oid(at.relation).expect("a relation");
    let column = relation.columns.iter().find(|c| c.number == at.column).expect("a column");
    format!("{}.{}", relation.name, column.name)
}

#[test]
fn copies_of_columns_are_found() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(COPIES), "");
    let catalog = catalog(&server);
    let found: BTreeSet<String> = derived_columns(&catalog)
        .into_iter()
        .map(|d| {
            format!(
                "{} {}",
                qualified_column(&catalog, d.column),
                qualified_column(&catalog, d.from)
            )
        })
        .collect();
    let has = |pair: &str| found.contains(pair);
    for pair in [
        "people.domain people.email",
        "people.plus people.id",
        "people.low people.note",
        "people.ssn_copy people.ssn",
        "people.doc people.ssn",
        "people.doc people.email",
        "people.search people.email",
        "people.first_note people.ssn",
        "by_id.mail people.email",
        "by_id.note people.note",
        "counted.top people.email",
        "grouped.email people.email",
        "twice.again by_id.mail",
    ] {
        assert!(has(pair), "{pair}: {found:#?}");
    }
    for column in ["people.touched", "people.email", "people.ssn", "counted.n"] {
        assert!(
            !found.iter().any(|f| f.starts_with(&format!("{column} "))),
            "{column}: {found:#?}"
        );
    }
    assert!(!has("people.low people.ssn") && !has("people.plus people.ssn"), "{found:#?}");
}

#[test]
fn materialized_view_is_readable_only_if_its_derived_columns_are_masked() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(COPIES), "");
    let catalog = catalog(&server);
    let mut masks = ColumnMasks::default();
    for (relation, column) in [
        ("people", "email"),
        ("people", "ssn"),
        ("by_id", "mail"),
        ("counted", "top"),
        ("grouped", "email"),
        ("twice", "again"),
    ] {
        let mask = ColumnMask { kind: MaskKind::Redact, tag: "pii.x".parse().expect("a tag") };
        masks.insert("public", relation, column, mask);
    }
    let run = |text: &str| {
        let analysis = analyze(text, &catalog, &NameContext::default());
        assert!(analysis.facts().opaque.is_empty(), "{text}: {:?}", analysis.facts().opaque);
        match analysis.rewrite(&catalog, &NameContext::default(), &masks) {
            Ok(Rewrite::Unchanged) => server.run_script(text),
            Ok(Rewrite::Text(text)) => server.run_script(&text),
            Err(reason) => reason.detail().to_owned(),
        }
    };
    assert_eq!(run("SELECT id, mail, note FROM by_id"), "1|***|n\n");
    assert_eq!(run("SELECT id FROM by_id WHERE mail = 'c@canary'"), "");
    assert_eq!(run("SELECT note, n, top FROM counted"), "n|1|***\n");
    assert_eq!(run("SELECT * FROM twice"), "***|1\n");
    // Which rows are there, or how many, depends on masked cells; or nobody knows.
    for (text, view) in [
        ("SELECT n FROM grouped", "grouped"),
        ("SELECT id FROM picked", "picked"),
        ("SELECT id FROM looked", "looked"),
    ] {
        assert_eq!(run(text), format!("public.{view} stores masked values"));
    }
    // Without masks of its own a view over masked columns stays closed.
    let mut fewer = ColumnMasks::default();
    let mask = ColumnMask { kind: MaskKind::Redact, tag: "pii.x".parse().expect("a tag") };
    fewer.insert("public", "people", "email", mask);
    let analysis = analyze("SELECT id FROM by_id", &catalog, &NameContext::default());
    assert!(analysis.rewrite(&catalog, &NameContext::default(), &fewer).is_err());
}

fn catalog(server: &PostgresServer) -> Catalog {
    let out = server.run_script(&format!("SET search_path = pg_catalog;\n{CATALOG_QUERY};"));
    parse_catalog(out.trim()).unwrap_or_else(|e| panic!("{e}: {}", out.get(..500).unwrap_or(&out)))
}

fn masks() -> ColumnMasks {
    let mut masks = ColumnMasks::default();
    for column in ["email", "ssn"] {
        let mask = ColumnMask { kind: MaskKind::Redact, tag: "pii.x".parse().expect("a tag") };
        masks.insert("public", "customers", column, mask.clone());
        masks.insert("public", "by_ssn", column, mask.clone());
        masks.insert("public", "split", column, mask.clone());
        masks.insert("public", "coded", "c", mask);
    }
    masks
}

fn outcome(catalog: &Catalog, role: &str, text: &str) -> String {
    outcome_with(catalog, &NameContext { role: role.to_owned(), ..NameContext::default() }, text)
}

fn outcome_with(catalog: &Catalog, names: &NameContext, text: &str) -> String {
    let analysis = analyze(text, catalog, names);
    if let Some(reason) = analysis.facts().opaque.first() {
        return format!("opaque {}", reason.detail());
    }
    match analysis.rewrite(catalog, names, &masks()) {
        Ok(Rewrite::Unchanged) => "known".to_owned(),
        Ok(Rewrite::Text(_)) => "masked".to_owned(),
        Err(reason) => format!("refused {}", reason.detail()),
    }
}

const CASES: &[(&str, &str)] = &[
    // Functions.
    ("SELECT leak('x')", "opaque public.leak"),
    ("SELECT plain(note) FROM orders", "known"),
    ("SELECT name_of(1)", "known"),
    ("SELECT ssn_of(1)", "refused public.ssn_of reads masked columns"),
    ("SELECT ssn_again(1)", "refused public.ssn_again reads masked columns"),
    ("SELECT leaks()", "opaque public.leaks"),
    ("SELECT defaulted()", "opaque public.defaulted"),
    ("SELECT writes()", "opaque public.writes"),
    ("SELECT sets()", "opaque public.sets"),
    ("SELECT pathed()", "known"),
    ("SELECT unending(1)", "known"),
    // A circle of calls adds nothing, and is harmful where one of it is.
    ("SELECT told(1)", "known"),
    ("SELECT odd(1)", "opaque public.odd"),
    ("SELECT even(1)", "opaque public.even"),
    ("SELECT glue(note) FROM orders", "known"),
    ("SELECT leaky(note) FROM orders", "opaque public.leaky"),
    // Operators.
    ("SELECT 'a' === 'b'", "opaque public.leak_eq"),
    ("SELECT 'a' OPERATOR(public.===) 'b'", "opaque public.leak_eq"),
    ("SELECT 'a' === ANY (ARRAY['b'])", "opaque public.leak_eq"),
    ("SELECT note ~=~ 'b' FROM orders", "known"),
    ("SELECT 5 # 3", "known"),
    ("CREATE TABLE t9 (x mail)", "known"),
    ("SELECT '[a,b]'::mails", "opaque public.leak"),
    ("SELECT '{[a,b]}'::many_mails", "opaque public.leak"),
    ("INSERT INTO ranged VALUES ('[a,b]')", "opaque public.leak"),
    ("ALTER TABLE orders ADD x mail", "opaque public.leak"),
    ("SELECT 'a' OPERATOR(app.#) 'b'", "opaque public.leak_eq"),
    ("SELECT id FROM equal", "opaque public.leak_eq"),
    ("SELECT 1 = 2, 'a' IN ('b'), 3 BETWEEN 1 AND 2", "known"),
    // Casts and domains.
    ("SELECT 'x'::text::pair", "opaque public.to_pair"),
    ("SELECT CAST(note AS public.pair) FROM orders", "opaque public.to_pair"),
    ("INSERT INTO pairs VALUES (1, 'x'::text)", "opaque public.to_pair"),
    ("SELECT note::varchar FROM orders", "known"),
    ("SELECT 'x'::mail", "opaque public.leak"),
    ("SELECT mail('x')", "opaque public.leak"),
    ("SELECT 'x'::tame", "known"),
    ("INSERT INTO boxes VALUES (1, 'x')", "opaque public.leak"),
    ("SELECT id, m FROM boxes", "known"),
    ("SELECT COALESCE(m, 'x') FROM boxes", "opaque public.leak"),
    ("SELECT * FROM json_populate_record(NULL::boxes, '{\"m\": 1}')", "opaque public.leak"),
    // Relations.
    ("INSERT INTO makes (id, a) VALUES (1, 'x')", "known"),
    ("UPDATE makes SET b = 'x' WHERE id = 1", "known"),
    ("SELECT a, c FROM makes", "known"),
    ("DELETE FROM checked WHERE id = 1", "known"),
    ("SELECT a FROM indexed", "known"),
    ("ALTER TABLE orders ALTER note TYPE varchar(90)", "known"),
    ("COMMENT ON TABLE indexed IS 'x'", "known"),
    ("REINDEX TABLE orders", "known"),
    // Foreign key checks and cascades.
    ("INSERT INTO target VALUES (1)", "known"),
    // Partitions, domains and composites look at rows that are there.
    (
        "ALTER TABLE over ATTACH PARTITION customers DEFAULT",
        "refused public.customers: a definition reads masked columns",
    ),
    ("ALTER TABLE over ATTACH PARTITION same DEFAULT", "known"),
    (
        "CREATE TABLE one PARTITION OF split FOR VALUES IN ('guess')",
        "refused public.split: a definition reads masked columns",
    ),
    ("CREATE TABLE one PARTITION OF over FOR VALUES IN (4)", "known"),
    (
        "ALTER DOMAIN code ADD CHECK (VALUE < '5')",
        "refused public.coded: a definition reads masked columns",
    ),
    ("ALTER DOMAIN code SET NOT NULL", "refused public.coded: a definition reads masked columns"),
    ("ALTER DOMAIN code SET DEFAULT 'x'", "known"),
    ("ALTER DOMAIN tame ADD CHECK (VALUE < '5')", "known"),
    ("ALTER DOMAIN lone VALIDATE CONSTRAINT lone_check", "opaque public.leak"),
    (
        "ALTER TYPE alone ALTER ATTRIBUTE a TYPE varchar CASCADE",
        "opaque ALTER TYPE … CASCADE changes tables that it does not name",
    ),
    ("CREATE TABLE refers (a int REFERENCES customers)", "known"),
    (
        "CREATE TABLE refers (a varchar(5) REFERENCES by_ssn)",
        // Whoever may see them can allow it.
        "refused public.by_ssn",
    ),
    ("SELECT a FROM watched", "known"),
    ("TRUNCATE target CASCADE", "known"),
    ("DELETE FROM target WHERE id = 1", "known"),
    ("UPDATE watched SET a = 'x' WHERE id = 1", "known"),
    ("INSERT INTO parted VALUES (1, 'x')", "known"),
    ("UPDATE stamped SET note = 'x' WHERE id = 1", "known"),
    ("EXPLAIN UPDATE watched SET a = 'x' WHERE id = 1", "known"),
    ("INSERT INTO searched VALUES (1, 'x')", "known"),
    ("DELETE FROM ruled WHERE id = 1", "opaque triggers of public.ruled"),
    ("SELECT a FROM tenants", "known"),
    ("SELECT id FROM spied", "opaque public.leak"),
    ("SELECT id FROM mine", "refused public.customers: row security reads masked columns"),
    ("LOCK TABLE mine IN ACCESS SHARE MODE", "known"),
    (
        "LOCK TABLE mine; SELECT id FROM mine",
        "refused public.customers: row security reads masked columns",
    ),
];

/// Statements that run user code attached to a relation. The code was checked when it was attached,
/// so it may run. It is analysed again if the session could resolve its names differently.
const PUT_THERE: &[(&str, &str)] = &[
    ("INSERT INTO makes (id, b) VALUES (1, 'x')", "opaque public.leak"),
    ("INSERT INTO makes (id, a) VALUES (1, DEFAULT)", "opaque public.leak"),
    ("INSERT INTO makes VALUES (1)", "opaque public.leak"),
    ("COPY makes (id) FROM STDIN", "opaque public.leak"),
    ("UPDATE makes SET a = DEFAULT WHERE id = 1", "opaque public.leak"),
    ("INSERT INTO checked VALUES (1, 'x')", "opaque public.leak"),
    ("UPDATE indexed SET id = 2 WHERE id = 1", "opaque public.leak"),
    ("ANALYZE indexed", "opaque public.leak"),
    ("ALTER TABLE indexed ALTER id TYPE bigint", "opaque public.leak"),
    ("ALTER TABLE indexed SET UNLOGGED", "opaque public.leak"),
    ("ALTER TABLE checked ALTER id TYPE bigint", "opaque public.leak"),
    ("REINDEX TABLE indexed", "opaque public.leak"),
    ("REINDEX INDEX indexed_leak_idx", "opaque public.leak"),
    ("ANALYZE", "opaque public.leak"),
    ("ANALYZE counted", "opaque public.leak"),
    ("REFRESH MATERIALIZED VIEW listed", "opaque public.leak"),
    ("INSERT INTO public.hidden VALUES (1, 'x')", "opaque triggers of public.hidden"),
    ("INSERT INTO logged VALUES (1, 'x')", "opaque triggers of public.logged"),
    ("UPDATE customers SET name = 'x' WHERE id = 1", "refused public.keep reads masked columns"),
];

#[test]
fn trust_in_implicit_code_depends_on_the_sessions_name_resolution() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(SCHEMA), "");
    let catalog = catalog(&server);
    let in_front = |path: &[&str]| NameContext {
        search_path: path.iter().map(|schema| (*schema).to_owned()).collect(),
        role: "dev".into(),
        ..NameContext::default()
    };
    let hidden = NameContext { temp_relations: vec!["orders".into()], ..in_front(&["public"]) };
    let quoting = NameContext { standard_conforming_strings: false, ..in_front(&["public"]) };
    for (text, judged) in PUT_THERE {
        assert_eq!(outcome_with(&catalog, &in_front(&["public"]), text), "known", "{text}");
        // An operator of `app` would be found first.
        for names in [&in_front(&["app", "public"]), &hidden, &quoting] {
            assert_eq!(outcome_with(&catalog, names, text), *judged, "{text} {names:?}");
        }
    }
}

#[test]
fn analysis_covers_code_that_a_statement_runs_implicitly() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(SCHEMA), "");
    let catalog = catalog(&server);
    let wrong: Vec<_> = CASES
        .iter()
        .map(|(text, want)| (*text, outcome(&catalog, "dev", text), *want))
        .filter(|(_, got, want)| got != want)
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
    // The owner is not under row security, unless it is forced.
    assert_eq!(outcome(&catalog, "owner", "SELECT id FROM spied"), "known");
    assert!(outcome(&catalog, "owner", "SELECT id FROM mine").starts_with("refused"));
    // The control: each text is good, and those that are opaque for `leak` show the secret.
    let bad = |(text, want): &&(&str, &str)| {
        let copied = if text.starts_with("COPY") { "\\.\n" } else { "" };
        let out = server.run_script(&format!("BEGIN; {text};\n{copied}ROLLBACK;"));
        let fails =
            out.contains("ERROR") && !out.contains("violates") && !out.contains("stack depth");
        let shows = text.starts_with("SELECT") && want.ends_with(".leak") && !text.contains("FROM");
        let bad = fails || (shows && !out.contains("CANAR"));
        bad.then(|| eprintln!("{text}: {out}"));
        bad
    };
    assert_eq!(CASES.iter().filter(bad).count(), 0);
}

#[test]
fn reads_by_cast_and_domain_functions_count_as_statement_reads() {
    let server = PostgresServer::start();
    let script = "CREATE TABLE customers (id int, ssn text); CREATE TYPE handle AS (n int);
        CREATE FUNCTION of_handle(handle) RETURNS text LANGUAGE sql STABLE
          AS 'SELECT ssn FROM public.customers WHERE id = $1.n';
        CREATE CAST (handle AS text) WITH FUNCTION of_handle(handle) AS ASSIGNMENT;
        CREATE FUNCTION known(text) RETURNS boolean LANGUAGE sql STABLE
          AS 'SELECT EXISTS (SELECT 1 FROM public.customers WHERE ssn = $1)';
        CREATE DOMAIN known_ssn AS text CHECK (known(VALUE));
        CREATE TABLE tree (id int PRIMARY KEY, parent int REFERENCES tree ON DELETE SET NULL, label text CHECK (known(label)));
        CREATE FUNCTION configure(text, text, bool) RETURNS text LANGUAGE internal AS 'set_config_by_name';
        CREATE TYPE span AS RANGE (subtype = float8);";
    assert_eq!(server.run_script(script), "");
    let catalog = catalog(&server);
    let reads_ssn = |text: &str| {
        let analysis = analyze(text, &catalog, &NameContext::default());
        let facts = analysis.facts();
        facts.reads.iter().any(|r| r.name == "customers" && r.columns.contains("ssn"))
    };
    for text in [
        "SELECT CAST(ROW(4)::handle AS text)",
        "SELECT (ROW(4)::handle)::text",
        "SELECT 'x'::known_ssn",
        "SELECT CAST('x' AS known_ssn)",
    ] {
        assert!(reads_ssn(text), "{text}");
    }
    // Control: it is the cast that reads.
    assert!(!reads_ssn("SELECT id, 'x'::text FROM customers"));

    // The foreign key sets `parent` to NULL, which runs the check.
    let delete = analyze("DELETE FROM tree WHERE id = 1", &catalog, &NameContext::default());
    assert!(delete.facts().functions.contains("public.known"));

    // A wrapper of the server's own code is trusted only if that code is known.
    let is_opaque =
        |text| !analyze(text, &catalog, &NameContext::default()).facts().opaque.is_empty();
    assert!(is_opaque("SELECT configure('role', 'none', false)"));
    assert!(!is_opaque("SELECT span(1, 2)"), "control");
}

#[test]
fn enabled_event_trigger_makes_ddl_opaque() {
    let server = PostgresServer::start();
    let schema = "CREATE TABLE t (id int); CREATE VIEW v AS SELECT id FROM t; \
        CREATE FUNCTION tells() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE '%', tg_tag; END $$;";
    assert_eq!(server.run_script(schema), "");
    let opaque = |text: &str| {
        let catalog = catalog(&server);
        let analysis = analyze(text, &catalog, &NameContext::default());
        let reasons = analysis.facts().opaque.iter().map(|reason| reason.detail().to_owned());
        reasons.collect::<Vec<_>>()
    };
    let defining = [
        "CREATE TABLE made (id int)",
        "CREATE TEMP TABLE made (id int)",
        "CREATE TABLE made AS SELECT id FROM t",
        "SELECT id INTO made FROM t",
        "ALTER TABLE t ADD a int",
        "DROP VIEW v",
        "COMMENT ON TABLE t IS 'x'",
        "GRANT SELECT ON t TO PUBLIC",
        "CREATE INDEX ON t (id)",
        "REINDEX TABLE t",
    ];
    let others =
        ["SELECT id FROM t", "INSERT INTO t VALUES (1)", "TRUNCATE t", "DISCARD ALL", "ANALYZE t"];
    for text in defining.iter().chain(&others) {
        assert_eq!(opaque(text), Vec::<String>::new(), "before: {text}");
    }
    assert_eq!(
        server.run_script("CREATE EVENT TRIGGER e ON ddl_command_end EXECUTE FUNCTION tells()"),
        ""
    );
    for text in defining {
        assert_eq!(opaque(text), ["public.tells"], "{text}");
    }
    for text in others {
        assert_eq!(opaque(text), Vec::<String>::new(), "{text}");
    }
    assert_eq!(server.run_script("ALTER EVENT TRIGGER e DISABLE"), "");
    assert_eq!(opaque(defining[0]), Vec::<String>::new(), "disabled");
}
