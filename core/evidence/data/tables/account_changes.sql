-- Account changes in the period, with author, old value and new value.
CREATE TABLE account_changes AS
SELECT time, event_seq, iif(kind = 'access_granted' AND said(payload, 'emergency') = TRUE, 'emergency_access', kind) AS kind,
    iif(kind = 'invitation_issued', said(payload, 'principal'), id) AS subject, actor,
    CASE kind
        WHEN 'principal_groups_set' THEN coalesce((
            SELECT iif(kind = 'principal_added', said(payload, 'principal', 'groups'), said(payload, 'groups')) FROM events
            WHERE id = e.id AND n < e.n AND kind IN ('principal_added', 'principal_groups_set') ORDER BY n DESC LIMIT 1
        ), '')
        WHEN 'principal_disabled' THEN 'enabled'
        WHEN 'principal_enabled' THEN 'disabled'
        WHEN 'access_revoked' THEN said(payload, 'group') || ' under request ' || said(payload, 'request')
        WHEN 'password_removed' THEN 'password ' || CAST(said(payload, 'number') AS INTEGER)
        ELSE ''
    END AS "before",
    CASE kind
        WHEN 'principal_added' THEN said(payload, 'principal', 'groups')
        WHEN 'principal_groups_set' THEN said(payload, 'groups')
        WHEN 'principal_disabled' THEN 'disabled'
        WHEN 'principal_enabled' THEN 'enabled'
        WHEN 'access_granted' THEN said(payload, 'group') || ' under request ' || said(payload, 'request')
        WHEN 'password_set' THEN 'password ' || CAST(said(payload, 'number') AS INTEGER)
        WHEN 'login_key_confirmed' THEN 'on a control plane machine'
        WHEN 'invitation_issued' THEN 'on a control plane machine'
        ELSE ''
    END AS "after",
    -- The command that uses an approval of a change logs that use first, with the same time and actor.
    coalesce((SELECT id FROM events WHERE time = e.time AND actor = e.actor AND n < e.n AND kind = 'approval_used' AND said(payload, 'key') = id
              ORDER BY n DESC LIMIT 1), '') AS approval_id
FROM events e, settings
WHERE time >= period_start
  AND (kind IN ('principal_added', 'principal_groups_set', 'principal_disabled', 'principal_enabled', 'password_set', 'password_removed',
                'access_granted', 'access_revoked')
       OR kind IN ('login_key_confirmed', 'invitation_issued') AND actor = 'system')
ORDER BY n;
