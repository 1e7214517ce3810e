# The README's tour, with the console. It is for evaluation: the sample database has no password.
#
#   docker compose up --detach
#   docker compose exec shop tour
name: writ

services:
  # PostgreSQL for the sample shop, and a shell with psql and the sample users' credentials.
  shop:
    build:
      context: tour
      args:
        WRIT_IMAGE: ${WRIT_IMAGE:-writ:0.1.0}
        DEBIAN_IMAGE: ${DEBIAN_IMAGE:-debian:bookworm-slim}
    stop_signal: SIGINT
    # Writ shares this container's network, so its ports are published here.
    ports:
      - 127.0.0.1:7400:7400  # control plane
      - 127.0.0.1:7401:7401  # edge
      - 127.0.0.1:7403:7403  # the lake's SQL
      - 127.0.0.1:7407:7407  # JSON API
      - 127.0.0.1:7408:7408  # console
      - 127.0.0.1:7409:7409  # MCP server
    volumes:
      - shop:/var/lib/postgresql
      - writ:/var/lib/writ:ro

  writ:
    image: ${WRIT_IMAGE:-writ:0.1.0}
    command: [dev, --data-dir, /var/lib/writ/dev, --in-container, --sample-server, "postgresql://postgres@127.0.0.1:5432/postgres"]
    network_mode: service:shop
    depends_on: [shop]
    read_only: true
    cap_drop: [ALL]
    security_opt: [no-new-privileges]
    tmpfs: [/tmp]
    stop_grace_period: 30s
    volumes:
      - writ:/var/lib/writ

volumes:
  shop:
  writ:
