-- Sessions that started in the period. Each ends at the next close with its id, unless the id has been reused.
CREATE INDEX opened_by_id ON sessions_opened (session_id);
CREATE INDEX closed_by_id ON sessions_closed (session_id);

CREATE TABLE sessions AS
SELECT time, lake_index, session_id, actor_user, environment, database, authentication, tls, (
    SELECT c.time
    FROM sessions_closed c
    WHERE c.session_id = s.session_id AND c.lake_index > s.lake_index
      AND NOT EXISTS (SELECT * FROM sessions_opened other
                      WHERE other.session_id = s.session_id AND other.in_period
                        AND other.lake_index > s.lake_index AND other.lake_index < c.lake_index)
    ORDER BY c.lake_index LIMIT 1
) AS ended_at, min(idle_timeout, 2147483647) AS idle_timeout_seconds, min(max_session, 2147483647) AS max_session_seconds,
    NULL AS overrun_seconds, notice_sent, login_methods, client_address, application AS application_name
FROM sessions_opened s LEFT JOIN session_controls USING (lake_index)
WHERE in_period;

UPDATE sessions SET overrun_seconds = max((us(ended_at) - us(time)) / 1000000 - max_session_seconds, 0)
WHERE ended_at IS NOT NULL AND max_session_seconds > 0;

CREATE INDEX sessions_by_time ON sessions (time, lake_index);
CREATE INDEX sessions_by_id ON sessions (session_id);
