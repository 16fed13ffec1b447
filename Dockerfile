# The same image as `make image` builds.
FROM rust:1-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends nftables netbase ca-certificates
WORKDIR /source
COPY . .
RUN make install && scripts/image.sh files /usr/local/bin/meshstore /image

FROM scratch
COPY --from=build /image /
ENV PATH=/usr/local/bin:/usr/sbin
USER 65532:65532
ENTRYPOINT ["/usr/local/bin/meshstore"]
