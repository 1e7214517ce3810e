-- Account changes in the period, with author, old value and new value.
CREATE TABLE account_changes AS
SELECT time, event_seq, kind, id AS subject, actor,
    CASE kind
        WHEN 'principal_groups_set' THEN coalesce((
            SELECT iif(kind = 'principal_added', said(payload, 'principal', 'groups'), said(payload, 'groups')) FROM events
            WHERE id = e.id AND n < e.n AND kind IN ('principal_added', 'principal_groups_set') ORDER BY n DESC LIMIT 1
        ), '')
        WHEN 'principal_disabled' THEN 'enabled'
        WHEN 'principal_enabled' THEN 'disabled'
        WHEN 'password_removed' THEN 'password ' || CAST(said(payload, 'number') AS INTEGER)
        ELSE ''
    END AS "before",
    CASE kind
        WHEN 'principal_added' THEN said(payload, 'principal', 'groups')
        WHEN 'principal_groups_set' THEN said(payload, 'groups')
        WHEN 'principal_disabled' THEN 'disabled'
        WHEN 'principal_enabled' THEN 'enabled'
        WHEN 'password_set' THEN 'password ' || CAST(said(payload, 'number') AS INTEGER)
        ELSE ''
    END AS "after"
FROM events e, settings
WHERE time >= period_start
  AND kind IN ('principal_added', 'principal_groups_set', 'principal_disabled', 'principal_enabled', 'password_set', 'password_removed')
ORDER BY n;
