apiVersion: v1
kind: ServiceAccount
metadata: {{- template "meshstore.metadata" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: meshstore
  {{- template "meshstore.common" . }}
rules:
# The syncer.
- {apiGroups: [""], resources: [configmaps, limitranges, namespaces, nodes, pods, services], verbs: [get, list, watch]}
- {apiGroups: [batch], resources: [jobs], verbs: [list, watch]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [get, list, watch]}
- {apiGroups: [networking.k8s.io], resources: [ingressclasses, ingresses], verbs: [get, list, watch]}
- {apiGroups: [networking.k8s.io], resources: [ingresses/status], verbs: [patch]}
- {apiGroups: [apiextensions.k8s.io], resources: [customresourcedefinitions], verbs: [get, list, watch]}
- {apiGroups: [events.k8s.io], resources: [events], verbs: [create]}
{{- range (.Files.Get "files/kinds.yaml" | fromYaml).kinds }}
- {apiGroups: [{{ .group }}], resources: [{{ .plural }}], verbs: [get, list, watch]}
- {apiGroups: [{{ .group }}], resources: [{{ .plural }}/status], verbs: [patch]}
{{- end }}
# The identities of pods.
- {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
# The logins of users. The servers approve and sign no request in Kubernetes.
- {apiGroups: [authorization.k8s.io], resources: [subjectaccessreviews], verbs: [create]}
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests], verbs: [get, delete]}
# The trust bundle. Server-side apply names the object that it creates, so resourceNames applies.
- {apiGroups: [""], resources: [configmaps], resourceNames: [meshstore-trust-bundle], verbs: [create, patch]}
- apiGroups: [admissionregistration.k8s.io]
  resources: [mutatingwebhookconfigurations, validatingwebhookconfigurations]
  resourceNames: [meshstore]
  verbs: [get, list, watch, patch]
# The services of other clusters.
- {apiGroups: [multicluster.x-k8s.io], resources: [serviceimports], verbs: [create, patch, delete]}
# Gateways.
- {apiGroups: [""], resources: [namespaces], resourceNames: [meshstore-ingress], verbs: [create, patch]}
- {apiGroups: [gateway.networking.k8s.io], resources: [gatewayclasses], resourceNames: [meshstore], verbs: [create, patch]}
{{- if not .Values.rbac.namespaces }}
{{- template "meshstore.namespacedRules" . }}
{{- end }}
---
# The CLI finds the servers' namespace in this object.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: meshstore
  {{- template "meshstore.common" . }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: meshstore}
subjects:
- {kind: ServiceAccount, name: meshstore, namespace: {{ toJson .Release.Namespace }} }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- template "meshstore.metadata" . }}
rules:
- {apiGroups: [""], resources: [secrets], resourceNames: [meshstore-ca], verbs: [create, patch]}
- {apiGroups: [apps], resources: [statefulsets], resourceNames: [meshstore], verbs: [get]}
- {apiGroups: [cert-manager.io], resources: [certificaterequests], verbs: [get, create, delete]}
{{- if .Values.rbac.namespaces }}
{{- template "meshstore.namespacedRules" . }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- template "meshstore.metadata" . }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: meshstore}
subjects:
- {kind: ServiceAccount, name: meshstore, namespace: {{ toJson .Release.Namespace }} }
{{- if .Values.rbac.namespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: meshstore-namespaced
  {{- template "meshstore.common" . }}
rules:
{{- template "meshstore.namespacedRules" . }}
{{- range .Values.rbac.namespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshstore-namespaced
  namespace: {{ toJson . }}
  {{- template "meshstore.common" $ }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: meshstore-namespaced}
subjects:
- {kind: ServiceAccount, name: meshstore, namespace: {{ toJson $.Release.Namespace }} }
{{- end }}
{{- end }}
