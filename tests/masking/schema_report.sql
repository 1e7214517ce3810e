-- Triggers, views and policies of the usual kinds. Those whose names start with "good" need no remedy.
CREATE TABLE members (id int PRIMARY KEY, email text, plan text);
INSERT INTO members SELECT n, 'member' || n || '@example.org', 'basic' FROM generate_series(1, 150) AS n;
CREATE TABLE notices (member int, template text, note text);
CREATE TABLE history (member int, detail jsonb, logged_at timestamptz);
CREATE TABLE contexts (id int PRIMARY KEY, metadata jsonb, seen_at timestamptz);
CREATE TABLE latest (id int PRIMARY KEY, email text);
INSERT INTO latest SELECT id, email FROM members;
CREATE MATERIALIZED VIEW plans AS SELECT plan, count(*) FROM members GROUP BY 1;
CREATE VIEW good_plans AS SELECT id, plan FROM members;
CREATE VIEW good_emails AS SELECT id, email FROM members;

CREATE FUNCTION email_of(member int) RETURNS text LANGUAGE sql STABLE AS 'SELECT email FROM members WHERE id = member';
CREATE FUNCTION is_reachable(member int) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN email_of(member) IS NOT NULL; END';
CREATE FUNCTION trusted_check(member int) RETURNS bool LANGUAGE sql STABLE SECURITY DEFINER RETURN email_of(member) IS NOT NULL;
CREATE PROCEDURE verify(member int) LANGUAGE sql BEGIN ATOMIC SELECT email FROM members WHERE id = member; END;
CREATE FUNCTION doubled(n int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 2 * n';
CREATE FUNCTION next_code() RETURNS int LANGUAGE sql AS 'SELECT 7';
CREATE FUNCTION tripled(n int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 3 * n';
REVOKE EXECUTE ON FUNCTION doubled, tripled, next_code, trusted_check FROM PUBLIC;
CREATE FUNCTION attach_context() RETURNS int LANGUAGE plpgsql AS $$ BEGIN
  INSERT INTO contexts VALUES (1, '{"ticket": 7}', now())
  ON CONFLICT (id) DO UPDATE SET metadata = excluded.metadata WHERE contexts.metadata <> excluded.metadata;
  RETURN 1;
END $$;

CREATE PROCEDURE pg_temp.add_table(name text, body text) LANGUAGE plpgsql AS $add$ BEGIN
  EXECUTE format('CREATE TABLE %I AS SELECT id, email, 0 AS n FROM members', name);
  EXECUTE format('CREATE FUNCTION %I() RETURNS trigger LANGUAGE plpgsql AS %L', name || '_f', 'DECLARE r record; BEGIN ' || body || '; RETURN NEW; END');
  EXECUTE format('CREATE TRIGGER t AFTER UPDATE ON %I FOR EACH ROW EXECUTE FUNCTION %I()', name, name || '_f');
END $add$;
CALL pg_temp.add_table('good_row', 'INSERT INTO history VALUES (attach_context(), to_jsonb(OLD), now())');
CALL pg_temp.add_table('good_query', 'PERFORM plan FROM members WHERE id = NEW.id AND NEW.email IS NOT NULL; PERFORM FROM good_plans');
CALL pg_temp.add_table('good_dynamic', $$EXECUTE format('INSERT INTO %I SELECT ($1).*', TG_TABLE_NAME || '_past') USING OLD$$);
CREATE TABLE good_dynamic_past (LIKE good_dynamic);
CALL pg_temp.add_table('good_temporary', 'CREATE TEMP TABLE scratch (n int); CREATE INDEX ON scratch (n); TRUNCATE scratch; DROP TABLE scratch');
CALL pg_temp.add_table('copies', $$INSERT INTO notices (member, template, note) SELECT id, 'changed', email FROM members WHERE id = NEW.id$$);
CALL pg_temp.add_table('nested', 'PERFORM is_reachable(NEW.id)');
CALL pg_temp.add_table('by_procedure', 'CALL verify(NEW.id)');
CALL pg_temp.add_table('whole_row', 'SELECT * INTO r FROM members WHERE id = NEW.id');
CALL pg_temp.add_table('by_view', 'SELECT email INTO r FROM good_emails WHERE id = NEW.id');
CALL pg_temp.add_table('dynamic', $$EXECUTE format('SELECT email FROM %I.%I WHERE id = $1', TG_TABLE_SCHEMA, TG_TABLE_NAME) USING NEW.id$$);
CALL pg_temp.add_table('upserts', 'INSERT INTO latest VALUES (NEW.id, NEW.email) ON CONFLICT (id) DO UPDATE SET email = excluded.email');
CALL pg_temp.add_table('creates', $$EXECUTE 'CREATE TABLE IF NOT EXISTS part_' || NEW.id || ' (n int)'$$);
CALL pg_temp.add_table('refreshes', 'REFRESH MATERIALIZED VIEW plans');
CALL pg_temp.add_table('Needs Grant', 'PERFORM trusted_check(NEW.id), doubled(1)');
CALL pg_temp.add_table('reads_closed', 'PERFORM FROM tenants');
CREATE FUNCTION is_older(a int, b int) RETURNS bool LANGUAGE sql STABLE AS 'SELECT length(email_of(a)) > b';
CREATE OPERATOR >>> (FUNCTION = is_older, LEFTARG = int, RIGHTARG = int);
CALL pg_temp.add_table('by_operator', 'PERFORM NEW.id >>> 3');
CREATE TYPE mailbox AS (address text);
CREATE FUNCTION mailbox_of(a int) RETURNS mailbox LANGUAGE sql STABLE AS 'SELECT email_of(a)';
CREATE CAST (int AS mailbox) WITH FUNCTION mailbox_of(int);
CALL pg_temp.add_table('by_cast', 'PERFORM NEW.id::mailbox');
CALL pg_temp.add_table('good_stamp', 'NEW.email = current_user; PERFORM session_user::text');
CALL pg_temp.add_table('guarded', $$IF current_user NOT IN ('shop_app') THEN RAISE insufficient_privilege; END IF$$);
CREATE FUNCTION is_application() RETURNS bool LANGUAGE sql STABLE AS $$ SELECT pg_has_role('shop_app', 'MEMBER') $$;
CALL pg_temp.add_table('guarded_deep', 'IF NOT is_application() THEN RAISE insufficient_privilege; END IF');
CALL pg_temp.add_table('of_superuser', 'PERFORM email_of(NEW.id)');
CREATE TABLE coded (id int, code int DEFAULT next_code());

CREATE FUNCTION login_name() RETURNS text LANGUAGE sql STABLE AS 'SELECT current_user::text';
CREATE FUNCTION is_mine(owner text) RETURNS bool LANGUAGE plpgsql STABLE AS 'BEGIN RETURN owner = public.login_name(); END';
CREATE FUNCTION tenant() RETURNS int LANGUAGE sql STABLE AS $$ SELECT COALESCE(current_setting('app.current_user_id', true), '1')::int $$;
CREATE FUNCTION is_basic(member int) RETURNS bool LANGUAGE sql STABLE AS 'SELECT count(*) > 0 FROM public.good_plans WHERE id = member';

CREATE PROCEDURE pg_temp.add_policy(name text, is_forced bool, policy text) LANGUAGE plpgsql AS $$ BEGIN
  EXECUTE format('CREATE TABLE %I AS SELECT id, email, CASE WHEN id < 3 THEN %L END AS kind FROM members', name, 'shop_app');
  EXECUTE format('ALTER TABLE %I ENABLE ROW LEVEL SECURITY, %s FORCE ROW LEVEL SECURITY', name, CASE WHEN is_forced THEN '' ELSE 'NO' END);
  EXECUTE format('CREATE POLICY p ON %I %s', name, policy);
END $$;
CALL pg_temp.add_policy('good_tenants', true, 'USING (id = tenant())');
CALL pg_temp.add_policy('tenants', false, $$USING (email = current_setting('app.email', true) OR is_reachable(id))$$);
CALL pg_temp.add_policy('restrictive', false, 'AS RESTRICTIVE USING (id = 1)');
CALL pg_temp.add_policy('for_main', true, 'TO shop_app USING (id < 5)');
CALL pg_temp.add_policy('for_roles', true, 'USING (id < 6)');
CALL pg_temp.add_policy('by_tag', true, 'USING (kind IS NOT NULL)');
CALL pg_temp.add_policy('by_name', true, $$USING (kind = current_user AND kind <> 'a current_user') WITH CHECK (kind = session_user)$$);
CALL pg_temp.add_policy('by_membership', true, $$USING (pg_has_role('shop_app', 'MEMBER') AND id < 7)$$);
CALL pg_temp.add_policy('deep', true, 'USING (is_mine(kind))');
CALL pg_temp.add_policy('ungranted', true, 'USING (tripled(id) < 10)');

CREATE TABLE owned AS SELECT id, CASE WHEN id < 3 THEN 'shop_app' END AS kind FROM members;
CREATE VIEW own_rows WITH (security_barrier) AS SELECT id FROM owned WHERE kind = current_user;
CREATE VIEW deep_rows AS SELECT id FROM owned WHERE is_mine(kind);
CREATE VIEW tenant_ids AS SELECT id FROM tenants;
CREATE VIEW doubles AS SELECT doubled(id) AS id FROM good_plans;
CREATE VIEW basics AS SELECT id FROM owned WHERE is_basic(id);
ANALYZE;
