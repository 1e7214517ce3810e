-- title: Change of administrators
-- severity: high
-- interval: 30s
-- key: summary
-- on: control_event

-- Somebody joined or left the group admins, or an administrator was enabled or disabled. The first administrator is not reported.
WITH events AS (
    -- Several control plane nodes can record the same event.
    SELECT event_seq, kind, actor, payload, min(time) AS time, min(lake_index) AS lake_index
    FROM control_events
    WHERE kind IN ('principal_added', 'principal_groups_set', 'principal_disabled', 'principal_enabled')
    GROUP BY event_seq, kind, actor, payload
), changes AS (
    SELECT event_seq, kind, actor, time, lake_index,
        coalesce(payload::jsonb ->> 'id', payload::jsonb -> 'principal' ->> 'id') AS member,
        strpos(coalesce(payload::jsonb ->> 'groups', payload::jsonb -> 'principal' ->> 'groups'), '"admins"') > 0 AS is_admin
    FROM events
), history AS (
    SELECT *,
        coalesce(max(CASE WHEN is_admin THEN event_seq END) OVER earlier, 0)
            > coalesce(max(CASE WHEN NOT is_admin THEN event_seq END) OVER earlier, 0) AS was_admin,
        row_number() OVER (ORDER BY event_seq) = 1 AND kind = 'principal_added' AND actor = 'system' AS is_first
    FROM changes
    WINDOW earlier AS (PARTITION BY member ORDER BY event_seq ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING)
)
SELECT time, lake_index, member, actor AS subject, member AS involved,
    CASE WHEN actor = 'system' THEN 'The identity provider' ELSE actor END || CASE
        WHEN kind = 'principal_disabled' THEN ' disabled the administrator ' || member
        WHEN kind = 'principal_enabled' THEN ' enabled the administrator ' || member
        WHEN is_admin THEN ' made ' || member || ' an administrator'
        ELSE ' removed ' || member || ' from the administrators'
    END AS summary
FROM history
WHERE lake_index BETWEEN :first_record AND :last_record AND NOT is_first AND coalesce(is_admin <> was_admin, was_admin)
