-- title: Change of administrators
-- severity: high
-- interval: 30s
-- key: summary
-- on: control_event

-- Somebody joined or left the group admins, or an administrator was enabled or disabled. The first administrator is not reported.
WITH changes AS (
    SELECT min(time) AS time, min(lake_index) AS lake_index, actor, payload::jsonb ->> 'id' AS member, payload::jsonb ->> 'change' AS change
    FROM control_events
    WHERE kind = 'administrator_changed' AND lake_index >= :history_record
    -- Several control plane nodes can record the same event.
    GROUP BY event_seq, actor, payload
)
SELECT time, lake_index, member, actor AS subject, member AS involved,
    CASE WHEN actor = 'system' THEN 'The identity provider' ELSE actor END || CASE change
        WHEN 'disabled' THEN ' disabled the administrator ' || member
        WHEN 'enabled' THEN ' enabled the administrator ' || member
        WHEN 'joined' THEN ' made ' || member || ' an administrator'
        ELSE ' removed ' || member || ' from the administrators'
    END AS summary
FROM changes
WHERE lake_index BETWEEN :first_record AND :last_record
