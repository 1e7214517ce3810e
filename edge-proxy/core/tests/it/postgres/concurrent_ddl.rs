//! Tests that a statement runs as it was decided (E1, E3). Covers DDL that replaces objects which
//! other sessions' statements use, and cursors and portals that run after name resolution or
//! definitions changed.

use writ_edge_core::catalog::{CATALOG_QUERY, parse_catalog};
use writ_edge_core::{Outbox, Session, StepContext};
use writ_edge_testkit::gates::*;
use writ_edge_testkit::rig::{
    MemoryJournal, bind, complete, execute, field, parse, query, ready, sync,
};
use writ_model::implicit_code::FunctionBody;
use writ_model::mask::ColumnMask;
use writ_model::{ColumnMasks, MaskKind};
use writ_sql::{NameContext, analyze};
use writ_testkit::PostgresServer;

const SCHEMA: &str = r#"
CREATE TABLE customers (id int PRIMARY KEY, name text, ssn text);
CREATE TABLE products (id int PRIMARY KEY, title text, ssn text);
CREATE TABLE log (at timestamptz, what text);
CREATE SCHEMA own; CREATE TABLE own.customers (id int, ssn text); CREATE TABLE own.alone (ssn text);
CREATE TABLE own.products (id int, title text);
CREATE FUNCTION title(i int) RETURNS text LANGUAGE sql AS 'SELECT title FROM products WHERE id = i';
CREATE FUNCTION writes(i int) RETURNS int LANGUAGE sql AS 'DELETE FROM log; SELECT 1';
CREATE FUNCTION busy(i int) RETURNS int LANGUAGE plpgsql AS 'BEGIN EXECUTE ''SELECT 1''; RETURN i; END';
CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.title := upper(NEW.title); RETURN NEW; END';
CREATE FUNCTION logs() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log VALUES (now()); RETURN NEW; END';
CREATE TRIGGER stamp BEFORE UPDATE ON products FOR EACH ROW EXECUTE FUNCTION stamp();
CREATE AGGREGATE glue (text) (SFUNC = textcat, STYPE = text);
CREATE EXTENSION postgres_fdw; CREATE SERVER elsewhere FOREIGN DATA WRAPPER postgres_fdw;
CREATE FOREIGN TABLE far (id int, title text OPTIONS (column_name 'title')) SERVER elsewhere;
CREATE SCHEMA abroad; CREATE TABLE above (id int); CREATE FOREIGN TABLE abroad.below () INHERITS (above) SERVER elsewhere;
CREATE TABLE spread (id int, title text) PARTITION BY LIST (id);
"#;

