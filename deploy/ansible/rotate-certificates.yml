---
# Renews the certificates of all nodes. With -e matriarch_rotate_ca=true, it also replaces the CA that signs them.
# Nothing is restarted. The command runs on one node, which contacts the others. It fails if a node is unreachable, and
# can then be run again.
- name: Rotate the certificates
  hosts: matriarch
  become: true
  tasks:
    - name: Check the host
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: check

    - name: Renew the certificates or replace the CA
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: rotate
