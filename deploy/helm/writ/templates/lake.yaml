{{- define "writ.lakeConfig" }}
ingest_listen = "0.0.0.0:7402"
sql_listen = "0.0.0.0:7403"
host_names = {{ list (include "writ.lakeHost" .) (splitList ":" .Values.lake.publicAddress | first) "localhost" | compact | uniq | toJson }}
bucket = {{ required "set lake.bucket to the bucket for the audit log, as s3://NAME/PREFIX" .Values.lake.bucket | toJson }}
{{- if .Values.lake.witnessPolicy }}
witness_policy = "/etc/writ/witnesses.policy"
{{- end }}
{{ include "writ.nodeOptions" . }}
{{- end }}

{{- if include "writ.isHome" . }}
{{- $values := .Values.lake }}
{{- $ports := list (dict "name" "ingest" "port" 7402 "internal" true) (dict "name" "sql" "port" 7403) }}
{{- $secrets := list }}
{{- with $values.existingSecret }}{{ $secrets = list (dict "secretRef" (dict "name" .)) }}{{ end }}
{{- include "writ.component" (dict
  "root" . "id" "lake" "plane" "lake" "values" $values "replicas" 1 "service" $values.service
  "config" (include "writ.lakeConfig" .) "ports" $ports "graceSeconds" 60 "envFrom" $secrets
  "files" (dict "witnesses.policy" $values.witnessPolicy)) }}
{{- end }}
