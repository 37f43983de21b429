# Three namenodes, four datanodes on two racks, an S3 gateway and a client: a cluster for trying Doldam and its
# failures. See docs/demos.md. It is insecure: every account on this machine can read and delete its files.
#
#   docker compose up                                         builds the image from source
#   DOLDAM_DOCKERFILE=Dockerfile.local docker compose up      uses the binary built on this machine
#   docker compose run --rm client ls /                       runs a doldam command in a container
#   doldam ls /                                               runs it on the host
#
# A second cluster needs its own DOLDAM_SUBNET and DOLDAM_PORT_PREFIX; the prefix 28 turns port 8020 into 28020.
x-image: &image
  image: doldam:${DOLDAM_TAG:-latest}
  build:
    context: .
    dockerfile: ${DOLDAM_DOCKERFILE:-Dockerfile}
  # The binary starts as root only to switch to DOLDAM_RUN_AS, before it opens any port or data.
  user: "0:0"
  security_opt: ["no-new-privileges:true"]

x-server: &server
  <<: *image
  environment: &environment
    DOLDAM_NAMENODE: &namenodes namenode:8020,namenode2:8020,namenode3:8020
    DOLDAM_RUN_AS: "65532:65532"
    # Volumes written by release c489dad belong to root.
    DOLDAM_CHOWN_DIR: /data
    # As with `doldam local`, the user who starts the cluster is a superuser.
    LOGNAME: ${USER:-doldam}
  cap_drop: [ALL]
  cap_add: [CHOWN, DAC_OVERRIDE, SETGID, SETUID]
  restart: on-failure
  stop_grace_period: 90s
  # Do not make one namenode wait for another to be healthy: none is until two are running.
  healthcheck:
    test: ["CMD", "/doldam", "admin", "health", "127.0.0.1:8021"]
    interval: 2s
    timeout: 5s
    retries: 15
    start_period: 5s

x-datanode: &datanode
  <<: *server
  depends_on: [namenode]

