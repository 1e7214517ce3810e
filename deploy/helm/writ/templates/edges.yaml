{{- define "writ.edgeConfig" }}
{{- $service := printf "%s-edge-%s" (include "writ.name" .root) .environment }}
{{- $hosts := list (printf "%s.%s" $service (include "writ.domain" .root)) (printf "%s.%s" $service .root.Release.Namespace) $service "localhost" }}
environment = {{ toJson .environment }}
listen = "0.0.0.0:7401"
{{- with .settings.mysqlPorts }}
{{- $addresses := list }}
{{- range $database, $port := . }}{{ $addresses = append $addresses (printf "%s=0.0.0.0:%d" $database (int $port)) }}{{ end }}
mysql_listen = {{ toJson $addresses }}
{{- end }}
host_names = {{ concat (.settings.hostNames | default list) $hosts | toJson }}
{{ include "writ.nodeOptions" .root }}
lake_ingest = "{{ include "writ.lakeHost" .root }}:7402"
credentials_dir = "/var/run/writ/credentials"
drain_seconds = {{ int .root.Values.edge.drainSeconds }}
flush_seconds = 15
{{- if .root.Values.edge.maskKeySecret }}
mask_key_file = "/var/run/writ/mask/mask-key"
{{- end }}
{{- with .settings.mcpUrl }}
mcp_listen = "0.0.0.0:7409"
mcp_url = {{ toJson . }}
mcp_plaintext = true
{{- end }}
{{- with .root.Values.controlPlane.console.url }}
console_url = {{ toJson . }}
{{- end }}
{{- end }}

{{- range $environment, $settings := .Values.environments }}
{{- $ports := list (dict "name" "postgresql" "port" 7401) }}
{{- if $settings.mcpUrl }}{{ $ports = append $ports (dict "name" "mcp" "port" 7409) }}{{ end }}
{{- range $settings.mysqlPorts }}{{ $ports = append $ports (dict "name" (printf "mysql-%d" (int .)) "port" (int .)) }}{{ end }}
{{- /* The grace period covers the preStop hook, the drain and the flush. */}}
{{- include "writ.component" (dict
  "root" $ "id" (print "edge-" $environment) "plane" "edge" "values" $.Values.edge "replicas" (dig "replicas" 2 $settings)
  "service" ($settings.service | default dict) "ports" $ports "graceSeconds" (add $.Values.edge.drainSeconds 30)
  "config" (include "writ.edgeConfig" (dict "root" $ "environment" $environment "settings" $settings))
  "secrets" (dict "credentials" $settings.existingSecret "mask" $.Values.edge.maskKeySecret)) }}
{{- end }}
