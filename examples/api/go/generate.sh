#!/bin/sh
# Generates the Go module meshstore.io/api into the directory api/, where go.mod expects it.
set -eu
cd "$(dirname "$0")"

mkdir -p api
printf 'module meshstore.io/api\n\ngo 1.27.0\n' >api/go.mod
protoc --proto_path ../../../proto/proto \
  --plugin "protoc-gen-go=$(go tool -n protoc-gen-go)" --go_out module=meshstore.io/api:api \
  --plugin "protoc-gen-go-grpc=$(go tool -n protoc-gen-go-grpc)" --go-grpc_out module=meshstore.io/api:api \
  meshstore/mesh.proto meshstore/ca.proto
