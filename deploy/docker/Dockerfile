# The image for all three services. `cargo xtask dist` prepares rootfs/ and builds it.
FROM scratch
ARG VERSION
LABEL org.opencontainers.image.title="Writ" \
      org.opencontainers.image.description="An identity-aware gateway for PostgreSQL and MySQL" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="$VERSION"
COPY rootfs/ /
# A new volume takes its owner from this directory.
COPY --chown=65532:65532 data/ /var/lib/writ/
USER 65532:65532
ENV HOME=/var/lib/writ PATH=/usr/bin
WORKDIR /var/lib/writ
VOLUME /var/lib/writ
EXPOSE 7400 7401 7402 7403 7405 7408
HEALTHCHECK --interval=10s --timeout=5s --start-period=2m CMD ["/usr/bin/writ", "health"]
ENTRYPOINT ["/usr/bin/writ"]
CMD ["--help"]