services:
  # It creates the cluster, or opens an existing volume. The other two join it at their first start.
  namenode:
    <<: *server
    hostname: namenode
    command: >
      namenode --insecure --dir=/data --listen=0.0.0.0:8020 --http=0.0.0.0:8021
      --dead-after=${DOLDAM_DEAD_AFTER:-10s}
      --advertise=namenode:8020 --advertise-external=127.0.0.1:${DOLDAM_PORT_PREFIX:-8}020
    environment:
      <<: *environment
      # Set this on the host only to replace this member. See "Containers" in docs/operations.md.
      DOLDAM_NAMENODE_JOIN:
    volumes: ["namenode:/data"]
    ports: ["127.0.0.1:${DOLDAM_PORT_PREFIX:-8}020:8020", "127.0.0.1:${DOLDAM_PORT_PREFIX:-8}021:8021"]
    networks: { cluster: { ipv4_address: "${DOLDAM_SUBNET:-172.30.77}.10" } }

  namenode2:
    <<: *server
    hostname: namenode2
    depends_on: [namenode]
    command: >
      namenode --insecure --dir=/data --listen=0.0.0.0:8020 --http=0.0.0.0:8021
      --dead-after=${DOLDAM_DEAD_AFTER:-10s}
      --advertise=namenode2:8020 --advertise-external=127.0.0.1:${DOLDAM_PORT_PREFIX:-8}050
      --join=namenode:8020,namenode3:8020
    volumes: ["namenode2:/data"]
    ports: ["127.0.0.1:${DOLDAM_PORT_PREFIX:-8}050:8020", "127.0.0.1:${DOLDAM_PORT_PREFIX:-8}051:8021"]
    networks: { cluster: { ipv4_address: "${DOLDAM_SUBNET:-172.30.77}.22" } }

  namenode3:
    <<: *server
    hostname: namenode3
    depends_on: [namenode]
    command: >
      namenode --insecure --dir=/data --listen=0.0.0.0:8020 --http=0.0.0.0:8021
      --dead-after=${DOLDAM_DEAD_AFTER:-10s}
      --advertise=namenode3:8020 --advertise-external=127.0.0.1:${DOLDAM_PORT_PREFIX:-8}060
      --join=namenode:8020,namenode2:8020
    volumes: ["namenode3:/data"]
    ports: ["127.0.0.1:${DOLDAM_PORT_PREFIX:-8}060:8020", "127.0.0.1:${DOLDAM_PORT_PREFIX:-8}061:8021"]
    networks: { cluster: { ipv4_address: "${DOLDAM_SUBNET:-172.30.77}.23" } }

  datanode1:
    <<: *datanode
    hostname: datanode1
    command: >
      datanode --insecure --dir=/data --listen=0.0.0.0:8030 --http=0.0.0.0:8021 --rack=/r1
      --advertise=datanode1:8030 --advertise-external=127.0.0.1:${DOLDAM_PORT_PREFIX:-8}041
    volumes: ["datanode1:/data"]
    ports: ["127.0.0.1:${DOLDAM_PORT_PREFIX:-8}041:8030"]
    networks: { cluster: { ipv4_address: "${DOLDAM_SUBNET:-172.30.77}.11" } }

  datanode2:
    <<: *datanode
    hostname: datanode2
    command: >
      datanode --insecure --dir=/data --listen=0.0.0.0:8030 --http=0.0.0.0:8021 --rack=/r1
      --advertise=datanode2:8030 --advertise-external=127.0.0.1:${DOLDAM_PORT_PREFIX:-8}042
    volumes: ["datanode2:/data"]
    ports: ["127.0.0.1:${DOLDAM_PORT_PREFIX:-8}042:8030"]
    networks: { cluster: { ipv4_address: "${DOLDAM_SUBNET:-172.30.77}.12" } }

  datanode3:
    <<: *datanode
    hostname: datanode3
    command: >
      datanode --insecure --dir=/data --listen=0.0.0.0:8030 --http=0.0.0.0:8021 --rack=/r2
      --advertise=datanode3:8030 --advertise-external=127.0.0.1:${DOLDAM_PORT_PREFIX:-8}043
    volumes: ["datanode3:/data"]
    ports: ["127.0.0.1:${DOLDAM_PORT_PREFIX:-8}043:8030"]
    networks: { cluster: { ipv4_address: "${DOLDAM_SUBNET:-172.30.77}.13" } }

  datanode4:
    <<: *datanode
    hostname: datanode4
    command: >
      datanode --insecure --dir=/data --listen=0.0.0.0:8030 --http=0.0.0.0:8021 --rack=/r2
      --advertise=datanode4:8030 --advertise-external=127.0.0.1:${DOLDAM_PORT_PREFIX:-8}044
    volumes: ["datanode4:/data"]
    ports: ["127.0.0.1:${DOLDAM_PORT_PREFIX:-8}044:8030"]
    networks: { cluster: { ipv4_address: "${DOLDAM_SUBNET:-172.30.77}.14" } }

  s3:
    <<: *server
    hostname: s3
    depends_on: [namenode]
    command: s3 --insecure --listen=0.0.0.0:8022 --metrics-listen=0.0.0.0:8021
    # Only a secured cluster stores something here.
    volumes: ["s3:/data"]
    ports: ["127.0.0.1:${DOLDAM_PORT_PREFIX:-8}022:8022"]
    networks: { cluster: { ipv4_address: "${DOLDAM_SUBNET:-172.30.77}.30" } }

  # Not started by `up`. `docker compose run --rm client put notes.txt /` sees this directory, or DOLDAM_FILES, as
  # /files. It runs as that directory's owner, who therefore owns the files that it downloads.
  client:
    <<: *image
    profiles: [client]
    environment:
      DOLDAM_NAMENODE: *namenodes
      DOLDAM_RUN_AS: /files
      LOGNAME: ${USER:-doldam}
    working_dir: /files
    volumes: ["${DOLDAM_FILES:-.}:/files"]
    networks: [cluster]

networks:
  cluster:
    ipam:
      config:
        - subnet: "${DOLDAM_SUBNET:-172.30.77}.0/24"

volumes:
  { namenode: {}, namenode2: {}, namenode3: {}, datanode1: {}, datanode2: {}, datanode3: {}, datanode4: {}, s3: {} }
