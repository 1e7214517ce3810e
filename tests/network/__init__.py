"""The edge between real load balancers and differently configured database servers."""
