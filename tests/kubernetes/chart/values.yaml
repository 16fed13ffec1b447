mtls: strict
imagePullPolicy: Never
commonLabels: {team: platform}
server:
  tolerations: [{key: dedicated, operator: Exists}]
  priorityClassName: system-cluster-critical
  resources: {limits: {memory: 2Gi}}
gateway:
  tolerations: [{key: dedicated, operator: Exists}]
