# From the root of the repository: docker build --file config/docker/Dockerfile --tag phalanx .

FROM rust:1.100-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends libclang-dev
WORKDIR /source
COPY . .
# --build-arg PGO=no saves the training and one of two compilations, and gives a slower program.
ARG PGO=yes
# The caches keep RocksDB from being compiled again after each change.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/source/target \
    config/build-dist scripts/train --bin phalanx && strip -o /phalanx target/dist/phalanx

FROM debian:bookworm-slim
# curl is for health checks.
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates curl libstdc++6 \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 10001 --user-group --home-dir /var/lib/phalanx --shell /usr/sbin/nologin phalanx \
    && install -d -o phalanx -g phalanx -m 0750 /var/lib/phalanx
COPY --from=build /phalanx /usr/local/bin/phalanx
# A number, so that Kubernetes can check runAsNonRoot.
USER 10001:10001
ENV PHALANX__NODE__DATA_DIR=/var/lib/phalanx
ENV PHALANX__HTTP__LISTEN=0.0.0.0:8080
VOLUME /var/lib/phalanx
EXPOSE 8080 7080
ENTRYPOINT ["phalanx"]
CMD ["serve"]
