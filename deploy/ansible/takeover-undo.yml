---
# Gives a cluster that was taken over back to Patroni. No server restarts, and Matriarch stays installed.
- name: Give the cluster back to Patroni
  hosts: matriarch
  become: true
  tasks:
    - name: Undo the takeover
      ansible.builtin.import_role:
        name: matriarch
        tasks_from: takeover-undo
