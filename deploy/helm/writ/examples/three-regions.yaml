# One Writ cluster across three Kubernetes clusters, with one control plane node in each.
# Use this file, the same release name and the same namespace in every region. See docs/guides/kubernetes.md.

multiRegion:
  home: east
  regions:
    east: {issuer: "https://oidc.east.example.com", domain: east.writ.example.com}
    central: {issuer: "https://oidc.central.example.com", domain: central.writ.example.com}
    west: {issuer: "https://oidc.west.example.com", domain: west.writ.example.com}

controlPlane:
  replicas: 1
  # In each region, point writ-control-plane-0.DOMAIN at this load balancer.
  service: {type: LoadBalancer}

lake:
  bucket: s3://example-audit/writ
  existingSecret: writ-bucket
  hostName: lake.writ.example.com
  service: {type: LoadBalancer}

environments:
  prod: {existingSecret: writ-databases}

edge:
  maskKeySecret: writ-mask-key

networkPolicy:
  otherRegions:
    - ipBlock: {cidr: 10.0.0.0/8}
