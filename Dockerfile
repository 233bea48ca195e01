# Builds the image that `cargo xtask image` writes:
#   docker build --tag holdfast.test/holdfast:0.5.0 .
#   docker buildx build --platform linux/amd64,linux/arm64 --tag REGISTRY/holdfast:0.5.0 --push .
# It needs BuildKit or buildah. The build stage cross-compiles, so only the target `samba` needs an emulator for another architecture.
FROM --platform=$BUILDPLATFORM docker.io/library/rust:1.95-bookworm AS build
ARG BUILDARCH
ARG TARGETARCH
RUN apt-get update && apt-get install --yes --no-install-recommends busybox-static ibverbs-providers librdmacm1
RUN if [ "$TARGETARCH" != "$BUILDARCH" ]; then \
        apt-get install --yes --no-install-recommends "crossbuild-essential-$TARGETARCH" && \
        rustup target add x86_64-unknown-linux-gnu aarch64-unknown-linux-gnu; \
    fi
WORKDIR /source
COPY . .
# This fails if Cargo.lock is outdated, so the build uses exactly its versions.
RUN cargo fetch --locked
RUN cargo xtask image --arch "$TARGETARCH" --files /image

# The optional image of SMB gateways: docker build --target samba --tag holdfast.test/holdfast-samba:0.5.0 .
FROM docker.io/library/debian:bookworm-slim AS samba
RUN apt-get update && apt-get install --yes --no-install-recommends samba samba-vfs-modules libnss-wrapper && \
    rm -r /var/lib/apt/lists
COPY --from=build /image/bin/holdfast /usr/local/bin/holdfast

FROM scratch
COPY --from=build /image /
ENV PATH=/bin
