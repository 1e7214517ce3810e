//! Tests which DDL counts as storing code (E9), against the catalog of a real server.

use writ_edge_postgres::catalog::{CATALOG_QUERY, parse_catalog};
use writ_model::mask::ColumnMask;
use writ_model::{Catalog, ColumnMasks, MaskKind};
use writ_postgres::{NameContext, analyze};
use writ_testkit::PostgresServer;

const SCHEMA: &str = r#"
CREATE EXTENSION citext; CREATE EXTENSION "uuid-ossp"; CREATE EXTENSION postgres_fdw;
CREATE TABLE customers (id serial PRIMARY KEY, name text, email citext, ssn text);
CREATE TABLE products (id int PRIMARY KEY, title text);
CREATE TABLE log (at timestamptz, what text);
CREATE TABLE history (id int); CREATE TABLE members (id int); CREATE TABLE tenants (id int);
CREATE SCHEMA own; CREATE TABLE own.spare (id int); CREATE SCHEMA code;
CREATE TYPE mood AS ENUM ('good'); CREATE SEQUENCE invoices;
CREATE FUNCTION title(i int) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT title FROM products t WHERE id = i';
CREATE FUNCTION code.trim_all(text) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT $1';
CREATE FUNCTION label(customers) RETURNS text LANGUAGE sql AS 'SELECT $1.name';
CREATE FUNCTION logs() RETURNS trigger LANGUAGE plpgsql
  AS 'DECLARE result int; BEGIN SELECT 1 INTO result; INSERT INTO log VALUES (now()); RETURN NEW; END';
CREATE TRIGGER logs AFTER UPDATE ON products FOR EACH ROW EXECUTE FUNCTION logs('history');
CREATE POLICY own_rows ON tenants USING (id IN (SELECT id FROM members));
CREATE OPERATOR @@@ (RIGHTARG = int, FUNCTION = title);
CREATE DOMAIN titled AS int CHECK (title(VALUE) <> '');
CREATE TABLE labels (id int, what text DEFAULT title(1));
CREATE TABLE sets (what text DEFAULT lower(set_config('a.b', 'c', false)));
CREATE TABLE queries (what text CHECK (query_to_xml(what, true, true, '') IS NOT NULL));
CREATE TABLE stamped (id uuid DEFAULT gen_random_uuid(), at timestamp DEFAULT now(), day timestamptz DEFAULT current_date);
CREATE VIEW settings AS SELECT current_setting('search_path') AS path;
CREATE SERVER elsewhere FOREIGN DATA WRAPPER postgres_fdw;
CREATE FOREIGN TABLE far (id int, title text OPTIONS (column_name 'title')) SERVER elsewhere;
CREATE SCHEMA abroad; CREATE TABLE above (id int); CREATE FOREIGN TABLE abroad.below () INHERITS (above) SERVER elsewhere;
CREATE TABLE spread (id int, title text) PARTITION BY LIST (id);
"#;

const CODE: &[&str] = &[
    "CREATE FUNCTION one() RETURNS int LANGUAGE sql RETURN 1",
    "CREATE FUNCTION pg_temp.one() RETURNS int LANGUAGE sql AS 'SELECT 1'",
    "CREATE PROCEDURE works() LANGUAGE sql AS 'SELECT 1'",
    "CREATE AGGREGATE glue (text) (SFUNC = textcat, STYPE = text)",
    "CREATE TRIGGER t BEFORE INSERT ON own.spare FOR EACH ROW EXECUTE FUNCTION logs()",
    "CREATE TEMP TABLE a (n int); CREATE TRIGGER t BEFORE INSERT ON a FOR EACH ROW EXECUTE FUNCTION logs()",
    "CREATE SCHEMA s CREATE TABLE a (n int) CREATE TRIGGER t BEFORE INSERT ON a EXECUTE FUNCTION logs()",
    "CREATE RULE r AS ON INSERT TO own.spare DO INSTEAD NOTHING",
    "CREATE POLICY p ON own.spare USING (true)",
    "ALTER POLICY own_rows ON tenants USING (true)",
    "CREATE DOMAIN plain AS int",
    "ALTER DOMAIN titled SET DEFAULT 1",
    "CREATE OPERATOR === (LEFTARG = int, RIGHTARG = int, FUNCTION = int4eq)",
    "CREATE CAST (mood AS text) WITH INOUT AS IMPLICIT",
    "CREATE EVENT TRIGGER e ON ddl_command_end EXECUTE FUNCTION logs()",
    "CREATE TYPE span AS RANGE (subtype = int, subtype_diff = title)",
    // Existing code gets another name, other settings or other rights.
    "ALTER FUNCTION title(int) RENAME TO lower",
    "ALTER FUNCTION title(int) SET SCHEMA own",
    "ALTER FUNCTION title(int) SECURITY DEFINER",
    "ALTER FUNCTION title(int) OWNER TO CURRENT_USER",
    "ALTER SCHEMA code RENAME TO first",
    "CREATE TYPE own.text AS ENUM ('a')",
    "CREATE TYPE pg_temp.mood AS ENUM ('a')",
];