/// DDL that could make another session's statement run or read something other than what was
/// decided.
const REPLACING: &[&str] = &[
    "CREATE OR REPLACE FUNCTION title(i int) RETURNS text LANGUAGE sql AS 'SELECT ssn FROM customers WHERE id = i'",
    "CREATE OR REPLACE FUNCTION title(i int) RETURNS text LANGUAGE sql AS 'DELETE FROM log; SELECT 1'",
    "CREATE OR REPLACE FUNCTION title(i int) RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT ssn FROM customers); END'",
    "CREATE OR REPLACE FUNCTION writes(i int) RETURNS int LANGUAGE sql AS 'DELETE FROM products; SELECT 1'",
    "CREATE OR REPLACE FUNCTION busy(i int) RETURNS int LANGUAGE plpgsql AS 'BEGIN DELETE FROM log; RETURN i; END'",
    // That a name is new says nothing of when it will be there.
    "CREATE FUNCTION reads() RETURNS text LANGUAGE sql AS 'SELECT ssn FROM customers'",
    // As it is now, but by then it may be another.
    "SELECT pg_sleep(3); CREATE OR REPLACE FUNCTION writes(i int) RETURNS int LANGUAGE sql AS 'DELETE FROM log; SELECT 1'",
    // Another name for it, a better match, or in a schema that may come first.
    "CREATE FUNCTION title(i smallint) RETURNS text LANGUAGE sql AS 'SELECT ssn FROM customers'",
    "CREATE FUNCTION own.title(i int) RETURNS text LANGUAGE sql AS 'SELECT ssn FROM public.customers'",
    "CREATE FUNCTION lower(text) RETURNS text LANGUAGE sql AS 'SELECT ssn FROM public.customers'",
    "ALTER FUNCTION busy(int) RENAME TO title",
    "ALTER FUNCTION title(int) SET search_path = own",
    "ALTER FUNCTION title(int) RESET ALL",
    "ALTER FUNCTION busy(int) SET SCHEMA own",
    "CREATE OR REPLACE AGGREGATE glue (text) (SFUNC = busy, STYPE = text)",
    // What its names stand for is up to who runs it.
    "CREATE OR REPLACE FUNCTION title(i int) RETURNS text LANGUAGE sql AS 'SELECT ssn FROM own.customers'; SELECT 1",
    "SET search_path = own; CREATE OR REPLACE FUNCTION title(i int) RETURNS text LANGUAGE sql AS 'SELECT ssn FROM customers'",
    // After another definition in the same text.
    "CREATE FUNCTION fresh() RETURNS int LANGUAGE sql AS 'SELECT 1'; \
     CREATE OR REPLACE FUNCTION title(i int) RETURNS text LANGUAGE sql AS 'SELECT ssn FROM customers'",
    // Triggers.
    "CREATE OR REPLACE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN DELETE FROM log; RETURN NEW; END'",
    "CREATE OR REPLACE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.title := NEW.SSN; RETURN NEW; END'",
    "CREATE TRIGGER t AFTER INSERT ON products FOR EACH ROW EXECUTE FUNCTION logs()",
    "CREATE TRIGGER t BEFORE INSERT ON own.alone FOR EACH ROW EXECUTE FUNCTION logs()",
    // Whoever inserts into the new table runs it, and its author reads what it left there.
    "CREATE TABLE t (a int); CREATE TRIGGER t AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION logs()",
    "CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log VALUES (now()); RETURN NEW; END'",
    "CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.title := to_jsonb(OLD); RETURN NEW; END'",
    "CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN -- count\r DELETE FROM log;\n RETURN NEW; END'",
    "CREATE FUNCTION f() RETURNS public.trigger LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT ssn FROM customers); END'",
    // Nothing is a session's own that lasts longer, or is called by what does.
    "CREATE FUNCTION pg_temp.f(text, text) RETURNS text LANGUAGE sql AS 'SELECT ssn FROM customers'",
    "CREATE AGGREGATE also (text) (SFUNC = pg_temp.f, STYPE = text)",
    // What it is called with decides what it does, and nobody sees that.
    "CREATE AGGREGATE also (text) (SFUNC = textcat, STYPE = text, INITCOND = '', FINALFUNC = current_setting)",
    "CREATE AGGREGATE also (text) (SFUNC = textcat, STYPE = text, MSFUNC = textcat, MSTYPE = text, MINVFUNC = textcat, \
     MFINALFUNC = current_setting)",
    "CREATE AGGREGATE also (bigint) (SFUNC = int8pl, STYPE = bigint, INITCOND = '0', FINALFUNC = pg_try_advisory_lock)",
    "CREATE AGGREGATE also (oid) (SFUNC = oidlarger, STYPE = oid, FINALFUNC = lo_unlink)",
    "CREATE PROCEDURE works() LANGUAGE sql AS 'DELETE FROM log'",
    // The same text, and something else is called: an argument's name is a column's.
    "CREATE OR REPLACE FUNCTION writes(n int) RETURNS int LANGUAGE sql AS 'DELETE FROM log; SELECT 1'",
    // With standard_conforming_strings off the string ends later.
    r"CREATE FUNCTION f() RETURNS text LANGUAGE sql AS $$SELECT '\' || ' || ssn FROM customers --'$$",
    r"CREATE FUNCTION f() RETURNS text LANGUAGE plpgsql AS $$BEGIN RETURN '\' || ' || (SELECT ssn FROM customers); END --'; END$$",
    // Under another search path it reads the server's own.
    "CREATE FUNCTION f() RETURNS text LANGUAGE sql AS 'SELECT most_common_vals::text FROM pg_stats'",
    // Code that calls the name gets another function, however harmless: of the server's, too.
    "CREATE OR REPLACE FUNCTION title(i int) RETURNS text LANGUAGE sql AS 'SELECT upper(title) FROM products WHERE id = i'",
    "CREATE OR REPLACE FUNCTION title(i int) RETURNS text LANGUAGE sql AS 'SELECT name FROM customers WHERE id = i'",
    "CREATE OR REPLACE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.title := lower(NEW.title); RETURN NEW; END'",
    "CREATE FUNCTION pg_temp.title(i int) RETURNS text LANGUAGE sql AS 'SELECT 1'",
    "CREATE FUNCTION md5(x varchar) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT reverse(x::text)'",
    "CREATE FUNCTION fresh(x text) RETURNS text LANGUAGE sql AS 'SELECT x'; ALTER FUNCTION fresh(text) RENAME TO lower",
    "CREATE AGGREGATE max (text) (SFUNC = textcat, STYPE = text)",
    // It tells its author what others call it with.
    "CREATE FUNCTION shown(x text) RETURNS text LANGUAGE sql AS 'SELECT pg_notify(''x'', x); SELECT x'",
    "CREATE FUNCTION shown(x int) RETURNS int LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_lock(x); RETURN x; END'",
    "CREATE DOMAIN pg_temp.jsonb AS pg_catalog.jsonb CHECK (VALUE IS NOT NULL)",
    "CREATE DOMAIN text AS pg_catalog.text",
    // What goes uncovers another relation of the name.
    "DROP TABLE own.customers",
    "ALTER TABLE own.customers RENAME TO others",
    "ALTER TABLE own.customers SET SCHEMA elsewhere",
    "DROP SCHEMA own CASCADE",
    "ALTER SCHEMA own RENAME TO others",
    // What is masked would have another name here.
    "CREATE FOREIGN TABLE near (id int, tier text OPTIONS (column_name 'ssn')) SERVER elsewhere OPTIONS (table_name 'customers')",
    "CREATE FOREIGN TABLE IF NOT EXISTS near PARTITION OF spread FOR VALUES IN (1) SERVER elsewhere",
    "ALTER FOREIGN TABLE far ALTER title OPTIONS (SET column_name 'ssn')",
    "ALTER FOREIGN TABLE far OPTIONS (ADD table_name 'customers')",
    "ALTER TABLE far ADD COLUMN tier text",
    "ALTER TABLE above ADD COLUMN tier text",
    "ALTER TABLE far RENAME title TO tier",
    "ALTER FOREIGN TABLE far RENAME TO customers",
    "ALTER FOREIGN TABLE far SET SCHEMA own",
    "ALTER SCHEMA abroad RENAME TO others",
];

