-- Lists the objects of a database, as: identity, name, the table that it belongs to, whether it is code, the text to show, and a
-- digest of its definition. It locks no table and returns no literal. The search path must be pg_catalog.
WITH schemas AS (
  SELECT oid, nspname, CASE nspname WHEN 'public' THEN '' ELSE quote_ident(nspname) || '.' END AS prefix
  FROM pg_namespace WHERE nspname !~ '^pg_' AND nspname <> 'information_schema'
), of_extensions AS (
  SELECT objid FROM pg_depend WHERE deptype = 'e'
), relations AS (
  SELECT c.*, s.prefix || quote_ident(c.relname) AS name FROM pg_class AS c JOIN schemas AS s ON s.oid = c.relnamespace
), tables AS (
  SELECT * FROM relations WHERE relkind IN ('r', 'p', 'f', 'c')
), objects (identity, name, owner, is_code, shown, definition) AS (
  SELECT NULL::text, 'schema ' || quote_ident(nspname), '', false, '', '' FROM schemas
  UNION ALL
  SELECT NULL, 'extension ' || quote_ident(extname), '', true, extversion, '' FROM pg_extension
  UNION ALL
  SELECT 'table ' || oid, CASE relkind WHEN 'c' THEN 'type ' ELSE 'table ' END || name, '', false, CASE WHEN relrowsecurity THEN 'row security' ELSE '' END,
    concat(oid, relowner, relpersistence, relforcerowsecurity, relispartition)
  FROM tables WHERE oid NOT IN (TABLE of_extensions)
  UNION ALL
  SELECT 'column ' || t.oid || '.' || a.attnum, 'column ' || t.name || '.' || quote_ident(a.attname), 'table ' || t.oid, false,
    format_type(a.atttypid, a.atttypmod) || CASE WHEN a.attnotnull THEN ' not null' ELSE '' END, concat(a.attnum, a.attidentity, d.adbin)
  FROM tables AS t JOIN pg_attribute AS a ON a.attrelid = t.oid AND a.attnum > 0 AND NOT a.attisdropped
  LEFT JOIN pg_attrdef AS d ON d.adrelid = t.oid AND d.adnum = a.attnum
  WHERE t.oid NOT IN (TABLE of_extensions)
  UNION ALL
  SELECT NULL, 'index ' || r.name, 'table ' || t.oid, false,
    concat_ws(' ', CASE WHEN NOT i.indisvalid THEN 'invalid' END, CASE WHEN i.indisunique THEN 'unique' END, 'on', t.name),
    concat(i.indkey, i.indexprs, i.indpred)
  FROM pg_index AS i JOIN relations AS r ON r.oid = i.indexrelid JOIN relations AS t ON t.oid = i.indrelid
  UNION ALL
  SELECT 'constraint ' || t.oid || '.' || k.conname, 'constraint ' || quote_ident(k.conname) || ' on ' || t.name, 'table ' || t.oid, false, '',
    concat(k.contype, k.conkey, k.confrelid, k.confdeltype, k.confupdtype, k.convalidated, k.conbin)
  FROM pg_constraint AS k JOIN tables AS t ON t.oid = k.conrelid WHERE k.contype IN ('c', 'f')
  UNION ALL
  SELECT NULL, 'sequence ' || name, '', false, '', '' FROM relations AS r
  WHERE relkind = 'S' AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = r.oid AND deptype IN ('a', 'i'))
  UNION ALL
  SELECT NULL, CASE t.typtype WHEN 'd' THEN 'domain ' ELSE 'type ' END || s.prefix || quote_ident(t.typname), '', t.typtype = 'd', '',
    concat(t.typdefaultbin, ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = t.oid ORDER BY 1),
      ARRAY(SELECT oid FROM pg_constraint WHERE contypid = t.oid ORDER BY 1))
  FROM pg_type AS t JOIN schemas AS s ON s.oid = t.typnamespace WHERE t.typtype IN ('d', 'e', 'r') AND t.oid NOT IN (TABLE of_extensions)
  UNION ALL
  -- Anybody who owns an extension can add a function to it, so only compiled members are left out.
  SELECT NULL, 'function ' || regexp_replace(p.oid::regprocedure::text, '^public[.]', ''), '', true,
    CASE WHEN p.prosecdef THEN 'security definer' ELSE '' END, concat(p.prosrc, p.prosqlbody, p.proconfig, p.proargdefaults, p.proowner)
  FROM pg_proc AS p JOIN schemas AS s ON s.oid = p.pronamespace WHERE p.prolang NOT IN (12, 13) OR p.oid NOT IN (TABLE of_extensions)
  UNION ALL
  SELECT NULL, CASE w.rulename WHEN '_RETURN' THEN 'view ' ELSE 'rule ' || quote_ident(w.rulename) || ' on ' END || r.name, '', true, '',
    concat(w.ev_enabled, w.ev_qual, w.ev_action, r.reloptions)
  FROM pg_rewrite AS w JOIN relations AS r ON r.oid = w.ev_class
  UNION ALL
  SELECT NULL, 'trigger ' || quote_ident(g.tgname) || ' on ' || r.name, '', true, CASE g.tgenabled WHEN 'D' THEN 'disabled' ELSE '' END,
    concat(g.tgfoid, g.tgtype, g.tgenabled, g.tgattr, g.tgargs, g.tgqual)
  FROM pg_trigger AS g JOIN relations AS r ON r.oid = g.tgrelid WHERE NOT g.tgisinternal AND g.tgfoid::regproc::text NOT IN ('writ.capture', 'writ.mark_uncovered_writes')
  UNION ALL
  SELECT NULL, 'policy ' || quote_ident(p.polname) || ' on ' || r.name, '', true, '', concat(p.polcmd, p.polpermissive, p.polroles, p.polqual, p.polwithcheck)
  FROM pg_policy AS p JOIN relations AS r ON r.oid = p.polrelid
  UNION ALL
  SELECT NULL, 'event trigger ' || quote_ident(evtname), '', true, '', concat(evtevent, evtfoid, evtenabled) FROM pg_event_trigger
  UNION ALL
  SELECT NULL, 'operator ' || oid::regoperator, '', true, '', oprcode::text FROM pg_operator WHERE oid >= 16384 AND oid NOT IN (TABLE of_extensions)
  UNION ALL
  SELECT NULL, format('cast from %s to %s', castsource::regtype, casttarget::regtype), '', true, '', concat(castfunc, castcontext)
  FROM pg_cast WHERE oid >= 16384 AND oid NOT IN (TABLE of_extensions)
  UNION ALL
  SELECT NULL, 'role ' || quote_ident(rolname), '', false, CASE WHEN rolcanlogin THEN 'can log in' ELSE '' END,
    concat(rolsuper, rolcreaterole, rolbypassrls, rolconfig, ARRAY(SELECT roleid FROM pg_auth_members WHERE member = r.oid ORDER BY 1))
  FROM pg_roles AS r
  UNION ALL
  SELECT NULL, 'grant on ' || r.name || ' to ' || CASE g.grantee WHEN 0 THEN 'PUBLIC' ELSE g.grantee::regrole::text END,
    'role ' || pg_get_userbyid(g.grantee), false, string_agg(DISTINCT g.privilege_type, ', '), count(*)::text
  FROM relations AS r, LATERAL (SELECT r.relacl UNION ALL SELECT attacl FROM pg_attribute WHERE attrelid = r.oid AND NOT attisdropped) AS a (acl),
    aclexplode(a.acl) AS g
  WHERE g.grantee <> r.relowner GROUP BY r.name, g.grantee
)
SELECT coalesce(identity, name), name, owner, is_code, shown, encode(sha256(convert_to(definition, getdatabaseencoding())), 'hex') FROM objects