/// The places that store an expression. `{}` stands for one of type text.
const CARRIERS: &[&str] = &[
    "CREATE TABLE a (v text DEFAULT {})",
    "CREATE TEMP TABLE a (v text DEFAULT {})",
    "CREATE TABLE a (v text CHECK (v <> {}))",
    "CREATE TABLE a (v text, CONSTRAINT c CHECK (v <> {}))",
    "CREATE TABLE a (v text, w text GENERATED ALWAYS AS (v || {}) STORED)",
    "CREATE TABLE a (v text, EXCLUDE USING btree ((v || {}) WITH =))",
    "CREATE TABLE a (v text) PARTITION BY LIST ((v || {}))",
    "CREATE TABLE a PARTITION OF spread (title DEFAULT {}) FOR VALUES IN (1)",
    "ALTER TABLE own.spare ADD v text DEFAULT {}",
    "ALTER TABLE own.spare ALTER id SET DEFAULT length({})",
    "ALTER TABLE own.spare ADD CHECK (id > length({}))",
    "DO $$ BEGIN ALTER TABLE own.spare ADD CHECK (id > length({})); END $$",
    "CREATE INDEX ON own.spare ((id + length({})))",
    "CREATE INDEX ON own.spare (id) WHERE id > length({})",
    "CREATE STATISTICS s ON (id + length({})) FROM own.spare",
    "CREATE VIEW v AS SELECT {}",
    "CREATE TEMP VIEW v AS SELECT id FROM own.spare WHERE EXISTS (SELECT {})",
    "CREATE MATERIALIZED VIEW v AS SELECT {}",
    "EXPLAIN ANALYZE CREATE MATERIALIZED VIEW v AS SELECT {}",
];
const UNLISTED: &[&str] = &[
    "set_config('search_path', 'public', false)",
    "current_setting('app.tenant')",
    "('x'::text).quote_ident",
    "nextval('invoices')::text",
    "pg_notify('a', 'b')::text",
    "lower(title(1))",
    "(@@@ 1)",
    "1::titled::text",
    "titled(1)::text",
    "uuid_generate_v4()::text",
];
const LISTED: &[&str] = &[
    "'a'",
    "now()::text",
    "CURRENT_TIMESTAMP::text",
    "gen_random_uuid()::text",
    "lower(replace('a', 'b', 'c'))",
    "CASE WHEN 'a' LIKE 'b' ESCAPE '!' THEN trim('c') ELSE extract(year FROM now())::text END",
    "'good'::mood::text",
];

const INDIRECT: &[&str] = &[
    "CREATE VIEW v AS SELECT c.label FROM customers c",
    "SELECT * FROM settings; CREATE VIEW v AS SELECT * FROM settings",
    "CREATE TEMP TABLE a (LIKE labels INCLUDING DEFAULTS)",
    "CREATE TEMP TABLE a (LIKE sets INCLUDING DEFAULTS)",
    "CREATE TABLE a (LIKE queries INCLUDING CONSTRAINTS)",
    "CREATE TABLE a () INHERITS (labels)",
    "CREATE TABLE own.customers (id int DEFAULT nextval('public.customers_id_seq'))",
    "ALTER TABLE customers ALTER id SET DEFAULT nextval('customers_id_seq') + nextval('invoices')",
    // A function names `products` and `log`, a trigger's argument `history`, and a policy `members`.
    "CREATE TEMP TABLE products (id int)",
    "CREATE TEMP VIEW log AS SELECT 1",
    "CREATE TABLE own.history (id int)",
    "CREATE SCHEMA s CREATE VIEW products AS SELECT 1",
    "SELECT 1 INTO TEMP log UNION SELECT 2",
    "CREATE TYPE own.log AS (a int)",
    "ALTER TABLE products ADD birth_date date",
    "ALTER TABLE log RENAME what TO ssn",
    "ALTER TABLE members ADD n int",
    "ALTER TABLE own.spare RENAME TO log",
    "ALTER TABLE log RENAME TO old_log",
    "ALTER TABLE log SET SCHEMA own",
    "CREATE TEMP TABLE a (n int); ALTER TABLE a RENAME TO log",
    "CREATE TEMP TABLE a (n int); ALTER INDEX a RENAME TO log",
    "CREATE TEMP TABLE a (n int GENERATED ALWAYS AS IDENTITY (SEQUENCE NAME log))",
    "DROP TABLE log",
];

