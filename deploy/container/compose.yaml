# Three nodes on one machine, to try Ministry. For real use, run each node on a machine of its own.
# The nodes find each other by name. The fixed addresses are for browsers and mounts on the host.
x-node: &node
  image: ministry
  restart: unless-stopped
name: ministry

services:
  node1:
    volumes:
      - node1:/var/lib/ministry
      - cluster:/cluster
    environment:
      MINISTRY_FIRST: "1"
      MINISTRY_HOST: node1
    networks:
      ministry:
        ipv4_address: 172.30.7.11
    <<: *node
  node2:
    volumes:
      - node2:/var/lib/ministry
      - cluster:/cluster
    environment:
      MINISTRY_HOST: node2
    networks:
      ministry:
        ipv4_address: 172.30.7.12
    <<: *node
  node3:
    volumes:
      - node3:/var/lib/ministry
      - cluster:/cluster
    environment:
      MINISTRY_HOST: node3
    networks:
      ministry:
        ipv4_address: 172.30.7.13
    <<: *node

networks:
  ministry:
    ipam:
      config:
        - subnet: 172.30.7.0/24

volumes:
  node1:
  node2:
  node3:
  cluster:
