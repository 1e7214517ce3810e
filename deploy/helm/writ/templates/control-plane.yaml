{{- define "writ.enrollRules" }}
{{- $name := include "writ.name" .root }}
{{- $rules := list (dict "id" "control-plane" "kind" "control-plane") }}
{{- if .isHome }}
{{- $_ := set (first $rules) "first_pod" (print $name "-control-plane-0") }}
{{- $rules = append $rules (dict "id" "lake" "kind" "lake") }}
{{- if .root.Values.lake.workers.replicas }}{{ $rules = append $rules (dict "id" "lake-worker" "kind" "lake") }}{{ end }}
{{- end }}
{{- range $environment, $_ := .root.Values.environments }}
{{- $rules = append $rules (dict "id" (print "edge-" $environment) "kind" "edge" "environment" $environment) }}
{{- end }}
{{- range $rules }}

[[kubernetes.enroll]]
service_account = "{{ $.root.Release.Namespace }}:{{ $name }}-{{ .id }}"
{{- include "writ.toml" (merge (omit . "id") $.options) }}
{{- end }}
{{- end }}

{{- define "writ.controlPlaneConfig" }}
{{- $name := include "writ.name" . }}
{{- $values := .Values.controlPlane }}
listen = "0.0.0.0:7400"
lake_ingest = "{{ include "writ.lakeHost" . }}:7402"
lake_sql = "{{ include "writ.lakeHost" . }}:7403"
{{- with .Values.lake.publicAddress }}
lake_public_address = {{ toJson . }}
{{- end }}
first_admin = {{ toJson $values.firstAdmin }}
{{- with $values.oidc.issuer }}
oidc_issuer = {{ toJson . }}
oidc_client_id = {{ required "set controlPlane.oidc.clientId together with the issuer" $values.oidc.clientId | toJson }}
{{- end }}
{{- if not $values.console.url }}
console_listen = "127.0.0.1:7408"
{{- else }}
console_listen = "0.0.0.0:7408"
console_url = {{ toJson $values.console.url }}
{{- if $values.console.existingSecret }}
http_cert_file = "/var/run/writ/console-tls/tls.crt"
http_key_file = "/var/run/writ/console-tls/tls.key"
{{- else }}
http_plaintext = true
{{- end }}
{{- end }}

[kubernetes]
{{ include "writ.nodeOptions" . }}
credentials_dir = "/var/run/secrets/kubernetes.io/serviceaccount"
{{- if include "writ.isHome" . }}
first_node = "{{ $name }}-control-plane-0.{{ include "writ.controlPlaneDomain" . }}"
ca_config_map = "{{ $name }}-ca"
{{- end }}
{{- include "writ.enrollRules" (dict "root" . "isHome" (include "writ.isHome" .) "options" (dict "name_prefix" (include "writ.nodePrefix" .))) }}
{{- /* Any region may have the leader, and the leader checks the tokens. */}}
{{- range $region, $settings := omit .Values.multiRegion.regions .Values.multiRegion.region }}
{{- $options := dict "issuer" $settings.issuer "name_prefix" (print $region "-") }}
{{- include "writ.enrollRules" (dict "root" $ "isHome" (eq $region $.Values.multiRegion.home) "options" $options) }}
{{- end }}
{{- end }}

{{- $name := include "writ.name" . }}
{{- $values := .Values.controlPlane }}
{{- $hosts := list (print "$(POD_NAME)." (include "writ.controlPlaneDomain" .)) (printf "%s-control-plane.%s" $name (include "writ.domain" .)) "localhost" }}
{{- $ports := list (dict "name" "grpc" "port" 7400) }}
{{- if $values.console.url }}{{ $ports = append $ports (dict "name" "console" "port" 7408) }}{{ end }}
{{- include "writ.component" (dict
  "root" . "id" "control-plane" "plane" "control-plane" "values" $values "replicas" $values.replicas "service" $values.service
  "config" (include "writ.controlPlaneConfig" .) "ports" $ports "graceSeconds" 30
  "secrets" (dict "console-tls" $values.console.existingSecret)
  "env" (list (dict "name" "WRIT_CONTROL_PLANE_HOST_NAMES" "value" (concat $hosts $values.hostNames | toJson)))) }}
{{- if include "writ.isHome" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-control-plane
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-ca], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-control-plane
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-control-plane}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-control-plane, namespace: {{ .Release.Namespace }}}
{{- else }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-ca
data:
  ca.pem: {{ required "set multiRegion.caCertificate to the home region's CA certificate" .Values.multiRegion.caCertificate | toJson }}
{{- end }}
