# Secures the cluster of docker-compose.yml. Use it through deploy/compose/secure, which distributes the join tokens.
# The option --insecure in that file has no effect on a secured cluster.
x-joiner: &joiner
  environment:
    # A server that has its certificate starts without this file.
    DOLDAM_JOIN_TOKEN_FILE: /join.token

services:
  namenode:
    environment:
      DOLDAM_NAMENODE_SECURE: required
      # Set only while this member is replaced.
      DOLDAM_JOIN_TOKEN_FILE:
  namenode2: *joiner
  namenode3: *joiner
  datanode1: *joiner
  datanode2: *joiner
  datanode3: *joiner
  datanode4: *joiner
  s3:
    environment:
      DOLDAM_JOIN_TOKEN_FILE: /join.token
      DOLDAM_S3_DIR: /data
      DOLDAM_HTTP_NAMES: s3

  client:
    environment:
      DOLDAM_CREDENTIALS: /credentials
    volumes: ["${DOLDAM_CREDENTIALS:?use deploy/compose/secure}:/credentials:ro"]
