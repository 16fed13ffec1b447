# The product API needs a key on its own host. Create one by `meshstore api key create bookshop`.
apiVersion: meshstore.io/v1
kind: ApiProduct
metadata:
  name: catalog
spec:
  hosts: [api.bookinfo.example.com]
  operations:
  - {name: listProducts, methods: [GET], path: /api/v1/products}
  - {name: getProduct, methods: [GET], path: "/api/v1/products/{*}"}
  - {name: listReviews, methods: [GET], path: "/api/v1/products/{*}/reviews"}
  limit: {requests: 600, per: minute}
---
apiVersion: meshstore.io/v1
kind: ApiClient
metadata:
  name: bookshop
spec:
  products: [catalog]
---
apiVersion: meshstore.io/v1
kind: ApiClient
metadata:
  name: library
spec:
  products: [catalog]
