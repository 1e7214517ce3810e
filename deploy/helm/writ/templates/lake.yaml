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

{{- define "writ.workerConfig" }}
listen = "0.0.0.0:7406"
bucket = {{ toJson .Values.lake.bucket }}
lake_ingest = "{{ include "writ.lakeHost" . }}:7402"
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
{{- with $workers := $values.workers }}
{{- if .replicas }}
{{- with .existingSecret }}{{ $secrets = list (dict "secretRef" (dict "name" .)) }}{{ end }}
{{- $host := printf "$(POD_NAME).%s-lake-worker-nodes.%s" (include "writ.name" $) (include "writ.domain" $) }}
{{- include "writ.component" (dict
  "root" $ "id" "lake-worker" "plane" "worker" "args" (list "lake" "worker") "replicas" .replicas "service" dict
  "values" (merge (dict "persistence" (dict "enabled" false "size" .scratchSize)) $workers)
  "config" (include "writ.workerConfig" $) "ports" (list (dict "name" "grpc" "port" 7406 "internal" true)) "graceSeconds" 10
  "envFrom" $secrets "env" (list (dict "name" "WRIT_WORKER_HOST_NAMES" "value" $host))) }}
{{- end }}
{{- end }}
{{- end }}
