# The image of one node: `docker build -t jumpgate .`. It builds with BuildKit and with the classic builder.
#
# It contains only the program and its libraries: no shell, no package manager, no root.
# `docker build --target redis -t jumpgate-redis .` makes a variant that takes the place of Redis' image in a Compose file.
#
#   BUILDER_IMAGE   a Debian with Rust and a C compiler
#   RUNTIME_IMAGE   the base of the image; the default is empty, because all libraries are copied
#   PROFILE         cargo's profile: dist, or test, which builds faster and runs slower
ARG BUILDER_IMAGE=rust:1.95-slim-bookworm
ARG RUNTIME_IMAGE=scratch

FROM ${BUILDER_IMAGE} AS build
ARG PROFILE=dist
ENV CARGO_INCREMENTAL=0 CARGO_TERM_COLOR=never
WORKDIR /build

COPY . .
RUN cargo build --locked --profile "$PROFILE" \
    && case "$PROFILE" in dev | test) folder=debug ;; *) folder=$PROFILE ;; esac \
    && bash deploy/packaging/image-root.sh "target/$folder/jumpgate" /image /shell

FROM ${RUNTIME_IMAGE} AS program
LABEL org.opencontainers.image.title="jumpgate" \
      org.opencontainers.image.description="A distributed in-memory key-value datastore" \
      org.opencontainers.image.licenses="Apache-2.0 OR MIT"
COPY --from=build /image /
# Commands that are run in a container ask its own node.
ENV PATH=/usr/local/bin JUMPGATE_URL=local
# As in Redis' image, `redis-server` lets other containers in without a password.
ENV JUMPGATE_PROTECTED_MODE=no
STOPSIGNAL SIGTERM

FROM program AS redis
COPY --from=build /shell /
ENV PATH=/usr/local/bin:/usr/bin:/bin
VOLUME /data
WORKDIR /data
EXPOSE 6379/tcp
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["redis-server"]

FROM program
USER 65532:65532
# HTTP; pulse is UDP; stream is TCP.
EXPOSE 7501/tcp 8501/udp 9501/tcp
# A node answers nothing while it reads its journal, which may have some GB. The first answer ends the start period.
HEALTHCHECK --interval=2s --timeout=3s --start-period=5m --retries=3 \
    CMD ["/usr/local/bin/jumpgate", "health", "--url", "local", "--timeout", "2s"]
ENTRYPOINT ["/usr/local/bin/jumpgate"]
CMD ["serve", "--config", "/etc/jumpgate/cluster.toml"]
