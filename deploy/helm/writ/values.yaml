# See docs/guides/kubernetes.md. No value is a secret: each `existingSecret` names a Secret that you create.

image:
  # Push the image from the release to your registry, and name it here.
  repository: writ
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

clusterDomain: cluster.local

# The edges of each environment. Writ creates an environment when its first edge enrolls.
# To drop the default environment, set `prod: null`.
environments:
  prod:
    replicas: 2
    # A Secret with database passwords. In writ.yaml, `password_file: KEY` refers to one of its keys.
    existingSecret: ""
    # The names at which clients reach the Service. `writ connect` uses the first one.
    hostNames: []
    # The public URL of the MCP server, behind a proxy that terminates TLS. Empty turns it off.
    mcpUrl: ""
    # The port of each MySQL database, by its name in Writ, such as `{orders: 3306}`.
    mysqlPorts: {}
    service: {type: ClusterIP, annotations: {}}

# The settings of all edges.
edge:
  # How long sessions have to finish their work when a pod terminates.
  drainSeconds: 60
  # A Secret with the key `mask-key`, of at least 32 bytes. Without it, hash masks differ between pods.
  maskKeySecret: ""
  # The volume holds audit records until the lake has them. Without one, a node failure can lose records.
  persistence: {enabled: true, size: 2Gi, storageClass: ""}
  # More options for edge.toml, such as `sessions_max: 2000`.
  options: {}
  resources:
    requests: {cpu: 250m, memory: 512Mi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  podAnnotations: {}
  serviceAccountAnnotations: {}
  extraEnv: []

controlPlane:
  replicas: 3
  # The user name of the first administrator. It counts only when the cluster is created.
  firstAdmin: admin
  # With these two, the first administrator logs in with single sign-on.
  oidc: {issuer: "", clientId: ""}
  # The names at which clients reach the Service.
  hostNames: []
  console:
    # The console's public URL. If it is empty, the console is reachable only with `kubectl port-forward`.
    url: ""
    # A TLS Secret. Without it, a proxy must terminate TLS.
    existingSecret: ""
  service: {type: ClusterIP, annotations: {}}
  persistence: {size: 10Gi, storageClass: ""}
  # More options for control-plane.toml, such as `trusted_proxies: [10.0.1.0/24]`.
  options: {}
  resources:
    requests: {cpu: 250m, memory: 512Mi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  podAnnotations: {}
  serviceAccountAnnotations: {}
  extraEnv: []

lake:
  # Required, as s3://NAME/PREFIX.
  bucket: ""
  # A Secret with the variables AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and, if needed, AWS_REGION and AWS_ENDPOINT.
  # With IAM roles for service accounts, set serviceAccountAnnotations instead.
  existingSecret: ""
  # The text of a witness policy. See docs/guides/witnesses.md.
  witnessPolicy: ""
  # The name at which all nodes and auditors reach the lake. The default is the Service's name in this cluster.
  hostName: ""
  # The HOST:PORT at which users reach the lake's SQL port, if it differs. The host is added to the certificate.
  publicAddress: ""
  service: {type: ClusterIP, annotations: {}}
  # The volume holds the checkpoint key and a copy of the bucket's files.
  persistence: {size: 50Gi, storageClass: ""}
  options: {}
  resources:
    requests: {cpu: 500m, memory: 2Gi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  podAnnotations: {}
  serviceAccountAnnotations: {}
  extraEnv: []
  # Pods that run parts of large queries. They read the bucket, and the lake finds them by itself. See docs/reference/lake-workers.md.
  workers:
    replicas: 0
    # A Secret like the lake's. Workers only need to read. The default is the lake's Secret.
    existingSecret: ""
    # The limit of the temporary disk space, for queries that outgrow memory.
    scratchSize: 20Gi
    resources:
      requests: {cpu: "2", memory: 1536Mi}
    nodeSelector: {}
    tolerations: []
    affinity: {}
    podAnnotations: {}
    serviceAccountAnnotations: {}
    extraEnv: []

# For one Writ cluster across several Kubernetes clusters. See examples/.
multiRegion:
  # This Kubernetes cluster, as a key of `regions`.
  region: ""
  # The region whose first pod creates the Writ cluster. The lake runs there.
  home: ""
  # The home region's CA certificate. The other regions need it.
  caCertificate: ""
  # For each region: the `issuer` of its service account tokens, and the `domain` under which its
  # control plane pods are reached from everywhere, as POD.DOMAIN.
  regions: {}

networkPolicy:
  enabled: true
  # NetworkPolicy peers. An empty list allows every source.
  clients: []
  monitoring: []
  # The nodes of other regions. An empty list allows only this release's pods to send audit records.
  otherRegions: []

serviceMonitor:
  # Needs the Prometheus Operator.
  enabled: false
  interval: 30s
  labels: {}

# More manifests, such as an Ingress for the console. Each is rendered as a template.
extraObjects: []
