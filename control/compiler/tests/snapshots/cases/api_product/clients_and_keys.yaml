# Clients and keys reach the built-in proxy as secrets. Of two clients with the same JWT identity, the older keeps it.
apiVersion: meshstore.io/v1
kind: ApiProduct
metadata: {name: shop}
spec:
  hosts: [shop.test]
---
apiVersion: meshstore.io/v1
kind: ApiClient
metadata: {name: older}
spec:
  products: [shop]
  jwt: [{issuer: login.test, value: ann}]
  limit: {requests: 5, per: second}
  quota: {requests: 50, per: day}
---
apiVersion: meshstore.io/v1
kind: ApiClient
metadata: {name: newer}
spec:
  products: [shop, missing]
  suspended: true
  jwt: [{issuer: login.test, value: ann}, {issuer: login.test, value: bob}]
---
apiVersion: meshstore.io/v1
kind: ApiKey
metadata: {name: key}
spec:
  client: older
  sha256: 2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b
  expires: '2100-01-01T00:00:00Z'
