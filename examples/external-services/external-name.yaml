# An alias of a host outside the mesh: applications call mail:587.
apiVersion: v1
kind: Service
metadata:
  name: mail
spec:
  type: ExternalName
  externalName: smtp.example.com
  ports:
  - {name: tcp-submission, port: 587}
