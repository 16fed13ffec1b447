# An API product with a limit and a quota at the Gateway edge. The behaviour replaces SHA256 by the hash of its key.
apiVersion: meshstore.io/v1
kind: ApiProduct
metadata: {name: paid}
spec:
  hosts: [api.test]
  operations: [{name: all, path: '/**'}]
  limit: {requests: 100, per: second}
  quota: {requests: 1000000, per: month}
---
{apiVersion: meshstore.io/v1, kind: ApiClient, metadata: {name: acme}, spec: {products: [paid]}}
---
{apiVersion: meshstore.io/v1, kind: ApiKey, metadata: {name: acme}, spec: {client: acme, sha256: "SHA256"}}
