//! Tests of query strings with several statements, as migration tools send them.

use writ_postgres::{NameContext, TransactionCommand, split_query_string};

use crate::shop::{analysis, outcome};

/// Query strings in which one statement can change what a later one means.
const SPLIT: &[&str] = &[
    "CREATE TABLE t (a int); INSERT INTO t VALUES (1)",
    "CREATE TEMP TABLE orders (id int); SELECT note FROM orders",
    "CREATE TEMP TABLE x AS SELECT id FROM orders; SELECT id FROM x",
    "SELECT id INTO TEMP x FROM orders; SELECT id FROM x",
    "CREATE VIEW v AS SELECT id, note FROM orders; DELETE FROM v",
    "CREATE SCHEMA dana; SELECT ssn FROM customers",
    "ALTER TABLE customers RENAME COLUMN ssn TO s; SELECT s FROM customers",
    "ALTER TABLE events DETACH PARTITION events_old; SELECT token FROM events_old",
    "DROP TYPE mood CASCADE; SELECT id FROM orders",
    "CREATE FUNCTION lower(text) RETURNS text LANGUAGE sql AS 'SELECT 1'; SELECT lower(note) FROM orders",
    "CREATE RULE r AS ON INSERT TO orders DO ALSO DELETE FROM plain; INSERT INTO orders (id) VALUES (1)",
    "DO $$ BEGIN CREATE TYPE mood AS ENUM ('a;b'); END $$; SELECT id FROM orders",
    "SET search_path = app; SELECT ssn FROM customers",
    "SET search_path = app; EXECUTE p",
    "DISCARD TEMP; SELECT ssn FROM customers",
    "BEGIN; SET LOCAL search_path = app; COMMIT; SELECT id FROM orders",
    "CREATE TEMP TABLE t (id serial PRIMARY KEY); CREATE INDEX ON t (id); ALTER TABLE t ADD n int; DROP TABLE t",
    "CREATE TABLE t (id int UNIQUE); CREATE UNIQUE INDEX ON t (id)",
    "CREATE TABLE t (id int); CREATE INDEX orders ON t (id)",
    "CREATE TEMP TABLE new (a int); UPDATE new SET a = 1",
    "ALTER TABLE customers RENAME COLUMN ssn TO x; SELECT x FROM customers",
    "CREATE VIEW v AS SELECT ssn FROM customers; SELECT ssn FROM v",
    "ALTER TABLE customers RENAME TO x; SELECT ssn FROM x",
    "CREATE TEMP TABLE x (a int); INSERT INTO x VALUES (1); TRUNCATE x, t",
    "CREATE TABLE x (a int); TRUNCATE x",
    "TRUNCATE x; CREATE TEMP TABLE x (a int)",
    "CREATE TABLE IF NOT EXISTS x (a int); TRUNCATE x",
    "SET search_path = public; DROP TABLE t",
    "CREATE TEMP TABLE x (a int); DROP TABLE x; DROP TABLE x",
    "CREATE TABLE a (x int); CREATE INDEX a_x ON a (x); INSERT INTO a VALUES (1); SELECT x FROM a",
    "ALTER TABLE orders ENABLE TRIGGER ALL; CREATE TABLE t ()",
    "CREATE TEMP VIEW v AS TABLE orders; CREATE TEMP TABLE IF NOT EXISTS v (); DELETE FROM v",
    "CREATE TEMP TABLE t (); ALTER INDEX t RENAME TO u",
    "PREPARE p AS SELECT 1 INTO TEMP v; DELETE FROM v",
    "CREATE OR REPLACE AGGREGATE compiled (text) (SFUNC = textcat, STYPE = text, FINALFUNC = leak); SELECT compiled(note) FROM orders",
    // PREPARE is not undone when a later statement fails.
    "PREPARE p AS SELECT id FROM orders; SELECT 1 / 0",
    "SELECT 1; PREPARE p AS SELECT id FROM orders",
];

#[test]
fn a_query_string_that_changes_its_own_names_is_opaque_until_it_is_split() {
    for text in SPLIT {
        let analysis = analysis(text);
        assert!(analysis.needs_splitting(), "{text}");
        assert!(!analysis.facts().opaque.is_empty(), "{text}");

        for part in split_query_string(text).expect(text) {
            assert!(!crate::shop::analysis(&part.text).needs_splitting(), "{}", part.text);
        }
    }
}

#[test]
fn other_query_strings_are_decided_as_a_whole() {
    for text in [
        "BEGIN; INSERT INTO orders (id) VALUES (1); COMMIT; SELECT id FROM orders",
        "SET statement_timeout = 0; SELECT id FROM orders",
        "SELECT id FROM orders; SET search_path = app",
        "CREATE TABLE t (a int);",
    ] {
        let analysis = analysis(text);
        assert!(!analysis.needs_splitting(), "{text}");
        assert!(analysis.facts().opaque.is_empty(), "{text}");
    }
}

#[test]
fn each_part_has_its_position_in_characters_and_its_effect_on_the_transaction() {
    let text = "SELECT 'é;';; /* two */ begin ;\nCOMMIT; CREATE RULE r AS ON INSERT TO t DO (NOTIFY a; NOTIFY b)";
    let parts = split_query_string(text).expect("SQL");

    let commands: Vec<_> = parts.iter().map(|part| part.transaction).collect();
    let none = TransactionCommand::None;
    let begin = TransactionCommand::Begin;
    let end = TransactionCommand::End;
    assert_eq!(commands, [none, begin, end, none]);

    for part in parts {
        let from_offset: String = text.chars().skip(part.offset).collect();
        assert!(from_offset.starts_with(&part.text), "{part:?}");
    }
}

