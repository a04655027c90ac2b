---
# Runs a gateway on every host of the group matriarch_gateways. The playbook is idempotent. Only a gateway that does
# not have the nodes' CA yet needs a running cluster.
- name: Check the application hosts
  hosts: matriarch_gateways
  become: true
  tasks:
    - name: Check the host
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: check

# New arguments restart a gateway, which ends its sessions. If they are wrong, the play stops at the first host.
- name: Set up the gateways
  hosts: matriarch_gateways
  become: true
  gather_facts: false
  serial: [1, 25%]
  any_errors_fatal: true
  tasks:
    - name: Set up the gateway
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: gateway
