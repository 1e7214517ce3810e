{{/*
Renders the objects of one component: its ServiceAccount, ConfigMap, Services, StatefulSet, PodDisruptionBudget and
NetworkPolicy. The argument is a map with these keys:

  root       the chart's context
  id         control-plane, lake, lake-worker or edge-ENVIRONMENT
  plane      the name of the configuration file
  args       the subcommand, if it is not `plane`
  values     the section of the values with the pod's settings
  replicas, service, config, graceSeconds
  ports      a list of {name, port}; a port with `internal` accepts only Writ's own nodes
  secrets    the Secrets to mount, by the name of their directory in /var/run/writ
  files      more files for /etc/writ, by name; an empty one is left out
  env, envFrom    optional additions to the container
*/}}
{{- define "writ.component" -}}
{{- $root := .root }}
{{- $name := printf "%s-%s" (include "writ.name" $root) .id }}
{{- $isControlPlane := eq .plane "control-plane" }}
{{- $release := dict "app.kubernetes.io/name" "writ" "app.kubernetes.io/instance" $root.Release.Name }}
{{- $selector := merge (dict "app.kubernetes.io/component" .id) $release }}
{{- $labels := merge (dict "app.kubernetes.io/version" $root.Chart.AppVersion "app.kubernetes.io/managed-by" $root.Release.Service) $selector }}
{{- $config := printf "data_dir = \"/var/lib/writ/%s\"\nmetrics_listen = \"0.0.0.0:7405\"%s\n%s\n" .plane (include "writ.toml" .values.options) (trim .config) }}
{{- $hasVolume := dig "enabled" true .values.persistence }}
{{- if gt (len $name) 52 }}{{ fail (printf "the name %s is longer than 52 characters; shorten the release or the environment" $name) }}{{ end }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
  annotations: {{ toJson .values.serviceAccountAnnotations }}
# Only the control plane calls the API server.
automountServiceAccountToken: {{ $isControlPlane }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
data:
  {{ .plane }}.toml: |
    {{- $config | nindent 4 }}
  {{- range $file, $text := .files }}
  {{- if $text }}
  {{ $file }}: {{ toJson $text }}
  {{- end }}
  {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
  annotations: {{ dig "annotations" dict .service | toJson }}
spec:
  type: {{ .service.type | default "ClusterIP" }}
  selector: {{ toJson $selector }}
  # Cancel requests and console sessions must reach the same pod again.
  sessionAffinity: ClientIP
  {{- if and $isControlPlane $root.Values.multiRegion.region }}
  # Other regions reach the node through this Service, and no node is ready before they have elected a leader.
  publishNotReadyAddresses: true
  {{- end }}
  ports:
    {{- range .ports }}
    - {name: {{ .name }}, port: {{ .port }}}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: {{ merge (dict "writ/metrics" "true") $labels | toJson }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ toJson $selector }}
  ports:
    - {name: metrics, port: 7405}
    {{- if $isControlPlane }}
    - {name: grpc, port: 7400}
    {{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .replicas }}
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{ toJson $selector }}
  template:
    metadata:
      labels: {{ toJson $labels }}
      annotations: {{ merge (dict "checksum/config" (print $config (toJson .files) | sha256sum)) .values.podAnnotations | toJson }}
    spec:
      serviceAccountName: {{ $name }}
      # The variables of a Service named writ-edge would look like options.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .graceSeconds }}
      imagePullSecrets: {{ toJson $root.Values.image.pullSecrets }}
      nodeSelector: {{ toJson .values.nodeSelector }}
      tolerations: {{ toJson .values.tolerations }}
      affinity: {{ toJson .values.affinity }}
      topologySpreadConstraints:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - {topologyKey: {{ . }}, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {{ toJson $selector }}}}
        {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: {{ .plane }}
          image: {{ printf "%s:%s" $root.Values.image.repository ($root.Values.image.tag | default $root.Chart.AppVersion) | quote }}
          imagePullPolicy: {{ $root.Values.image.pullPolicy }}
          args: {{ .args | default (list .plane) | toJson }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: WRIT_LOG_FORMAT, value: json}
            {{- if not $isControlPlane }}
            - {name: WRIT_{{ upper .plane }}_NAME, value: "{{ include "writ.nodePrefix" $root }}$(POD_NAME)"}
            {{- end }}
            {{- range concat (.env | default list) .values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          envFrom: {{ .envFrom | default list | toJson }}
          ports:
            - {name: metrics, containerPort: 7405}
            {{- range .ports }}
            - {name: {{ .name }}, containerPort: {{ .port }}}
            {{- end }}
          # A pod opens its ports after it has enrolled, which may have to wait for the control plane.
          startupProbe: {httpGet: {path: /livez, port: metrics}, periodSeconds: 2, failureThreshold: 300}
          livenessProbe: {httpGet: {path: /livez, port: metrics}, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe: {httpGet: {path: "/readyz?exclude=databases", port: metrics}, periodSeconds: 5, timeoutSeconds: 3}
          {{- if eq .plane "edge" }}
          # The Service stops sending new clients during this wait. SIGTERM then drains the sessions.
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          {{- end }}
          resources: {{ toJson .values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/writ}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/writ, readOnly: true}
            - {name: ca, mountPath: /var/run/writ/ca, readOnly: true}
            - {name: identity, mountPath: /var/run/writ/identity, readOnly: true}
            {{- range $volume, $secret := .secrets }}
            {{- if $secret }}
            - {name: {{ $volume }}, mountPath: /var/run/writ/{{ $volume }}, readOnly: true}
            {{- end }}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: config, configMap: {name: {{ $name }}}}
        # The control plane creates this ConfigMap. Edges and the lake start when it exists.
        - {name: ca, configMap: {name: {{ include "writ.name" $root }}-ca, optional: {{ $isControlPlane }}}}
        - name: identity
          projected:
            sources:
              - serviceAccountToken: {path: token, audience: writ-node, expirationSeconds: 600}
        {{- range $volume, $secret := .secrets }}
        {{- if $secret }}
        - {name: {{ $volume }}, secret: {secretName: {{ quote $secret }}, defaultMode: 0440}}
        {{- end }}
        {{- end }}
        {{- if not $hasVolume }}
        - {name: data, emptyDir: {sizeLimit: {{ .values.persistence.size }}}}
        {{- else }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ .values.persistence.size }}}}
        {{- with .values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ toJson $selector }}
{{- with $policy := $root.Values.networkPolicy }}
{{- if .enabled }}
{{- $nodes := concat (list (dict "podSelector" (dict "matchLabels" $release))) .otherRegions }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  podSelector:
    matchLabels: {{ toJson $selector }}
  policyTypes: [Ingress]
  ingress:
    - {ports: [{port: 7405}], from: {{ toJson .monitoring }}}
    {{- range $.ports }}
    - {ports: [{port: {{ .port }}}], from: {{ toJson $nodes }}}
    {{- if not .internal }}
    - {ports: [{port: {{ .port }}}], from: {{ toJson $policy.clients }}}
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