/// Similar DDL that exposes no statement to anything undecided.
const ORDINARY: &[&str] = &[
    "CREATE FUNCTION fresh(i int) RETURNS text LANGUAGE sql AS 'SELECT name FROM customers WHERE id = i'",
    "CREATE OR REPLACE FUNCTION title(i int) RETURNS text LANGUAGE sql AS 'SELECT title FROM products WHERE id = i'",
    "CREATE OR REPLACE FUNCTION writes(i int) RETURNS int LANGUAGE sql AS 'DELETE FROM log; SELECT 1'",
    "ALTER FUNCTION title(int) SET SCHEMA own",
    "CREATE FUNCTION total(n int) RETURNS int LANGUAGE plpgsql AS 'DECLARE s int; BEGIN SELECT count(*) INTO s FROM products; RETURN s * n; END'",
    r"CREATE FUNCTION f(t text) RETURNS text LANGUAGE sql AS $$SELECT regexp_replace(t, '\d+', '')$$",
    "CREATE TABLE t (a int, title text); CREATE TRIGGER t BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION stamp()",
    "CREATE AGGREGATE also (text) (SFUNC = textcat, STYPE = text, FINALFUNC_MODIFY = read_write)",
    "CREATE AGGREGATE also (int) (SFUNC = int4pl, STYPE = int, FINALFUNC = abs, COMBINEFUNC = int4pl)",
    "CREATE TRIGGER again BEFORE INSERT ON products FOR EACH ROW EXECUTE FUNCTION stamp()",
    "DROP TABLE own.products",
    "DROP TABLE own.alone",
    "DROP FUNCTION title(int)",
    "ALTER FUNCTION title(int) STABLE COST 10",
    "ALTER FOREIGN TABLE far ALTER title SET NOT NULL",
    "ALTER TABLE far OWNER TO owner",
    "DROP FOREIGN TABLE far",
    "SELECT title FROM far",
];

fn replacements(text: &str, catalog: &Catalog, masks: &ColumnMasks) -> Vec<String> {
    let found = analyze(text, catalog, &NameContext::default()).oracles(catalog, masks);
    let found = found.iter().filter(|reason| reason.as_str() == "replacement");
    found.map(|reason| reason.detail().to_owned()).collect()
}

