# Step 3 of the tour: routing by user. The page forwards the signed-in user as header end-user; jason gets
# version 2, with its black stars, all other users version 1. The first route that matches wins.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: reviews
spec:
  hosts: [reviews]
  http:
  - match:
    - headers:
        end-user: {exact: jason}
    route:
    - destination: {host: reviews, subset: v2}
  - route:
    - destination: {host: reviews, subset: v1}
