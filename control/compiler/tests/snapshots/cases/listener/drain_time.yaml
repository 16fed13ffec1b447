# Each built-in proxy gets the drain time of the mesh, except for the gateway of a class that has its own.
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: |
    defaultConfig: {terminationDrainDuration: 90s}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: public}
data:
  worker-shutdown-timeout: '240'
