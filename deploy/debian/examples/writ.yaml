# Apply with: writ apply -f writ.yaml
# Writ leaves alone whatever belongs to a section that the file does not have.

environments:
  prod:
    databases:
      shop:
        owner: dba
        host: db.example.org
        username: shop_app
        password_file: shop  # in /etc/writ/credentials on each edge
  staging:
    protected: false  # DDL and large changes need no approval
    when_stale: go-on
    databases:
      shop:
        owner: developers
        host: staging-db.example.org
        username: shop_app
        password_file: shop

# People who log in with an invitation, and services. A name without a kind is a user.
groups:
  dba: [dora, dmitri]
  developers: [dana, service:migrations]

# identity_providers:
#   okta:
#     issuer: https://example.okta.com
#     client_id: 0oa1example
#     client_secret_env: WRIT_SECRET_OKTA
#     groups:
#       developers: [Engineering]

# channels:
#   dba-slack:
#     slack: {url_env: WRIT_SECRET_SLACK_URL}
#     groups: [dba]
