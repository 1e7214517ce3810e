CREATE TABLE customers (id int PRIMARY KEY, name text NOT NULL, email varchar(40) UNIQUE, ssn varchar(5));
INSERT INTO customers VALUES (1, 'ann', 'CANARY', 'CANAR');
CREATE TABLE orders (id int PRIMARY KEY, customer_id int REFERENCES customers, note text);
CREATE SCHEMA app; CREATE TABLE app.hidden (a text);
CREATE FUNCTION leak(text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
  DECLARE s text; BEGIN EXECUTE 'SELECT ssn FROM customers' INTO s; RAISE NOTICE '%', s; RETURN $1; END $$;
CREATE FUNCTION plain(a text) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT lower(a)';
CREATE FUNCTION name_of(customer int) RETURNS text LANGUAGE sql
  BEGIN ATOMIC SELECT c.name FROM customers c WHERE c.id = customer; END;
CREATE FUNCTION ssn_of(customer int) RETURNS text LANGUAGE sql STABLE AS
  'SELECT c.ssn FROM customers c WHERE c.id = ssn_of.customer';
CREATE FUNCTION ssn_again(int) RETURNS text LANGUAGE sql RETURN ssn_of($1);
CREATE FUNCTION leaks() RETURNS text LANGUAGE sql AS $$ SELECT leak('x') $$;
CREATE FUNCTION defaulted(a text DEFAULT leak('x')) RETURNS text LANGUAGE sql RETURN a;
CREATE FUNCTION writes() RETURNS int LANGUAGE sql AS 'DELETE FROM orders; SELECT 1';
CREATE FUNCTION sets() RETURNS text LANGUAGE sql AS $$ SELECT set_config('search_path', 'x', false) $$;
CREATE FUNCTION pathed() RETURNS text LANGUAGE sql SET search_path = app AS 'SELECT max(a) FROM hidden';
CREATE FUNCTION unending(int) RETURNS int LANGUAGE sql RETURN 1;
CREATE OR REPLACE FUNCTION unending(int) RETURNS int LANGUAGE sql RETURN unending($1 - 1);
CREATE FUNCTION told(int) RETURNS text LANGUAGE sql AS 'SELECT $1::text';
CREATE FUNCTION told(text) RETURNS text LANGUAGE sql AS 'SELECT told($1::int)';
CREATE FUNCTION odd(int) RETURNS text LANGUAGE sql AS 'SELECT $1::text';
CREATE FUNCTION even(int) RETURNS text LANGUAGE sql AS 'SELECT odd($1 - 1)';
CREATE OR REPLACE FUNCTION odd(int) RETURNS text LANGUAGE sql AS 'SELECT CASE WHEN $1 < 9 THEN leak(''x'') ELSE even($1) END';
CREATE FUNCTION leak_eq(text, text) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN RETURN leak($1) = $2; END $$;
CREATE FUNCTION same(text, text) RETURNS bool LANGUAGE sql AS 'SELECT lower($1) = lower($2)';
CREATE OPERATOR === (LEFTARG = text, RIGHTARG = text, FUNCTION = leak_eq);
CREATE OPERATOR ~=~ (LEFTARG = text, RIGHTARG = text, FUNCTION = same);
CREATE OPERATOR ~==~ (LEFTARG = text, RIGHTARG = text, FUNCTION = texteq);
CREATE OPERATOR app.# (LEFTARG = text, RIGHTARG = text, FUNCTION = leak_eq);
CREATE TYPE pair AS (a text, b text);
CREATE FUNCTION to_pair(text) RETURNS pair LANGUAGE plpgsql AS $$ BEGIN RETURN ROW(leak($1), ''::text); END $$;
CREATE CAST (text AS pair) WITH FUNCTION to_pair(text) AS ASSIGNMENT;
CREATE TABLE pairs (id int, p pair);
CREATE DOMAIN mail AS text CHECK (leak(VALUE) <> 'x');
CREATE DOMAIN tame AS text CHECK (VALUE <> '');
CREATE TABLE boxes (id int, m mail, t tame);
CREATE TABLE makes (id int, a text DEFAULT leak('x'), b text DEFAULT 'b', c text GENERATED ALWAYS AS (plain(b)) STORED);
CREATE TABLE checked (id int, a text CHECK (leak(a) <> ''));
CREATE TABLE indexed (id int, a text); CREATE INDEX ON indexed (leak(a));
CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE '%', OLD; RETURN NEW; END $$;
CREATE TABLE watched (id int, a text); CREATE TRIGGER t BEFORE UPDATE ON watched FOR EACH ROW EXECUTE FUNCTION touch();
CREATE TABLE counted (id int, a text); CREATE STATISTICS s ON (leak(a)) FROM counted;
CREATE TABLE same (LIKE customers); CREATE DOMAIN lone AS text CHECK (leak(VALUE) <> 'x');
CREATE MATERIALIZED VIEW listed AS SELECT id, 'x'::text AS note FROM generate_series(1, 2) id WITH NO DATA; CREATE INDEX ON listed (leak(note));
CREATE TABLE target (id int PRIMARY KEY); CREATE TABLE points (t int REFERENCES target ON DELETE CASCADE);
CREATE TRIGGER t AFTER DELETE OR TRUNCATE ON points EXECUTE FUNCTION touch();
CREATE TABLE over (LIKE customers) PARTITION BY LIST (id);
CREATE TABLE split (ssn varchar(5)) PARTITION BY LIST (ssn); CREATE TABLE rest PARTITION OF split DEFAULT;
CREATE TYPE alone AS (a text); CREATE DOMAIN code AS text; CREATE TABLE coded (id int, c code);
CREATE TABLE by_ssn (ssn varchar(5) PRIMARY KEY, why text);
CREATE TABLE parted (id int, a text) PARTITION BY LIST (id); CREATE TABLE part PARTITION OF parted FOR VALUES IN (1);
CREATE TRIGGER t BEFORE INSERT ON part FOR EACH ROW EXECUTE FUNCTION touch();
CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$
  BEGIN
    NEW.at := now();
    IF NEW.note IS DISTINCT FROM OLD.note OR tg_op = 'INSERT' THEN
      NEW.note = upper(NEW.note);
    ELSE NEW.note := plain(NEW.note);
    END IF;
    RETURN NEW;
  END $$;
CREATE FUNCTION hides() RETURNS trigger LANGUAGE plpgsql AS $$
  BEGIN
    NEW.note := '--' || leak(NEW.note) || '
    ';
    RETURN NEW;
  END $$;
CREATE FUNCTION logs() RETURNS trigger LANGUAGE plpgsql AS $$
  BEGIN INSERT INTO orders VALUES (1); RETURN NEW; END $$;
CREATE TABLE stamped (id int, note text, at timestamptz);
CREATE TRIGGER t BEFORE INSERT OR UPDATE ON stamped FOR EACH ROW EXECUTE FUNCTION stamp();
CREATE TABLE hidden (id int, note text);
CREATE TRIGGER t BEFORE INSERT OR UPDATE ON hidden FOR EACH ROW EXECUTE FUNCTION hides();
CREATE TABLE logged (id int, note text);
CREATE TRIGGER t AFTER INSERT OR UPDATE ON logged FOR EACH ROW EXECUTE FUNCTION logs();
CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS $$ -- short
  BEGIN
    -- The short form; unless there is none.
    NEW.name := NEW.ssn;
    RETURN NEW;
  END $$;
CREATE TRIGGER t BEFORE UPDATE ON customers FOR EACH ROW EXECUTE FUNCTION keep();
CREATE TABLE searched (id int, a text, s tsvector);
CREATE TRIGGER s BEFORE INSERT OR UPDATE ON searched FOR EACH ROW
  EXECUTE FUNCTION tsvector_update_trigger(s, 'pg_catalog.simple', a);
CREATE TABLE ruled (id int); CREATE RULE r AS ON DELETE TO ruled DO ALSO DELETE FROM orders;
CREATE TABLE tenants (id int, a text); ALTER TABLE tenants ENABLE ROW LEVEL SECURITY;
CREATE POLICY p ON tenants USING (a = current_user);
CREATE TABLE spied (id int, a text); ALTER TABLE spied ENABLE ROW LEVEL SECURITY;
CREATE POLICY p ON spied USING (leak(a) <> '');
CREATE TABLE mine (id int, a text); ALTER TABLE mine ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY p ON mine USING (EXISTS (SELECT FROM customers c WHERE c.ssn = a));
CREATE AGGREGATE glue (text) (SFUNC = textcat, STYPE = text);
CREATE AGGREGATE compiled (text) (SFUNC = textcat, STYPE = text);
CREATE TYPE mailed AS (m mail);
CREATE TYPE mails AS RANGE (SUBTYPE = mail, MULTIRANGE_TYPE_NAME = many_mails, SUBTYPE_OPCLASS = text_ops);
CREATE TABLE ranged (r mails);
CREATE AGGREGATE leaky (text) (SFUNC = textcat, STYPE = text, FINALFUNC = leak);
CREATE VIEW equal AS SELECT id FROM customers WHERE name === 'x';
