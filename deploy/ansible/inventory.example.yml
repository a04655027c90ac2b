---
# Three coordinator nodes and two worker groups of two nodes each, and two application hosts. Each inventory name must
# be the machine's host name; every playbook checks this.
all:
  vars:
    ansible_user: admin
    ansible_become: true
    matriarch_binary: /root/matriarch # on the Ansible control node

matriarch:
  vars:
    matriarch_postgresql_version: 17
    matriarch_citus_version: "14.0"
  children:
    coordinators:
      vars:
        matriarch_group: 0
      hosts:
        coord-1:
          ansible_host: 10.0.0.11
          matriarch_zone: rack-a
        coord-2:
          ansible_host: 10.0.0.12
          matriarch_zone: rack-b
        coord-3:
          ansible_host: 10.0.0.13
          matriarch_zone: rack-c
    workers_1:
      vars:
        matriarch_group: 1
      hosts:
        work1-1:
          ansible_host: 10.0.0.21
          matriarch_zone: rack-a
        work1-2:
          ansible_host: 10.0.0.22
          matriarch_zone: rack-b
    workers_2:
      vars:
        matriarch_group: 2
      hosts:
        work2-1:
          ansible_host: 10.0.0.31
          matriarch_zone: rack-b
        work2-2:
          ansible_host: 10.0.0.32
          matriarch_zone: rack-c

# These hosts get only a gateway. Their applications connect to localhost:6433.
matriarch_gateways:
  hosts:
    app-1:
      ansible_host: 10.0.1.11
    app-2:
      ansible_host: 10.0.1.12
