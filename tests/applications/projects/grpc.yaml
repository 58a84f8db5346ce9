services:
  server: {command: exec python3 /project/grpc_program.py serve}
  client: {}
