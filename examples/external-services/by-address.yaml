# Databases that applications call by their IP addresses. Each connection goes to the address that the application requested.
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata:
  name: databases
spec:
  hosts: [databases.example.com]
  addresses: [192.0.2.0/28]
  ports:
  - {number: 5432, name: postgres, protocol: TCP}