const ORDINARY: &[&str] = &[
    "CREATE TABLE a (id bigserial PRIMARY KEY, n int GENERATED ALWAYS AS IDENTITY, m mood, e citext CHECK (e <> ''))",
    "CREATE TEMP TABLE result AS SELECT title(1), current_setting('search_path')",
    "CREATE TEMP TABLE t (LIKE labels)",
    "CREATE TEMP TABLE a (LIKE customers INCLUDING ALL)",
    "CREATE TEMP TABLE a (LIKE stamped INCLUDING ALL)",
    "CREATE TABLE IF NOT EXISTS products (id int)",
    "CREATE INDEX ON products (lower(title))",
    "CREATE VIEW v AS SELECT name, count(*), rank() OVER (ORDER BY name) FROM customers WHERE email = 'a' GROUP BY 1",
    "ALTER TABLE ONLY public.customers ALTER id SET DEFAULT nextval('public.customers_id_seq'::regclass)",
    "SELECT title(1); CREATE TABLE a (at timestamptz DEFAULT now()); SELECT pg_sleep(0)",
    "EXPLAIN CREATE MATERIALIZED VIEW v AS SELECT title(1)",
    "CREATE TYPE color AS ENUM ('red')",
    "ALTER SCHEMA own RENAME TO other",
    "DROP FUNCTION label",
    "COMMENT ON FUNCTION title IS 'a'",
];

/// DDL after which a foreign table could show a masked column under another name.
const REMOTE: &[&str] = &[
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
const LOCAL: &[&str] = &[
    "ALTER FOREIGN TABLE far ALTER title SET NOT NULL",
    "ALTER TABLE far OWNER TO owner",
    "DROP FOREIGN TABLE far",
    "SELECT title FROM far",
];

fn catalog() -> Catalog {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(SCHEMA), "");
    let out = server.run_script(&format!("SET search_path = pg_catalog;\n{CATALOG_QUERY};"));
    parse_catalog(out.trim()).expect("a catalog")
}

fn embed_in_ddl(expressions: &[&str]) -> impl Iterator<Item = String> {
    CARRIERS.iter().flat_map(|carrier| expressions.iter().map(|it| carrier.replace("{}", it)))
}

#[test]
fn ddl_that_stores_code_is_found_and_other_ddl_is_not() {
    let catalog = catalog();
    let owned = |list: &'static [&str]| list.iter().map(|text| (*text).to_owned());
    let stored = |text: &str| {
        let analysis = analyze(text, &catalog, &NameContext::default());
        assert!(analysis.facts().opaque.iter().all(|why| why.as_str() != "syntax"), "{text}");
        analysis.facts().ddl.code.clone()
    };
    let code = owned(CODE).chain(owned(INDIRECT)).chain(embed_in_ddl(UNLISTED));
    let missed: Vec<String> = code.filter(|text| stored(text).is_empty()).collect();
    let ordinary = owned(ORDINARY).chain(embed_in_ddl(LISTED)).map(|text| (stored(&text), text));
    let held: Vec<_> = ordinary.filter(|(code, _)| !code.is_empty()).collect();
    assert!(missed.is_empty() && held.is_empty(), "missed: {missed:#?}\nheld: {held:#?}");
}

#[test]
fn repointing_a_foreign_table_is_held_for_a_masked_author() {
    let catalog = catalog();
    let mut masks = ColumnMasks::default();
    let mask = ColumnMask { kind: MaskKind::Redact, tag: "pii.x".parse().expect("a tag") };
    masks.insert("public", "customers", "ssn", mask);
    let is_held = |text: &str, masks: &ColumnMasks| {
        let found =
            analyze(text, &catalog, &NameContext::default()).mask_oracle_reasons(&catalog, masks);
        found.iter().any(|reason| reason.as_str() == "replacement")
    };
    for text in REMOTE {
        assert!(is_held(text, &masks) && !is_held(text, &ColumnMasks::default()), "{text}");
    }
    for text in LOCAL {
        assert!(!is_held(text, &masks), "{text}");
    }
}
