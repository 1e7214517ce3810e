# Add this to three-regions.yaml in the region west.
multiRegion:
  region: west

environments:
  prod:
    hostNames: [db.west.writ.example.com]
    service: {type: LoadBalancer}
