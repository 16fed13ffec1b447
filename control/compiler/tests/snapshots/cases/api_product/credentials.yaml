# A credential can be in a header, the query, a cookie or a JWT. The product is a dry run.
apiVersion: meshstore.io/v1
kind: ApiProduct
metadata: {name: shop}
spec:
  hosts: [shop.test]
  credentials: {header: x-key, query: key, cookie: api, jwtClaim: client_id}
  limit: {requests: 100, per: hour}
  dryRun: true
