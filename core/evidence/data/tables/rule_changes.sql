-- Changes to policies, environments, databases, classifications, sign-on and the two-administrator rule in the period, and deployments.
CREATE TABLE rule_changes AS
SELECT time, event_seq, kind, actor,
    CASE kind
        WHEN 'policies_applied' THEN said(payload, 'files', 'name')
        WHEN 'environment_set' THEN said(payload, 'environment', 'name')
        WHEN 'database_set' THEN said(payload, 'database', 'name')
        WHEN 'database_removed' THEN said(payload, 'name')
        WHEN 'classification_detected' THEN said(payload, 'database') || ': ' || coalesce(json_array_length(payload, '$.columns'), 0) || ' columns'
        WHEN 'classification_overridden' THEN
            said(payload, 'database') || ' ' || said(payload, 'classification', 'column', 'schema')
            || '.' || said(payload, 'classification', 'column', 'relation') || '.' || said(payload, 'classification', 'column', 'column')
            || ' is ' || coalesce(nullif(said(payload, 'classification', 'tag'), ''), 'harmless')
        WHEN 'classification_reset' THEN
            said(payload, 'database') || ' ' || said(payload, 'column', 'schema')
            || '.' || said(payload, 'column', 'relation') || '.' || said(payload, 'column', 'column')
        WHEN 'flows_declared_harmless' THEN
            said(payload, 'database') || ' ' || coalesce(payload ->> '$.flows[0].target.schema', '')
            || '.' || coalesce(payload ->> '$.flows[0].target.relation', '') || '.' || coalesce(payload ->> '$.flows[0].target.column', '')
            || ', ' || coalesce(json_array_length(payload, '$.flows'), 0) || ' in all'
        WHEN 'trust_added' THEN said(payload, 'trust', 'kind') || ' ' || said(payload, 'trust', 'name') || said(payload, 'trust', 'provider')
        WHEN 'trust_removed' THEN said(payload, 'removal', 'kind') || ' ' || said(payload, 'removal', 'name') || said(payload, 'removal', 'provider')
        WHEN 'two_administrator_rule_set' THEN CASE json_type(payload, '$.enabled') WHEN 'true' THEN 'on' WHEN 'false' THEN 'off' ELSE '' END
        WHEN 'two_administrator_options_set' THEN 'open groups [' || said(payload, 'options', 'open_groups') || ']'
        WHEN 'deployment_started' THEN said(payload, 'id') || ': ' || said(payload, 'summary')
        WHEN 'deployment_ended' THEN said(payload, 'id') || ': ' || said(payload, 'reason')
        WHEN 'deployment_reported' THEN
            said(payload, 'id') || ': schema [' || said(payload, 'report', 'schema') || '], stored code [' || said(payload, 'report', 'code')
            || '], classified [' || said(payload, 'report', 'classified') || '], role problems [' || said(payload, 'report', 'role_problems') || ']'
    END AS summary
FROM events, settings
WHERE time >= period_start AND summary IS NOT NULL ORDER BY n;
