# Builds an image with all programs, without a shell. The build context is the repository.
FROM rust:1.95-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --locked --profile dist -p synod-kvserver -p synod-kvctl -p kvmon -p kvmirror -p kvredis \
    && bash deploy/container/files.sh target/dist /image

FROM scratch
COPY --from=build /image/system /
# A new named volume takes its owner and its mode from this directory.
COPY --from=build --chown=65532:65532 /image/state /var/lib
USER 65532:65532
ENV PATH=/usr/bin
EXPOSE 7101 7201 7301 7401
CMD ["kvserver", "--config", "/etc/synod/node.toml"]
