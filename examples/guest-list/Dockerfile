# docker build --build-context phalanx=CHECKOUT --tag guest-list .
#
# CHECKOUT is the directory of Phalanx that Cargo.toml names. Leave the option out if Phalanx comes from git or a registry.

# --build-context replaces this empty stage.
FROM scratch AS phalanx

FROM rust:1.100-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends libclang-dev
WORKDIR /source
COPY . .
# Here the checkout is at /phalanx.
RUN sed -i -e '/^phalanx = /s|path = "[^"]*"|path = "/phalanx"|' \
    -e '/^phalanx-actors = /s|path = "[^"]*"|path = "/phalanx/actors"|' Cargo.toml
RUN --mount=from=phalanx,target=/phalanx \
    if grep -q '^phalanx = .*path = ' Cargo.toml && [ ! -e /phalanx/actors/Cargo.toml ]; then \
        echo "Cargo.toml names a checkout of Phalanx: pass it as --build-context phalanx=CHECKOUT" >&2; exit 1; \
    fi
# The image has no shared RocksDB. The caches keep it from being compiled again after each change.
ENV ROCKSDB_COMPILE=1
RUN --mount=from=phalanx,target=/phalanx \
    --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/source/target,id=guest-list \
    cargo build --locked --release --features server && strip -o /program target/release/guest-list

# The user, the paths and the program's name are those of Phalanx's own image, so its manual applies to this one.
FROM debian:bookworm-slim
# curl is for health checks.
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates curl libstdc++6 \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 10001 --user-group --home-dir /var/lib/phalanx --shell /usr/sbin/nologin phalanx \
    && install -d -o phalanx -g phalanx -m 0750 /var/lib/phalanx
COPY --from=build /program /usr/local/bin/phalanx
# Relative paths in node.toml start here. Mount secrets/ at /etc/phalanx/secrets: the image has none.
WORKDIR /etc/phalanx
COPY --chmod=644 node.toml .
# A number, so that Kubernetes can check runAsNonRoot.
USER 10001:10001
ENV PHALANX__NODE__DATA_DIR=/var/lib/phalanx
ENV PHALANX__HTTP__LISTEN=0.0.0.0:8080
VOLUME /var/lib/phalanx
EXPOSE 8080 7080
ENTRYPOINT ["phalanx"]
CMD ["serve", "--config", "node.toml"]
