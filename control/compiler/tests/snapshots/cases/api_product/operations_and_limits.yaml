# Two products of one host have their own operations, limits and quotas.
apiVersion: meshstore.io/v1
kind: ApiProduct
metadata: {name: free}
spec:
  hosts: [shop.test]
  operations:
  - {path: /status, anonymous: true}
  - {name: item, methods: [GET], path: '/items/{id}', cost: 2}
  limit: {requests: 10, per: minute, burst: 20}
  quota: {requests: 1000, per: day}
  failClosed: true
---
apiVersion: meshstore.io/v1
kind: ApiProduct
metadata: {name: paid}
spec:
  hosts: [shop.test]
  limit: {requests: 100, per: second}
  quota: {requests: 1000000, per: month}
  failOpen: true