const ACCEPTED_DEFINITIONS: &[&str] = &[
    "ALTER TABLE orders ADD COLUMN c text, ADD d int DEFAULT 0",
    "ALTER TABLE orders DROP COLUMN note",
    "ALTER TABLE orders RENAME TO sales",
    "ALTER TABLE customers ALTER COLUMN name TYPE varchar(80)",
    "ALTER TABLE customers RENAME COLUMN name TO full_name",
    "ALTER TABLE customers ALTER COLUMN email TYPE varchar(254) USING \"email\"::varchar(254)",
    "ALTER TABLE customers ALTER email TYPE text, ALTER COLUMN ssn TYPE varchar(5), ALTER ssn TYPE varchar USING ssn::varchar",
    "ALTER TABLE customers ADD CONSTRAINT u UNIQUE (name), ADD CHECK (name <> '')",
    "ALTER INDEX orders_pkey RENAME TO orders_pk",
    "ALTER INDEX orders_pkey SET (fillfactor = 70)",
    "ALTER TABLE watched ADD COLUMN c text",
    "DROP TABLE IF EXISTS gone",
    "CREATE TABLE IF NOT EXISTS orders (id int)",
    "CREATE VIEW v AS SELECT id, note FROM orders",
    "CREATE UNLOGGED TABLE t AS SELECT id FROM customers",
    "CREATE DOMAIN d AS text CHECK (value <> '')",
    "CREATE POLICY p ON orders USING (total > 0)",
    "CREATE TYPE s.span AS RANGE (subtype = integer, multirange_type_name = s.spans)",
    "DO $$ BEGIN CREATE TYPE mood AS ENUM ('a;b'); EXCEPTION WHEN duplicate_object THEN null; END $$",
    "DO 'BEGIN CREATE TYPE x.mood AS ENUM (''a''); EXCEPTION WHEN duplicate_object OR others THEN END;' LANGUAGE plpgsql",
    "DO $$ begin -- one\n ALTER TABLE orders ADD CONSTRAINT f FOREIGN KEY (id) REFERENCES plain (id); end $$",
];

const REFUSED_DEFINITIONS: &[&str] = &[
    "CREATE TEMP TABLE c () INHERITS (orders)",
    "CREATE SCHEMA s CREATE TABLE t (a int) CREATE VIEW v AS SELECT a FROM t",
    // Whether these fail, or what they show, depends on the masked values.
    "ALTER TABLE customers ALTER COLUMN ssn TYPE int USING ssn::int",
    "ALTER TABLE customers ALTER COLUMN email TYPE varchar(39)",
    "ALTER TABLE customers ALTER COLUMN email TYPE varchar(254) USING email::varchar(39)",
    "ALTER TABLE customers ALTER COLUMN email TYPE varchar(254) USING ssn::varchar(254)",
    "ALTER TABLE customers ALTER COLUMN email TYPE varchar(254) USING lower(email)::varchar(254)",
    "ALTER TABLE customers ALTER COLUMN email TYPE varchar(254) USING email::int::varchar(254)",
    "ALTER TABLE customers ALTER COLUMN email TYPE varchar(254) COLLATE \"C\"",
    "ALTER TABLE customers ALTER COLUMN email TYPE char(254)",
    "ALTER TABLE customers ALTER COLUMN email TYPE other.text",
    "ALTER TABLE customers ADD CONSTRAINT u UNIQUE (ssn)",
    "ALTER TABLE customers ADD EXCLUDE USING gist (ssn WITH =)",
    "ALTER TABLE customers ADD CHECK (ssn > '5')",
    "ALTER TABLE customers ADD COLUMN g text GENERATED ALWAYS AS (ssn) STORED",
    // Blocks of code.
    "DO $$ BEGIN CREATE TYPE mood AS ENUM ('a'); PERFORM f(); END $$",
    "DO $$ BEGIN CREATE TYPE mood AS ENUM ('a'); EXCEPTION WHEN others THEN PERFORM f(); END $$",
    "DO $$ BEGIN CREATE TYPE mood AS ENUM ('a'); EXCEPTION WHEN others THEN null; null; END $$",
    "DO $$ BEGIN CREATE TABLE t AS SELECT ssn FROM customers; END $$",
    "DO $$ DECLARE x int; BEGIN CREATE TYPE mood AS ENUM ('a'); END $$",
    "DO $$ BEGIN EXECUTE 'x'; END $$",
    "DO $$ BEGIN ALTER TABLE customers ADD CONSTRAINT u UNIQUE (ssn); END $$",
    "DO $$ BEGIN ALTER TABLE orders ADD CONSTRAINT c CHECK (peek(note) = ''); END $$",
    "DO $$ BEGIN ALTER TABLE orders DROP COLUMN note; END $$",
    "DO $$ BEGIN CREATE TYPE mood AS ENUM ('a'); END $$ LANGUAGE plpython3u",
    "DO LANGUAGE sql $$ CREATE TYPE mood AS ENUM ('a') $$",
    "DO $$ <<a>> BEGIN CREATE TYPE mood AS ENUM ('a'); END $$",
    "DO $$ BEGIN CREATE TYPE mood AS ENUM ('a'); END; BEGIN DELETE FROM orders; END $$",
    "DO $$ BEGIN END $$",
    "DO $$ $$",
];

fn is_accepted(text: &str) -> bool {
    let outcome = outcome(text, &NameContext::default());
    !outcome.starts_with("refused") && !outcome.starts_with("opaque")
}

#[test]
fn ordinary_definitions_are_accepted() {
    let wrong: Vec<_> = ACCEPTED_DEFINITIONS.iter().filter(|text| !is_accepted(text)).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn definitions_that_test_masked_values_or_run_code_are_refused() {
    let wrong: Vec<_> = REFUSED_DEFINITIONS.iter().filter(|text| is_accepted(text)).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}
