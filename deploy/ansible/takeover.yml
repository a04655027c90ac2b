---
# Moves a running Patroni cluster to Matriarch. PostgreSQL restarts only with -e matriarch_takeover_finish=true. After a
# failure or an interruption, run the playbook again.
- name: Take over a Patroni cluster
  hosts: matriarch
  become: true
  any_errors_fatal: true
  tasks:
    - name: Take over the cluster
      ansible.builtin.import_role:
        name: matriarch
        tasks_from: takeover
