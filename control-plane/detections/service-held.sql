-- title: A service waited in vain
-- severity: medium
-- interval: 30s
-- key: subject, environment, database
-- on: control_event

-- Policy held a statement of a service, and the request ended before anybody decided it. The application sees only a
-- hang and then an error.
WITH ended AS (
    SELECT min(e.time) AS time, min(e.lake_index) AS lake_index, a.principal, a.environment, a.database_name, a.session_id
    FROM control_events e JOIN records a ON a.approval_id = e.approval_id
    WHERE e.kind IN ('approval_expired', 'approval_cancelled') AND e.lake_index >= :history_record
      AND a.event_kind = 'approval_requested' AND a.lake_index >= :history_record AND a.principal LIKE 'service:%' AND a.session_id <> 'all'
      AND e.approval_id NOT IN (SELECT approval_id FROM control_events WHERE kind = 'approval_granted' AND lake_index >= :history_record)
    -- Several control plane nodes can record the same event.
    GROUP BY e.event_seq, a.principal, a.environment, a.database_name, a.session_id
    HAVING min(e.lake_index) BETWEEN :first_record AND :last_record
)
SELECT max(time) AS time, max(lake_index) AS lake_index, principal AS subject, environment, database_name AS database,
    max(session_id) AS session_id, count(*) AS occurrences,
    principal || ' waited for an approval in ' || database_name || ', and nobody decided' AS summary
FROM ended
GROUP BY principal, environment, database_name
