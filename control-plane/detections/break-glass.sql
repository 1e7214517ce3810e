-- title: Break-glass access
-- severity: high
-- interval: 30s
-- key: request
-- on: control_event

-- Somebody took emergency access, which needs no approval.
SELECT min(time) AS time, min(lake_index) AS lake_index, payload::jsonb ->> 'id' AS subject, payload::jsonb ->> 'request' AS request,
    (payload::jsonb ->> 'id') || ' took emergency access to the group ' || (payload::jsonb ->> 'group') AS summary
FROM control_events
WHERE kind = 'access_granted' AND lake_index >= :history_record AND payload::jsonb ->> 'emergency' = 'true'
-- Several control plane nodes can record the same event.
GROUP BY event_seq, payload
HAVING min(lake_index) BETWEEN :first_record AND :last_record
