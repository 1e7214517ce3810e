# Add this to three-regions.yaml in the region central.
multiRegion:
  region: central

environments:
  prod:
    hostNames: [db.central.writ.example.com]
    service: {type: LoadBalancer}
