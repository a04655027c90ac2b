---
# Saves the cluster state to a file on the Ansible control node. The file contains the CA's key and the passwords, so
# protect it accordingly.
- name: Save the cluster state
  hosts: matriarch
  become: true
  tasks:
    - name: Check the host
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: check

    - name: Save a snapshot on one member
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: backup
