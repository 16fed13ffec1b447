"""Applies a Service, sees it in a watch, and gets web.csr signed. The argument is the control plane's HOST:PORT."""

import sys
from pathlib import Path

import grpc
from meshstore import ca_pb2, ca_pb2_grpc, mesh_pb2, mesh_pb2_grpc

SERVICE = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}"

files = [Path("credentials", name).read_bytes() for name in ("ca.crt", "admin.key", "admin.crt")]
with grpc.secure_channel(sys.argv[1], grpc.ssl_channel_credentials(*files)) as channel:
    mesh = mesh_pb2_grpc.MeshStub(channel)
    mesh.Apply(mesh_pb2.ApplyRequest(sources=[mesh_pb2.Source(name="web.yaml", text=SERVICE)]))

    # The first response has the current Services. Each later one has changes.
    watch = mesh.Watch(mesh_pb2.WatchRequest(kind="Service"))
    for change in next(watch).changes:
        print("watching", change.resource.name)

    csr = Path("web.csr").read_text()
    request = ca_pb2.IssueCertificateRequest(namespace="default", service_account="web", csr=csr, ttl_seconds=3600)
    issued = ca_pb2_grpc.CertificateAuthorityStub(channel).IssueCertificate(request)
    Path("web.crt").write_text("".join(issued.cert_chain))
    print("signed", issued.spiffe_id)
