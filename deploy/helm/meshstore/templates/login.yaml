{{- /* These roles only let a user ask for a login. Its own roles decide what it then sees. */}}
{{- define "meshstore.loginSubjects" }}
{{- range .Values.loginGroups }}
- {apiGroup: rbac.authorization.k8s.io, kind: Group, name: {{ toJson . }} }
{{- else }} []
{{- end }}
{{- end -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: meshstore-login
  {{- template "meshstore.common" . }}
rules:
- {apiGroups: [rbac.authorization.k8s.io], resources: [clusterrolebindings], resourceNames: [meshstore], verbs: [get]}
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: meshstore-login
  {{- template "meshstore.common" . }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: meshstore-login}
subjects: {{- template "meshstore.loginSubjects" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshstore-login
  namespace: {{ toJson .Release.Namespace }}
  {{- template "meshstore.common" . }}
rules:
- {apiGroups: [""], resources: [configmaps], resourceNames: [meshstore-trust-bundle], verbs: [get]}
- {apiGroups: [""], resources: [services/proxy], resourceNames: ["https:meshstore:443"], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshstore-login
  namespace: {{ toJson .Release.Namespace }}
  {{- template "meshstore.common" . }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: meshstore-login}
subjects: {{- template "meshstore.loginSubjects" . }}
