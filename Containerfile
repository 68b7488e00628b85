# docker build -f Containerfile -t georepl:0.2.0 .
FROM rust:1.100-slim-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --locked --release -p georepl --bin georepl && packaging/image-root target/release/georepl /image

# It has no shell. `--build-context build=DIR` takes DIR/image instead of compiling.
FROM scratch
LABEL org.opencontainers.image.title="georepl" \
      org.opencontainers.image.description="Geo-replication for message brokers" \
      org.opencontainers.image.licenses="Apache-2.0"
COPY --from=build /image /
USER 65532:65532
ENV PATH=/usr/bin
ENTRYPOINT ["/usr/bin/georepl"]
