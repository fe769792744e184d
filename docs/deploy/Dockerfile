# An image with the programs `millpond`, `millpond-bench` and `millpond-operator`. From the root of the
# repository:
#   docker build -f docs/deploy/Dockerfile -t millpond .
# docs/deploy.md says how to run it: io_uring must be allowed.

FROM rust:1.95-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends libhwloc-dev pkg-config && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
RUN cargo build --profile dist --locked -p millpond -p millpond-bench
RUN cargo build --release --locked --manifest-path operator/Cargo.toml --target-dir target/operator-build

FROM debian:bookworm-slim
RUN apt-get update && apt-get install -y --no-install-recommends libhwloc15 && rm -rf /var/lib/apt/lists/* \
    && useradd --system --uid 7400 --home-dir /var/lib/millpond --create-home millpond
COPY --from=build /src/target/dist/millpond /src/target/dist/millpond-bench /usr/local/bin/
COPY --from=build /src/target/operator-build/release/millpond-operator /usr/local/bin/
USER millpond
WORKDIR /var/lib/millpond
VOLUME /var/lib/millpond
ENV MILLPOND_DATA=/var/lib/millpond/data
# Clients and nodes; one port per core above 7400; HTTP for metrics and health.
EXPOSE 7400 7401 7402 7403 7404 7480
ENTRYPOINT ["millpond"]
CMD ["serve", "--listen", "0.0.0.0:7400", "--http", "0.0.0.0:7480", "--cores", "4", "--no-pin", "--insecure"]
