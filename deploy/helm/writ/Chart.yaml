apiVersion: v2
name: writ
description: An identity-aware gateway for PostgreSQL and MySQL
type: application
version: 0.1.0
appVersion: "0.1.0"
# The edge's preStop hook uses the sleep action.
kubeVersion: ">=1.30.0-0"
