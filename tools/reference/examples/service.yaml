# traffic/protocols.md#declare-the-protocol-of-a-port
apiVersion: v1
kind: Service
metadata: {name: orders}
spec:
  selector: {app: orders}
  ports:
  - {name: http, port: 80, targetPort: 8080}
  - {name: grpc, port: 50051}
