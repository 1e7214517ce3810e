-- title: Witness does not cosign
-- severity: high
-- interval: 5m
-- key: witness
-- on: intent, control_event, server_sessions, source_started

-- A witness has failed to cosign the lake's checkpoints at least twice in a row. The table has only the present state, so the range of
-- records only determines when the rule runs.
SELECT witness, 'The witness ' || witness || ' ' || problem AS summary
FROM witnesses
WHERE failures >= 2 AND :first_record <= :last_record
