# Rules match the request, and give it a cost. A rule for another port never matches.
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  requests: 10
  per: second
  rules:
  - to: [{operation: {ports: ['9090']}}]
  - cost: 5
    to:
    - operation: {hosts: ['*.test'], notHosts: [free.test], ports: ['8080'], notPorts: ['9090']}
    - operation: {methods: [POST], notMethods: [GET], paths: ['/search*'], notPaths: [/search/help]}
    when: [{key: 'request.headers[x-plan]', values: ['free*'], notValues: [free-staff]}]
