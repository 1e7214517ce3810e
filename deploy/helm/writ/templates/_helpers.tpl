{{- define "writ.name" -}}
{{- (contains "writ" .Release.Name) | ternary .Release.Name (printf "%s-writ" .Release.Name) -}}
{{- end }}

{{/* The DNS suffix of this namespace's Services. */}}
{{- define "writ.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* "true" if this release creates the Writ cluster. */}}
{{- define "writ.isHome" -}}
{{ if eq .Values.multiRegion.region .Values.multiRegion.home }}true{{ end }}
{{- end }}

{{/* The text before a pod's name in its node's name. Pods of different regions have equal names. */}}
{{- define "writ.nodePrefix" -}}
{{ with .Values.multiRegion.region }}{{ . }}-{{ end }}
{{- end }}

{{/* The suffix of the control plane pods' host names. */}}
{{- define "writ.controlPlaneDomain" -}}
{{- with .Values.multiRegion }}
{{- if .region }}{{ (required "multiRegion.region must be a key of multiRegion.regions" (get .regions .region)).domain }}
{{- else }}{{ include "writ.name" $ }}-control-plane-nodes.{{ include "writ.domain" $ }}{{ end }}
{{- end }}
{{- end }}

{{/* The URLs of this region's control plane pods, and then of each other region's first pod. */}}
{{- define "writ.controlPlaneUrls" -}}
{{- $urls := list }}
{{- range until (int .Values.controlPlane.replicas) }}
{{- $urls = append $urls (printf "https://%s-control-plane-%d.%s:7400" (include "writ.name" $) . (include "writ.controlPlaneDomain" $)) }}
{{- end }}
{{- range omit .Values.multiRegion.regions .Values.multiRegion.region }}
{{- $urls = append $urls (printf "https://%s-control-plane-0.%s:7400" (include "writ.name" $) .domain) }}
{{- end }}
{{- join "," $urls }}
{{- end }}

{{- define "writ.lakeHost" -}}
{{- if .Values.multiRegion.region }}{{ required "set lake.hostName to a name that every region can reach" .Values.lake.hostName }}
{{- else }}{{ .Values.lake.hostName | default (printf "%s-lake.%s" (include "writ.name" .) (include "writ.domain" .)) }}{{ end }}
{{- end }}

{{/* Writes a map of scalars and lists as TOML. JSON writes those in the same way. */}}
{{- define "writ.toml" -}}
{{- range $key, $value := . }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}

{{/* The options that edges and lakes share. */}}
{{- define "writ.nodeOptions" -}}
control_plane = {{ include "writ.controlPlaneUrls" . | toJson }}
ca_file = "/var/run/writ/ca/ca.pem"
workload_token_file = "/var/run/writ/identity/token"
{{- end }}
