---
# Removes a node permanently: ansible-playbook remove-node.yml -e matriarch_node=work1-2
# A primary is switched over first. The host does not have to be reachable. Its data directory is never changed.
- name: Remove a node from the cluster
  hosts: matriarch
  become: true
  tasks:
    - name: Check that matriarch_node is set
      ansible.builtin.assert:
        that: matriarch_node is defined and matriarch_node | length > 0
        fail_msg: "Specify the node with -e matriarch_node=NAME."
        quiet: true

    - name: Check the host
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: check

    - name: Remove the node
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: remove
