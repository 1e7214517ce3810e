-- Failed logins in the period.
CREATE TABLE connections_refused AS
SELECT time, lake_index, client_address, claimed_user, database, sqlstate FROM refusals WHERE in_period;
