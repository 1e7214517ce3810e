# Add this to three-regions.yaml in the region east.
multiRegion:
  region: east

environments:
  prod:
    hostNames: [db.east.writ.example.com]
    service: {type: LoadBalancer}
