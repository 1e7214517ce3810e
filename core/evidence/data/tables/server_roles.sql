-- Each server's login roles, from the last list before the period ended, and whether Writ uses each role on that server.
CREATE TABLE server_roles AS
WITH lists AS MATERIALIZED (
    -- The `host:port` part of `host:port/database`.
    SELECT *, iif(instr(server, '/'), rtrim(server, replace(server, '/', '')), server || '/') AS host
    FROM role_lists
    WHERE lake_index IN (SELECT max(lake_index) FROM role_lists, settings WHERE time < period_end GROUP BY server)
), logins AS (SELECT host, own_role FROM lists UNION SELECT host, role FROM lists JOIN limited_roles USING (lake_index))
SELECT database, role, TRUE AS can_login, superuser, (host, role) IN logins AS used_by_writ, valid_until
FROM lists JOIN roles USING (lake_index) ORDER BY server, roles.rowid;
