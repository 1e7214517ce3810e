-- Administrative commands denied in the period.
CREATE TABLE refused_commands AS
SELECT time, event_seq, actor, said(payload, 'command') AS command, said(payload, 'reason') AS reason,
    CAST(said(payload, 'unnamed') AS INTEGER) AS unnamed
FROM events, settings
WHERE kind = 'command_refused' AND time >= period_start ORDER BY n;
