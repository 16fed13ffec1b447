# A RouteSettings needs a target, and some of its fields need others.
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: shop}
spec:
  forwardIdToken: true
  signInUrl: https://login.test/
  basicAuth: {realm: Staff}
