# Every gateway protects the hosts of a product. By default, it has all operations, and the key is in x-api-key.
apiVersion: meshstore.io/v1
kind: ApiProduct
metadata: {name: shop}
spec:
  hosts: [shop.test, '*.shop.test']
