# PostgreSQL, psql and the `writ` command, for the tour.
ARG WRIT_IMAGE
ARG DEBIAN_IMAGE
FROM $WRIT_IMAGE AS writ

FROM $DEBIAN_IMAGE
RUN apt-get update -qq \
 && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends postgresql \
 && rm -rf /var/lib/apt/lists/* \
 && sed -i 's/scram-sha-256$/trust/' /etc/postgresql/*/main/pg_hba.conf
# This container starts first, so the shared volume takes its owner from this directory.
RUN install -d -o 65532 -g 65532 /var/lib/writ
COPY --from=writ /usr/bin/writ /usr/bin/writ
COPY tour /usr/bin/tour
CMD ["sh", "-c", "exec pg_ctlcluster --foreground $(ls /etc/postgresql) main start"]