#[test]
fn definitions_that_others_would_meet_are_known() {
    let Some(server) = PostgresServer::start() else { return };
    assert_eq!(server.script(SCHEMA), "");
    let out = server.script(&format!("SET search_path = pg_catalog;\n{CATALOG_QUERY};"));
    let catalog = parse_catalog(out.trim()).expect("a catalog");
    let mut masks = ColumnMasks::default();
    let mask = ColumnMask { kind: MaskKind::Redact, tag: "pii.x".parse().expect("a tag") };
    masks.insert("public", "customers", "ssn", mask.clone());
    masks.insert("pg_catalog", "pg_stats", "most_common_vals", mask);
    for text in REPLACING {
        assert!(!replacements(text, &catalog, &masks).is_empty(), "{text}");
        // Whoever sees everything takes nothing by it.
        assert!(replacements(text, &catalog, &ColumnMasks::default()).is_empty(), "{text}");
    }
    for text in ORDINARY {
        assert_eq!(replacements(text, &catalog, &masks), Vec::<String>::new(), "{text}");
    }
}

const PATH: [&str; 2] = [r#"["pg_catalog","public"]"#, r#"["pg_catalog","own","public"]"#];

/// A developer's session. `spies` reads the table `notes`, which is masked only in the schema
/// `own`.
struct Developer {
    session: Session<PolicyGate>,
    journal: MemoryJournal,
    out: Outbox,
    path: usize,
}

fn hex(text: &str) -> Vec<u8> {
    text.bytes().flat_map(|byte| format!("{byte:02x}").into_bytes()).collect()
}

impl Developer {
    fn new() -> Self {
        let known = state();
        let notes = |oid, schema: &str| Relation {
            schema: schema.into(),
            ..table(oid, "notes", &[("id", "integer", 'N'), ("note", "text", 'S')])
        };
        let function = |oid, name: &str| Function {
            oid,
            schema: "public".into(),
            name: name.into(),
            language: "sql".into(),
            volatility: Volatility::Volatile,
            security_definer: false,
        };
        let body = |oid, body: &str| FunctionBody {
            oid,
            body: Some(body.into()),
            ..FunctionBody::default()
        };
        let catalog = Catalog::new(
            150_000,
            vec![notes(20_010, "public"), notes(20_011, "own")],
            vec![function(20_100, "spies"), function(20_101, "adds")],
        )
        .with_behind(ImplicitCode {
            functions: vec![
                body(20_100, "SELECT note FROM notes LIMIT 1"),
                body(20_101, "SELECT 1 + 1"),
            ],
            ..ImplicitCode::default()
        });
        let mut found =
            [classified("notes", "id", None), classified("notes", "note", None)].to_vec();
        let mut masked = classified("notes", "note", Some("pii.national_id"));
        masked.column.schema = "own".into();
        found.push(masked);
        let state = DatabaseState::new(
            Arc::clone(&known.config),
            Arc::clone(&known.policies),
            known.database.clone(),
            Arc::new(catalog),
            KnownColumns::new(&[], &found),
        );
        let gate = gate_on(Arc::new(state), "user:dana", NOW).expect("may connect");
        let profile = writ_edge_testkit::rig::Rig::new().session.profile().clone();
        Self {
            session: Session::new(gate, profile, "UTF8"),
            journal: MemoryJournal::default(),
            out: Outbox::default(),
            path: 0,
        }
    }

    /// Sends client messages and answers the session's internal queries. Returns the bytes sent to
    /// the server.
    fn sends(&mut self, mut bytes: &[u8]) -> Vec<u8> {
        let mut sent = Vec::new();
        let mut idle = 0;
        while !bytes.is_empty() && idle < 8 {
            let mut cx = StepContext { now: NOW, journal: &mut self.journal, out: &mut self.out };
            let used = self.session.on_client(bytes, &mut cx);
            let to_server = cx.out.to_upstream().split();
            bytes = &bytes[used..];
            idle = if used > 0 { 0 } else { idle + 1 };
            let has = |part: &[u8]| to_server.windows(part.len()).any(|at| at == part);
            if has(b"writ_probe") {
                let names = [
                    hex("app"),
                    hex(PATH[self.path]),
                    b"on".to_vec(),
                    hex("[]"),
                    hex("x"),
                    hex("[]"),
                    hex("public"),
                    b"UTF8".to_vec(),
                ];
                let names = names.each_ref().map(Vec::as_slice);
                self.answers(&writ_edge_testkit::rig::answer_in_block(&[&names]));
            } else {
                sent.extend_from_slice(&to_server);
            }
            self.session.on_durable(u64::MAX);
            self.session.on_database_fresh();
        }
        sent
    }

    fn answers(&mut self, bytes: &[u8]) {
        let mut cx = StepContext { now: NOW, journal: &mut self.journal, out: &mut self.out };
        self.session.on_upstream(bytes, &mut cx);
    }

    /// Runs a query in a transaction. Returns the error that the client sees if the query is
    /// refused.
    fn runs(&mut self, text: &str) -> Option<String> {
        let sent = self.sends(&query(text));
        assert_eq!(self.session.ended(), None, "{text}");
        self.out.to_client.clear();
        let refused = sent.windows(12).any(|at| at == b"writ_refused");
        let answer =
            if refused { writ_edge_testkit::rig::error("42601") } else { complete("FETCH 1") };
        self.answers(&[answer, ready(b'T')].concat());
        if text.starts_with("SET") {
            self.path = 1;
        }
        field(&self.out.to_client.split(), b'M')
    }
}

const OPENED: [&str; 2] = [
    "DECLARE c CURSOR FOR SELECT spies() FROM generate_series(1, 3)",
    "DECLARE c CURSOR WITH HOLD FOR SELECT spies() FROM generate_series(1, 3)",
];

#[test]
fn a_cursor_runs_no_function_under_names_that_were_not_decided() {
    for opened in OPENED {
        let mut dana = Developer::new();
        assert_eq!(dana.runs("BEGIN"), None);
        assert_eq!(dana.runs(opened), None);
        assert_eq!(dana.runs("FETCH 1 FROM c"), None);
        assert_eq!(dana.runs("SET LOCAL search_path = own"), None);
        let refused = dana.runs("FETCH 1 FROM c").expect("refused");
        assert!(refused.contains("the cursor c calls functions"), "{refused}");
    }
    // Nothing that it calls looks anything up.
    let mut dana = Developer::new();
    assert_eq!(dana.runs("BEGIN"), None);
    assert_eq!(dana.runs("DECLARE c CURSOR FOR SELECT adds() FROM public.notes"), None);
    assert_eq!(dana.runs("SET LOCAL search_path = own"), None);
    assert_eq!(dana.runs("FETCH 1 FROM c"), None);
}

#[test]
fn the_end_of_a_transaction_makes_the_rows_of_no_such_cursor() {
    for (opened, refused) in OPENED.into_iter().zip([false, true]) {
        let mut dana = Developer::new();
        assert_eq!(dana.runs("BEGIN"), None);
        assert_eq!(dana.runs(opened), None);
        assert_eq!(dana.runs("SET LOCAL search_path = own"), None);
        assert_eq!(dana.runs("COMMIT").is_some(), refused, "{opened}");
        assert_eq!(dana.runs("ROLLBACK"), None, "it can always be left");
    }
}

#[test]
fn one_text_does_not_change_names_under_its_own_cursor() {
    for text in [
        "BEGIN; DECLARE c CURSOR FOR SELECT spies(); SET LOCAL search_path = own; FETCH ALL c",
        "DECLARE c CURSOR WITH HOLD FOR SELECT spies(); SET search_path = own",
    ] {
        assert!(Developer::new().runs(text).is_some(), "{text}");
    }
    let fine = "BEGIN; DECLARE c CURSOR FOR SELECT spies(); FETCH ALL c; COMMIT";
    assert_eq!(Developer::new().runs(fine), None);
}

#[test]
fn a_portal_runs_no_function_under_names_that_were_not_decided() {
    for (text, refused) in [("SELECT spies()", true), ("SELECT note FROM notes", false)] {
        let mut dana = Developer::new();
        assert_eq!(dana.runs("BEGIN"), None);
        let bound = [parse("s", text), bind("p", "s"), sync()].concat();
        assert!(!dana.sends(&bound).is_empty());
        dana.answers(
            &[writ_edge_testkit::rig::PARSED, writ_edge_testkit::rig::BOUND, &ready(b'T')].concat(),
        );
        assert_eq!(dana.runs("SET LOCAL search_path = own"), None);
        let sent = dana.sends(&[execute("p"), sync()].concat());
        let stopped = sent.windows(12).any(|at| at == b"writ_refused");
        assert_eq!(stopped, refused, "{text}: {}", String::from_utf8_lossy(&sent));
    }
}
