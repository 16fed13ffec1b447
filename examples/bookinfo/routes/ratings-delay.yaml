# Step 5 of the tour: delay injection. Ratings respond two seconds late, only to jason. His page, which
# gives reviews three seconds, is slow but complete; with fixedDelay 7s it would time out and show no reviews.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: ratings
spec:
  hosts: [ratings]
  http:
  - match:
    - headers:
        end-user: {exact: jason}
    fault:
      delay:
        percentage: {value: 100.0}
        fixedDelay: 2s
    route:
    - destination: {host: ratings, subset: v1}
  - route:
    - destination: {host: ratings, subset: v1}
