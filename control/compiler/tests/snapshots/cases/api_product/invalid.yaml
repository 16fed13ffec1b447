# A product needs hosts and absolute paths. A limit has a short period, and a quota has a long one.
apiVersion: meshstore.io/v1
kind: ApiProduct
metadata: {name: shop}
spec:
  operations: [{path: items}, {path: '/a/**/b'}]
  credentials: {}
  limit: {requests: 10, per: day}
  quota: {requests: 10, per: second}
  failOpen: true
  failClosed: true
---
apiVersion: meshstore.io/v1
kind: ApiKey
metadata: {name: key}
spec:
  client: ann
  sha256: secret
