# A pod that meets the Pod Security Standard `restricted`.
apiVersion: v1
kind: Pod
metadata: {name: restricted}
spec:
  securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
  containers:
  - {name: app, image: "TOOLS_IMAGE", securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}}
