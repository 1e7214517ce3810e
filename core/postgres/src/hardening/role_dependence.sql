callable AS (
  SELECT f.oid, f.proname, f.prosecdef, f.prosrc, COALESCE(f.prosqlbody::pg_catalog.text, '') AS tree
  FROM pg_catalog.pg_proc AS f
  WHERE f.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid AND f.prorettype OPERATOR(pg_catalog.<>) 2279::pg_catalog.oid
    -- These two give a limited role the main login's name.
    AND NOT (f.proname OPERATOR(pg_catalog.=) ANY ('{writ_current_user,writ_session_user}'::pg_catalog.name[])
      AND 0 OPERATOR(pg_catalog.<) ANY (ARRAY[pg_catalog.strpos(f.prosrc, $current_user_branch), pg_catalog.strpos(f.prosrc, $session_user_branch)]))
), role_pattern AS (
  -- Matches the stored form of current_user, of its synonyms, and of a privilege inquiry that names no user.
  SELECT pg_catalog.format('SQLVALUEFUNCTION :op (9|10|11|12) |:funcid (%s) ', pg_catalog.string_agg(f.oid::pg_catalog.text, '|')) AS of_tree
  FROM pg_catalog.pg_proc AS f
  WHERE f.oid OPERATOR(pg_catalog.<) 16384::pg_catalog.oid
    AND f.proname OPERATOR(pg_catalog.~) '^(current_user|session_user|getpgusername|pg_has_role|has_.*_privilege)$'
    AND f.pronargs OPERATOR(pg_catalog.<) CASE WHEN f.proname OPERATOR(pg_catalog.=) 'has_column_privilege' THEN 4 ELSE 3 END
), role_dependent (oid, origin, by_session) AS (
  -- The functions whose result can depend on the caller's role. The body of `origin` asks for that role.
  -- SECURITY DEFINER fixes current_user, but not session_user.
  SELECT f.oid, f.oid, s.by_session
  FROM callable AS f, role_pattern AS p, LATERAL (
    SELECT f.prosrc OPERATOR(pg_catalog.~*) '\msession_user\M' OR f.tree OPERATOR(pg_catalog.~) 'SQLVALUEFUNCTION :op 12 ') AS s (by_session)
  WHERE (s.by_session OR NOT f.prosecdef) AND (f.tree OPERATOR(pg_catalog.~) p.of_tree
    OR f.prosrc OPERATOR(pg_catalog.~*) '(?<![\w."''])(current_user|current_role|session_user)\M|("current_user"|"session_user"|getpgusername)\s*\('
    -- The synonym `user` is also a common word, so it counts only where a value must be.
    OR f.prosrc OPERATOR(pg_catalog.~*) '(\mselect|\mreturn|=)\s+user\M(?![.("])|(?<![\w."''])user\s*(=|::)'
    OR f.prosrc OPERATOR(pg_catalog.~*) '\m(pg_has_role|has_[a-z_]+_privilege)"?\s*\((?!\s*[\w"]+\.writ_(current|session)_user)')
  UNION
  SELECT caller.oid, d.origin, d.by_session
  FROM role_dependent AS d JOIN callable AS callee ON callee.oid OPERATOR(pg_catalog.=) d.oid, callable AS caller
  WHERE (d.by_session OR NOT caller.prosecdef) AND CASE
    WHEN pg_catalog.strpos(pg_catalog.lower(caller.prosrc), pg_catalog.lower(callee.proname)) OPERATOR(pg_catalog.>) 0
    THEN EXISTS (SELECT FROM pg_catalog.regexp_matches(caller.prosrc, '("[^"]+"|[\w$]+)\s*\(', 'g') AS called
      WHERE pg_catalog.lower(pg_catalog.btrim(called[1], '"')) OPERATOR(pg_catalog.=) pg_catalog.lower(callee.proname))
    ELSE pg_catalog.strpos(caller.tree, pg_catalog.format('funcid %s ', callee.oid)) OPERATOR(pg_catalog.>) 0 END
), extension_members AS (
  SELECT d.classid, d.objid FROM pg_catalog.pg_depend AS d WHERE d.deptype OPERATOR(pg_catalog.=) 'e'::pg_catalog."char"
), stored_expressions AS (
  -- Printing a policy or a view would wait for locks, so its stored form is examined.
  SELECT true AS is_policy, p.oid, pg_catalog.concat(p.polqual::pg_catalog.text, p.polwithcheck::pg_catalog.text) AS tree
  FROM pg_catalog.pg_policy AS p
  UNION ALL
  SELECT false, w.ev_class, w.ev_action::pg_catalog.text FROM pg_catalog.pg_rewrite AS w
  WHERE w.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
), role_inquiries AS (
  -- The policies and views that depend on the role. `origin` is NULL if the expression itself asks for the role.
  SELECT e.is_policy, e.oid, NULL::pg_catalog.oid AS origin FROM stored_expressions AS e, role_pattern AS p
  WHERE e.tree OPERATOR(pg_catalog.~) p.of_tree
    -- An extension's views list the objects that their reader may use, as information_schema does.
    AND (e.is_policy OR e.tree OPERATOR(pg_catalog.~) 'SQLVALUEFUNCTION :op (9|10|11|12) ' OR e.oid OPERATOR(pg_catalog.<>) ALL (
      SELECT x.objid FROM extension_members AS x WHERE x.classid OPERATOR(pg_catalog.=) 1259::pg_catalog.oid))
  UNION
  SELECT e.is_policy, e.oid, d.origin
  FROM stored_expressions AS e, pg_catalog.regexp_matches(e.tree, ':(?:op)?funcid ([0-9]{5,})', 'g') AS called, role_dependent AS d
  WHERE d.oid OPERATOR(pg_catalog.=) called[1]::pg_catalog.oid
)
